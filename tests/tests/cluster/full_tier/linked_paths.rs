//! Snapshots, clones, rollbacks, schedules, replications and streams of paths that are or contain symbolic links, and of images whose
//! data lie in other files.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until};
use weft_tests::program::{output, run, said};
use weft_tests::snapshots::{Typist, overwrite};

#[test]
fn links_are_followed_and_data_outside_are_named() {
    let cluster = Cluster::start();
    let (weft, mount) = (Typist::when_ready(cluster.data()), cluster.mount());
    for directory in ["vm-101", "linked", "overlay", "split"] {
        fs::create_dir(mount.join(directory)).unwrap();
    }
    fs::write(mount.join("vm-101/a.raw"), original()).unwrap();
    for (link, target) in [
        ("web", "vm-101"),
        ("vm-101/current", "a.raw"),
        ("linked/a.raw", "../web/a.raw"),
        ("loop", "loop"),
        ("dangling", "nothing"),
        ("above", "../vms/vm-101"),
    ] {
        symlink(target, mount.join(link)).unwrap();
    }
    symlink(mount.join("vm-101"), mount.join("absolute")).unwrap();
    for image in [
        "qcow2 -F raw -b ../vm-101/a.raw overlay/a.qcow2",
        "qed -F raw -b ../vm-101/a.raw overlay/a.qed",
        "vmdk -o subformat=monolithicFlat split/a.vmdk 1M",
        "vmdk -F vmdk -b ../split/a.vmdk overlay/a.vmdk",
    ] {
        let _ = run(Command::new("qemu-img").args(["create", "-f"]).args(image.split(' ')).current_dir(mount));
    }
    let with_data_file = "create -f qcow2 -o data_file=data a.qcow2 1M".split(' ');
    let _ = run(Command::new("qemu-img").args(with_data_file).current_dir(mount.join("split")));

    snapshots_and_streams(&weft, &cluster);
    clones(&weft, mount);
    rollbacks(&weft, mount);
    schedules_and_replications(&weft, &cluster);
}

fn original() -> Vec<u8> {
    pattern(1, 0, 1 << 20)
}

fn is_original(path: &Path) -> bool {
    fs::read(path).unwrap() == original()
}

/// The command succeeds, with one warning for each of `says` and no other.
fn warns(weft: &Typist, line: &str, says: &[&str]) {
    let done = output(&mut weft.command(line));
    let errors = String::from_utf8_lossy(&done.stderr);
    let warnings: Vec<&str> = errors.lines().filter(|line| line.starts_with("weft: warning: ")).collect();
    assert!(done.status.success() && warnings.len() == says.len(), "{line}: {}", said(&done));
    assert!(warnings.iter().zip(says).all(|(warning, says)| warning.contains(says)), "{line}: {errors}");
}

const LINK: &str = r#"/linked/a.raw is a symbolic link to "../web/a.raw""#;
const BASES: [&str; 3] = [
    r#"a.qcow2 has the backing file "../vm-101/a.raw""#,
    r#"a.qed has the backing file "../vm-101/a.raw""#,
    r#"a.vmdk has the backing file "../split/a.vmdk""#,
];

fn snapshots_and_streams(weft: &Typist, cluster: &Cluster) {
    warns(weft, "snapshot create vms/web web", &[]);
    assert!(is_original(&cluster.mount().join(".snapshots/web/vm-101/current")));
    assert_eq!(weft.json("snapshot create vms/linked/a.raw file")["path"], "/vm-101/a.raw");
    assert_eq!(weft.json("image diff vms/web/current@web")["size_bytes"], 1 << 20);
    for (link, says) in
        [("loop", "loop"), ("dangling", "does not exist"), ("above", "out of the volume"), ("absolute", "absolute")]
    {
        weft.refused(&format!("snapshot create vms/{link} never"), says);
        weft.refused(&format!("image clone vms/{link} vms/never"), says);
    }
    warns(weft, "snapshot create vms/linked linked", &[LINK]);
    warns(weft, "snapshot create vms/overlay overlay", &BASES);
    warns(weft, "snapshot create vms/split split", &[]);
    warns(weft, "snapshot create vms all", &["/above", "/absolute", "/loop"]);
    let stream = cluster.files().join("stream");
    warns(weft, &format!("snapshot export vms linked {}", stream.display()), &[LINK]);
    weft.ok("volume create far --groups 1");
    warns(weft, &format!("snapshot import {} far", stream.display()), &[LINK]);
}

fn clones(weft: &Typist, mount: &Path) {
    for (source, clone) in [("web", "test"), (".snapshots/all/web", "old")] {
        warns(weft, &format!("image clone vms/{source} vms/{clone}"), &[]);
        overwrite(&mount.join(clone).join("current"), 0, b"the clone's own");
        assert!(is_original(&mount.join("vm-101/a.raw")) && !is_original(&mount.join(clone).join("a.raw")));
    }
    for (line, says) in [
        ("vms/linked vms/never", LINK),
        ("vms/.snapshots/linked/linked vms/never", LINK),
        ("vms/split/a.qcow2 vms/split/never", r#"keeps its data in "data""#),
        ("vms/split/a.vmdk vms/split/never", r#"keeps its data in "a-flat.vmdk""#),
        ("vms/overlay vms/beside vms/never/deeper", "another path"),
        ("vms/vm-101 vms/web/never", "outside of its source"),
    ] {
        weft.refused(&format!("image clone {line}"), says);
    }
    assert!(["never", "beside", "split/never", "vm-101/never"].iter().all(|name| !mount.join(name).exists()));
    warns(weft, "image clone vms/overlay vms/beside", &BASES);
    warns(weft, "image clone vms/split vms/whole", &[]);
    warns(weft, "image clone vms/linked vms/shared --allow-outside", &[LINK]);
}

fn rollbacks(weft: &Typist, mount: &Path) {
    let disk = mount.join("vm-101/a.raw");
    let open = fs::File::open(&disk).unwrap();
    weft.refused("snapshot roll-back vms web --dry-run", "open");
    drop(open);
    overwrite(&disk, 0, b"later");
    weft.refused("snapshot roll-back vms web web --yes", "has the backing file");
    ["overlay", "beside"].iter().for_each(|name| fs::remove_dir_all(mount.join(name)).unwrap());
    for words in ["web web", "all web/a.raw"] {
        overwrite(&disk, 0, b"later");
        // The kernel tells the mount of a close a moment after it.
        wait_until("the dry run", HEAL_PATIENCE, || {
            weft.succeeds(&format!("snapshot roll-back vms {words} --dry-run"))
        });
        warns(weft, &format!("snapshot roll-back vms {words} --discard --yes"), &[]);
        assert!(is_original(&disk));
    }
    weft.refused("snapshot roll-back vms all web --yes", "name /vm-101 instead");
    fs::remove_file(mount.join("web")).unwrap();
    warns(weft, "snapshot roll-back vms all web --yes", &["is not rolled back"]);
    assert_eq!(fs::read_link(mount.join("web")).unwrap(), Path::new("vm-101"));
    warns(weft, "snapshot roll-back vms linked --discard --yes", &[LINK]);
}

fn schedules_and_replications(weft: &Typist, cluster: &Cluster) {
    // No such interval ends during the test.
    let (seldom, mount) = ("--every 40000d --keep 2", cluster.mount());
    let to = format!("--to {} --to-volume far {seldom}", cluster.data().display());
    assert_eq!(weft.json(&format!("schedule set vms/web {seldom}"))["of"], "vms/vm-101");
    weft.ok("schedule remove vms/web");
    warns(weft, &format!("schedule set vms/linked {seldom}"), &[LINK]);
    warns(weft, "schedule run vms", &[LINK]);
    assert_eq!(weft.json(&format!("replicate add vms/web {to}"))["of"], "vms/vm-101");
    assert_eq!(weft.json("replicate run vms/web --now")[0]["data_bytes"], 1 << 20);
    weft.ok("replicate remove vms/web --dry-run");
    weft.ok("replicate remove vms/web --yes");
    warns(weft, &format!("replicate add vms/linked {to}"), &[LINK]);
    warns(weft, "replicate run vms/linked --now", &[LINK]);
    warns(weft, "replicate promote far/linked --dry-run", &[LINK]);

    // A directory is moved, and a link takes its place.
    weft.ok(&format!("schedule set vms/test {seldom}"));
    weft.ok(&format!("replicate add vms/test {to}"));
    fs::rename(mount.join("test"), mount.join("moved")).unwrap();
    symlink("moved", mount.join("test")).unwrap();
    weft.fails("schedule run vms", "/test is a symbolic link");
    weft.fails("replicate run vms/test --now", "/test is a symbolic link");
    weft.ok("schedule remove vms/test");
}
