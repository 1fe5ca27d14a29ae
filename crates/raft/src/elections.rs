//! Elections back off while syncs are slow (design 3.5).
//!
//! Each vote costs a sync, so a node that stands again within a few syncs ends an election that was about to succeed. Guarantees: this only ever
//! delays a candidate; on quick disks it wakes only for a sync. Must not know: how long the delay is.

use crate::group::Timing;
use crate::guard::Guard;
use crate::mutants::{Mutant, planted};
use crate::slowness::SharedSlowness;
use crate::types::{TypeConfig, Vote};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use weft_local::clock::until_multiple_of;
use weft_types::NodeId;

/// A sync has to be recognised as slow before it ends.
const LOOK_WHILE_SYNCING: Duration = Duration::from_millis(50);
/// A hold can become shorter. The thread wakes at these times anyway.
const LOOK_WHILE_HELD: Duration = Duration::from_millis(500);

/// Switches openraft's election timer off and on, from when `restart` allows elections until it is aborted.
pub(crate) async fn back_off(
    raft: openraft::Raft<TypeConfig>,
    guard: Arc<Guard>,
    slowness: SharedSlowness,
    timing: Timing,
    node: NodeId,
) {
    loop {
        let (hold, is_syncing) =
            slowness.read(|known, now| (known.election_hold(timing, node, now), known.syncing_for(now).is_some()));
        raft.runtime_config().elect(hold.is_zero() && !guard.is_outdated());
        if !hold.is_zero() {
            tokio::time::sleep(hold.min(until_multiple_of(LOOK_WHILE_HELD))).await;
        } else if is_syncing {
            tokio::time::sleep(LOOK_WHILE_SYNCING).await;
        } else {
            slowness.changed().await;
        }
    }
}

/// The parent of a dead leader repeats its report faster than a slow disk syncs a vote, and each campaign would begin another term.
#[derive(Clone, Default)]
pub(crate) struct Campaigns {
    last_against: Arc<Mutex<Option<Vote>>>,
}

impl Campaigns {
    /// Whether the node, which has this vote, still follows a leader and has not campaigned against it.
    pub(crate) fn may_begin(&self, vote: Option<Vote>) -> bool {
        let mut last_against = self.last_against.lock().unwrap_or_else(PoisonError::into_inner);
        let is_first = vote.is_some_and(|vote| vote.committed && last_against.replace(vote) != Some(vote));
        is_first || planted(Mutant::CampaignAgain)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_campaigns_once_against_a_dead_leader() {
        let begun = || {
            let (campaigns, leader) = (Campaigns::default(), Vote::new_committed(1, 1));
            [leader, leader, Vote::new(2, 2), Vote::new_committed(2, 3)].map(|vote| campaigns.may_begin(Some(vote)))
        };
        let expected = [true, false, false, true];
        assert_eq!(begun(), expected);
        crate::mutants::plant(Some(Mutant::CampaignAgain));
        assert_ne!(begun(), expected, "the planted bug went unnoticed");
    }
}
