//! The comparison of replicas beside a client that writes (decision 0059), and the repair of one that differs (design 5.13).

use super::client::pattern;
use super::failures::fill_until_checkpointed;
use super::{Client, Cluster, scenario, scenario_with};
use crate::bridge::ToData;
use crate::mutants::Mutant;
use std::time::Duration;
use weft_proto::scrub::{Obstacle, ScrubAction};
use weft_store::RealDisk;
use weft_store::fault::forge_block;
use weft_store::scrub::ASIDE_DIR;
use weft_types::{BLOCK_SIZE, BlockIndex, ChunkSize, DiskId, Member};

const WRITERS: u32 = 8;
/// More than a page of the comparison.
const FORGED_CHUNKS: u32 = 70;
const FORGED_BYTE: u8 = 0xee;

/// Scrubs equal replicas again and again while all their chunks are being written, until it has done so `comparisons` times.
/// Returns what the scrub took for damage.
async fn false_alarm(comparisons: u64) -> Option<String> {
    let cluster = Cluster::start(1).await;
    for index in 0..WRITERS {
        let client = Client::open(&cluster).await;
        weft_transport::spawn_local(async move {
            for round in 0..u64::MAX {
                client.write(client.chunk(1, index), 0, &pattern(round, 1)).await;
            }
        });
    }
    let (volume, primary) = (cluster.volume(), cluster.leader_of(cluster.map().pgs[0].pg));
    let first = cluster.map().pgs[0].primary;
    while cluster.counter(primary, "scrub_comparisons").await < comparisons {
        let ask = |action| cluster.ask(primary, move |reply| ToData::Scrub { volume, action, reply });
        if !ask(ScrubAction::Status).await.iter().any(|replica| replica.compares) {
            ask(ScrubAction::Start { trust: None }).await;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
        // Nobody here completes a move.
        if cluster.map().pgs.iter().any(|pg| pg.primary != first || pg.pending_move.is_some()) {
            return Some("the primary was outvoted".to_owned());
        }
        if let Some(alarm) = cluster.events().into_iter().find(|event| event.starts_with("scrub:")) {
            return Some(alarm);
        }
    }
    None
}

#[test]
fn a_write_during_a_comparison_is_not_taken_for_damage() {
    scenario(|| async { assert_eq!(false_alarm(30).await, None) });
}

#[test]
fn a_comparison_of_chunks_that_are_being_written_is_noticed() {
    scenario_with(Mutant::CompareTouched, || async {
        assert!(false_alarm(1000).await.is_some(), "the planted bug goes unnoticed");
    });
}

/// A cluster, and its secondary that differs from the other replicas although its hashes match.
async fn with_a_wrong_secondary() -> (Cluster, Member) {
    let cluster = Cluster::start(1).await;
    let client = Client::open(&cluster).await;
    for index in 0..FORGED_CHUNKS {
        client.write(client.chunk(1, index), 0, &pattern(1, 1)).await;
    }
    fill_until_checkpointed(&cluster, &client).await;
    let group = cluster.map().pgs[0].clone();
    let wrong = *group.members.iter().find(|member| Some(member.disk) != group.primary).unwrap();
    cluster.stop_cleanly(wrong.node).await;
    for index in 0..FORGED_CHUNKS {
        let chunk = (group.pg, client.chunk(1, index), ChunkSize::new(64 << 10).unwrap());
        forge_block(&RealDisk::new(cluster.disk_path(wrong.node)).unwrap(), chunk, BlockIndex(0), FORGED_BYTE).unwrap();
    }
    cluster.start_node(wrong.node).await;
    cluster.until_all_level().await;
    (cluster, wrong)
}

/// Scrubs until a comparison has included the wrong replica. `None` when that was repaired.
async fn scrub(cluster: &Cluster, wrong: Member, trust: Option<DiskId>) -> Option<Obstacle> {
    let (volume, primary) = (cluster.volume(), cluster.leader_of(cluster.map().pgs[0].pg));
    let ask = |action| cluster.ask(primary, move |reply| ToData::Scrub { volume, action, reply });
    loop {
        ask(ScrubAction::Start { trust }).await;
        while ask(ScrubAction::Status).await.iter().any(|replica| replica.compares) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        for obstacle in [Obstacle::MajorityAgainstTrust, Obstacle::NotSaved] {
            if !ask(ScrubAction::StoppedBy(obstacle)).await.is_empty() {
                return Some(obstacle);
            }
        }
        if cluster.counter(wrong.node, "chunks_outvoted").await > 0 {
            return None;
        }
    }
}

#[test]
fn a_majority_repairs_any_number_of_chunks_but_only_after_all_are_saved() {
    scenario(|| async {
        let (cluster, wrong) = with_a_wrong_secondary().await;
        assert_eq!(scrub(&cluster, wrong, Some(wrong.disk)).await, Some(Obstacle::MajorityAgainstTrust));

        // A file in the place of the directory makes every copy fail.
        let aside = cluster.disk_path(wrong.node).join(ASIDE_DIR);
        std::fs::write(&aside, b"").unwrap();
        assert_eq!(scrub(&cluster, wrong, None).await, Some(Obstacle::NotSaved));
        assert_eq!(cluster.counter(wrong.node, "chunks_outvoted").await, 0);
        std::fs::remove_file(&aside).unwrap();

        assert_eq!(scrub(&cluster, wrong, None).await, None);
        cluster.until_all_level().await;
        cluster.assert_replicas_agree(3).await;
        let copies = std::fs::read_dir(&aside).unwrap().map(|file| std::fs::read(file.unwrap().path()).unwrap());
        assert_eq!(copies.filter(|copy| copy.starts_with(&[FORGED_BYTE; BLOCK_SIZE])).count(), FORGED_CHUNKS as usize);
    });
}

#[test]
fn a_repair_of_chunks_that_were_not_saved_is_noticed() {
    scenario_with(Mutant::RepairUnsaved, || async {
        let (cluster, wrong) = with_a_wrong_secondary().await;
        std::fs::write(cluster.disk_path(wrong.node).join(ASIDE_DIR), b"").unwrap();
        assert_eq!(scrub(&cluster, wrong, None).await, None, "the planted bug goes unnoticed");
    });
}
