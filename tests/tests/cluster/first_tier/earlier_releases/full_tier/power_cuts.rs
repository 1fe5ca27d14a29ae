//! The stored clusters of the earlier disk formats keep all their bytes when the power fails again and again during their migration.

use super::super::{archives, assert_migrated, check_names, check_sums, disk_of, needs_migration, relink_journal};
use super::{archive, starts_whole};
use rustix::process::Pid;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;
use weft_tests::cluster::Cluster;
use weft_tests::power::Boxes;
use weft_tests::program::{run, weft_binary};

/// So many cuts of a cluster have to leave a migration unfinished.
const LEAST_CUTS: usize = 3;
const LONGEST_RUN: Duration = Duration::from_secs(120);

/// Runs only the worker of one node, so no other replica can repair what its migration loses. Each cut comes later after the start of the
/// migration than the one before. Returns how many of them left it unfinished.
fn migrate_under_cuts(cluster: &Cluster, boxes: &mut Boxes, node: usize) -> usize {
    let (disk, mut delay, mut unfinished) = (disk_of(cluster.data(), node), Duration::from_millis(1), 0);
    while needs_migration(&disk) {
        assert!(delay < LONGEST_RUN, "the migration of {} does not end", disk.display());
        let mut command = Command::new(weft_binary());
        command.args(["node", "run", "--worker-of", &std::process::id().to_string(), "--dir"]);
        command.arg(cluster.data().join(format!("node-{node}"))).env("WEFT_ALLOW_VOLATILE", "1");
        let mut worker = command.stdin(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let mut log = BufReader::new(worker.stderr.take().unwrap()).lines().map(Result::unwrap);
        let line = log.find(|line| ["migrat", "disks are open", "ERROR"].iter().any(|word| line.contains(word)));
        assert!(line.as_ref().is_some_and(|line| line.contains("migrat") && !line.contains("ERROR")), "{line:?}");
        std::thread::sleep(delay);
        boxes.lose_power_with(&[Pid::from_child(&worker)]);
        worker.wait().unwrap();
        assert_eq!(log.find(|line| line.contains("without this disk") || line.contains("panicked")), None);
        unfinished += usize::from(needs_migration(&disk));
        delay = delay * 3 / 2;
    }
    eprintln!("node {node}: {unfinished} power cuts within its migration");
    // It fails for a bad block or a lost hash.
    let _ = run(cluster.weft(&["debug", "chunk"]).arg(disk));
    unfinished
}

#[test]
fn one_node_of_each_earlier_format_is_migrated_under_power_cuts() {
    for archive in archives() {
        eprintln!("{}", archive.display());
        let mut cluster = Cluster::unpack(&archive);
        relink_journal(cluster.data());
        let mut boxes = Boxes::take_in(&cluster);
        assert!(migrate_under_cuts(&cluster, &mut boxes, 1) >= LEAST_CUTS);
        cluster.run_dev_with(&["--nodes", "1"]);
        assert_migrated(&cluster, 1);
        check_sums(cluster.mount());
        check_names(cluster.mount());
    }
}

#[test]
fn half_converted_disks_and_uncommitted_entries_are_migrated_under_power_cuts() {
    for name in ["868b5efb-half-converted", "868b5efb-uncommitted"] {
        let cluster = Cluster::unpack(&archive(name));
        let mut boxes = Boxes::take_in(&cluster);
        let cuts: usize = (1..=3).map(|node| migrate_under_cuts(&cluster, &mut boxes, node)).sum();
        assert!(cuts >= LEAST_CUTS);
        starts_whole(cluster, 3);
    }
}
