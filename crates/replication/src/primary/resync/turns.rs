//! Passes the turn on when a resync waits for blocks whose hashes no replica in sync has (design 5.15).
//!
//! Another member may have missed no change of those chunks. It then needs no copy of them, and gives them once it is in sync. Guarantees:
//! each member is offered the turn once, so a group in which all resyncs are blocked comes to rest. Must not know: how a resync works.

use crate::primary::members::{Members, Peer};
use crate::tuning::RESYNC_STALL;
use std::collections::BTreeSet;
use weft_types::{BootTime, DiskId};

#[derive(Default)]
pub(super) struct Turns {
    offered: BTreeSet<DiskId>,
    /// Only this member may begin until then. The leader may refuse it.
    reserved: Option<(DiskId, BootTime)>,
}

impl Turns {
    /// False when nobody is left to take the turn.
    pub fn pass_on(&mut self, members: &Members, blocked: DiskId, now: BootTime) -> bool {
        self.offered.retain(|disk| members.find(*disk).is_some_and(|peer| peer.live));
        self.offered.insert(blocked);
        let waits = |peer: &&Peer| peer.live && !peer.is_in_sync() && !self.offered.contains(&peer.disk);
        let Some(next) = members.peers.iter().find(waits) else { return false };
        self.offered.insert(next.disk);
        self.reserved = Some((next.disk, now + RESYNC_STALL));
        true
    }

    pub fn allows(&self, disk: DiskId, now: BootTime) -> bool {
        self.reserved.is_none_or(|(reserved, until)| disk == reserved || now >= until)
    }
}
