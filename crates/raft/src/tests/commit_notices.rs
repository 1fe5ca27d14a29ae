//! Changes in a row cost one message each, followers still apply the last one, and quorum rounds still ask.

use super::group::{Cluster, until};
use super::{note, notes};
use crate::mutants::{Mutant, plant};
use std::time::Duration;
use tokio::time::timeout;
use weft_types::NodeId;

const CHANGES: u64 = 100;
/// A pause of this thread lets a notice go out, or ends a term.
const ATTEMPTS: u64 = 10;

#[tokio::test]
async fn changes_in_a_row_cost_one_message_each() {
    let cluster = Cluster::of_three().await;
    let mut seen = Vec::new();
    for _ in 0..ATTEMPTS {
        let leader = cluster.leader(&[1, 2, 3]).await;
        let follower = leader % 3 + 1;
        let (group, before) = (cluster.group(leader), cluster.net.calls_to(NodeId(follower)));
        for _ in 0..CHANGES {
            drop(group.propose(note("in a row")).await);
        }
        let messages = cluster.net.calls_to(NodeId(follower)) - before;
        let applied = |node| cluster.group(node).read(|view| notes(view)).len() as u64;
        until("the follower applies the last change", || applied(follower) == applied(leader)).await;
        if messages <= CHANGES * 6 / 5 && applied(leader) >= CHANGES {
            return;
        }
        seen.push(messages);
    }
    panic!("messages to a follower for {CHANGES} changes: {seen:?}");
}

/// Whether a leader that is cut off, and has an entry to send, gets through a quorum round.
async fn lonely_leader_passes_a_round(bug: Option<Mutant>) -> bool {
    let cluster = Cluster::of_three().await;
    let leader = cluster.leader(&[1, 2, 3]).await;
    cluster.net.isolate(NodeId(leader));
    let group = cluster.group(leader);
    assert!(timeout(Duration::from_millis(50), group.propose(note("stuck"))).await.is_err());
    plant(bug);
    let passed = group.linearizable().await.is_ok();
    plant(None);
    passed
}

#[tokio::test]
async fn a_quorum_round_is_never_taken_for_a_notice() {
    assert!(!lonely_leader_passes_a_round(None).await);
    assert!(lonely_leader_passes_a_round(Some(Mutant::RoundAsksNobody)).await, "the planted bug went unnoticed");
}
