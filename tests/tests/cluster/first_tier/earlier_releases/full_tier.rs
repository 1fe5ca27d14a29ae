//! The clusters of `tests/stored-states/` open with all their bytes: stopped, killed, half converted, with uncommitted entries, and with a
//! Raft log that passes through the feature levels.

mod long_migrations;
mod power_cuts;

use super::{assert_migrated, check_names, check_sums, disk_of, needs_migration};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use weft_tests::backups::Operator;
use weft_tests::cluster::{Cluster, pattern};
use weft_tests::program::{run, weft_binary};
use weft_tests::stored::{EXPECTED, REPOSITORY, TRASHED, compare_with_expected};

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

/// `cargo xtask store-clusters` records those of a new version.
#[test]
fn clusters_from_0_5_on_keep_their_trash_schedules_authority_and_backups() {
    let versions = BTreeSet::from(["0.5.0", env!("CARGO_PKG_VERSION")]);
    for name in versions.iter().flat_map(|version| ["stopped", "killed"].map(|state| format!("{version}-{state}"))) {
        let cluster = opens_whole(&name, 3);
        let stored = |path: &str| cluster.files().join(path);
        let _ = cluster.ok(&["image", "undelete", "vms/before-restart/trashed"]);
        assert!(
            fs::read(cluster.mount().join("before-restart/trashed")).unwrap() == fs::read(stored(TRASHED)).unwrap()
        );
        // A stored schedule is late by now, and its list fails until it has run.
        let _ = cluster.ok(&["schedule", "run"]);
        let schedules = cluster.ok(&["schedule", "list"]);
        assert!(schedules.contains("vms/*") && !schedules.contains("none yet"), "{schedules}");
        assert!(cluster.ok(&["snapshot", "info", "vms", "before-restart-a"]).contains("protected"));

        // The authority's key is stored sealed, and signs the new identity.
        let token = cluster.ok(&["token", "create", "--role", "client", "--name", "later"]);
        let _ = run(Command::new(weft_binary()).args(["client", "join", token.trim(), "--dir"]).arg(stored("later")));

        let operator = Operator::init(cluster.data(), &stored("settings"), stored(REPOSITORY).to_str().unwrap());
        for image in ["before-restart/image", "before-restart/clone"] {
            assert!(
                operator.restored(&format!("vms/{image}"), None) == fs::read(stored(EXPECTED).join(image)).unwrap()
            );
        }
    }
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
