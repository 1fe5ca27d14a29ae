//! Two disks silently return to an older state, and serve until the third replica is back with the newer writes.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::time::Duration;
use weft_tests::cluster::{Cluster, pattern, wait_until};
use weft_tests::program::{output, run, said};

const PATIENCE: Duration = Duration::from_secs(120);

#[test]
fn synced_writes_that_only_a_returning_replica_has_are_saved_and_are_a_problem_in_health() {
    let cluster = Cluster::start();
    let disk = |node: u64| cluster.data().join(format!("node-{node}/disks/0"));
    let copy = |node: u64| cluster.files().join(format!("disk-{node}"));
    let (old, new) = (pattern(1, 0, 4096), pattern(2, 0, 4096));
    let file = File::create(cluster.mount().join("image")).unwrap();
    let write = |bytes: &[u8]| file.write_all_at(bytes, 0).and_then(|()| file.sync_all()).unwrap();
    write(&old);
    for node in [1, 2] {
        let _ = run(Command::new("cp").arg("-a").args([disk(node), copy(node)]));
    }
    // The later writes tell the secondaries that the first one is committed.
    (0..3).for_each(|_| write(&new));
    drop(file);
    (1..=3).for_each(|node| cluster.kill_node(node));
    for node in [1, 2] {
        fs::remove_dir_all(disk(node)).and_then(|()| fs::rename(copy(node), disk(node))).unwrap();
        cluster.start_node(node);
    }
    let exported = cluster.files().join("exported");
    let export = || output(cluster.weft(&["image", "export", "vms/image"]).arg(&exported)).status.success();
    wait_until("the two older replicas serve", PATIENCE, export);
    assert!(fs::read(&exported).unwrap() == old, "the disks were not reverted");

    cluster.start_node(3);
    let is_reported = || cluster.ok(&["events"]).contains("its copies of them are in");
    wait_until("the event", PATIENCE, is_reported);
    let health = output(&mut cluster.weft(&["cluster", "health"]));
    assert!(!health.status.success() && said(&health).contains("the other replicas have lost"), "{}", said(&health));
    let saved: Vec<_> = fs::read_dir(disk(3).join("diverged")).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(saved.iter().any(|path| fs::read(path).unwrap().starts_with(&new)), "{saved:?}");

    saved.iter().for_each(|path| fs::remove_file(path).unwrap());
    cluster.wait_healthy();
    cluster.assert_replicas_identical();
}
