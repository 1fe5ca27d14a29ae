//! How far a guest is ahead of its IOPS and bandwidth limits, and when to look them up (design 12.3).
//!
//! Guarantees: over any time the requests stay within the limits, apart from the burst and what drains release. A file that is hardly used costs
//! no lookup. Must not know: what is held.

use crate::mutants::{Mutant, planted};
use std::time::Duration;
use weft_types::BootTime;
use weft_types::io_limits::IoLimits;

/// Makes up for timers that fire late and for the latency of a guest at depth 1.
const LEAST_BURST: Duration = Duration::from_millis(100);
/// A change of the limits takes effect within this time. What was done before they were known is charged up to as much.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(2);
const FIRST_LOOKUP_REQUESTS: u64 = 16;
const FIRST_LOOKUP_BYTES: u64 = 1 << 20;
/// What a drain has released early delays a later request by no more, because a guest gives its disk up after 30 s.
const MOST_WAIT_FOR_DEBT: Duration = Duration::from_secs(5);
/// Beyond this, draining again and again would be a way around the limit.
const MOST_DEFERRED_DEBT: Duration = Duration::from_secs(300);

/// Each pair is of requests and of bytes.
#[derive(Default)]
pub(super) struct Rate {
    limits: Option<IoLimits>,
    unpaid: [u64; 2],
    pub paid_until: [BootTime; 2],
    /// The same for the requests since the last drain alone.
    pub queued_until: BootTime,
    next_lookup: BootTime,
    is_looking_up: bool,
}

impl Rate {
    /// Returns when the usage so far is within the limits.
    pub fn charge(&mut self, usage: [u64; 2], now: BootTime) -> BootTime {
        let Some(limits) = self.limits else {
            self.unpaid = [0, 1].map(|at| self.unpaid[at].saturating_add(usage[at]));
            return now;
        };
        let burst = Duration::from_secs(limits.burst_seconds.unwrap_or(0)).max(LEAST_BURST);
        let earliest = if planted(Mutant::UnboundedBurst) { BootTime::ZERO } else { now - burst };
        let queued_from = self.queued_until.max(now);
        for ((until, amount), rate) in self.paid_until.iter_mut().zip(usage).zip([limits.iops, limits.bytes_per_second])
        {
            let cost_ns = (u128::from(amount) * 1_000_000_000).checked_div(rate.unwrap_or(0).into()).unwrap_or(0);
            let cost = Duration::from_nanos(u64::try_from(cost_ns).unwrap_or(u64::MAX));
            (*until, self.queued_until) = (earliest.max(*until) + cost, self.queued_until.max(queued_from + cost));
        }
        let paid_until = self.paid_until[0].max(self.paid_until[1]);
        (self.queued_until + MOST_WAIT_FOR_DEBT).clamp(paid_until - MOST_DEFERRED_DEBT, paid_until)
    }

    /// After `true`, [`Self::looked_up`] has to follow.
    pub fn begins_lookup(&mut self, now: BootTime) -> bool {
        let is_busy =
            self.limits.is_some() || self.unpaid[0] >= FIRST_LOOKUP_REQUESTS || self.unpaid[1] >= FIRST_LOOKUP_BYTES;
        is_busy && self.next_lookup <= now && !std::mem::replace(&mut self.is_looking_up, true)
    }

    /// Returns whether the limits have changed. Then they begin without debts. After a failed lookup the last ones stay.
    pub fn looked_up(&mut self, limits: Option<IoLimits>, now: BootTime) -> bool {
        (self.is_looking_up, self.next_lookup) = (false, now + LOOKUP_INTERVAL);
        let has_changed = limits.is_some() && std::mem::replace(&mut self.limits, limits) != limits;
        if has_changed {
            self.paid_until = Default::default();
            let unpaid = std::mem::take(&mut self.unpaid);
            self.charge(unpaid, now);
            self.paid_until = self.paid_until.map(|until| until.min(now + LOOKUP_INTERVAL));
        }
        has_changed
    }
}
