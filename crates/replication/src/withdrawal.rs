//! When an outvoted replica takes no part in its group, so that it is resynced in full (decision 0059).
//!
//! Guarantees: a replica that withdraws leaves enough up-to-date replicas for writes to go on, as of its map. Must not know: how it is
//! resynced afterwards.

use crate::core::Context;
use crate::mutants::{Mutant, planted};
use weft_types::error::NotServing;
use weft_types::{DataError, DiskId, Member};

/// Whether this member is outvoted, and others can do without it: they take it out of the set as one that is silent, and it
/// answers again when it is out.
pub(crate) fn withdraws(cx: &Context<'_>) -> bool {
    if !cx.core.is_outvoted {
        return false;
    }
    let Some(map) = &cx.core.map else { return false };
    let me = cx.core.config.disk;
    if !map.record.member(me).is_some_and(Member::is_in_sync) {
        return false;
    }
    if planted(Mutant::WithdrawAlways) {
        return true;
    }
    let others = map.record.boxes_with(|member| map.can_stand_in(member, me));
    others >= usize::from(map.record.min_in_sync).max(1)
}

/// What a client is told when no member can give a block. A primary that is about to withdraw cannot know that, because its own hash
/// may be the wrong one. The client asks again, and another one answers.
pub(crate) fn unreadable(cx: &Context<'_>) -> DataError {
    if withdraws(cx) && !planted(Mutant::CorruptBeforeYield) {
        DataError::NotServing { reason: NotServing::Moving }
    } else {
        DataError::Corrupt
    }
}

/// As [`unreadable`], when another member gave the block and it stays bad here. That member can serve it, also where this one has to stay in the set.
pub(crate) fn beyond_repair(cx: &mut Context<'_>) -> DataError {
    let is_cured_by_yield = cx.core.is_outvoted && !withdraws(cx) && !planted(Mutant::DamagedReaderLeadsOn);
    match is_cured_by_yield.then(|| give_way(cx)) {
        None => unreadable(cx),
        Some(true) => DataError::NotServing { reason: NotServing::Moving },
        Some(false) => DataError::Corrupt,
    }
}

/// Has this primary ask for another one to lead. False when no other member can.
pub(crate) fn give_way(cx: &mut Context<'_>) -> bool {
    let me = cx.core.config.disk;
    let map = cx.core.map.as_ref().filter(|map| map.record.boxes_with(|member| map.can_stand_in(member, me)) > 0);
    let Some(map) = map else { return false };
    cx.core.gives_way_in = Some(map.record.epoch);
    true
}

/// Whether this primary asks for another one to lead.
pub(crate) fn gives_way(cx: &Context<'_>) -> bool {
    withdraws(cx)
        || successor(cx).is_some()
        || cx.core.map.as_ref().is_some_and(|map| cx.core.gives_way_in == Some(map.record.epoch))
}

/// The member that has to lead next, if it matters which.
pub(crate) fn successor(cx: &Context<'_>) -> Option<DiskId> {
    let ((epoch, to), map) = (cx.core.successor?, cx.core.map.as_ref()?);
    let can_lead = map.record.member(to).is_some_and(|member| map.can_stand_in(member, cx.core.config.disk));
    (epoch == map.record.epoch && can_lead).then_some(to)
}
