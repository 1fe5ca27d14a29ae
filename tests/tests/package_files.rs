//! The package's units, generator and maintainer scripts under the real systemd and dpkg, in a directory that stands for a machine.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use weft_tests::program::run;

const UNITS: [&str; 5] =
    ["weft.service", "weft-monitor.service", "weft-schedule.timer", "weft-replicate.timer", "weft-backup.timer"];

fn source(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates/cli/package").join(name)
}

fn put(name: &str, directory: &Path) -> PathBuf {
    let path = directory.join(name);
    fs::create_dir_all(directory).unwrap();
    fs::copy(source(name), &path).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    path
}

#[test]
fn mounts_from_fstab_come_after_the_node_and_before_the_guests() {
    let machine = tempfile::tempdir().unwrap();
    let (root, generated) = (machine.path(), machine.path().join("generated"));
    let generator = put("weft-generator", &root.join("usr/lib/systemd/system-generators"));
    put("mount-order.conf", &root.join("usr/lib/weft"));
    let lines = [
        "weft:vms /mnt/vms weft _netdev,nofail,noatime 0 0",
        "#weft:old /mnt/old weft _netdev 0 0",
        "/dev/sdb /mnt/local ext4 nofail 0 0",
        "weft:early /mnt/early weft defaults 0 0",
        "  weft:b\t/mnt/pool-b\\0402/ weft nofail",
    ];
    fs::write(root.join("fstab"), lines.join("\n")).unwrap();
    fs::create_dir(&generated).unwrap();
    for generator in [Path::new("/lib/systemd/system-generators/systemd-fstab-generator"), &generator] {
        let mut command = Command::new("sh");
        command.args(["-c", "exec \"$0\" \"$1\" \"$1\" \"$1\""]).arg(generator).arg(&generated);
        let _ = run(command.env("SYSTEMD_FSTAB", root.join("fstab")));
    }
    let names = fs::read_dir(&generated).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut ordered: Vec<String> = names.filter_map(|name| Some(name.strip_suffix(".mount.d")?.to_owned())).collect();
    ordered.sort();
    assert_eq!(ordered, ["mnt-pool\\x2db\\x202", "mnt-vms"]);

    for name in ordered {
        let mut verify = Command::new("systemd-analyze");
        verify.args(["verify", "--man=no"]).arg(generated.join(format!("{name}.mount")));
        // At this level systemd prints the unit as it has loaded it.
        let loaded = run(verify.env("SYSTEMD_LOG_LEVEL", "debug").env("SYSTEMD_LOG_TARGET", "null"));
        for order in [
            "After: weft.service",
            "Before: remote-fs.target",
            "Before: libvirt-guests.service",
            "Before: pve-guests.service",
        ] {
            assert!(loaded.contains(order), "{name} lacks `{order}`:\n{loaded}");
        }
    }
}

#[test]
fn timers_fire_in_the_hour_that_repeats_in_autumn() {
    // In Berlin this is 02:59:30 summer time, and the next minute is 02:00 again.
    const BEFORE_THE_CHANGE: &str = "--base-time=2026-10-25 00:59:30 UTC";
    for timer in ["weft-schedule.timer", "weft-replicate.timer", "weft-backup.timer"] {
        let text = fs::read_to_string(source(timer)).unwrap();
        let calendar = text.lines().find_map(|line| line.strip_prefix("OnCalendar=")).unwrap();
        let mut command = Command::new("systemd-analyze");
        let next = run(command.args(["calendar", BEFORE_THE_CHANGE, calendar]).env("TZ", "CET-1CEST,M3.5.0,M10.5.0/3"));
        assert!(next.contains("2026-10-25 01:00:00 UTC"), "{timer}: {next}");
    }
}

#[test]
fn units_are_enabled_after_a_reinstallation_and_stay_as_they_are_in_an_upgrade() {
    let files = tempfile::tempdir().unwrap();
    let [tree, root, package] = ["tree", "root", "weft.deb"].map(|name| files.path().join(name));
    for script in ["preinst", "postinst", "prerm", "postrm"] {
        put(script, &tree.join("DEBIAN"));
    }
    for unit in UNITS {
        put(unit, &tree.join("usr/lib/systemd/system"));
    }
    // With a conffile dpkg remembers a removed package, and passes its version to the next installation.
    put("weft.logrotate", &tree.join("etc"));
    fs::write(tree.join("DEBIAN/conffiles"), "/etc/weft.logrotate\n").unwrap();
    let control =
        "Package: weft\nVersion: 1\nArchitecture: all\nMaintainer: Weft <weft@localhost>\nDescription: scripts\n";
    fs::write(tree.join("DEBIAN/control"), control).unwrap();
    let _ = run(Command::new("dpkg-deb").args(["--nocheck", "--build"]).arg(&tree).arg(&package));
    fs::create_dir_all(root.join("var/lib/dpkg/updates")).unwrap();
    fs::write(root.join("var/lib/dpkg/status"), "").unwrap();

    let dpkg = |words: &[&str]| {
        let mut command = Command::new("dpkg");
        command.arg("--root").arg(&root).args(["--force-script-chrootless", "--log=/dev/null"]);
        eprint!("{}", run(command.args(words)));
    };
    let install = || dpkg(&["--install", package.to_str().unwrap()]);
    let systemctl = |words: &[&str]| drop(run(Command::new("systemctl").arg("--root").arg(&root).args(words)));
    let enabled = || {
        let is_wanted = |unit, by: &str| root.join("etc/systemd/system").join(by).join(unit).is_symlink();
        UNITS.map(|unit| is_wanted(unit, "multi-user.target.wants") || is_wanted(unit, "timers.target.wants"))
    };
    install();
    assert_eq!(enabled(), [true, true, false, false, false]);
    systemctl(&["disable", "weft-monitor.service"]);
    systemctl(&["enable", "weft-schedule.timer"]);
    install();
    assert_eq!(enabled(), [true, false, true, false, false], "an upgrade keeps the administrator's choice");
    // The prerm of earlier releases does this.
    systemctl(&["disable", "weft.service"]);
    dpkg(&["--remove", "weft"]);
    install();
    assert_eq!(enabled(), [true, true, true, false, false]);
    dpkg(&["--purge", "weft"]);
    assert_eq!(enabled(), [false; 5]);
}
