//! When a resync stops for lack of free space on its target, and when it begins again (design 5.12).
//!
//! The target's disk also holds in-sync replicas of other groups, whose writes fail when it is full. Must not know: how far a resync is.

use crate::core::Context;
use crate::mutants::{Mutant, planted};
use crate::primary::members::{Members, Peer};
use weft_types::fullness::{catch_up_headroom_bytes, rebuild_headroom_bytes, resume_at_bytes};
use weft_types::{DiskId, LogPosition};

/// Stops the stream to the target if its disk is short of free space. The caller ends the resync then.
pub(super) fn stop_if_short(cx: &Context<'_>, members: &mut Members, target: DiskId, complete_to: LogPosition) -> bool {
    let capacity = cx.core.map.as_ref().and_then(|map| map.cluster.capacities_bytes.get(&target).copied()).unwrap_or(0);
    let is_rebuild = complete_to == LogPosition::ZERO || planted(Mutant::CatchUpStopsEarly);
    let headroom = if is_rebuild { rebuild_headroom_bytes(capacity) } else { catch_up_headroom_bytes(capacity) };
    let floor = headroom.min(most_headroom_bytes(cx, members));
    // Only a member in the stream is asked for its free space again.
    let is_short =
        |peer: &&mut Peer| peer.is_joined() && peer.credits_bytes < floor && !planted(Mutant::ResyncFillsDisk);
    let Some(peer) = members.find_mut(target).filter(is_short) else { return false };
    peer.awaited_headroom_bytes = Some(headroom);
    true
}

/// Lets the stopped replicas that have enough free space now begin another resync.
pub(super) fn resume(cx: &Context<'_>, members: &mut Members) {
    if !members.peers.iter().any(Peer::awaits_space) {
        return;
    }
    let most = most_headroom_bytes(cx, members);
    for peer in &mut members.peers {
        let Some(floor) = peer.awaited_headroom_bytes.map(|headroom| headroom.min(most)) else { continue };
        let needed = if planted(Mutant::ResumeWithoutMargin) { floor } else { resume_at_bytes(floor) };
        if peer.credits_bytes >= needed {
            peer.restart(cx.clock.now);
        }
    }
}

/// Headroom is of use only while the group takes writes, and only as far as its in-sync replicas have free space themselves.
fn most_headroom_bytes(cx: &Context<'_>, members: &Members) -> u64 {
    let is_below_minimum = cx.core.map.as_ref().is_some_and(|map| {
        let up_to_date = map.record.boxes_with(|member| member.is_level() && map.cluster.is_live(member));
        up_to_date < usize::from(map.record.min_in_sync)
    });
    if is_below_minimum && !planted(Mutant::StopBelowMinimum) {
        return 0;
    }
    let in_sync = members.peers.iter().filter(|peer| peer.is_in_sync() && peer.is_joined());
    let least = in_sync.map(|peer| peer.credits_bytes).fold(cx.view.credits_bytes(), u64::min);
    if planted(Mutant::StopBesideFullReplicas) { u64::MAX } else { least / 2 }
}
