//! A member whose store is lost or outdated is found out, and comes back with an empty one (design 3.2, decision 0047).
//!
//! Guarantees: nobody relies on what it acknowledged before. It does not vote when it comes back, and the leader knows nothing of how far it was.

use crate::error::GroupError;
use crate::group::MetaGroup;
use crate::guard::Unverified;
use crate::mutants::{Mutant, planted};
use crate::slowness::Slowness;
use std::time::Duration;
use weft_types::NodeId;

const VERIFY_DEADLINE: Duration = Duration::from_secs(2);

impl MetaGroup {
    /// Has to be done before the member makes its new store, and while it does not run. Whoever keeps the membership adds it anew.
    ///
    /// # Errors
    /// When this node does not lead, another change is under way, or there is no majority without that member.
    pub async fn let_begin_anew(&self, member: NodeId) -> Result<(), GroupError> {
        self.linearizable().await?;
        let status = self.status();
        if member == self.node() || status.unfinished.is_some() {
            return Err(GroupError::Refused("the set of voters is being changed".to_owned()));
        }
        if planted(Mutant::KeepProgress) {
            return Ok(());
        }
        let mut voters = status.voters;
        if voters.remove(&member) {
            self.set_voters(&voters).await?;
        }
        if status.members.contains_key(&member) {
            self.remove_learner(member).await?;
        }
        self.guard.known().forget(member);
        Ok(())
    }

    /// On the leader: asks a member now whether it still has the entries that it acknowledged.
    ///
    /// # Errors
    /// When it has not, or does not answer.
    pub async fn verify_member(&self, member: NodeId) -> Result<(), Unverified> {
        match self.guard.leader_view().filter(|_| member != self.node()) {
            Some(leader) => {
                let deadline = VERIFY_DEADLINE + self.log.slowness.read(Slowness::message_allowance);
                self.guard.verify((member, self.guard.address_of(member)), leader.leadership, deadline).await
            }
            None => Ok(()),
        }
    }

    /// This node's store must not be used again, by this process or a later one. `why` completes "it is outdated: ".
    pub fn give_up_store(&self, why: &str) {
        self.guard.give_up(why);
    }

    /// Ends when this node's store was found outdated, with a sentence that names the remedy.
    pub async fn until_outdated(&self) -> String {
        self.guard.until_outdated().await
    }
}
