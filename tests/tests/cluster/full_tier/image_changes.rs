//! Images are made, made longer, renamed and deleted, and none of it harms a VM that runs.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::process::{Command, Stdio};
use weft_tests::cluster::{Cluster, pattern};
use weft_tests::locker::Locker;
use weft_tests::program::{output, run, said};
use weft_tests::refusal::refused;
use weft_tests::snapshots::Typist;

const LOCKER: &str = env!("CARGO_BIN_EXE_lock-client");

#[test]
fn images_are_changed_without_a_copy_and_not_under_a_vm() {
    let cluster = Cluster::start();
    let told = |words: &[&str]| {
        let output = output(cluster.weft(&["image"]).args(words));
        (output.status.code(), said(&output))
    };
    let size = |name: &str| fs::metadata(cluster.mount().join(name)).unwrap().len();

    assert!(
        cluster.ok(&["image", "create", "vms/a.raw", "--size", "20"]).contains("a size without a unit is in bytes")
    );
    assert!(cluster.ok(&["image", "create", "vms/b.QCOW2", "--size", "1GiB"]).contains("(qcow2)"));
    let info = run(Command::new("qemu-img").args(["info", "--output=json"]).arg(cluster.mount().join("b.QCOW2")));
    assert!(info.contains("\"virtual-size\": 1073741824") && info.contains("\"format\": \"qcow2\""), "{info}");

    fs::write(cluster.mount().join("a.raw"), pattern(1, 0, 8192)).unwrap();
    assert!(cluster.ok(&["image", "resize", "vms/a.raw", "--size", "1MiB"]).contains("virsh blockresize"));
    assert_eq!(size("a.raw"), 1 << 20);
    let (code, why) = told(&["resize", "vms/a.raw", "--size", "4KiB"]);
    assert!(
        code == Some(2) && why.contains("discards the last 1020 KiB of vms/a.raw") && size("a.raw") == 1 << 20,
        "{why}"
    );
    let (code, why) = told(&["resize", "vms/b.QCOW2", "--size", "2GiB"]);
    assert!(code == Some(2) && why.contains("is a qcow2"), "{why}");

    // As QEMU has it while a VM writes.
    let mut vm = Locker::open(LOCKER, &cluster.mount().join("a.raw"));
    assert_eq!(vm.ask("ofd r 101 1 try"), "ok");
    for words in [&["resize", "vms/a.raw", "--size", "4KiB", "--yes"][..], &["delete", "vms/a.raw", "--yes"]] {
        let (code, why) = told(words);
        assert!(code == Some(2) && why.contains("is in use by a running VM"), "{why}");
    }
    drop(vm);
    let _ = cluster.ok(&["image", "resize", "vms/a.raw", "--size", "4KiB", "--yes"]);
    assert!(fs::read(cluster.mount().join("a.raw")).unwrap() == pattern(1, 0, 4096));

    let (code, why) = told(&["rename", "vms/a.raw", "vms/b.QCOW2"]);
    assert!(code == Some(2) && why.contains("exists already"), "{why}");
    let _ = cluster.ok(&["image", "rename", "vms/a.raw", "vms/old/a.raw"]);
    assert_eq!(size("old/a.raw"), 4096);
    let (code, why) = told(&["delete", "vms/old/a.raw"]);
    assert!(code == Some(2) && why.contains("deletes vms/old/a.raw with its 4.0 KiB"), "{why}");
    assert!(cluster.ok(&["image", "delete", "vms/old/a.raw", "--yes"]).contains("deleted"));
    assert!(told(&["delete", "vms/old/a.raw", "--yes"]).1.contains("there is no vms/old/a.raw"));

    let remount = |access: &str| run(cluster.weft(&["mount", "vms"]).arg(cluster.mount()).args(["-o", access]));
    let _ = remount("remount,ro");
    assert_eq!(fs::write(cluster.mount().join("new"), b"").unwrap_err().raw_os_error(), Some(libc::EROFS));
    let _ = remount("remount,rw");
    fs::write(cluster.mount().join("new"), b"").unwrap();
    let typist = Typist::when_ready(cluster.data());
    assert_eq!(typist.json("image clone vms/b.QCOW2 vms/1 vms/2")[1]["clone"], "vms/2");
    typist.fails("image clone vms/b.QCOW2 vms/3 vms/2", "named before vms/2 were made");
    assert_eq!(["1", "2", "3"].map(size), [size("b.QCOW2"); 3]);
    names_need_not_be_text(&cluster);
    the_base_of_a_running_overlay_is_not_changed(&cluster);
}

fn the_base_of_a_running_overlay_is_not_changed(cluster: &Cluster) {
    let (base, top) = (cluster.mount().join("base.raw"), cluster.mount().join("top.qcow2"));
    fs::write(&base, pattern(3, 0, 8192)).unwrap();
    let _ =
        run(Command::new("qemu-img").args(["create", "-q", "-f", "qcow2", "-F", "raw", "-b", "base.raw"]).arg(&top));
    let mut vm = Command::new("qemu-io").arg(&top).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    // The prompt comes when the images are open.
    std::io::Read::read_exact(vm.stdout.as_mut().unwrap(), &mut [0]).unwrap();
    for words in [
        &["delete", "vms/base.raw", "--yes"][..],
        &["delete", "vms/base.raw", "--dry-run"],
        &["resize", "vms/base.raw", "--size", "4KiB", "--yes"],
        &["resize", "vms/base.raw", "--size", "1MiB"],
        &["rename", "vms/base.raw", "vms/other.raw"],
    ] {
        refused(cluster.weft(&["image"]).args(words), &["is in use by a running VM, as the base of an overlay"]);
    }
    drop(vm.stdin.take());
    let _ = vm.wait().unwrap();
    for words in [
        &["delete", "vms/base.raw", "--yes"][..],
        &["resize", "vms/base.raw", "--size", "4KiB", "--yes"],
        &["rename", "vms/base.raw", "vms/other.raw"],
    ] {
        refused(cluster.weft(&["image"]).args(words), &["top.qcow2 has the backing file"]);
    }
    assert!(fs::read(&base).unwrap() == pattern(3, 0, 8192));
    refused(&mut cluster.weft(&["image", "rename", "vms/top.qcow2", "vms/d/top.qcow2"]), &["would not open"]);
    let _ = cluster.ok(&["image", "delete", "vms/top.qcow2", "--yes"]);
    let _ = cluster.ok(&["image", "delete", "vms/base.raw", "--yes"]);
}

/// Names from an old server are in Latin-1, and two of them may differ only in what is no UTF-8.
fn names_need_not_be_text(cluster: &Cluster) {
    let bytes = pattern(2, 0, 8192);
    fs::write(cluster.files().join("in"), &bytes).unwrap();
    for line in [
        &b"image import in vms/b\xfcro/\xe4"[..],
        b"image create vms/b\xfcro/\xf6 --size 1MiB",
        b"image resize vms/b\xfcro/\xf6 --size 2MiB",
        b"image info vms/b\xfcro/\xf6 --json",
        b"image delete vms/b\xfcro/\xf6 --yes",
        b"snapshot create vms/b\xfcro first",
        b"image diff vms/b\xfcro/\xe4@first",
        b"image clone vms/b\xfcro/\xe4 vms/\xe4",
        b"image rename vms/\xe4 vms/\xf6",
        b"image export vms/\xf6 out",
    ] {
        let words = line.split(|byte| *byte == b' ').map(OsStr::from_bytes);
        eprint!("{}", run(cluster.weft(&[]).args(words).current_dir(cluster.files())));
    }
    assert!(fs::read(cluster.files().join("out")).unwrap() == bytes);
    assert!(fs::read(cluster.mount().join(OsStr::from_bytes(b"b\xfcro/\xe4"))).unwrap() == bytes);
}
