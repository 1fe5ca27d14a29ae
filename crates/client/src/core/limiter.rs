//! The IOPS and bandwidth limits of one image: how long each request is held back (design 12.3). Pure: the caller gives the time.
//!
//! Guarantees: over any time the requests stay within the limits, apart from the burst and those under way; requests are released in order; a
//! program that waits for all its requests, as QEMU does for a migration, gets them right after the next one. Must not know: what is held.

use crate::mutants::{Mutant, planted};
use std::collections::VecDeque;
use std::time::Duration;
use weft_types::BootTime;
use weft_types::io_limits::IoLimits;

/// Makes up for timers that fire late and for the latency of a guest at depth 1.
const LEAST_BURST: Duration = Duration::from_millis(100);
/// A program that sends nothing for so long after an answer waits for the others.
const DRAIN_AFTER: Duration = Duration::from_millis(50);
/// What was done before the limits were known is charged up to this.
const MOST_BACK_PAY: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Usage {
    pub requests: u64,
    pub bytes: u64,
}

/// `T` stands for a request that is held back.
pub struct Limiter<T> {
    /// `None` until they were looked up.
    limits: Option<IoLimits>,
    unpaid: Usage,
    /// Until when the requests so far have used up each of the two limits, counted from boot.
    paid_until: [Duration; 2],
    held: VecDeque<(BootTime, T)>,
    /// When a request was released that no new one has followed.
    released_at: Option<BootTime>,
}

impl<T> Default for Limiter<T> {
    fn default() -> Self {
        Self {
            limits: None,
            unpaid: Usage::default(),
            paid_until: Default::default(),
            held: VecDeque::new(),
            released_at: None,
        }
    }
}

impl<T> Limiter<T> {
    /// `None` once the limits are known.
    #[must_use]
    pub fn unpaid(&self) -> Option<Usage> {
        self.limits.is_none().then_some(self.unpaid)
    }

    /// Other limits begin without debts, and drop what was held.
    pub fn set_limits(&mut self, limits: IoLimits, now: BootTime) {
        if self.limits.replace(limits) == Some(limits) {
            return;
        }
        self.held.clear();
        self.paid_until = Default::default();
        let unpaid = std::mem::take(&mut self.unpaid);
        self.pay(unpaid, now);
        self.paid_until = self.paid_until.map(|until| until.min(since_boot(now) + MOST_BACK_PAY));
    }

    /// Returns how far the usage is ahead of the limits.
    fn pay(&mut self, usage: Usage, now: BootTime) -> Duration {
        let limits = self.limits.unwrap_or_default();
        let burst = Duration::from_secs(limits.burst_seconds.unwrap_or(0)).max(LEAST_BURST);
        let earliest =
            if planted(Mutant::UnboundedBurst) { Duration::ZERO } else { since_boot(now).saturating_sub(burst) };
        let rates = [(usage.requests, limits.iops), (usage.bytes, limits.bytes_per_second)];
        for (until, (amount, rate)) in self.paid_until.iter_mut().zip(rates) {
            let cost_ns = (u128::from(amount) * 1_000_000_000).checked_div(rate.unwrap_or(0).into()).unwrap_or(0);
            *until =
                earliest.max(*until).saturating_add(Duration::from_nanos(u64::try_from(cost_ns).unwrap_or(u64::MAX)));
        }
        self.paid_until[0].max(self.paid_until[1]).saturating_sub(since_boot(now))
    }

    /// Counts a request. Returns until when it is to be held back.
    pub fn charge(&mut self, bytes: u64, now: BootTime) -> Option<BootTime> {
        self.released_at = None;
        let Some(limits) = self.limits else {
            self.unpaid = Usage { requests: self.unpaid.requests + 1, bytes: self.unpaid.bytes.saturating_add(bytes) };
            return None;
        };
        let ahead = if limits.is_unlimited() { Duration::ZERO } else { self.pay(Usage { requests: 1, bytes }, now) };
        (!ahead.is_zero()).then(|| now + ahead)
    }

    /// With the time that [`Self::charge`] gave last.
    pub fn hold(&mut self, until: BootTime, request: T) {
        self.held.push_back((until, request));
    }

    /// The requests that may go on now.
    pub fn release(&mut self, now: BootTime) -> Vec<T> {
        let is_draining = self.drains_at().is_some_and(|at| at <= now);
        if is_draining && planted(Mutant::ForgiveDrainedDebt) {
            self.paid_until = Default::default();
        }
        let due = if is_draining { self.held.len() } else { self.held.partition_point(|(until, _)| *until <= now) };
        if due > 0 {
            self.released_at.get_or_insert(now);
        }
        self.held.drain(..due).map(|(_, request)| request).collect()
    }

    fn drains_at(&self) -> Option<BootTime> {
        self.released_at.filter(|_| !planted(Mutant::HoldThroughDrain)).map(|at| at + DRAIN_AFTER)
    }

    /// `None` when nothing is held.
    #[must_use]
    pub fn next_release(&self) -> Option<BootTime> {
        self.held.front().map(|(until, _)| self.drains_at().map_or(*until, |at| at.min(*until)))
    }
}

fn since_boot(now: BootTime) -> Duration {
    now.since(BootTime::from_millis(0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::plant;

    const START_MS: u64 = 5_000_000;

    fn limiter(text: &str) -> Limiter<()> {
        let mut limiter = Limiter::default();
        limiter.set_limits(IoLimits::decode(text.as_bytes()), BootTime::from_millis(START_MS));
        limiter
    }

    /// A guest that tops its requests up to `depth` whenever no more than `refill_at` are left. The answers of 20 s, and the last of all.
    fn run(mut limiter: Limiter<()>, (depth, refill_at): (usize, usize), bytes: u64) -> (usize, u64) {
        let (mut under_way, mut answers, mut ms) = (0, 0, 0);
        while ms < 20_000 || under_way > 0 {
            let now = BootTime::from_millis(START_MS + ms);
            let released = limiter.release(now).len();
            under_way -= released;
            answers += if ms < 20_000 { released } else { 0 };
            for _ in (under_way..depth).take(if under_way <= refill_at && ms < 20_000 { depth } else { 0 }) {
                match limiter.charge(bytes, now) {
                    Some(until) => (limiter.hold(until, ()), under_way += 1).0,
                    None => answers += 1,
                }
            }
            ms += 1;
        }
        (answers, ms)
    }

    fn is_near(answers: usize, expected: usize) -> bool {
        answers.abs_diff(expected) * 50 <= expected
    }

    #[test]
    fn the_lower_limit_holds_at_any_depth_and_a_burst_comes_on_top() {
        for depth in [1, 8, 128] {
            let answers = |text: &str, bytes: u64| run(limiter(text), (depth, depth), bytes).0;
            let both = "iops=500,bytes_per_second=10485760";
            assert!(is_near(answers(both, 4096), 10_000) && is_near(answers(both, 1 << 20), 200), "depth {depth}");
            assert!(is_near(answers("iops=100,burst_seconds=10", 4096), 3000), "depth {depth}");
        }
        plant(Some(Mutant::UnboundedBurst));
        assert!(!is_near(run(limiter("iops=500"), (8, 8), 4096).0, 10_000));
    }

    #[test]
    fn a_drain_is_not_delayed_and_no_way_around_the_limit() {
        let drain_ms = || run(limiter("iops=20"), (128, 128), 4096).1 - 20_000;
        let in_batches = || run(limiter("iops=500"), (128, 0), 4096).0;
        assert!(drain_ms() <= 110 && is_near(in_batches(), 10_000), "{} ms, {}", drain_ms(), in_batches());
        plant(Some(Mutant::HoldThroughDrain));
        assert!(drain_ms() > 6000);
        plant(Some(Mutant::ForgiveDrainedDebt));
        assert!(in_batches() > 20_000);
    }

    #[test]
    fn requests_before_the_lookup_are_charged_and_a_new_limit_applies_at_once() {
        let (mut limiter, now) = (Limiter::default(), BootTime::from_millis(START_MS));
        assert!((0..1000).all(|_| limiter.charge(1, now).is_none()));
        limiter.set_limits(IoLimits::decode(b"iops=10"), now);
        let until = limiter.charge(1, now).unwrap();
        assert_eq!(until.since(now), MOST_BACK_PAY + Duration::from_millis(100));
        limiter.hold(until, ());
        limiter.set_limits(IoLimits::default(), now);
        assert_eq!((limiter.next_release(), limiter.charge(1, now)), (None, None));
    }
}
