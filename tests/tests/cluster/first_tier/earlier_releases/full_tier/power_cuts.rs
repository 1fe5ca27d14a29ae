//! The stored clusters of the earlier disk formats keep all their bytes when the power fails again and again during their migration.

use super::super::{archives, assert_migrated, check_names, check_sums, disk_of, needs_migration, relink_journal};
use super::{archive, start_worker, starts_whole};
use rustix::process::Pid;
use std::fs;
use std::process::Child;
use std::time::{Duration, Instant};
use weft_tests::cluster::Cluster;
use weft_tests::power::Boxes;
use weft_tests::program::run;

/// So many cuts of a cluster have to leave a migration unfinished.
const LEAST_CUTS: usize = 3;
const LONGEST_RUN: Duration = Duration::from_secs(120);

/// A migration changes nothing before it has opened the file of hashes.
fn wait_for_first_write(worker: &mut Child) {
    let (descriptors, began) = (format!("/proc/{}/fd", worker.id()), Instant::now());
    let is_hashes = |entry: fs::DirEntry| fs::read_link(entry.path()).is_ok_and(|file| file.ends_with("hashes"));
    while !fs::read_dir(&descriptors).unwrap().flatten().any(is_hashes) {
        assert!(worker.try_wait().unwrap().is_none() && began.elapsed() < LONGEST_RUN, "the disk does not open");
        // `wait_until` would sleep through a small migration.
        std::thread::sleep(Duration::from_micros(200));
    }
}

/// Runs only the worker of one node, so no other replica can repair what its migration loses. Each cut comes later after the first write of
/// the migration than the one before. Returns how many of them left it unfinished.
fn migrate_under_cuts(cluster: &Cluster, boxes: &mut Boxes, node: usize) -> usize {
    let (disk, mut delay, mut unfinished) = (disk_of(cluster.data(), node), Duration::from_millis(1), 0);
    while needs_migration(&disk) {
        assert!(delay < LONGEST_RUN, "the migration of {} does not end", disk.display());
        let mut worker = start_worker(cluster, node);
        wait_for_first_write(&mut worker);
        std::thread::sleep(delay);
        boxes.lose_power_with(&[Pid::from_child(&worker)]);
        worker.wait().unwrap();
        unfinished += usize::from(needs_migration(&disk));
        delay = delay * 3 / 2;
    }
    eprintln!("node {node}: {unfinished} power cuts within its migration");
    // The command fails for a bad block or a lost hash.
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
