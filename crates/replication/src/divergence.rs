//! Whether a returning replica has acknowledged entries that its group's log lacks (design 5.17).
//!
//! Guarantees: the uncommitted tail that an ordinary failover leaves is no divergence, nor is what a resync has checkpointed early.
//! Must not know: how chunks are saved.

use crate::actions::SavedState;
use crate::core::Context;
use crate::history::last_common;
use crate::mutants::{Mutant, planted};
use crate::view::StoreView;
use weft_types::limits::MAX_HISTORY_EPOCHS;
use weft_types::{LogPosition, PgRecord};

/// The entries behind `after` and up to `end` may have been acknowledged, and only this replica has them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Divergence {
    pub after: LogPosition,
    pub end: LogPosition,
    pub cause: DivergenceCause,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DivergenceCause {
    /// While the replica was away, the group accepted and reported a loss: after a power loss, or because an operator forced a stale replica.
    AcceptedLoss,
    /// Another replica has lost writes without knowing it, as when its journal was restored from a copy.
    Unexplained,
}

impl Divergence {
    /// `history` is that of an up-to-date replica, and `record` is at least as new as its epoch.
    #[must_use]
    pub fn find(view: &dyn StoreView, saved: SavedState, record: &PgRecord, history: &[LogPosition]) -> Option<Self> {
        // A long history has dropped its oldest epochs, and a truncated tail may have shortened it again.
        let is_forgotten = history.len() > MAX_HISTORY_EPOCHS / 2 && history[0].epoch > view.committed().epoch;
        Self::behind(view, saved, record, last_common(&view.history(), history)).filter(|_| !is_forgotten)
    }

    /// The same for a log that shares its group's up to `after`.
    pub(crate) fn behind(
        view: &dyn StoreView,
        saved: SavedState,
        record: &PgRecord,
        after: LogPosition,
    ) -> Option<Self> {
        let (cause, end) = match record.loss_generation == saved.loss_generation {
            true => (DivergenceCause::Unexplained, view.committed()),
            false if planted(Mutant::SaveOnlyCommitted) => (DivergenceCause::AcceptedLoss, view.committed()),
            // The mark of what is committed reaches the disk after the acknowledgement.
            false => (DivergenceCause::AcceptedLoss, view.log_end()),
        };
        // The target of a resync calls entries committed that are not (decision 0021).
        let is_target = saved.complete_to.is_some();
        (after < end && !is_target && !planted(Mutant::OverwriteDiverged)).then_some(Self { after, end, cause })
    }
}

/// Notes a loss that this replica's log has followed, so that it explains no later divergence.
pub(crate) fn follow_loss(cx: &mut Context<'_>, record: &PgRecord) {
    let config = cx.core.config;
    let is_up_to_date = record.levelled_epoch == record.epoch
        && record.member(config.disk).is_some_and(|it| it.is_level() && it.incarnation == config.incarnation);
    if is_up_to_date && cx.core.saved.loss_generation != record.loss_generation {
        cx.core.saved.loss_generation = record.loss_generation;
        cx.save();
    }
}
