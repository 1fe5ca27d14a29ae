//! The clusters of `tests/stored-states/` open with all their bytes: stopped, killed, half converted, with uncommitted entries, and with a
//! Raft log that passes through the feature levels.

mod long_migrations;
mod power_cuts;

use super::{assert_migrated, check_names, check_sums, disk_of, needs_migration};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use weft_tests::cluster::{Cluster, pattern};
use weft_tests::program::weft_binary;
use weft_tests::stored::compare_with_expected;

fn archive(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("stored-states/{name}.tar.xz"))
}

/// Starts one node without its parent, which would restart it.
fn start_worker(cluster: &Cluster, node: usize) -> Child {
    let mut command = Command::new(weft_binary());
    command.args(["node", "run", "--worker-of", &std::process::id().to_string(), "--dir"]);
    command.arg(cluster.data().join(format!("node-{node}"))).env("WEFT_ALLOW_VOLATILE", "1");
    command.stdin(Stdio::null()).spawn().unwrap()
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
fn a_foreign_file_among_the_chunks_is_kept_and_the_disk_counts_as_migrated() {
    let cluster = Cluster::unpack(&archive("868b5efb-half-converted"));
    let disk = disk_of(cluster.data(), 2);
    fs::write(disk.join("chunks/notes.txt"), "dear").unwrap();
    let _cluster = starts_whole(cluster, 3);
    assert!(!needs_migration(&disk));
    assert_eq!(fs::read_to_string(disk.join("chunks.leftovers/notes.txt")).unwrap(), "dear");
}

#[test]
fn a_raft_log_replays_through_the_feature_levels() {
    let cluster = opens_whole("868b5efb-feature-levels", 1);
    check_sums(cluster.mount());
    check_names(cluster.mount());
}
