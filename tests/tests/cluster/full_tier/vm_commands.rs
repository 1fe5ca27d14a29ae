//! `weft vm list`, `clone` and `delete`, a restore to another path, and imports of streams. None needs libvirt.

use serde_json::json;
use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::Command;
use weft_tests::backups::Operator;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until};
use weft_tests::program::{output, run, said};
use weft_tests::refusal::refused;
use weft_tests::snapshots::{Typist, overwrite, tree};

const DISK_BYTES: usize = 2 << 20;

fn make_web(mount: &Path) {
    fs::create_dir(mount.join("web")).unwrap();
    fs::write(mount.join("web/disk.raw"), pattern(1, 0, DISK_BYTES)).unwrap();
    let xml = "<domain><name>web</name><devices><disk type='file'><source file='/mnt/vms/web/disk.raw'/></disk>
               <interface type='bridge'><mac address='00:50:56:00:00:01'/></interface></devices></domain>";
    fs::write(mount.join("web/web.xml"), xml).unwrap();
}

fn names(directory: &Path) -> Vec<String> {
    let mut all: Vec<_> =
        fs::read_dir(directory).unwrap().map(|it| it.unwrap().file_name().into_string().unwrap()).collect();
    all.sort();
    all
}

fn assert_own_vm(mount: &Path, name: &str) -> String {
    assert_eq!(names(&mount.join(name)), ["disk.raw".to_owned(), format!("{name}.xml")]);
    assert!(fs::read(mount.join(name).join("disk.raw")).unwrap() == pattern(1, 0, DISK_BYTES));
    let xml = fs::read_to_string(mount.join(format!("{name}/{name}.xml"))).unwrap();
    assert!(xml.contains(&format!("<name>{name}<")) && xml.contains(&format!("/mnt/vms/{name}/disk.raw")), "{xml}");
    assert!(!xml.contains("00:50:56"), "{xml}");
    xml
}

#[test]
fn a_vm_is_cloned_listed_and_deleted_as_a_whole() {
    let cluster = Cluster::start();
    let (weft, mount) = (Typist::when_ready(cluster.data()), cluster.mount());
    make_web(mount);
    weft.ok("snapshot create vms/web monday");
    overwrite(&mount.join("web/disk.raw"), 0, &pattern(2, 0, 64 << 10));
    let space = |own: usize, snapshots: usize, shared: usize| json!({ "own_bytes": own, "snapshots_bytes": snapshots, "shared_bytes": shared });
    wait_until("the space", HEAL_PATIENCE, || weft.json("vm info vms/web")["space"] == space(DISK_BYTES, 64 << 10, 0));

    weft.ok("vm clone vms/.snapshots/monday/web vms/test");
    assert!(!assert_own_vm(mount, "test").contains("down"));
    weft.refused("vm clone vms/web vms/test", "exists already");
    weft.ok("vm list");
    let listed = weft.json("vm list");
    assert_eq!([&listed[0]["space"], &listed[1]["space"]], [&space(0, 0, DISK_BYTES), &space(64 << 10, 0, DISK_BYTES)]);
    assert_eq!([&listed[0]["snapshots"], &listed[1]["snapshots"]], [0, 1]);

    weft.ok("schedule set vms/web --every 1d --keep 2");
    let before = tree(&mount.join("web/disk.raw"));
    let writer = File::options().write(true).open(mount.join("web/disk.raw")).unwrap();
    weft.refused("vm delete vms/web --yes", "open for writing");
    drop(writer);
    let overlay = ["create", "-q", "-f", "qcow2", "-F", "raw", "-b", "../web/disk.raw", "test/top.qcow2"];
    let _ = run(Command::new("qemu-img").args(overlay).current_dir(mount));
    weft.refused("vm delete vms/web --yes", "top.qcow2");
    fs::remove_file(mount.join("test/top.qcow2")).unwrap();
    weft.refused("vm delete vms --yes", "whole volume");
    assert!(weft.ok("vm delete vms/web --dry-run").contains("ends its snapshot schedule"));
    weft.ok("vm delete vms/web --yes");
    assert_eq!((names(mount), weft.json("schedule list")), (vec!["test".to_owned()], json!([])));
    assert!(weft.ok("events --since 1h --about vms/web").contains("deletes the VM"));
    assert!(!weft.ok("events --about vms/test").contains("deletes the VM"));
    assert_eq!(weft.json("events --since 2999-01-01"), json!([]));
    weft.ok("image undelete vms/web");
    assert_eq!(tree(&mount.join("web/disk.raw")), before);

    fs::create_dir_all(mount.join("images/100")).unwrap();
    fs::write(mount.join("images/100/vm-100-disk-0.raw"), "disk").unwrap();
    weft.refused("vm clone vms/images/100 vms/images/101", "qm clone");
    weft.refused("vm delete vms/images --yes", "qm destroy");
}

#[test]
fn a_backup_of_an_earlier_day_becomes_a_vm_beside_its_original() {
    let cluster = Cluster::start();
    let (weft, files, mount) = (Typist::when_ready(cluster.data()), cluster.files(), cluster.mount());
    let operator = Operator::init(cluster.data(), &files.join("settings"), files.join("repository").to_str().unwrap());
    make_web(mount);
    let first = operator.json("run offsite vms/web")[0]["taken_seconds"].as_i64().unwrap();
    wait_until("a later backup", HEAL_PATIENCE, || operator.json("run offsite vms/web")[0]["taken_seconds"] != first);
    overwrite(&mount.join("web/disk.raw"), 0, b"later");
    operator.ok("run offsite vms/web");
    let (original, snapshots) = (tree(&mount.join("web")), weft.snapshots("vms"));

    let date = run(Command::new("date").args(["-u", "+%FT%T", "-d", &format!("@{first}")]));
    operator.refused("restore offsite vms/web --date 2001-01-01 --to vms/test", "before 2001-01-02");
    operator.refused("restore offsite vms/web --to vms/web", "exists already");
    operator.ok(&format!("restore offsite vms/web --date {} --to vms/test", date.trim()));
    assert!(assert_own_vm(mount, "test").contains("<link state='down'/>"));
    assert_eq!((tree(&mount.join("web")), weft.snapshots("vms")), (original, snapshots));
    let events = weft.ok("events --about vms/web");
    assert!(events.matches("/web was backed up to offsite").count() >= 3, "{events}");
    assert!(events.contains("was restored to vms/test"), "{events}");
}

#[test]
fn snapshots_that_are_deleted_together_free_more_than_their_sum() {
    let cluster = Cluster::start();
    let (weft, mount) = (Typist::when_ready(cluster.data()), cluster.mount());
    make_web(mount);
    weft.ok("snapshot create vms whole");
    overwrite(&mount.join("web/disk.raw"), 0, &pattern(2, 0, 256 << 10));
    for name in ["a", "b", "c"] {
        weft.ok(&format!("snapshot create vms/web {name}"));
    }
    overwrite(&mount.join("web/disk.raw"), 0, &pattern(3, 0, 64 << 10));
    let freed =
        |words: &str| weft.json(&format!("snapshot delete {words} --dry-run"))["freed_bytes"].as_u64().unwrap() >> 10;
    let all = ["vms a", "vms a b", "vms b c", "vms c a b a", "vms/web --before now", "vms --before now"];
    assert_eq!(all.map(freed), [0, 0, 0, 64, 64, 320]);
    assert_eq!(freed("vms/* --before now"), 64);
    weft.refused("snapshot create vms/* x", "takes no pattern");

    // The snapshot of the whole volume is younger than the disk, and does not have it there.
    fs::rename(mount.join("web"), mount.join("moved")).unwrap();
    assert_eq!(weft.json("vm info vms/moved")["snapshots"], 0);
    fs::rename(mount.join("moved"), mount.join("web")).unwrap();
    assert_eq!(weft.json("vm info vms/web")["snapshots"], 4);

    weft.ok("snapshot protect vms b");
    weft.refused("snapshot delete vms a b --yes", "is protected");
    weft.refused("snapshot delete vms a typo --yes", "typo");
    weft.refused("snapshot delete vms/web whole --yes", "is of vms");
    weft.refused("snapshot delete vms/wbe --before now --yes", "/wbe");
    assert!(weft.ok("snapshot delete vms/web --before 1h --yes").contains("nothing to delete"));
    assert_eq!(weft.snapshots("vms").len(), 4);
    weft.ok("snapshot delete vms/web --before now --yes");
    assert_eq!(weft.snapshots("vms"), ["whole", "b"]);
}

#[test]
fn an_image_from_a_pipe_or_over_ssh_stays_thin_and_a_broken_transfer_leaves_nothing() {
    let cluster = Cluster::start();
    let (weft, files, mount) = (Typist::when_ready(cluster.data()), cluster.files(), cluster.mount());
    let (raw, disk) =
        (files.join("a b-flat.vmdk"), [pattern(1, 0, 1 << 20), vec![0; 16 << 20], pattern(2, 0, 512)].concat());
    fs::write(&raw, &disk).unwrap();
    let _ = run(Command::new("qemu-img")
        .args(["convert", "-f", "raw", "-O", "qcow2"])
        .arg(&raw)
        .arg(files.join("a.qcow2")));
    let import = |source: &str, name: &str, remote: &str| {
        let ssh = files.join("ssh");
        fs::write(&ssh, format!("#!/bin/sh\n{remote}\n")).unwrap();
        fs::set_permissions(&ssh, fs::Permissions::from_mode(0o755)).unwrap();
        let mut command = weft.command("image import");
        command.args([source, &format!("vms/{name}")]).env("WEFT_SSH", ssh);
        command
    };
    let (url, runs) = (format!("ssh://root@esxi{}", raw.display()), r#"sh -c "$3""#);
    let _ = run(&mut import(&url, "ssh.raw", runs));
    for (source, name) in [(&raw, "piped.raw"), (&files.join("a.qcow2"), "converted.raw")] {
        let done = import("-", name, "").stdin(File::open(source).unwrap()).output().unwrap();
        assert!(done.status.success(), "{}", said(&done));
    }
    for name in names(mount) {
        assert!(fs::read(mount.join(&name)).unwrap() == disk, "{name}");
        assert!(fs::metadata(mount.join(&name)).unwrap().blocks() * 512 < 2 << 20, "{name}");
    }

    let breaks = r#"case "$3" in ls*) exit;; esac; sh -c "$3" | head -c 2M; exit 255"#;
    let broken = output(&mut import(&url, "broken.raw", breaks));
    assert!(said(&broken).contains("ssh has failed"), "{}", said(&broken));
    refused(&mut import(&url, "short.raw", r#"sh -c "$3" | head -c 100001"#), &["may be truncated"]);
    fs::write(files.join("a b-000001.vmdk"), "").unwrap();
    refused(&mut import(&url, "outdated.raw", runs), &["lacks the newer data"]);
    assert_eq!(names(mount), ["converted.raw", "piped.raw", "ssh.raw"]);
}

#[test]
fn guestfish_gets_the_disks_of_a_backup_with_their_formats_and_a_new_directory() {
    let cluster = Cluster::start();
    let (files, mount) = (cluster.files(), cluster.mount());
    let operator = Operator::init(cluster.data(), &files.join("settings"), files.join("repository").to_str().unwrap());
    make_web(mount);
    fs::write(mount.join("web/data.qcow2"), "second disk").unwrap();
    operator.ok("run offsite vms/web");
    let stand_in = r#"#!/bin/sh
        for to; do :; done
        [ "${11}" = /missing ] && { echo 'no such file' >&2; exit 1; }
        echo "$1 $3 $6 ${10} ${11}" > "$to/words" && cp "$5" "$8" "$to""#;
    fs::write(files.join("guestfish"), stand_in).unwrap();
    fs::set_permissions(files.join("guestfish"), fs::Permissions::from_mode(0o755)).unwrap();
    let (to, temporary) = (files.join("out"), files.join("temporary"));
    fs::create_dir(&temporary).unwrap();
    let extract = |words: &str| {
        let mut command = operator.command(&format!("extract offsite {words} --to {}", to.display()));
        command.env("PATH", format!("{}:/usr/bin:/bin", files.display())).env("TMPDIR", &temporary);
        command
    };
    assert!(said(&output(&mut extract("vms/web /missing"))).contains("no such file"));
    refused(&mut extract("vms/web etc/fstab"), &["does not begin with /"]);
    refused(&mut extract("vms/web/typo.raw /etc/fstab"), &["has no disk"]);
    let _ = run(&mut extract("vms/web /etc/fstab --date today"));
    assert_eq!(fs::read_to_string(to.join("words")).unwrap(), "--ro --format=qcow2 --format=raw copy-out /etc/fstab\n");
    assert!(fs::read(to.join("disk.raw")).unwrap() == pattern(1, 0, DISK_BYTES));
    refused(&mut extract("vms/web /etc/fstab"), &["exists already"]);
    assert_eq!(names(&temporary), [""; 0]);
}
