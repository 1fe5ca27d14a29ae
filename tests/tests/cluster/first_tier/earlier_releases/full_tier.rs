//! The clusters of `tests/stored-states/` open with all their bytes: stopped, killed, half converted, with uncommitted entries, and with a
//! Raft log that passes through the feature levels.

use super::{check_names, check_sums};
use std::fs;
use std::path::Path;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until};
use weft_tests::stored::compare_with_expected;

fn opens_whole(name: &str, nodes: usize) -> Cluster {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("stored-states/{name}.tar.xz"));
    let mut cluster = Cluster::take_up(&archive, &["--nodes", &nodes.to_string()], |_| {});
    let unanswered = compare_with_expected(&cluster);
    let (path, written) = (cluster.mount().join("new"), pattern(1, 0, 5 << 20));
    fs::write(&path, &written).unwrap();
    wait_until("all disks to have format 5", HEAL_PATIENCE, || {
        let disks = cluster.json(&["disk", "list"]);
        let converted = disks.as_array().unwrap().iter().filter(|it| it["format"] == 5 && it["conversion"].is_null());
        converted.count() == nodes
    });
    cluster.wait_healthy();
    cluster.assert_replicas_identical();
    cluster.stop();
    cluster.run_dev();
    assert!(compare_with_expected(&cluster) == unanswered, "a write in flight has had two outcomes");
    assert!(fs::read(&path).unwrap() == written);
    cluster
}

#[test]
fn three_nodes_that_were_stopped_open_whole() {
    opens_whole("172b395a-stopped", 3);
    opens_whole("868b5efb-stopped", 3);
}

#[test]
fn three_nodes_that_were_killed_open_whole() {
    opens_whole("172b395a-killed", 3);
    opens_whole("868b5efb-killed", 3);
}

#[test]
fn incoming_files_and_uncommitted_entries_open_whole() {
    opens_whole("868b5efb-uncommitted", 3);
}

#[test]
fn a_half_converted_disk_opens_whole() {
    opens_whole("868b5efb-half-converted", 3);
}

#[test]
fn a_raft_log_replays_through_the_feature_levels() {
    let cluster = opens_whole("868b5efb-feature-levels", 1);
    check_sums(cluster.mount());
    check_names(cluster.mount());
}
