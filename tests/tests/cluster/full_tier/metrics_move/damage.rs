//! The metrics of resync, the scrub and damaged blocks.

use super::super::scrub::{CHUNKS, forge, while_stopped, with_a_file};
use super::watch::{Watch, grew, grew_by, is, within};
use super::{MIB, Subject};
use crate::stored_chunks::chunks_of_node;
use std::fs::{self, File};
use weft_tests::cluster::{Cluster, pattern};
use weft_tests::program::output;

const BLOCK_BYTES: usize = 4096;
const BLOCKS: f64 = (CHUNKS << 10) as f64;

/// Overwrites blocks of the last chunk behind the node's back.
fn rot(cluster: &Cluster, node: u64, blocks: usize) {
    chunks_of_node(cluster, node).pop().unwrap().overwrite(1 << 20, &vec![0x55; blocks * BLOCK_BYTES]);
}

fn scrub(cluster: &Cluster) {
    let _ = output(&mut cluster.weft(&["volume", "scrub", "vms", "--wait"]));
}

#[test]
fn metrics_count_the_bytes_of_a_resync_and_each_damaged_block_once() {
    let (mut cluster, _) = with_a_file();
    let path = cluster.mount().join("file");
    let mut watch = Watch::start(&cluster, Subject::Damage, &[]);
    watch.sees("a whole file", [is("node_bad_blocks_total", 0.0), is("node_outvoted_chunks_total", 0.0)]);

    rot(&cluster, 2, 5);
    scrub(&cluster);
    watch.sees(
        "a scrub that repairs",
        [
            // The first round in the background may have been under way.
            grew("node_scrubbed_blocks_total", 3.0 * BLOCKS..=6.0 * BLOCKS),
            is("node_bad_blocks_total", 5.0),
            is("node_repaired_blocks_total node=node-2", 5.0),
            grew_by("node_copied_bytes_total node=node-2", 5.0 * BLOCK_BYTES as f64),
            is("node_lost_blocks_total", 0.0),
            grew_by("node_read_bytes_total", 0.0),
        ],
    );

    while_stopped(&mut cluster, |cluster| forge(cluster, 3, 0, 0xee));
    scrub(&cluster);
    cluster.wait_healthy();
    // Here the primary copies blocks. The node that returns below gets the entries that it has missed from the primary's journal.
    let copied = within("node_copied_bytes_total node=node-3", BLOCK_BYTES as f64..=4.0 * MIB);
    watch.sees("a replica that differs", [is("node_outvoted_chunks_total node=node-3", 1.0), copied]);

    (1..=3).for_each(|node| rot(&cluster, node, 2));
    (0..3).for_each(|_| assert!(fs::read(&path).is_err()));
    let refused = grew("node_requests_refused_total", 3.0..=100.0);
    watch.sees("reads of lost blocks", [refused, within("node_lost_blocks_total", 1.0..=6.0)]);
    scrub(&cluster);
    let counts = [("bad", 6.0), ("lost", 6.0), ("repaired", 0.0)];
    watch.sees("a scrub of them", counts.map(|(what, count)| is(&format!("node_{what}_blocks_total"), count)));

    fs::remove_file(&path).unwrap();
    cluster.kill_node(3);
    let missed = cluster.mount().join("missed");
    fs::write(&missed, pattern(2, 0, 16 << 20)).and_then(|()| File::open(&missed)?.sync_all()).unwrap();
    cluster.start_node(3);
    cluster.wait_healthy();
    let resynced = within("node_copied_bytes_total node=node-3", 16.0 * MIB..=20.0 * MIB);
    watch.sees("a resync", [resynced]);

    // On a busy machine a replica may fall behind for a moment, and then catches up too.
    fs::copy(&missed, cluster.mount().join("copy")).unwrap();
    watch.sees("a client's copy", [grew("node_copied_bytes_total", 0.0..=4.0 * MIB)]);
    watch.finish();
}
