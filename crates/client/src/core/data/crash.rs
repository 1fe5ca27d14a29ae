//! A core that goes on with the session of a crashed one (design 4.7).
//!
//! Guarantees: no operation number is used twice, and a flush fails if a loss may have taken a write of which the crashed core had the only
//! copy. Both hold although the logged progress is old: then a loss is reported that took nothing, and never the reverse.

use super::DataCore;
use crate::core::mutants::{Mutant, planted};
use crate::core::numbers::LEAP_AFTER_CRASH;
use serde::{Deserialize, Serialize};
use weft_types::{BootTime, LossGeneration, OperationId, PgId};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct CoreProgress {
    next_number: OperationId,
    /// Of each group that has had a loss: the last one that was dealt with, and the last one that took something from the session.
    losses: Vec<(PgId, LossGeneration, LossGeneration)>,
}

impl DataCore {
    #[must_use]
    pub fn progress(&self) -> CoreProgress {
        let groups = self.routes.pgs().filter_map(|pg| self.keeping.find(pg).map(|group| (pg, group.seen, group.lost)));
        let losses = groups.filter(|(_, seen, _)| *seen > LossGeneration(0)).collect();
        CoreProgress { next_number: self.next_number, losses }
    }

    /// The first step has to be `Event::Recovered`.
    #[must_use]
    pub fn after_crash(mut self, progress: &CoreProgress, now: BootTime) -> Self {
        self.next_number = OperationId(progress.next_number.0 + LEAP_AFTER_CRASH);
        for pg in self.routes.pgs() {
            let group = self.keeping.group(pg);
            group.seen = LossGeneration(0);
            group.unplaced = (!planted(Mutant::TrustWithoutCopies)).then_some(now);
        }
        for &(pg, seen, lost) in &progress.losses {
            let group = self.keeping.group(pg);
            (group.seen, group.lost) = (seen, lost);
        }
        self
    }
}
