//! `--freeze`: guests are frozen around a snapshot on their own hosts, and thawed however the command ends.
//!
//! The guest is a QEMU that holds its image and runs nothing. Scripts stand in for `virsh`, a hook and `ssh`, and note their calls.

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use weft_tests::backups::Operator;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, wait_until};
use weft_tests::program::{end, output, run, said, weft_binary};
use weft_tests::snapshots::Typist;

/// It writes each freeze and thaw into the image, so a snapshot shows when its moment was. It stops in a freeze while the file `slow` exists.
const VIRSH: &str = r#"
case "$1 $2" in
"list --name") printf 'web server\nother\n\n' ;;
"-q domblklist") [ "$4" = other ] && echo ' vda   /dev/null' || echo " vda   $MOUNT/web/disk.raw" ;;
*) echo "$1" | dd of="$MOUNT/web/disk.raw" conv=notrunc status=none
   echo "$1 $3" >> "$HERE/calls"
   if [ $1 = domfsthaw ] && [ -e "$HERE/busy" ] && [ $(wc -l < "$HERE/calls") -lt 6 ]; then
     echo 'Guest agent is not responding' >&2; exit 1
   fi
   [ $1 = domfsthaw ] && exit
   echo $PPID > "$HERE/holder"
   while [ -e "$HERE/slow" ]; do sleep 0.05; done
   [ ! -e "$HERE/no-agent" ] || { echo 'Guest agent is not responding' >&2; exit 1; } ;;
esac"#;

struct Hypervisor {
    here: PathBuf,
    mount: PathBuf,
    typist: Typist,
}

impl Hypervisor {
    fn script(&self, name: &str, text: &str) {
        fs::write(self.here.join(name), format!("#!/bin/sh\n{text}\n")).unwrap();
        fs::set_permissions(self.here.join(name), Permissions::from_mode(0o755)).unwrap();
    }

    fn with(&self, mut command: Command) -> Command {
        let path = format!("{}:{}", self.here.display(), std::env::var("PATH").unwrap());
        command
            .env("PATH", path)
            .env("HERE", &self.here)
            .env("MOUNT", &self.mount)
            .env("WEFT_SSH", self.here.join("ssh"));
        command.env("WEFT_FREEZE_STATE", self.here.join("state")).env("WEFT_FREEZE_HOOK", self.here.join("hook"));
        command
    }

    fn types(&self, line: &str) -> Command {
        self.with(self.typist.command(line))
    }

    /// Since the last time.
    fn calls(&self) -> String {
        let calls = fs::read_to_string(self.here.join("calls")).unwrap_or_default();
        fs::write(self.here.join("calls"), "").unwrap();
        calls
    }

    fn start_guest(&self, image: &Path, listed_as: &str) -> Child {
        fs::File::create(image).unwrap().set_len(1 << 20).unwrap();
        let mut qemu = Command::new("qemu-system-x86_64");
        qemu.args(["-S", "-nodefaults", "-display", "none", "-m", "16", "-drive"])
            .arg(format!("if=virtio,format=raw,file={}", image.display()));
        let qemu = qemu.stdin(Stdio::null()).spawn().unwrap();
        wait_until("the guest to hold its image", HEAL_PATIENCE, || {
            self.typist.json(&format!("image info vms/{listed_as}"))["host"].is_string()
        });
        qemu
    }

    /// Starts a snapshot whose freeze hangs, and returns its process and that of `weft guest freeze`.
    fn hang_in_freeze(&self, name: &str) -> (Child, Pid) {
        let holder = self.here.join("holder");
        fs::write(&holder, "").and_then(|()| fs::write(self.here.join("slow"), "")).unwrap();
        let taking = self.types(&format!("snapshot create vms/web {name} --freeze")).process_group(0).spawn().unwrap();
        let read = || Pid::from_raw(fs::read_to_string(&holder).ok()?.trim().parse().ok()?);
        wait_until("the freeze", HEAL_PATIENCE, || read().is_some());
        (taking, read().unwrap())
    }

    fn await_thaw(&self) {
        let _ = fs::remove_file(self.here.join("slow"));
        wait_until("the thaw", HEAL_PATIENCE, || {
            fs::read_to_string(self.here.join("calls")).unwrap().contains("domfsthaw")
        });
        self.calls();
    }
}

#[test]
fn guests_are_frozen_for_a_snapshot_and_always_thawed() {
    let cluster = Cluster::start();
    let host = Hypervisor {
        here: cluster.files().join("bin"),
        mount: cluster.mount().to_owned(),
        typist: Typist::when_ready(cluster.data()),
    };
    fs::create_dir(&host.here).and_then(|()| fs::create_dir(host.mount.join("web"))).unwrap();
    host.script("virsh", VIRSH);
    let mut guest = host.start_guest(&host.mount.join("web/disk.raw"), "web/disk.raw");

    let operator = Operator::init(
        cluster.data(),
        &cluster.files().join("repositories"),
        cluster.files().join("bucket").to_str().unwrap(),
    );
    host.typist.ok("volume create spare");
    host.typist.ok("schedule set vms/web --every 40000d --keep 1 --freeze");
    host.typist.ok(&format!("replicate add vms/web --to {} --to-volume spare --freeze", cluster.data().display()));
    let backup = host.with(operator.command("run offsite vms/web --freeze"));
    let commands = [
        host.types("snapshot create vms/web one --freeze"),
        host.types("schedule run"),
        host.types("replicate run"),
        backup,
    ];
    for (before, mut command) in commands.into_iter().enumerate() {
        let _ = run(&mut command);
        assert_eq!(host.calls(), "domfsfreeze web server\ndomfsthaw web server\n");
        let snapshots = fs::read_dir(host.mount.join(".snapshots")).unwrap();
        let images: Vec<_> = snapshots.map(|one| fs::read(one.unwrap().path().join("web/disk.raw")).unwrap()).collect();
        assert_eq!(images.len(), before + 1);
        assert!(images.iter().all(|image| image.starts_with(b"domfsfreeze")), "a snapshot is outside its freeze");
        assert!(fs::read(host.mount.join("web/disk.raw")).unwrap().starts_with(b"domfsthaw"));
    }
    assert_eq!(host.typist.json("image list vms")[0]["snapshots"], 4);

    a_guest_that_misses_four_thaws_gets_a_fifth(&host);
    whatever_is_killed_the_guest_is_thawed(&host);
    a_guest_without_an_agent_gets_its_snapshot_and_an_alarm(&host);
    another_host_runs_its_own_hook(&host, &cluster);
    end(&mut guest);
}

fn a_guest_that_misses_four_thaws_gets_a_fifth(host: &Hypervisor) {
    fs::write(host.here.join("busy"), "").unwrap();
    let _ = run(&mut host.types("snapshot create vms/web busy --freeze"));
    assert_eq!(host.calls().matches("domfsthaw").count(), 5);
    fs::remove_file(host.here.join("busy")).unwrap();
}

fn whatever_is_killed_the_guest_is_thawed(host: &Hypervisor) {
    let (mut taking, _) = host.hang_in_freeze("command");
    kill_process_group(Pid::from_child(&taking), Signal::KILL).unwrap();
    taking.wait().unwrap();
    host.await_thaw();

    let (mut taking, holder) = host.hang_in_freeze("holder");
    kill_process(holder, Signal::KILL).unwrap();
    host.await_thaw();
    assert_eq!(taking.wait().unwrap().code(), Some(1));

    let (mut taking, holder) = host.hang_in_freeze("both");
    taking.kill().and_then(|()| taking.wait()).unwrap();
    kill_process(holder, Signal::KILL).unwrap();
    // The freeze that still hangs holds no thaw back, and another thaw follows its end.
    let mut thawing = host.types("guest thaw").spawn().unwrap();
    let thaws = || fs::read_to_string(host.here.join("calls")).unwrap().matches("domfsthaw").count();
    wait_until("the first thaw", HEAL_PATIENCE, || thaws() == 1);
    fs::remove_file(host.here.join("slow")).unwrap();
    assert!(thawing.wait().unwrap().success() && thaws() == 2);
    host.await_thaw();
}

fn a_guest_without_an_agent_gets_its_snapshot_and_an_alarm(host: &Hypervisor) {
    fs::write(host.here.join("no-agent"), "").unwrap();
    host.typist.ok("schedule set vms/web/disk.raw --every 40000d --keep 1 --freeze");
    assert!(run(&mut host.types("schedule run")).contains("took auto-"));
    host.await_thaw();
    let _ = run(&mut host.types("schedule run"));
    let health = said(&output(&mut host.typist.command("cluster health")));
    assert!(health.contains("only crash-consistent") && health.contains("Guest agent is not responding"), "{health}");
}

fn another_host_runs_its_own_hook(host: &Hypervisor, cluster: &Cluster) {
    let mount = cluster.files().join("hv2");
    fs::create_dir(&mount).unwrap();
    let mounting = host.typist.command(&format!("mount vms {0} --log {0}.log", mount.display()));
    let mut renamed = Command::new("unshare");
    renamed
        .args(["--uts", "sh", "-c", r#"hostname hv2 && exec "$@""#, "sh"])
        .arg(mounting.get_program())
        .args(mounting.get_args());
    let _ = run(renamed.envs(mounting.get_envs().filter_map(|(name, value)| Some((name, value?)))));
    let mut guest = host.start_guest(&mount.join("it's.raw"), "it's.raw");
    host.script(
        "ssh",
        &format!("shift 4; echo \"ssh $*\" >> \"$HERE/calls\"; shift 2; exec {} \"$@\"", weft_binary().display()),
    );
    host.script("hook", r#"echo "hook $*" >> "$HERE/calls""#);
    let _ = run(&mut host.types("snapshot create vms/it's.raw remote --freeze"));
    assert_eq!(
        host.calls(),
        format!("ssh hv2 weft guest freeze\nhook freeze {0}/it's.raw\nhook thaw {0}/it's.raw\n", mount.display())
    );

    fs::set_permissions(host.here.join("hook"), Permissions::from_mode(0o777)).unwrap();
    let refused = output(&mut host.types("snapshot create vms/it's.raw open --freeze"));
    assert!(said(&refused).contains("other users can change") && !host.calls().contains("hook"), "{}", said(&refused));
    end(&mut guest);
    host.typist.ok(&format!("unmount {}", mount.display()));
}
