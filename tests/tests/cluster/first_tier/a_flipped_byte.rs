//! A byte that rots on one replica: the reader gets good data, the block is repaired, and it is told.

use crate::stored_chunks::chunks_of_node;
use std::fs::{self, File};
use std::time::Duration;
use weft_tests::cluster::{Cluster, pattern, wait_until};

const LENGTH: usize = 48 << 20;

#[test]
fn a_flipped_byte_is_read_around_repaired_and_reported() {
    let cluster = Cluster::start();
    let path = cluster.mount().join("file");
    let good = pattern(7, 0, LENGTH);
    fs::write(&path, &good).unwrap();
    File::open(&path).unwrap().sync_all().unwrap();
    let disk = cluster.data().join("node-1/disks/0");
    // The first chunks appear with the first checkpoint.
    let mut chunks = Vec::new();
    wait_until("the chunks of node 1", Duration::from_secs(180), || {
        chunks = chunks_of_node(&cluster, 1);
        chunks.len() >= LENGTH >> 22
    });
    // One byte in each chunk that node 1 has: whichever it leads are read from there.
    let flipped: Vec<_> = chunks.iter().filter(|chunk| chunk.read(0, 4096) != [0; 4096]).collect();
    flipped.iter().for_each(|chunk| chunk.flip_first_byte());
    assert!(flipped.len() >= 4, "too few chunks hold data: {chunks:?}");

    assert!(fs::read(&path).unwrap() == good, "the reader got bad data");
    wait_until("the repair to be told", Duration::from_secs(180), || {
        let events = cluster.json(&["events"]).to_string();
        events.contains("repair")
    });
    let status = cluster.json(&["cluster", "status"]);
    let repaired = counter_sum(&status, "repair");
    assert!(repaired > 0, "no counter of repairs: {status}");

    // Every chunk of node 1 that it led is whole again on disk; scrub takes care of the others.
    let damaged = cluster.json_of_failing(&["debug", "chunk", disk.to_str().unwrap()]);
    let still_bad = damaged
        .as_array()
        .unwrap()
        .iter()
        .map(|chunk| chunk["entry"]["bad_blocks"].as_array().map_or(0, Vec::len))
        .sum::<usize>();
    assert!(still_bad < flipped.len(), "nothing was rewritten on disk");
    eprintln!("{} bytes flipped, {repaired} blocks repaired, {still_bad} wait for scrub", flipped.len());
    cluster.check_memory();
}

fn counter_sum(status: &serde_json::Value, part: &str) -> u64 {
    let reports = status["reports"].as_array().into_iter().flatten().filter_map(|r| r[1]["counters"].as_array());
    reports.flatten().filter(|c| c[0].as_str().is_some_and(|n| n.contains(part))).filter_map(|c| c[1].as_u64()).sum()
}
