//! A mount outlives the login that started it, and at shutdown the guests stop before it and the node after it (docs/BOOT.md).

use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, symlink};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use weft_tests::cluster::{Cluster, is_mounted, wait_until};
use weft_tests::isolation::Isolation;
use weft_tests::program::{end, has_ended, run, weft_binary};

const PATIENCE: Duration = Duration::from_secs(240);

#[test]
fn a_mount_ignores_a_hangup() {
    let cluster = Cluster::start();
    let mount = cluster.files().join("typed");
    fs::create_dir(&mount).unwrap();
    let mut process =
        cluster.weft(&["mount", "--foreground", "vms"]).arg(&mount).stderr(Stdio::null()).spawn().unwrap();
    wait_until("the volume to be mounted", PATIENCE, || is_mounted(&mount));
    let file = File::create(mount.join("image")).unwrap();
    // As systemd ends a login. The mount is in use, so SIGTERM only detaches it.
    for signal in [Signal::TERM, Signal::HUP] {
        kill_process(Pid::from_child(&process), signal).unwrap();
    }
    wait_until("the mount to be detached", PATIENCE, || !is_mounted(&mount));
    file.write_all_at(b"a guest's last write", 0).unwrap();
    file.sync_all().unwrap();
    drop(file);
    assert!(has_ended(&mut process, PATIENCE));
    assert!(process.wait().unwrap().success());
}

/// Stands for libvirt's: its guests write once more when they are told to stop.
const GUESTS: &str = "[Unit]
After=libvirtd.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/sh -c 'mountpoint /mnt/boot && echo guests started with their disks >> /results/said'
ExecStop=/bin/sh -c 'sleep 2; for at in boot typed taken; do mountpoint /mnt/$$at && dd if=/etc/fstab of=/mnt/$$at/$$at conv=fsync && echo guests wrote to $$at >> /results/said; done'
";
/// Starts them in one transaction, as a boot does.
const BOOT: &str = "[Unit]\nWants=libvirt-guests.service mnt-boot.mount mnt-taken.mount\n";
const FIRST_DAY: &str = r#"
weft cluster init --dir /var/lib/weft --listen 127.0.0.1 --name box1
sed -i 's/journal_mib = 512/journal_mib = 64/' /var/lib/weft/node.toml
systemctl start weft
until weft volume create vms --replica 1; do sleep 1; done
mkdir -p /mnt/boot /mnt/typed /mnt/taken
for at in boot taken; do echo "weft:vms /mnt/$at weft _netdev,nofail,noatime 0 0" >> /etc/fstab; done
systemctl daemon-reload
systemctl start boot.target
systemd-run --scope --unit=session-1 --slice=user.slice -p SendSIGHUP=yes sh -ec \
  'weft mount vms /mnt/typed; weft mount --take-over vms /mnt/taken; sleep 1000 &'
systemctl stop session-1.scope
for at in typed taken; do mountpoint /mnt/$at; ls /mnt/$at; echo "$at outlived the login" >> /results/said; done
"#;
const FIRST_DAY_UNIT: &str = "[Unit]
Wants=dbus.socket remote-fs.target
After=dbus.socket
SuccessAction=poweroff
FailureAction=poweroff
[Service]
ExecStart=/bin/sh -ex /results/first-day
StandardOutput=append:/results/log
";

#[test]
#[ignore = "boots this machine's systemd in a container: `cargo xtask package --test`"]
fn guests_have_their_disks_from_boot_to_shutdown_whoever_started_the_mount() {
    let isolation = Isolation::enter();
    let [tree, extra, results] = ["tree", "extra", "results"].map(|name| isolation.files().join(name));
    let package = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates/cli/package");
    let put = |from: &Path, to: &Path| drop(run(Command::new("install").arg("-D").arg(from).arg(to)));
    put(&weft_binary(), &extra.join("bin/weft"));
    put(&package.join("weft-generator"), &extra.join("lib/systemd/system-generators/weft-generator"));
    put(&package.join("mount-order.conf"), &extra.join("lib/weft/mount-order.conf"));
    let units = tree.join("etc/systemd/system");
    for directory in [&units, &results, &extra.join("sbin"), &tree.join("usr")] {
        fs::create_dir_all(directory).unwrap();
    }
    symlink("../bin/weft", extra.join("sbin/mount.weft")).unwrap();
    for name in ["bin", "sbin", "lib", "lib64"] {
        symlink(format!("usr/{name}"), tree.join(name)).unwrap();
    }
    fs::copy(package.join("weft.service"), units.join("weft.service")).unwrap();
    fs::copy("/etc/os-release", tree.join("etc/os-release")).unwrap();
    fs::write(tree.join("etc/machine-id"), "").unwrap();
    fs::write(units.join("libvirt-guests.service"), GUESTS).unwrap();
    fs::write(units.join("boot.target"), BOOT).unwrap();
    fs::write(units.join("first-day.service"), FIRST_DAY_UNIT).unwrap();
    fs::write(results.join("first-day"), FIRST_DAY).unwrap();

    let mut command = Command::new("systemd-nspawn");
    command.args(["--quiet", "--register=no", "--keep-unit", "--boot", "--bind=/dev/fuse", "-D"]).arg(&tree);
    command.arg(format!("--overlay-ro=/usr:{}:/usr", extra.display()));
    command.arg(format!("--bind={}:/results", results.display()));
    // The machine's tree lies in the temporary directory, which may be on tmpfs.
    command.args(["--", "--unit=first-day.service", "systemd.setenv=WEFT_ALLOW_VOLATILE=1"]);
    let mut container = command.stdin(Stdio::null()).spawn().unwrap();
    let has_shut_down = has_ended(&mut container, PATIENCE);
    if !has_shut_down {
        end(&mut container);
    }
    let read = |path: &Path| fs::read_to_string(path).unwrap_or_default();
    eprintln!("{}{}", read(&results.join("log")), read(&tree.join("var/log/weft-mount.log")));
    let expected = [
        "guests started with their disks",
        "typed outlived the login",
        "taken outlived the login",
        "guests wrote to boot",
        "guests wrote to typed",
        "guests wrote to taken",
    ];
    assert_eq!(read(&results.join("said")).lines().collect::<Vec<_>>(), expected);
    assert!(has_shut_down);
}
