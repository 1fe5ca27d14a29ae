//! The rules for commands (design 21), and the leaks beside them, with default settings.

use serde_json::Value;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::Command;
use weft_tests::backups::Operator;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until};
use weft_tests::host::Host;
use weft_tests::isolation::Isolation;
use weft_tests::locker::Locker;
use weft_tests::program::{end, output, run, said};
use weft_tests::snapshots::{Typist, second_cluster};

fn shell(directory: &Path, line: &str) -> String {
    run(Command::new("sh").args(["-ec", line]).current_dir(directory))
}

fn operator(cluster: &Cluster) -> Operator {
    let bucket = cluster.files().join("bucket");
    Operator::init(cluster.data(), &cluster.files().join("repositories"), bucket.to_str().unwrap())
}

fn start_guest(image: &Path) -> Locker {
    let mut guest = Locker::open(env!("CARGO_BIN_EXE_lock-client"), image);
    assert_eq!(guest.ask("ofd r 100 2 try"), "ok");
    guest
}

fn findings(cluster: &Cluster, kind: &str) -> String {
    cluster.json_of_failing(&["cluster", "health"])[kind].to_string()
}

#[test]
fn a_playbook_changes_nothing_the_second_time() {
    let cluster = Cluster::start();
    let (weft, files) = (Typist::when_ready(cluster.data()), cluster.files().display());
    let (mut far, _) = second_cluster(cluster.files());
    let _ = shell(cluster.files(), "mkdir mnt-iso disk; echo 'a passphrase of some length' > passphrase");
    fs::create_dir(cluster.mount().join("web")).unwrap();
    weft.ok("image create vms/web/disk.raw --size 8MiB");
    weft.ok("image create vms/lun.raw --size 8MiB");
    weft.ok("snapshot create vms/web golden");
    fs::write(cluster.files().join("token"), run(&mut weft.command("token create --role client --name hv"))).unwrap();
    let playbook = [
        format!("cluster init --dir {files}/new-node --admin {files}/new-admin --listen 127.1.0.98 --name new"),
        format!("client join @{files}/token --dir {files}/hv"),
        format!("disk add node-1 {files}/disk"),
        "volume create iso".to_owned(),
        "volume set iso --trash 7d --quota 1GiB".to_owned(),
        format!("mount iso {files}/mnt-iso --log {files}/iso.log"),
        "image limit vms/web/disk.raw --iops 500".to_owned(),
        "snapshot protect vms golden".to_owned(),
        "schedule set vms/web --every 1h --keep 24h --at 02:30".to_owned(),
        format!("backup init offsite {files}/bucket --passphrase-file {files}/passphrase"),
        "backup schedule offsite vms/web --every 1d --keep 14d --at 02:30".to_owned(),
        "backup waive iso".to_owned(),
        format!("replicate add vms/web --to {files}/far --keep 10"),
        "gateway create nbd disks vms/lun.raw --listen 127.0.0.1 --allow 127.0.0.1".to_owned(),
        "volume rebalance --automatic off".to_owned(),
        "cluster quarantine off".to_owned(),
    ];
    let play = |line: &str| {
        let printed = run(weft.command(line).arg("--json").env("WEFT_REPOSITORIES", format!("{files}/repositories")));
        serde_json::from_str::<Value>(&printed).unwrap()
    };
    for is_first in [true, false] {
        for line in &playbook {
            assert_eq!(play(line)["changed"], is_first, "{line}");
        }
    }
    weft.ok("image create vms/second.raw --size 8MiB");
    weft.ok("image create vms/third.raw --size 8MiB");
    for (line, repeated) in [
        (
            "gateway create iscsi san vms/second.raw --listen 127.0.0.8 --allow 127.0.0.1,127.0.0.2",
            "gateway create iscsi san vms/second.raw --listen 127.0.0.8 --allow 127.0.0.2,127.0.0.1",
        ),
        ("gateway set san --add vms/third.raw", "gateway set san --add vms/third.raw"),
    ] {
        assert_eq!([line, repeated].map(|line| play(line)["changed"].clone()), [true, false], "{line}");
    }
    let with_slash = format!("backup init offsite {files}/bucket/ --passphrase-file {files}/passphrase");
    assert_eq!(play(&with_slash)["changed"], false);
    // What an option leaves out stays as it was.
    assert_eq!(play(&format!("replicate add vms/web --to {files}/far --every 5m"))["changed"], true);
    assert_eq!(play(&format!("replicate add vms/web --to {files}/far --keep 10"))["changed"], false);
    let refusal = output(&mut weft.command("image create vms/lun.raw --size 8MiB --json"));
    let error: Value = serde_json::from_slice(&refusal.stderr).unwrap();
    assert!(
        error["exit_code"] == refusal.status.code().unwrap() && error["error"].to_string().contains("exists"),
        "{error}"
    );
    weft.ok(&format!("unmount {files}/mnt-iso"));
    end(&mut far);
}

#[test]
fn what_destroys_asks_first_and_leaves_an_event() {
    let cluster = Cluster::start();
    let weft = Typist::when_ready(cluster.data());
    let _ = shell(cluster.mount(), "mkdir base web; truncate -s 8M base/a.raw b.raw c.raw; echo old > old; rm old");
    weft.ok("snapshot create vms/base before");
    for line in [
        "image resize vms/b.raw --size 1MiB",
        "image delete vms/c.raw",
        "volume set vms --trash off",
        "volume set vms --replica 2 --no-wait",
    ] {
        let name = line.splitn(3, ' ').take(2).collect::<Vec<_>>().join(" ");
        let events = || weft.events(&format!("`weft {name}` of"));
        let before = events();
        weft.refused(line, "--yes");
        weft.ok(&format!("{line} --dry-run"));
        assert_eq!(events(), before, "{line}");
        weft.ok(&format!("{line} --yes"));
        assert_eq!(events(), before + 1, "{line}");
    }

    let _ = shell(
        cluster.mount(),
        "echo patched | dd of=base/a.raw conv=notrunc; qemu-img create -f qcow2 -F raw -b ../base/a.raw web/a.qcow2",
    );
    weft.refused("snapshot roll-back vms before --yes", "web/a.qcow2");
    fs::remove_file(cluster.mount().join("base/a.raw")).unwrap();
    weft.ok("snapshot roll-back vms before --yes");
    let _ = shell(cluster.mount(), "qemu-img check web/a.qcow2; qemu-img create -f qcow2 forged.raw 1M");
    weft.refused(&format!("image export vms/forged.raw {}/a.qcow2", cluster.files().display()), "--source-format");
    weft.ok("volume create archive --replica 2");
    weft.ok("snapshot create archive kept");
    weft.ok("snapshot protect archive kept");
    for consent in ["--dry-run", "--yes"] {
        weft.refused(&format!("volume delete archive {consent}"), "unprotect");
    }
}

#[test]
fn no_other_mount_takes_the_image_of_a_running_guest() {
    let cluster = Cluster::start();
    let weft = Typist::when_ready(cluster.data());
    let (here, there) = (Host::first(&cluster), Host::another(&cluster, "there"));
    let (image, contents) = (here.mount().join("a.raw"), pattern(1, 0, 1 << 20));
    fs::write(&image, &contents).unwrap();
    fs::write(here.mount().join("new"), "new").unwrap();
    let mut guest = start_guest(&there.mount().join("a.raw"));
    let attempts = [
        fs::File::options().write(true).open(&image).unwrap().set_len(4096),
        fs::write(&image, "emptied"),
        fs::rename(here.mount().join("new"), &image),
        fs::remove_file(&image),
    ];
    assert_eq!(attempts.map(|it| it.map_err(|error| error.kind())), [Err(ErrorKind::ResourceBusy); 4]);
    assert!(fs::read(&image).unwrap() == contents);
    assert!(weft.events("was refused, because a guest on") > 0);

    // The guest makes its image longer, so only its host knows the size.
    assert_eq!(guest.ask("write 2000000 7"), "ok");
    there.cut_off();
    wait_until("the silence", HEAL_PATIENCE, || findings(&cluster, "warnings").contains("they ran from vms/a.raw"));
    let _ = shell(here.mount(), "touch a.raw");
    there.reconnect();
    assert_eq!(guest.ask("write 0 7"), "ok");
    drop(guest);

    let writer = fs::File::options().write(true).open(there.mount().join("new")).unwrap();
    weft.refused("image delete vms/new --yes", "open for writing");
    drop(writer);
    wait_until("the guest's end", HEAL_PATIENCE, || fs::remove_file(&image).is_ok());
}

#[test]
fn work_that_does_not_fit_is_refused_before_a_guest_lacks_space() {
    let isolation = Isolation::enter();
    let _ = shell(isolation.files(), "truncate -s 3G img; mkfs.ext4 -qm0 img; mkdir small; mount -o loop img small");
    let cluster = Cluster::start_in(isolation, "small/data");
    let (weft, operator) = (Typist::when_ready(cluster.data()), operator(&cluster));
    let source = cluster.files().join("source.raw");
    fs::write(&source, pattern(1, 0, 200 << 20)).unwrap();
    let import = |name: &str| format!("image import {} vms/{name}", source.display());
    weft.ok(&import("a.raw"));
    operator.ok("run offsite vms/a.raw");
    let free_bytes = |path: &Path| rustix::fs::statvfs(path).map(|it| it.f_bavail * it.f_frsize).unwrap();
    let taken_bytes = free_bytes(cluster.mount()) - (350 << 20);
    let _ = shell(cluster.files(), &format!("fallocate -l {taken_bytes} small/taken"));
    wait_until("the disks to report", HEAL_PATIENCE, || free_bytes(cluster.mount()) < 400 << 20);
    let before = free_bytes(cluster.mount());
    weft.fails(&import("b.raw"), "MiB");
    operator.fails("restore offsite vms/a.raw", "--force");
    weft.fails("image flatten vms/a.raw", "MiB");
    assert!(free_bytes(cluster.mount()) + (16 << 20) > before);
    assert!(!cluster.mount().join("b.raw").exists());
}

#[test]
fn an_import_waits_for_the_space_of_the_trash_and_leaves_the_guests_theirs() {
    let isolation = Isolation::enter();
    let _ =
        shell(isolation.files(), "truncate -s 1700M img; mkfs.ext4 -qm0 img; mkdir far-box; mount -o loop img far-box");
    let (mut node, weft) = second_cluster(isolation.files());
    let (source, mount) = (isolation.files().join("source.raw"), isolation.files().join("mount"));
    weft.mount("vms", &mount);
    let space =
        || rustix::fs::statvfs(&mount).map(|it| [it.f_bavail * it.f_frsize, it.f_blocks * it.f_frsize]).unwrap();
    let [empty_free_bytes, total_bytes] = space();
    let image_bytes = (total_bytes * 6 / 10).next_multiple_of(1 << 20);
    fs::write(&source, pattern(1, 0, image_bytes as usize)).unwrap();
    weft.ok(&format!("image import {} vms/a.raw", source.display()));
    // Until a checkpoint, the last writes also hold reservations of up to two journals, which is a third of this volume.
    wait_until("the checkpoint", HEAL_PATIENCE, || (space()[0] + image_bytes).abs_diff(empty_free_bytes) < 8 << 20);
    weft.ok("image delete vms/a.raw --yes");
    let mut import = weft.command(&format!("image import {} vms/b.raw", source.display())).spawn().unwrap();
    while import.try_wait().unwrap().is_none() {
        assert!(space()[0] > total_bytes * 8 / 100, "{:?}", space());
        std::thread::sleep(std::time::Duration::from_millis(200));
    }
    assert!(import.wait().unwrap().success());
    assert!(fs::read(mount.join("b.raw")).unwrap() == fs::read(&source).unwrap());
    fs::write(mount.join(".c.raw.import-7"), "half")
        .and_then(|()| fs::remove_file(mount.join(".c.raw.import-7")))
        .unwrap();
    wait_until("an empty trash", HEAL_PATIENCE, || weft.json("image list vms --deleted") == serde_json::json!([]));
    weft.ok(&format!("unmount {}", mount.display()));
    end(&mut node);
}

#[test]
fn a_backup_without_its_base_is_not_good() {
    let cluster = Cluster::start();
    let (_weft, operator) = (Typist::when_ready(cluster.data()), operator(&cluster));
    let _ =
        shell(cluster.mount(), "mkdir -m 700 vms templates; mkdir vms/web; truncate -s 8M templates/a.raw scratch.raw");
    operator.ok("schedule offsite vms/vms/web --every 1d --keep 7d");
    let _ = shell(cluster.mount(), "qemu-img create -f qcow2 -F raw -b ../../templates/a.raw vms/web/a.qcow2");
    let first = output(&mut operator.command("run"));
    assert!(first.status.code() == Some(1) && said(&first).contains("does not open without"), "{}", said(&first));
    assert!(findings(&cluster, "problems").contains("templates/a.raw"));
    let template = operator.json("run offsite vms/templates");
    operator.ok(&format!("prune offsite --delete {} --yes", template[0]["id"].as_str().unwrap()));
    assert_eq!(output(&mut operator.command("run offsite vms/vms/web")).status.code(), Some(1));
    operator.ok("run offsite vms/templates");
    operator.ok("status");

    let _guest = start_guest(&cluster.mount().join("scratch.raw"));
    let is_named = || findings(&cluster, "warnings").contains("vms/scratch.raw, which is in no backup");
    wait_until("the image to be named", HEAL_PATIENCE, is_named);
    operator.ok("waive vms/scratch.raw");
    assert!(!is_named());

    fs::remove_dir_all(cluster.mount().join("vms")).unwrap();
    let _ = output(&mut operator.command("restore offsite vms/vms/web"));
    let mode = |path: &str| fs::metadata(cluster.mount().join(path)).unwrap().mode() & 0o777;
    assert_eq!([mode("vms"), mode(".snapshots")], [0o700; 2]);
    fs::set_permissions(cluster.mount().join(".snapshots"), fs::Permissions::from_mode(0o755)).unwrap();
    assert_eq!(mode(".snapshots"), 0o755);
}

#[test]
fn no_data_disk_has_the_key_of_the_authority() {
    let cluster = Cluster::start();
    let find = |name: &str| shell(cluster.data(), &format!("find \"$PWD\" -name '{name}'"));
    wait_until("the copies", HEAL_PATIENCE, || {
        ["authority-keys.sealed", "metadata.backup", "cluster-map"].iter().all(|name| find(name).lines().count() == 3)
    });
    // The private key ends the record of the only authority.
    let plain = fs::read(find("authority-keys").lines().next().unwrap()).unwrap();
    let key = &plain[plain.len() - 110..][..32];
    let has_key = |path: &str| fs::read(path).unwrap().windows(key.len()).any(|bytes| bytes == key);
    let backup = cluster.files().join("backup").display().to_string();
    let _ = cluster.ok(&["cluster", "backup", &backup]);
    assert!(has_key(&backup));
    for name in ["authority-keys.sealed", "metadata.backup", "cluster-map"] {
        assert!(!find(name).lines().any(has_key), "{name}");
    }
    Typist(cluster.data().to_owned())
        .refused(&format!("cluster backup {}/backup", cluster.mount().display()), "volume");
}

#[test]
fn a_write_by_another_user_removes_the_capabilities_of_a_program() {
    const ATTRIBUTE: &str = "security.capability";
    // A `vfs_cap_data` of revision 2 that permits CAP_NET_RAW.
    let capabilities = [0x0200_0001_u32, 1 << 13, 0, 0, 0].map(u32::to_le_bytes).concat();
    let cluster = Cluster::start_with(&["--nodes", "1"]);
    let program = cluster.mount().join("program");
    let _ = shell(cluster.mount(), "echo old > program; chmod 777 program");
    rustix::fs::setxattr(&program, ATTRIBUTE, &capabilities, rustix::fs::XattrFlags::empty()).unwrap();
    let stored_bytes = || rustix::fs::getxattr(&program, ATTRIBUTE, &mut [0_u8; 64][..]);
    assert_eq!(stored_bytes(), Ok(capabilities.len()));
    let _ = shell(
        cluster.mount(),
        "echo new | setpriv --reuid 1000 --regid 1000 --clear-groups dd of=program conv=notrunc",
    );
    assert_eq!(stored_bytes(), Err(rustix::io::Errno::NODATA));
}
