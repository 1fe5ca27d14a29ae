//! Heartbeats rest while there are quorum rounds, and nobody misses the leader for that.

use super::group::{Cluster, until};
use std::time::Duration;
use weft_types::NodeId;

const LEARNER: u64 = 4;
/// Longer than the pause between two heartbeats, and shorter than their rest.
const BETWEEN_ROUNDS: Duration = Duration::from_millis(100);
const ROUNDS: u64 = 25;
/// A pause of this thread ends a rest, or a term.
const ATTEMPTS: u32 = 10;

/// Messages to a voter and to the learner during so many rounds.
async fn messages_during_rounds(cluster: &Cluster) -> (u64, u64) {
    let leader = cluster.leader(&[1, 2, 3]).await;
    let count = || [leader % 3 + 1, LEARNER].map(|node| cluster.net.calls_to(NodeId(node)));
    let before = count();
    for _ in 0..ROUNDS {
        tokio::time::sleep(BETWEEN_ROUNDS).await;
        drop(cluster.group(leader).linearizable().await);
    }
    let after = count();
    (after[0] - before[0], after[1] - before[1])
}

#[tokio::test]
async fn rounds_stand_in_for_heartbeats_and_a_learner_still_hears_the_leader() {
    let cluster = Cluster::of_three_and_a_learner().await;
    let mut seen = Vec::new();
    for _ in 0..ATTEMPTS {
        // Without a rest there would be 33 heartbeats.
        match messages_during_rounds(&cluster).await {
            (voter, learner @ 1..=3) if voter <= ROUNDS + learner => return,
            other => seen.push(other),
        }
    }
    panic!("messages to a voter and to the learner in {ROUNDS} rounds: {seen:?}");
}

#[tokio::test]
async fn heartbeats_are_back_when_rounds_end() {
    let cluster = Cluster::of_three().await;
    for _ in 0..ATTEMPTS {
        let leader = cluster.leader(&[1, 2, 3]).await;
        let follower = NodeId(leader % 3 + 1);
        let (term, before) = (cluster.group(leader).status().term, cluster.net.calls_to(follower));
        until("a follower hears twenty times", || cluster.net.calls_to(follower) >= before + 20).await;
        if (1..=3).all(|node| cluster.group(node).status().term == term) {
            return;
        }
    }
    panic!("each time that the rounds ended there was an election");
}
