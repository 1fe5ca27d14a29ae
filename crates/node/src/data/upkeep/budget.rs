//! How much of a node its background work may take: what the guests leave, or what the administrator has set.
//!
//! Guarantees: the pace is never zero, so that replicas get whole under any load. Must not know: what the work does.

use super::guests::{Disturbance, Guests};
use super::read_limit::LEAST_PACE;
use crate::data::settings::NodeSettings;
use std::time::Duration;
use weft_proto::data::BUSY_INTERVAL;
use weft_types::BootTime;

/// Who asked for nothing for so long does not use the node now. The pauses of a guest that waits for each answer are shorter.
const GUESTS_GONE: Duration = Duration::from_millis(250);
/// The scrub gets one part in so many while replicas are copied: what lacks a copy is in more danger than what nobody has read lately.
const SCRUB_PARTS: u64 = 10;
/// Of a whole node, whatever the guests suffer.
const LEAST_BYTES_PER_SECOND: u64 = 2 << 20;
/// The same beside guests whose latency is unknown: nothing would raise the pace again.
const LEAST_UNMEASURED_BYTES_PER_SECOND: u64 = 9 << 20;
/// Clients that report no latency count as busy with so many requests in one [`BUSY_INTERVAL`], or with one in
/// service for half of it.
const BUSY_REQUESTS: u64 = 100;

/// What a shard sees of itself at a tick.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Observed {
    /// Both since the start.
    pub(crate) requests: u64,
    pub(crate) service_time: Duration,
    /// Somewhere in the cluster, replicas are copied or scrubbed at full speed.
    pub(crate) is_disturbed: bool,
}

#[derive(Default)]
pub(crate) struct Budget {
    pub(crate) guests: Guests,
    requests: u64,
    last_request: Option<BootTime>,
    /// What the guests leave, before the limits of the settings; `None` is all.
    left_bytes_per_second: Option<u64>,
    adjusted: (BootTime, Observed),
}

/// What the kinds of work may do per second until the next look.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Paces {
    /// Of all groups together.
    pub(crate) resync: u64,
    /// Of each disk, at most.
    pub(crate) scrub: u64,
    /// Guests use the node, and have it slower than it could be.
    pub(crate) yields: bool,
}

impl Paces {
    /// Of each disk that is verified for an administrator who waits.
    pub(super) fn on_request(self, disks: u64) -> u64 {
        // The pace of resync is of all disks, which matters only beside guests.
        self.resync / if self.yields { disks.max(1) } else { 1 }
    }
}

impl Budget {
    /// Every `TICK_INTERVAL`.
    pub(crate) fn look(&mut self, now: BootTime, observed: Observed, settings: &NodeSettings) {
        if observed.requests != self.requests {
            (self.requests, self.last_request) = (observed.requests, Some(now));
        }
        let (full, least) = (settings.resync_bytes_per_second, LEAST_BYTES_PER_SECOND / u64::from(settings.shards));
        let left = self.left_bytes_per_second.unwrap_or(full);
        let disturbance = match observed.is_disturbed {
            false => Disturbance::None,
            true if left <= least => Disturbance::LeastPace,
            true => Disturbance::More,
        };
        self.guests.look(now, disturbance);
        let (at, before) = self.adjusted;
        if now.since(at) < BUSY_INTERVAL {
            return;
        }
        self.adjusted = (now, observed);
        let (are_busy, suffered) = (self.guests.are_busy(now), self.guests.take_suffering());
        let seem_busy = observed.requests - before.requests >= BUSY_REQUESTS
            || observed.service_time.saturating_sub(before.service_time) >= now.since(at) / 2;
        let unmeasured = LEAST_UNMEASURED_BYTES_PER_SECOND / u64::from(settings.shards);
        let next = match (observed.is_disturbed, are_busy) {
            // Work that begins beside busy guests begins slowly.
            (false, true) => least,
            (false, false) if seem_busy => unmeasured,
            (false, false) => full,
            (true, true) if suffered => left / 2,
            (true, true) => left + left / 4,
            (true, false) if seem_busy => (left / 2).max(unmeasured),
            (true, false) => left.saturating_mul(4),
        };
        self.left_bytes_per_second = (next < full).then_some(next.max(least));
    }

    pub(crate) fn paces(&self, now: BootTime, settings: &NodeSettings, copies: bool, disks: usize) -> Paces {
        let resync = settings.resync_bytes_per_second;
        let guests = self.last_request.is_some_and(|last| now.since(last) < GUESTS_GONE);
        let for_each_disk = |all: u64| (all / disks.max(1) as u64).max(LEAST_PACE);
        let (for_resync, scrub) = match (settings.beside_guests_bytes_per_second, self.left_bytes_per_second) {
            (Some(budget), _) if guests => {
                (budget - budget / SCRUB_PARTS, for_each_disk(if copies { budget / SCRUB_PARTS } else { budget }))
            }
            // The scrub has a deadline, so it yields only to resync.
            (None, Some(left)) => (left, if copies { for_each_disk(left / SCRUB_PARTS) } else { u64::MAX }),
            _ => (resync, u64::MAX),
        };
        Paces { resync: resync.min(for_resync), scrub, yields: for_resync < resync }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_types::{ClusterId, NodeId, SessionId};

    const MIB: u64 = 1 << 20;

    /// A node that resyncs at 200 MiB/s at most, half a second at a time.
    struct Node {
        budget: Budget,
        settings: NodeSettings,
        now: BootTime,
        observed: Observed,
    }

    impl Node {
        fn new(beside_guests_bytes_per_second: Option<u64>) -> Self {
            let defaults = NodeSettings::new(ClusterId(1), NodeId(1));
            let settings =
                NodeSettings { resync_bytes_per_second: 200 * MIB, beside_guests_bytes_per_second, ..defaults };
            Self {
                budget: Budget::default(),
                settings,
                now: BootTime::from_millis(10_000),
                observed: Observed::default(),
            }
        }

        fn paces(&self) -> Paces {
            self.budget.paces(self.now, &self.settings, self.observed.is_disturbed, 2)
        }

        /// `p99_us` is what a mount reports at a pace in MiB/s. Returns the mean pace of the second half.
        fn run(&mut self, seconds: u64, requests_per_second: u64, p99_us: impl Fn(u64) -> Option<u64>) -> u64 {
            let mut paces = Vec::new();
            for _ in 0..2 * seconds {
                let pace = if self.observed.is_disturbed { self.paces().resync / MIB } else { 0 };
                self.now = self.now + BUSY_INTERVAL;
                self.observed.requests += requests_per_second / 2;
                p99_us(pace).into_iter().for_each(|p99| self.budget.guests.heard(SessionId(1), p99 as u32, self.now));
                self.budget.look(self.now, self.observed, &self.settings);
                paces.push(pace);
            }
            paces[seconds as usize..].iter().sum::<u64>() / seconds
        }
    }

    #[test]
    fn a_resync_takes_what_keeps_the_latency_of_a_busy_guest_within_twice_the_usual() {
        for us_per_mib in [0, 10, 30] {
            let (mut node, p99_us) = (Node::new(None), |pace| Some(1000 + pace * us_per_mib));
            node.run(3, 5000, p99_us);
            node.observed.is_disturbed = true;
            assert_eq!(node.paces().resync, LEAST_BYTES_PER_SECOND);
            let pace = node.run(30, 5000, p99_us);
            assert!(pace == 200 || (300..1000).contains(&(pace * us_per_mib)), "{pace} MiB/s at {us_per_mib} µs each");
        }
    }

    #[test]
    fn a_light_guest_leaves_the_full_pace_and_a_silent_busy_mount_the_least() {
        for (requests_per_second, pace) in [(50, 200), (5000, 9)] {
            let mut node = Node::new(None);
            node.observed.is_disturbed = true;
            assert_eq!(node.run(10, requests_per_second, |_| None), pace);
        }
    }

    #[test]
    fn a_guest_that_starts_during_a_resync_is_measured_at_the_least_pace() {
        let mut node = Node::new(None);
        node.observed.is_disturbed = true;
        node.run(2, 0, |_| None);
        let pace = node.run(40, 5000, |pace| Some(1000 + pace * 10));
        assert!((15..100).contains(&pace), "{pace}");
    }

    #[test]
    fn a_guest_whose_latency_rises_by_itself_holds_a_resync_back_for_five_minutes() {
        let mut node = Node::new(None);
        node.run(3, 5000, |_| Some(1000));
        node.observed.is_disturbed = true;
        assert_eq!(node.run(280, 5000, |_| Some(2500)), 2);
        assert_eq!(node.run(80, 5000, |_| Some(2500)), 200);
    }

    #[test]
    fn a_pace_that_the_administrator_has_set_counts_beside_any_guest() {
        let mut node = Node::new(Some(20 * MIB));
        node.observed.is_disturbed = true;
        assert_eq!(node.run(4, 50, |_| None), 18);
        assert_eq!(node.run(4, 5000, |_| Some(1_000_000)), 18);
        assert_eq!(node.paces(), Paces { resync: 18 * MIB, scrub: MIB, yields: true });
        assert_eq!(node.run(4, 0, |_| None), 200);
    }
}
