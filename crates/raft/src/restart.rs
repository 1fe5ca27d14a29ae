//! How a node takes part again after a start: it leads only after a new election (design 3).
//!
//! Openraft would let a leader go on in its old term. That leader does not know how far the log was committed, so a quorum round would confirm an
//! old state. It would also give the versions of names of that term again. Guarantees: only one process ever leads in a term. Must not know: why the
//! node was stopped.

use crate::group::Timing;
use crate::log::RaftLog;
use crate::mutants::{Mutant, planted};
use crate::types::TypeConfig;
use weft_types::NodeId;

/// What a node was when its last process ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FormerRole {
    Leader,
    Other,
}

/// Has to be called before Raft reads the vote.
pub(crate) fn step_down(log: &RaftLog, node: NodeId) -> FormerRole {
    if !planted(Mutant::ResumeOldTerm) && log.forget_election_of(node) { FormerRole::Leader } else { FormerRole::Other }
}

/// Lets the node stand for election as soon as that is safe and disturbs nobody.
pub(crate) async fn allow_elections(raft: openraft::Raft<TypeConfig>, timing: Timing, node: NodeId, was: FormerRole) {
    match was {
        // It does not know what it has promised to a leader (decision 0010).
        FormerRole::Other => tokio::time::sleep(timing.promise()).await,
        // Its last vote was for itself, so no leader relies on it. The call fails only when Raft has ended.
        FormerRole::Leader if has_one_voter(&raft).await => drop(raft.trigger().elect().await),
        // Openraft takes it for a candidate, which waits half as long and could depose a successor that has not reached it yet.
        FormerRole::Leader => tokio::time::sleep(timing.silence_before_election(node)).await,
    }
    raft.runtime_config().elect(true);
}

async fn has_one_voter(raft: &openraft::Raft<TypeConfig>) -> bool {
    let voters = raft.with_raft_state(|state| state.membership_state.effective().membership().voter_ids().count());
    voters.await.is_ok_and(|count| count == 1)
}
