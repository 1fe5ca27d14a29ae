//! The package's units, generator and maintainer scripts under the real systemd and dpkg, in a directory that stands for a machine.

mod queries;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use weft_tests::program::{output, run, said};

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

/// From 0 to 10, as systemd judges the service with these lines after its own.
fn exposure(service: &str, drop_in: &str) -> f64 {
    let directory = tempfile::tempdir().unwrap();
    let unit = directory.path().join(service.replace('@', "@vms"));
    fs::write(&unit, fs::read_to_string(source(service)).unwrap() + drop_in).unwrap();
    let verdict = run(Command::new("systemd-analyze").args(["security", "--offline=true"]).arg(unit));
    let overall = verdict.lines().find(|line| line.contains("Overall exposure level")).unwrap();
    overall.split(' ').find_map(|word| word.parse().ok()).unwrap()
}

#[test]
fn every_service_is_confined_until_the_administrator_lifts_it() {
    let lifted = fs::read_to_string(source("unconfined.conf")).unwrap();
    let settings = |text: &str| -> Vec<String> {
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        lines.filter_map(|line| Some(line.split_once('=')?.0.to_owned())).collect()
    };
    let names = fs::read_dir(source("")).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    // The units of `weft ha` say why they cannot be confined.
    for service in names.filter(|name| name.ends_with(".service") && !name.starts_with("weft-ha")) {
        // Versions of systemd differ by a few tenths.
        let most = match service.as_str() {
            "weft-monitor.service" => 2.5,
            "weft-gateway@.service" => 3.0,
            "weft.service" => 3.5,
            _ => 4.5,
        };
        let confined = exposure(&service, "");
        assert!(confined <= most, "{service} has the exposure {confined}");

        let text = fs::read_to_string(source(&service)).unwrap();
        let (_, confinement) = text.split_once("unconfined.conf").unwrap();
        for setting in settings(confinement.split("[Install]").next().unwrap()) {
            let is_lifted = settings(&lifted).contains(&setting);
            assert!(is_lifted || setting.starts_with("RuntimeDirectory"), "{setting} of {service} cannot be lifted");
        }
        assert!(exposure(&service, &lifted) >= 9.0, "{service} stays confined");
    }
}

/// A directory that stands for a machine, and a package with the maintainer scripts and the units.
struct Installation(tempfile::TempDir);

impl Installation {
    fn new() -> Self {
        let files = tempfile::tempdir().unwrap();
        let [tree, root] = ["tree", "root"].map(|name| files.path().join(name));
        for script in ["preinst", "postinst", "prerm", "postrm"] {
            put(script, &tree.join("DEBIAN"));
        }
        for unit in UNITS {
            put(unit, &tree.join("usr/lib/systemd/system"));
        }
        put("unconfined.conf", &tree.join("usr/lib/weft"));
        put("libvirt-hook", &tree.join("usr/lib/weft"));
        // With a conffile dpkg remembers a removed package, and passes its version to the next installation.
        put("weft.logrotate", &tree.join("etc"));
        fs::write(tree.join("DEBIAN/conffiles"), "/etc/weft.logrotate\n").unwrap();
        let control =
            "Package: weft\nVersion: 1\nArchitecture: all\nMaintainer: Weft <weft@localhost>\nDescription: scripts\n";
        fs::write(tree.join("DEBIAN/control"), control).unwrap();
        let _ =
            run(Command::new("dpkg-deb").args(["--nocheck", "--build"]).arg(&tree).arg(files.path().join("weft.deb")));
        fs::create_dir_all(root.join("var/lib/dpkg/updates")).unwrap();
        fs::write(root.join("var/lib/dpkg/status"), "").unwrap();
        Self(files)
    }

    fn root(&self) -> PathBuf {
        self.0.path().join("root")
    }

    fn try_dpkg(&self, words: &[&str]) -> std::process::Output {
        let mut command = Command::new("dpkg");
        command.arg("--root").arg(self.root()).args(["--force-script-chrootless", "--log=/dev/null"]);
        let done = output(command.args(words));
        eprint!("{}", said(&done));
        done
    }

    /// Returns what it and the scripts said.
    fn dpkg(&self, words: &[&str]) -> String {
        let done = self.try_dpkg(words);
        assert!(done.status.success());
        said(&done)
    }

    fn install(&self) {
        self.dpkg(&["--install", self.0.path().join("weft.deb").to_str().unwrap()]);
    }
}

#[test]
fn an_upgrade_replaces_libvirts_hook_where_there_is_one() {
    let machine = Installation::new();
    let hook = machine.root().join("etc/libvirt/hooks/qemu.d/weft-ha");
    fs::create_dir_all(hook.parent().unwrap()).unwrap();
    machine.install();
    assert!(!hook.exists());
    fs::write(&hook, "#!/bin/sh\nexec weft ha hook\n").unwrap();
    machine.install();
    assert_eq!(fs::read(&hook).unwrap(), fs::read(source("libvirt-hook")).unwrap());
    let _ = run(Command::new(&hook).args(["web", "reconnect"]));
}

#[test]
fn the_package_is_not_installed_over_a_running_node_with_an_unconverted_disk() {
    let machine = Installation::new();
    let root = machine.root();
    let (descriptors, unpacked) = (root.join("proc/15/fd"), root.join("usr/lib/weft/libvirt-hook"));
    fs::create_dir_all(&descriptors).unwrap();
    let open = |descriptor: &str, directory: &str, files: &[&str]| {
        for path in files.iter().map(|file| root.join(directory).join(file)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        std::os::unix::fs::symlink(format!("/{directory}/lock"), descriptors.join(descriptor)).unwrap();
    };
    open("7", "srv/new", &["superblock", "hashes"]);
    open("8", "srv/other program", &["chunks/1"]);
    machine.install();

    open("9", "srv/old disk", &["superblock", "chunks/1.0/1"]);
    open("10", "srv/half", &["superblock", "hashes", "chunks/1.0/1"]);
    fs::write(&unpacked, "of the installed release").unwrap();
    let refused = machine.try_dpkg(&["--install", machine.0.path().join("weft.deb").to_str().unwrap()]);
    let text = said(&refused);
    assert!(!refused.status.success() && text.matches("has not converted").count() == 2);
    for part in ["disk /srv/old disk to", "disk /srv/half to", "`weft disk list`", "`systemctl stop weft`"] {
        assert!(text.contains(part), "{part}");
    }
    assert_eq!(fs::read_to_string(&unpacked).unwrap(), "of the installed release");

    // The node stops.
    fs::remove_dir_all(&descriptors).unwrap();
    machine.install();
    assert_eq!(fs::read(&unpacked).unwrap(), fs::read(source("libvirt-hook")).unwrap());
}

#[test]
fn needrestart_leaves_the_services_of_weft_alone() {
    // As needrestart reads its settings and looks a service up.
    let spared = r#"my %nrconf = (override_rc => {qr(^dbus) => 0}); eval do { local $/; <STDIN> }; die $@ if $@;
        print join " ", grep { my $unit = $_; grep { $unit =~ /$_/ && !$nrconf{override_rc}{$_} } keys %{$nrconf{override_rc}} } @ARGV"#;
    let units = ["dbus.service", "weft.service", "weft-ha.service", "weft-gateway@vms.service"];
    let settings = fs::File::open(source("needrestart.conf")).unwrap();
    assert_eq!(
        run(Command::new("perl").args(["-e", spared, "ssh.service"]).args(units).stdin(settings)),
        units.join(" ")
    );
}

#[test]
fn only_a_hook_from_before_the_confinement_keeps_the_monitor_root() {
    const HOOK: &str = "WEFT_MONITOR=\"--hook /root/tell-us\"\n";
    let machine = Installation::new();
    let root = machine.root();
    let drop_in = root.join("etc/systemd/system/weft-monitor.service.d/10-unconfined.conf");
    let configure = |settings: &str| fs::write(root.join("etc/default/weft-monitor"), settings).unwrap();
    let upgrade_from_unconfined = || {
        fs::remove_file(root.join("usr/lib/weft/unconfined.conf")).unwrap();
        machine.install();
    };
    fs::create_dir_all(root.join("etc/default")).unwrap();
    configure(HOOK);
    machine.install();
    assert!(!drop_in.is_symlink(), "a first installation");
    machine.install();
    assert!(!drop_in.is_symlink(), "the hook ran confined before");
    configure(&format!("#{HOOK}WEFT_MONITOR=\"--webhook https://chat.example\"\n"));
    upgrade_from_unconfined();
    assert!(!drop_in.is_symlink(), "a webhook needs no rights");
    configure(HOOK);
    upgrade_from_unconfined();
    assert_eq!(fs::read_link(&drop_in).unwrap(), Path::new("/usr/lib/weft/unconfined.conf"));
    machine.dpkg(&["--purge", "weft"]);
    assert!(!drop_in.is_symlink());
}

#[test]
fn units_are_enabled_after_a_reinstallation_and_stay_as_they_are_in_an_upgrade() {
    let machine = Installation::new();
    let root = machine.root();
    let systemctl = |words: &[&str]| drop(run(Command::new("systemctl").arg("--root").arg(&root).args(words)));
    let enabled = || {
        let is_wanted = |unit, by: &str| root.join("etc/systemd/system").join(by).join(unit).is_symlink();
        UNITS.map(|unit| is_wanted(unit, "multi-user.target.wants") || is_wanted(unit, "timers.target.wants"))
    };
    machine.install();
    assert_eq!(enabled(), [true, true, false, false, false]);
    systemctl(&["disable", "weft-monitor.service"]);
    systemctl(&["enable", "weft-schedule.timer"]);
    machine.install();
    assert_eq!(enabled(), [true, false, true, false, false], "an upgrade keeps the administrator's choice");
    // The prerm of earlier releases does this.
    systemctl(&["disable", "weft.service"]);
    machine.dpkg(&["--remove", "weft"]);
    machine.install();
    assert_eq!(enabled(), [true, true, true, false, false]);
    machine.dpkg(&["--purge", "weft"]);
    assert_eq!(enabled(), [false; 5]);
}

#[test]
fn a_removal_and_a_purge_name_the_guests_mounts_and_gateways_that_they_affect() {
    let machine = Installation::new();
    let processes = machine.root().join("proc");
    let start = |id: u32, name: &str, arguments: &str, open: &str| {
        let process = processes.join(id.to_string());
        fs::create_dir_all(process.join("fd")).unwrap();
        fs::write(process.join("comm"), format!("{name}\n")).unwrap();
        fs::write(process.join("cmdline"), format!("{name} {arguments} ").replace(' ', "\0")).unwrap();
        std::os::unix::fs::symlink(open, process.join("fd/7")).unwrap();
    };
    start(10, "qemu-system-x86", "-name guest=elsewhere", "/mnt/my vms [1]-other/a.raw");
    fs::write(processes.join("mounts"), "/dev/sda / ext4 rw 0 0\n").unwrap();
    machine.install();
    assert!(!machine.dpkg(&["--purge", "weft"]).contains("weft: "), "nothing of Weft runs");

    machine.install();
    let mounts = "weft:vms /mnt/my\\040vms\\040[1] fuse.weft rw 0 0\nweft:iso /mnt/iso fuse.weft ro 0 0\n";
    fs::write(processes.join("mounts"), mounts).unwrap();
    start(11, "qemu-system-x86", "-m 2G -name guest=web,debug-threads=on", "/mnt/my vms [1]/web.raw");
    start(12, "kvm", "-id 100 -name db", "/mnt/my vms [1]/images/db.raw");
    start(13, "qemu-img", "convert", "/mnt/my vms [1]/old.raw");
    start(14, "weft", "gateway run luns", "/dev/null");
    start(15, "weft", "node run --dir /var/lib/weft", "/dev/null");
    assert!(!machine.dpkg(&["--install", machine.0.path().join("weft.deb").to_str().unwrap()]).contains("warning"));
    let removal = machine.dpkg(&["--remove", "weft"]);
    for part in [
        "/mnt/my vms [1] is in use by db (process 12), qemu-img (process 13), web (process 11): migrate",
        "/mnt/iso is still mounted",
        "stops the gateway of luns",
        "stops the node",
    ] {
        assert!(removal.contains(part), "{part}");
    }
    assert!(machine.dpkg(&["--purge", "weft"]).contains("purged, but /mnt/my vms [1] is still mounted"));
}
