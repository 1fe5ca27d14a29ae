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
    weft.ok("volume set vms --trash 1s --yes");
    wait_until("the trash to expire", HEAL_PATIENCE, || weft.json("image list vms --deleted") == json!([]));
    weft.ok(&format!("unmount {}", second.display()));
}

#[test]
fn a_directory_comes_back_as_its_last_removal_took_it_and_says_what_is_missing() {
    let cluster = Cluster::start();
    let weft = Typist::when_ready(cluster.data());
    let shell = |line: &str| run(Command::new("sh").args(["-ec", line]).current_dir(cluster.mount()));

    let _ = shell("mkdir -p web/tpm; touch web/junk web/disk web/tpm/state; rm web/junk; sleep 4; rm -r web");
    weft.ok("image undelete vms/web");
    assert_eq!(shell("find web -type f | sort"), "web/disk\nweb/tpm/state\n");
    weft.ok("image undelete vms/web --all");

    let on_terminal = |answer: &str| {
        let (program, data) = (weft_tests::program::weft_binary(), cluster.data().display());
        let typed = format!("{} --cluster {data} volume set vms --trash off", program.display());
        shell(&format!("echo {answer} | script -qc '{typed}' /dev/null"))
    };
    let _ = shell("rm web/junk");
    assert!(on_terminal("n").contains("This deletes 1 file") && weft.json("image list vms --deleted") != json!([]));
    assert!(on_terminal("y").contains("is off"));
    wait_until("the trash to be emptied", HEAL_PATIENCE, || weft.json("image list vms --deleted") == json!([]));

    weft.ok("volume set vms --trash 9s");
    let _ = shell("rm -r web/tpm; sleep 2.5; rm -r web");
    let is_one_left = || weft.json("image list vms --deleted").as_array().unwrap().len() < 2;
    wait_until("the first file to expire", HEAL_PATIENCE, is_one_left);
    weft.fails("image undelete vms/web", "vms/web/tpm/state");
    assert_eq!(shell("ls web"), "disk\n");
}
