//! The comparison of replicas beside a client that writes (decision 0059).

use super::client::pattern;
use super::{Client, Cluster, scenario, scenario_with};
use crate::bridge::ToData;
use crate::mutants::Mutant;
use std::time::Duration;
use weft_proto::scrub::ScrubAction;
use weft_types::FeatureLevel;

const WRITERS: u32 = 8;

/// Scrubs equal replicas again and again while all their chunks are being written, until it has done so `comparisons` times.
/// Returns what the scrub took for damage.
async fn false_alarm(comparisons: u64) -> Option<String> {
    let cluster = Cluster::start(1).await;
    cluster.use_features(FeatureLevel::COMPARED_REPLICAS).await;
    for index in 0..WRITERS {
        let client = Client::open(&cluster).await;
        tokio::task::spawn_local(async move {
            for round in 0.. {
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
