//! How much of a node its background work may take: one budget for resync, moves and scrub, and guests come first.
//!
//! Guarantees: beside guests all of it together keeps to one pace; that is never zero, so that replicas get whole under any load. Must not know:
//! what the work does.

use super::scrub::LEAST_PACE;
use crate::data::settings::NodeSettings;
use std::time::Duration;
use weft_types::BootTime;

/// Who asked for nothing for so long does not use the node now. The pauses of a guest that waits for each answer are shorter.
const GUESTS_GONE: Duration = Duration::from_millis(250);
/// The scrub gets one part in so many while replicas are copied: what lacks a copy is in more danger than what nobody has read lately.
const SCRUB_PARTS: u64 = 10;

#[derive(Default)]
pub(crate) struct Budget {
    requests: u64,
    last_request: Option<BootTime>,
}

/// What the kinds of work may do per second until the next look.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Paces {
    /// Of all groups together.
    pub(crate) resync: u64,
    /// Of each disk.
    pub(crate) scrub: u64,
    /// Guests use the node, and have it slower than it could be.
    pub(crate) yields: bool,
}

impl Budget {
    /// Every `TICK_INTERVAL`, with the number of requests that there have been.
    pub(crate) fn look(&mut self, now: BootTime, requests: u64) {
        if requests != self.requests {
            (self.requests, self.last_request) = (requests, Some(now));
        }
    }

    pub(crate) fn paces(&self, now: BootTime, settings: &NodeSettings, copies: bool, disks: usize) -> Paces {
        let (resync, scrub) = (settings.resync_bytes_per_second, settings.scrub_bytes_per_second);
        let guests = self.last_request.is_some_and(|last| now.since(last) < GUESTS_GONE);
        if !guests {
            return Paces { resync, scrub, yields: false };
        }
        let budget = settings.beside_guests_bytes_per_second;
        let for_scrub = budget / SCRUB_PARTS;
        let for_resync = budget - for_scrub;
        let for_each_disk = if copies { for_scrub } else { budget } / disks.max(1) as u64;
        Paces {
            resync: resync.min(for_resync),
            scrub: scrub.min(for_each_disk.max(LEAST_PACE)),
            yields: for_resync < resync,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryPlan;
    use weft_types::{ClusterId, NodeId};

    const MIB: u64 = 1 << 20;

    fn settings(beside_guests: u64) -> NodeSettings {
        NodeSettings {
            cluster: ClusterId(1),
            node: NodeId(1),
            resync_bytes_per_second: 200 * MIB,
            scrub_bytes_per_second: 8 * MIB,
            beside_guests_bytes_per_second: beside_guests,
            memory: MemoryPlan::default(),
            rejoin_patience: weft_replication::REJOIN_PATIENCE,
        }
    }

    fn at(ms: u64) -> BootTime {
        BootTime { nanoseconds: (1000 + ms) * 1_000_000 }
    }

    #[test]
    fn all_background_work_together_keeps_to_its_pace_beside_guests_and_to_its_own_without_them() {
        let (mut budget, settings) = (Budget::default(), settings(10 * MIB));
        let alone = Paces { resync: 200 * MIB, scrub: 8 * MIB, yields: false };
        budget.look(at(0), 0);
        assert_eq!(budget.paces(at(0), &settings, true, 2), alone);
        budget.look(at(50), 7);
        for (copies, disks) in [(true, 1), (true, 3), (false, 1), (false, 12)] {
            let paces = budget.paces(at(100), &settings, copies, disks);
            let all = paces.scrub * disks as u64 + if copies { paces.resync } else { 0 };
            assert!(paces.yields && all <= 10 * MIB && paces.scrub >= LEAST_PACE, "{paces:?}");
            assert_eq!(paces.resync, 9 * MIB);
        }
        // The guest is quiet.
        budget.look(at(250), 7);
        assert!(budget.paces(at(250), &settings, true, 1).yields);
        assert_eq!(budget.paces(at(300), &settings, true, 1), alone);
    }

    #[test]
    fn who_allows_more_beside_guests_than_at_all_gets_no_more() {
        let mut budget = Budget::default();
        budget.look(at(0), 1);
        let paces = budget.paces(at(0), &settings(u64::MAX), true, 4);
        assert_eq!(paces, Paces { resync: 200 * MIB, scrub: 8 * MIB, yields: false });
    }
}
