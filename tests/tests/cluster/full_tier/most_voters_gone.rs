//! Two of three boxes burn, and the cluster goes on from the third (decision 0046).

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::time::Duration;
use weft_tests::cluster::{Cluster, pattern, wait_until};
use weft_tests::host::Host;
use weft_tests::refusal::{fails, refused};

const PATIENCE: Duration = Duration::from_secs(90);
const BYTES: usize = 8 << 20;

#[test]
fn one_of_three_boxes_goes_on_with_all_data_when_the_others_are_gone_for_good() {
    let cluster = Cluster::start();
    let path = cluster.mount().join("image");
    fs::write(&path, pattern(1, 0, BYTES)).unwrap();
    OpenOptions::new().write(true).open(&path).unwrap().sync_all().unwrap();

    let directory = cluster.data().join("node-3");
    let recover = |words: &[&str]| {
        let mut command = cluster.weft(&["cluster", "recover"]);
        command.arg("--dir").arg(&directory).args(["--gone", "node-1"]).args(words);
        command
    };
    fails(&mut recover(&["--gone", "node-2", "--yes"]), &["nothing was changed"]);
    for node in 1..=3 {
        cluster.kill_node(node);
    }
    fails(&mut recover(&["--yes"]), &["2 of 3 nodes that vote are left", "nothing was changed"]);
    refused(&mut recover(&["--gone", "node-3", "--yes"]), &["from which the cluster is to be recovered"]);
    refused(&mut recover(&["--gone", "node-2"]), &["gives up node-1, node-2", "--yes"]);
    for node in 1..=2 {
        fs::remove_dir_all(cluster.data().join(format!("node-{node}"))).unwrap();
    }
    eprintln!("{}", weft_tests::program::run(&mut recover(&["--gone", "node-2", "--yes"])));

    assert!(directory.join("raft.former/log").is_dir(), "the former metadata are gone");

    cluster.start_node(3);
    wait_until("the one that is left to lead", PATIENCE, || {
        cluster.try_json(&["cluster", "status"]).is_some_and(|status| status["status"]["leader"] == 3)
    });
    assert!(fs::read(&path).is_err(), "a mount from before goes on");
    let host = Host::another(&cluster, "mnt-after");
    let path = host.mount().join("image");
    assert!(fs::read(&path).unwrap() == pattern(1, 0, BYTES), "not what was written");
    let _ = cluster.ok(&["volume", "set", "vms", "--replica", "1", "--yes"]);
    let file = OpenOptions::new().write(true).open(&path).unwrap();
    file.write_all_at(&pattern(2, 0, BYTES), 0).unwrap();
    file.sync_all().unwrap();
    assert!(fs::read(&path).unwrap() == pattern(2, 0, BYTES));
}
