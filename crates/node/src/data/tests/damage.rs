//! Damage on the disks of running nodes: it is in their reports until it is repaired, and is repaired by the chunk.

use super::client::pattern;
use super::failures::{damage, fill_until_checkpointed};
use super::{Client, Cluster, scenario};
use crate::bridge::ToData;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use weft_proto::scrub::ScrubAction;
use weft_types::{BLOCK_SIZE, NodeId};

const BLOCKS: u16 = 16;

/// A cluster that has checkpointed two chunks of object 1, each filled with the pattern of its number. The primary comes first.
async fn with_two_chunks() -> (Cluster, Client, Vec<NodeId>) {
    let cluster = Cluster::start(1).await;
    let client = Client::open(&cluster).await;
    for index in 0..2 {
        client.write(client.chunk(1, index), 0, &pattern(index.into(), BLOCKS)).await;
    }
    fill_until_checkpointed(&cluster, &client).await;
    let (primary, mut nodes) = (cluster.leader_of(cluster.map().pgs[0].pg), cluster.running());
    nodes.sort_by_key(|node| *node != primary);
    (cluster, client, nodes)
}

fn spoil(cluster: &Cluster, node: NodeId, chunk: u64, blocks: impl Iterator<Item = u16>) {
    let bytes = pattern(chunk, BLOCKS);
    for block in blocks {
        assert_eq!(damage(&cluster.disk_path(node), &bytes[usize::from(block) * BLOCK_SIZE..][..64]), 1);
    }
}

/// Waits until the counters of a node whose names begin so add up to `wanted`.
async fn until_counted(cluster: &Cluster, node: NodeId, name: &str, wanted: u64) {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let counters = cluster.report(node).await.counters;
        let count: u64 = counters.iter().filter(|(it, _)| it.starts_with(name)).map(|(_, count)| count).sum();
        if count == wanted {
            return;
        }
        assert!(Instant::now() < deadline, "{name} of {node} is {count}, not {wanted}: {:?}", cluster.events());
        sleep(Duration::from_millis(20)).await;
    }
}

fn told(cluster: &Cluster, text: &str) -> usize {
    cluster.events().iter().filter(|event| event.contains(text)).count()
}

#[test]
fn a_read_that_meets_one_bad_block_has_its_whole_chunk_repaired_with_one_event() {
    scenario(|| async {
        let (cluster, client, nodes) = with_two_chunks().await;
        spoil(&cluster, nodes[0], 0, 0..BLOCKS);
        assert_eq!(client.read(client.chunk(1, 0), 0, BLOCK_SIZE).await, pattern(0, BLOCKS)[..BLOCK_SIZE]);
        until_counted(&cluster, nodes[0], "damaged_chunks_on", 1).await;
        until_counted(&cluster, nodes[0], "damaged_chunks_on", 0).await;
        assert_eq!(cluster.counter(nodes[0], "blocks_repaired").await, u64::from(BLOCKS));
        cluster.until_told("and so were 14 more blocks").await;
        assert_eq!([told(&cluster, "did not verify and was repaired"), told(&cluster, "scrub: block")], [1, 1]);
    });
}

mod full_tier {
    use super::*;

    #[test]
    fn the_scrub_of_one_replica_heals_a_chunk_that_is_whole_nowhere() {
        scenario(|| async {
            let (cluster, _, nodes) = with_two_chunks().await;
            for (at, node) in (0..).zip(&nodes) {
                spoil(&cluster, *node, 1, (0..15).filter(|block| block % 3 != at));
            }
            let (volume, action) = (cluster.volume(), ScrubAction::Start { trust: None });
            cluster.ask(nodes[1], |reply| ToData::Scrub { volume, action, reply }).await;
            // The others learn of their damage by being asked for good copies.
            for node in nodes {
                until_counted(&cluster, node, "blocks_repaired", 10).await;
                until_counted(&cluster, node, "damaged_chunks_on", 0).await;
            }
            assert_eq!(told(&cluster, "was not repaired"), 0);
        });
    }

    #[test]
    fn damage_beyond_repair_is_reported_across_a_restart_until_it_is_overwritten() {
        scenario(|| async {
            let (cluster, client, nodes) = with_two_chunks().await;
            nodes.iter().for_each(|node| spoil(&cluster, *node, 0, 3..5));
            let chunk = client.chunk(1, 0);
            let read = |version| client.read_request(chunk, 3 * BLOCK_SIZE as u32, BLOCK_SIZE, version);
            assert!(client.persist(client.pg(chunk), read, bytes::Bytes::new()).await.is_err());
            until_counted(&cluster, nodes[1], "damaged_chunks_on", 1).await;
            cluster.until_told("no other replica has a good copy now, and the same holds for 1 more block").await;

            cluster.stop_cleanly(nodes[1]).await;
            cluster.start_node(nodes[1]).await;
            until_counted(&cluster, nodes[1], "scrub_unrepairable_blocks", 1).await;
            until_counted(&cluster, nodes[1], "scrub_unrepairable_blocks", 2).await;
            until_counted(&cluster, nodes[1], "damaged_chunks_on", 1).await;

            client.write(chunk, 0, &pattern(7, BLOCKS)).await;
            for node in nodes {
                until_counted(&cluster, node, "damaged_chunks_on", 0).await;
                until_counted(&cluster, node, "scrub_unrepairable_blocks", 0).await;
            }
        });
    }

    #[test]
    fn a_replica_that_has_lost_its_hashes_is_rewritten_and_stays_in_sync() {
        scenario(|| async {
            let (cluster, _, nodes) = with_two_chunks().await;
            cluster.stop_cleanly(nodes[1]).await;
            let hashes = cluster.disk_path(nodes[1]).join("hashes");
            std::fs::write(&hashes, vec![0x5a; std::fs::read(&hashes).unwrap().len()]).unwrap();
            cluster.start_node(nodes[1]).await;
            cluster.until_all_level().await;
            let epoch = cluster.map().pgs[0].epoch;
            let (volume, action) = (cluster.volume(), ScrubAction::Start { trust: None });
            cluster.ask(nodes[1], |reply| ToData::Scrub { volume, action, reply }).await;
            cluster.until_told("had lost hashes").await;
            let ask = || cluster.ask(nodes[1], |reply| ToData::Scrub { volume, action: ScrubAction::Status, reply });
            while ask().await[0].verifies {
                sleep(Duration::from_millis(20)).await;
            }
            until_counted(&cluster, nodes[1], "damaged_chunks_on", 0).await;
            assert_eq!(told(&cluster, "was not repaired"), 0);
            cluster.assert_replicas_agree(3).await;
            assert_eq!(cluster.map().pgs[0].epoch, epoch);
        });
    }
}
