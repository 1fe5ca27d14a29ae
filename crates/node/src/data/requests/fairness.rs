//! Holds greedy sessions to the window that the mount of a delayed guest asks for (decision 0057).
//!
//! Guarantees: nothing waits here while no mount asks; no request waits for longer than [`LONGEST_WAIT`]; a session that asks for the
//! narrowest window is not held to it, for its mount does that file by file. Must not know: how a mount finds its window.

use crate::data::answers::Share;
use std::collections::BTreeMap;
use std::time::Duration;
use weft_proto::data::FEEDBACK_LASTS;
use weft_types::fair_queue::{FairQueue, Load};
use weft_types::{BootTime, SessionId};

/// Well within the time after which a client sends a request again.
const LONGEST_WAIT: Duration = Duration::from_secs(2);
/// A node stores the writes of its own primaries, and those that two other nodes admit from their queues.
const PRIMARIES_OF_A_NODE: u32 = 3;

struct Queued<T> {
    since: BootTime,
    bytes: usize,
    request: T,
}

pub(super) struct Fairness<T> {
    queue: FairQueue<SessionId, Queued<T>>,
    /// Data of the requests that wait.
    bytes: usize,
    windows: Windows,
}

/// What sessions have asked for, and when.
#[derive(Default)]
struct Windows {
    asked: BTreeMap<SessionId, (Load, BootTime)>,
    narrowest: Option<Load>,
}

impl Windows {
    fn of(&self, session: SessionId) -> Option<Load> {
        self.narrowest.filter(|narrowest| self.asked.get(&session).is_none_or(|(own, _)| own > narrowest))
    }
}

impl<T> Default for Fairness<T> {
    fn default() -> Self {
        Self { queue: FairQueue::one_of(PRIMARIES_OF_A_NODE), bytes: 0, windows: Windows::default() }
    }
}

impl<T> Fairness<T> {
    pub(super) fn ask_for(&mut self, session: SessionId, window: Load, now: BootTime) {
        self.windows.asked.insert(session, (window, now));
        self.tick(now);
    }

    pub(super) fn tick(&mut self, now: BootTime) {
        self.windows.asked.retain(|_, (_, at)| now.since(*at) < FEEDBACK_LASTS);
        self.windows.narrowest = self.windows.asked.values().map(|(window, _)| *window).min();
        self.queue.forget_idle(now);
    }

    /// Whether requests have to pass [`Self::offer`].
    pub(super) fn is_active(&self) -> bool {
        self.windows.narrowest.is_some() || self.queue.waiting() > 0
    }

    /// Requests that wait, and the bytes of their data.
    pub(super) fn waiting(&self) -> (usize, usize) {
        (self.queue.waiting(), self.bytes)
    }

    /// The request, if it may start now.
    pub(super) fn offer(
        &mut self,
        session: SessionId,
        load: Load,
        bytes: usize,
        request: T,
        now: BootTime,
    ) -> Option<(Share, T)> {
        let queued = Queued { since: now, bytes, request };
        let started = self.queue.offer(session, load, queued, self.windows.of(session), now);
        self.bytes += if started.is_none() { bytes } else { 0 };
        Some((Share { session, load, began: now }, started?.request))
    }

    pub(super) fn finished(&mut self, share: Share, now: BootTime) {
        self.queue.finished(share.session, share.load, now.since(share.began), self.windows.of(share.session), now);
    }

    pub(super) fn next(&mut self, now: BootTime) -> Option<(Share, T)> {
        let window =
            |session, queued: &Queued<T>| self.windows.of(session).filter(|_| now.since(queued.since) < LONGEST_WAIT);
        let (session, load, queued) = self.queue.next(now, window)?;
        self.bytes -= queued.bytes;
        Some((Share { session, load, began: now }, queued.request))
    }

    pub(super) fn next_wake(&self, now: BootTime) -> Option<BootTime> {
        self.queue.next_wake(now)
    }

    /// Takes out everything.
    pub(super) fn all(&mut self, now: BootTime) -> Vec<T> {
        self.windows = Windows::default();
        let (shares, requests): (Vec<_>, _) = std::iter::from_fn(|| self.next(now)).unzip();
        shares.into_iter().for_each(|share| self.finished(share, now));
        requests
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> BootTime = BootTime::from_millis;
    const QUIET: SessionId = SessionId(1);
    const GREEDY: SessionId = SessionId(2);

    fn started(fairness: &mut Fairness<()>, session: SessionId, requests: usize) -> usize {
        (0..requests).filter_map(|_| fairness.offer(session, Load::BLOCK, 4096, (), MS(0))).count()
    }

    #[test]
    fn others_are_held_to_a_window_until_it_lapses() {
        let mut fairness = Fairness::default();
        fairness.ask_for(QUIET, Load::BLOCK, MS(0));
        assert_eq!((started(&mut fairness, GREEDY, 8), started(&mut fairness, QUIET, 8)), (1, 8));
        assert_eq!(fairness.waiting(), (7, 7 * 4096));
        fairness.tick(MS(249));
        assert!(fairness.next(MS(249)).is_none());
        fairness.tick(MS(250));
        assert_eq!(std::iter::from_fn(|| fairness.next(MS(250))).count(), 7);
        assert!(!fairness.is_active());
    }

    #[test]
    fn a_request_behind_one_that_hangs_starts_before_its_client_gives_up() {
        let mut fairness = Fairness::default();
        fairness.ask_for(QUIET, Load::BLOCK, MS(0));
        assert_eq!(started(&mut fairness, GREEDY, 2), 1);
        fairness.ask_for(QUIET, Load::BLOCK, MS(1999));
        assert!(fairness.next(MS(1999)).is_none());
        assert!(fairness.next(MS(2000)).is_some());
    }
}
