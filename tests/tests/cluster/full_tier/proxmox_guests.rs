//! `--freeze` and `weft doctor` on what looks like a host of Proxmox VE: a real guest with its agent, a QEMU without locks, and
//! `tests/proxmox/qm` in the place of `qm`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output};
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, wait_until};
use weft_tests::guest::qmp::Qmp;
use weft_tests::guest::shell::Shell;
use weft_tests::host::Host;
use weft_tests::program::{end, output, run, said, weft_binary};
use weft_tests::snapshots::Typist;

/// The mounts of other tests must not live on in this namespace.
const INSTALL: &str = r#"
for place in $(findmnt -rn -t fuse.weft -o TARGET); do case $place in "$0"/*) ;; *) umount -l "$place" ;; esac; done
mkdir -p /var/run/qemu-server
mount --bind "$0/qemu-server" /var/run/qemu-server
mount -t overlay overlay -o "lowerdir=$0/sbin:/usr/sbin" /usr/sbin
mount -t overlay overlay -o "lowerdir=$0/perl5:/usr/share/perl5" /usr/share/perl5
exec sleep infinity"#;

/// A mount namespace in which Proxmox seems to be installed.
struct Proxmox {
    holder: Child,
    files: PathBuf,
    weft: Typist,
}

impl Proxmox {
    /// `prepare` may put Perl modules into the directory that it gets.
    fn install(cluster: &Cluster, prepare: impl FnOnce(&Path)) -> Self {
        let files = cluster.files().to_owned();
        ["qemu-server", "sbin", "perl5"].iter().for_each(|name| fs::create_dir_all(files.join(name)).unwrap());
        fs::copy(Path::new(env!("CARGO_MANIFEST_DIR")).join("proxmox/qm"), files.join("sbin/qm")).unwrap();
        prepare(&files.join("perl5"));
        let holder = Command::new("unshare").args(["--mount", "sh", "-ec", INSTALL]).arg(&files).spawn().unwrap();
        let name = format!("/proc/{}/comm", holder.id());
        wait_until("the namespace", HEAL_PATIENCE, || fs::read_to_string(&name).is_ok_and(|name| name == "sleep\n"));
        Self { holder, files, weft: Typist::when_ready(cluster.data()) }
    }

    fn inside(&self, command: &Command) -> Output {
        let mut inside = Command::new("nsenter");
        inside.args(["--mount", "--target", &self.holder.id().to_string()]).arg(command.get_program());
        inside.args(command.get_args()).envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
        output(inside.env("WEFT_FREEZE_STATE", self.files.join("frozen")))
    }

    fn types(&self, line: &str) -> String {
        said(&self.inside(&self.weft.command(line)))
    }

    fn agent(&self, verb: &str) -> String {
        said(&self.inside(Command::new("/usr/sbin/qm").args(["guest", "cmd", "100", &format!("fsfreeze-{verb}")])))
    }

    /// Takes a snapshot with `--freeze`, checks what it records, and returns the calls of `qm`.
    fn freezes(&self, name: &str, guests: &str, says: &str) -> String {
        let calls = self.files.join("qemu-server/calls");
        fs::write(&calls, "").unwrap();
        let said = self.types(&format!("snapshot create vms {name} --freeze"));
        assert!(said.contains(says), "{said}");
        assert_eq!(self.weft.json(&format!("snapshot info vms {name}"))["guests"], guests, "{said}");
        fs::read_to_string(calls).unwrap()
    }

    /// The lines of `weft doctor` about Proxmox.
    fn doctor(&self) -> String {
        let examined = self.inside(self.weft.command("doctor --json").arg(run(&mut Command::new("hostname")).trim()));
        let checks: serde_json::Value = serde_json::from_slice(&examined.stdout).expect("the doctor's checks");
        let ours = checks.as_array().unwrap().iter().filter(|check| check["subject"] == "proxmox");
        ours.map(|check| format!("{}: {}\n", check["grade"].as_str().unwrap(), check["what"].as_str().unwrap()))
            .collect()
    }
}

impl Drop for Proxmox {
    fn drop(&mut self) {
        end(&mut self.holder);
    }
}

/// VM 100, with a file system on `disk`. Its name says nothing of its VM.
fn boot(files: &Path, disk: &Path) -> Shell {
    let _ = run(Command::new("mkfs.ext4").arg("-q").arg(disk).arg("32M"));
    let at = |ending: &str| files.join(format!("qemu-server/100.{ending}")).display().to_string();
    let devices = format!(
        "-pidfile {} -qmp unix:{},server=on,wait=off -chardev socket,id=qga,path={},server=on,wait=off -device virtio-serial \
         -device virtserialport,chardev=qga,name=org.qemu.guest_agent.0 -drive file={},format=raw,if=virtio,cache=none,file.locking=off",
        at("pid"),
        at("qmp"),
        at("qga"),
        disk.display()
    );
    let (programs, devices) = (["/usr/sbin/qemu-ga".into()], Vec::from_iter(devices.split_whitespace()));
    let mut guest = Shell::boot(&files.join("root"), &programs, &["virtio_console"], &devices);
    guest.run("mount /dev/vdb /mnt");
    guest
}

#[test]
fn a_guest_of_proxmox_is_frozen_through_qm_and_its_state_is_recorded_truly() {
    let cluster = Cluster::start();
    let host = Host::with_options(&cluster, 1, "guest_locks");
    let proxmox = Proxmox::install(&cluster, |_| ());
    let mut guest = boot(cluster.files(), &host.mount().join("data.raw"));
    proxmox.freezes("booting", "not_frozen", "VM 100 has just started");

    guest.run("qemu-ga -d -p $(ls /dev/vport*) -t /run -f /run/ga.pid");
    wait_until("the agent", HEAL_PATIENCE, || proxmox.agent("status").contains("thawed"));
    guest.run("echo only-in-the-page-cache > /mnt/note");
    let calls = proxmox.freezes("clean", "frozen", "took snapshot");
    assert_eq!(calls, "guest cmd 100 fsfreeze-freeze\nguest cmd 100 fsfreeze-thaw\n");
    let saved = cluster.mount().join(".snapshots/clean/data.raw");
    assert!(run(Command::new("debugfs").args(["-R", "cat note"]).arg(&saved)).contains("only-in-the-page-cache"));
    assert!(!run(Command::new("dumpe2fs").arg("-h").arg(&saved)).contains("needs_recovery"));
    guest.run("echo thawed > /mnt/note; sync");

    // Proxmox's own backup has frozen it, and has to thaw it.
    proxmox.agent("freeze");
    assert!(!proxmox.freezes("foreign", "frozen", "took snapshot").contains("thaw"));
    assert!(proxmox.agent("status").contains("frozen"));
    proxmox.agent("thaw");

    // A thaw that has failed is not forgotten over the snapshot of another path.
    let fails = cluster.files().join("qemu-server/thaws-fail");
    fs::write(&fails, "").unwrap();
    proxmox.freezes("stuck", "not_frozen", "may still be frozen");
    let mut other = Command::new("sh");
    other.args(["-c", r#"echo '{"images":[]}' | "$0" guest freeze"#]).arg(weft_binary());
    assert!(proxmox.inside(&other).status.success() && proxmox.agent("status").contains("frozen"));
    fs::remove_file(fails).unwrap();
    proxmox.types("guest thaw");
    assert!(proxmox.agent("status").contains("thawed"));

    let container = host.mount().join("subvol.raw");
    fs::write(&container, vec![0; 1 << 20]).unwrap();
    let container = fs::File::options().write(true).open(container).unwrap();
    assert!(proxmox.freezes("container", "not_frozen", "a container or another program").contains("thaw"));
    drop(container);
    wait_until("the container to stop", HEAL_PATIENCE, || {
        proxmox.weft.json("image info vms/subvol.raw")["host"].is_null()
    });

    let mut monitor = Qmp::connect(&cluster.files().join("qemu-server/100.qmp")).unwrap();
    monitor.ask("stop", serde_json::json!({})).unwrap();
    drop(monitor);
    proxmox.freezes("paused", "not_frozen", "VM 100 is paused");
    assert!(proxmox.doctor().contains("locks the images of guests: VM 100"), "{}", proxmox.doctor());
}

#[test]
fn a_mount_on_proxmox_locks_for_its_guests_unasked_and_the_doctor_finds_one_that_does_not() {
    let cluster = Cluster::start();
    let proxmox = Proxmox::install(&cluster, |_| ());
    let place = cluster.files().join("pve");
    proxmox.types(&format!("mount vms {0} --log {0}.log", place.display()));
    let checks = proxmox.doctor();
    assert!(checks.contains("failed: the storage plugin does not load (Can't locate PVE/Storage.pm"), "{checks}");
    assert!(checks.contains(&format!("ok: the mount at {} locks", place.display())), "{checks}");
    assert!(
        checks.contains(&format!("failed: Weft does not see the guests at {}", cluster.mount().display())),
        "{checks}"
    );
    proxmox.types(&format!("unmount {}", place.display()));
}

/// What stands in for the modules that need a running Proxmox cluster, or compiled code.
const STUB: &str =
    "use Exporter 'import'; our @EXPORT_OK = qw(cfs_register_file cfs_read_file cfs_write_file cfs_lock_file);
sub cfs_register_file { } sub cfs_read_file { } sub cfs_write_file { } sub cfs_lock_file { } 1;";

#[test]
#[ignore = "needs the sources of Proxmox VE; run by cargo xtask test --long proxmox_guests"]
fn the_doctor_and_the_stand_in_for_qm_agree_with_the_sources_of_proxmox() {
    let versions = std::env::var_os("WEFT_PROXMOX").expect("WEFT_PROXMOX names the sources of Proxmox VE");
    for sources in std::env::split_paths(&versions) {
        let relied_on = [
            r#"["PVE::API2::Qemu::Agent", 'agent', ['vmid', 'command']"#,
            "'fsfreeze-freeze' =>",
            "'fsfreeze-thaw' =>",
            "'fsfreeze-status' =>",
            "No QEMU guest agent configured",
            "VM $vmid is not running",
            "QEMU guest agent is not running",
            "got timeout",
            "return { result => $res }",
            "$result = { error => $resp->{'error'} }",
            r#"print "status: $status\n""#,
            r#"$var_run_tmpdir = "/var/run/qemu-server""#,
            "${var_run_tmpdir}/$vmid.pid",
            "/var/run/qemu-server/$vmid.swtpm.pid",
        ];
        for text in relied_on {
            let _ = run(Command::new("grep").args(["-rqF", "--include=*.pm", text]).arg(sources.join("qemu-server")));
        }
        let plugin =
            fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates/cli/package/WeftPlugin.pm"));
        let plugin = plugin.unwrap();
        for (api, says) in [
            ("min(PVE::Storage::APIVER(), NEWEST_API)", "ok: the storage plugin loads"),
            ("PVE::Storage::APIVER() - 1", "warning: Proxmox has storage API"),
            ("1", "API version too old"),
        ] {
            let cluster = Cluster::start();
            let proxmox = Proxmox::install(&cluster, |modules| {
                for repository in ["pve-storage", "pve-common"] {
                    let _ =
                        run(Command::new("cp").arg("-r").arg(sources.join(repository).join("src/PVE")).arg(modules));
                }
                for name in [
                    "Cluster",
                    "DataCenterConfig",
                    "RPCEnvironment",
                    "SSHInfo",
                    "RADOS",
                    "APIClient/LWP",
                    "Storage/Custom/WeftPlugin",
                ] {
                    let file = modules.join(format!("PVE/{name}.pm"));
                    fs::create_dir_all(file.parent().unwrap()).unwrap();
                    fs::write(file, format!("package PVE::{};\n{STUB}", name.replace('/', "::"))).unwrap();
                }
                let plugin = plugin.replace("min(PVE::Storage::APIVER(), NEWEST_API)", api);
                fs::write(modules.join("PVE/Storage/Custom/WeftPlugin.pm"), plugin).unwrap();
            });
            assert!(proxmox.doctor().contains(says), "{}", proxmox.doctor());
        }
    }
}
