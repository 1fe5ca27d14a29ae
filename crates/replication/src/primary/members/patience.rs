//! For how long the primary waits for a replica that makes no progress, before it requests its removal (design 13.2).

use super::Peer;
use crate::events::GroupMap;
use crate::mutants::{Mutant, planted};
use crate::tuning::PROBATION_TIMEOUT;
use std::time::Duration;
use weft_types::limits::{BACKUP_PROGRESS_TIMEOUT, LAST_REDUNDANCY_TIMEOUT, REDUNDANT_REPLICAS};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Patience {
    /// Its node is in quarantine, and the group is redundant without it.
    Probation,
    Usual,
    /// Without it, the group's data would exist once.
    LastRedundancy,
}

impl Patience {
    pub fn with(peer: &Peer, map: &GroupMap) -> Self {
        let others = map.record.boxes_with(|member| map.can_stand_in(member, peer.disk));
        // The metadata group refuses this removal. The request still makes the leader move a primary that is cut off.
        let is_held_by_minimum = peer.is_up_to_date() && others < usize::from(map.record.min_in_sync);
        if !peer.live || is_held_by_minimum {
            Self::Usual
        } else if others < REDUNDANT_REPLICAS.min(map.record.replicas.into()) && !planted(Mutant::DropLastRedundancy) {
            Self::LastRedundancy
        } else if peer.is_up_to_date()
            && map.cluster.quarantined_nodes.contains(&peer.node)
            && !planted(Mutant::AwaitProbation)
        {
            Self::Probation
        } else {
            Self::Usual
        }
    }

    pub const fn timeout(self) -> Duration {
        match self {
            Self::Probation => PROBATION_TIMEOUT,
            Self::Usual => BACKUP_PROGRESS_TIMEOUT,
            Self::LastRedundancy => LAST_REDUNDANCY_TIMEOUT,
        }
    }
}
