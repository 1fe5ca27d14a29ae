//! Files are deleted and replaced with the usual tools, and undeleted with their contents.

use serde_json::json;
use std::fs;
use std::process::Command;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until};
use weft_tests::program::run;
use weft_tests::snapshots::Typist;

#[test]
fn what_any_tool_has_deleted_or_replaced_comes_back_until_its_time_is_over() {
    let cluster = Cluster::start();
    let (weft, second) = (Typist::when_ready(cluster.data()), cluster.files().join("second"));
    let shell = |line: &str| run(Command::new("sh").args(["-ec", line]).current_dir(cluster.mount()));
    weft.mount("vms", &second);
    weft.refused("image undelete vms/vm", "has no trash");
    weft.ok("volume set vms --trash 1d");
    let _ = shell("install -d -m 750 -o 7 vm");
    for (seed, slip) in (0..).zip([
        "rm vm/disk",
        "echo new > new; cp new vm/disk",
        "echo new > new; mv new vm/disk",
        "qemu-img create -f raw vm/disk 1G",
        "truncate -s 0 vm/disk",
    ]) {
        let contents = pattern(seed, 0, (9 << 20) + 8);
        fs::write(cluster.mount().join("vm/disk"), &contents).unwrap();
        (seed % 2 == 1).then(|| weft.ok(&format!("snapshot create vms/vm s{seed}")));
        let _ = shell(slip);
        weft.ok(&format!("image undelete vms/vm/disk --to vms/back/{seed}/{}", if seed == 0 { "" } else { "disk" }));
        assert!(fs::read(second.join(format!("back/{seed}/disk"))).unwrap() == contents, "{slip}");
    }
    weft.fails("image undelete vms/vm/disk", "exists");

    let _ = shell("echo last > vm/disk; rm -r vm");
    weft.ok("image undelete vms/vm/");
    assert_eq!(shell("stat -c '%a %u' vm; cat vm/disk"), "750 7\nlast\n");
    assert_eq!(weft.json("image info vms/vm/disk")["snapshots"], 2);
    weft.ok("cluster check");
    weft.ok("volume set vms --trash 1s");
    wait_until("the trash to expire", HEAL_PATIENCE, || weft.json("image list vms --deleted") == json!([]));
    weft.ok(&format!("unmount {}", second.display()));
}
