//! The clusters of `tests/stored-states/` open with all their bytes: stopped, killed, half converted, with uncommitted entries, and with a
//! Raft log that passes through the feature levels.

mod power_cuts;

use super::{assert_migrated, check_names, check_sums};
use std::fs;
use std::path::{Path, PathBuf};
use weft_tests::cluster::{Cluster, pattern};
use weft_tests::stored::compare_with_expected;

fn archive(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("stored-states/{name}.tar.xz"))
}

fn opens_whole(name: &str, nodes: usize) -> Cluster {
    starts_whole(Cluster::unpack(&archive(name)), nodes)
}

fn starts_whole(mut cluster: Cluster, nodes: usize) -> Cluster {
    cluster.run_dev_with(&["--nodes", &nodes.to_string()]);
    let unanswered = compare_with_expected(&cluster);
    let (path, written) = (cluster.mount().join("new"), pattern(1, 0, 5 << 20));
    fs::write(&path, &written).unwrap();
    assert_migrated(&cluster, nodes);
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
fn direct_writes_and_uncommitted_entries_open_whole() {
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
