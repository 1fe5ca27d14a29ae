//! An NFS service as `showmount`, `rpcinfo` and libnfs find it, and what it does beside LUNs, NBD and commands.

use std::fs;
use std::process::Command;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until};
use weft_tests::gateways::{Gateway, make_image, shell, wait_for_services};
use weft_tests::program::{output, said};
use weft_tests::snapshots::Typist;

fn attempt(line: &str) -> (bool, String) {
    let ended = output(Command::new("timeout").args(["60", "sh", "-c", line]));
    (ended.status.success(), said(&ended))
}

#[test]
fn clients_find_the_export_and_its_images_are_in_use() {
    let cluster = Cluster::start();
    let weft = Typist::when_ready(cluster.data());
    fs::create_dir(cluster.mount().join("esxi")).unwrap();
    make_image(&cluster, "esxi/idle.raw", 8 << 20);
    make_image(&cluster, "esxi/lun.raw", 8 << 20);
    weft.ok("snapshot create vms monday");
    weft.ok("gateway create iscsi san vms/esxi/lun.raw --listen 127.0.0.8 --allow 127.0.0.77");
    let created =
        said(&output(&mut weft.command("gateway create nfs esxi vms/esxi --listen 127.0.0.9 --allow 127.0.0.0/8")));
    assert!(created.contains("is a LUN of the service san"), "{created}");
    weft.ok("gateway create nfs monday vms/.snapshots/monday/esxi --listen 127.0.0.10 --allow 127.0.0.0/8");
    weft.ok("gateway create nbd tool vms --listen 127.0.0.11 --allow 127.0.0.0/8");
    let _gateway = Gateway::start(&cluster, "gw", None);
    wait_for_services(&cluster, 0);

    assert_eq!(shell("/sbin/showmount --no-headers --exports 127.0.0.9").trim(), "/esxi 127.0.0.0/8");
    for (options, says) in [
        ("-p 127.0.0.9", "2049"),
        ("-s 127.0.0.9", "100003"),
        ("127.0.0.9", "127.0.0.9.8.1"),
        ("-t 127.0.0.9 100003", "version 3 ready"),
        ("-T tcp 127.0.0.9 100005 3", "version 3 ready"),
        ("-u 127.0.0.9 100000 2", "version 2 ready"),
        ("-l 127.0.0.9 100003 3", "inet/tcp"),
    ] {
        let answer = shell(&format!("/usr/sbin/rpcinfo {options}"));
        assert!(answer.contains(says), "rpcinfo {options}: {answer}");
    }

    for line in ["image delete vms/esxi/idle.raw --yes", "snapshot roll-back vms monday esxi/idle.raw --yes"] {
        weft.refused(line, "NFS service esxi");
    }
    assert!(attempt("qemu-io -f raw -c 'read 0 1k' nbd://127.0.0.11/esxi/idle.raw").1.contains("NFS service esxi"));
    let write = |image: &str| attempt(&format!("qemu-io -f raw -c 'write -P 9 0 4k' nfs://127.0.0.9/esxi/{image}")).0;
    assert!(!write("lun.raw") && fs::read(cluster.mount().join("esxi/lun.raw")).unwrap()[0] == 0);
    weft.ok("snapshot roll-back vms monday esxi/idle.raw --yes --even-if-exported");
    assert!(write("idle.raw"));
    let beside = attempt(&format!("qemu-io -f raw -c 'write 0 4k' {}/esxi/idle.raw", cluster.mount().display()));
    assert!(beside.1.contains("lock"), "{}", beside.1);
    assert!(attempt(&format!("rm {}/esxi/idle.raw", cluster.mount().display())).1.contains("busy"));

    let source = cluster.files().join("source");
    fs::write(&source, pattern(1, 0, 3 << 20)).unwrap();
    let copy_to = |export: &str| attempt(&format!("nfs-cp {} nfs://{export}/copy", source.display())).0;
    assert!(copy_to("127.0.0.9/esxi") && !copy_to("127.0.0.10/monday"));
    assert!(fs::read(cluster.mount().join("esxi/copy")).unwrap() == fs::read(&source).unwrap());
    assert!(shell("nfs-ls nfs://127.0.0.10/monday").contains("idle.raw"));

    let as_user =
        || attempt("setpriv --reuid 65534 --inh-caps -all nfs-ls nfs://127.0.0.9/esxi").1.contains("idle.raw");
    assert!(!as_user());
    weft.ok("gateway set esxi --unprivileged-ports");
    wait_until("a user's client to get in", HEAL_PATIENCE, as_user);

    let sessions = weft.ok("client list");
    assert!(sessions.contains("gateway") && !sessions.contains("weft gateway"), "{sessions}");
}
