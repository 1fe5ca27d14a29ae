//! One queue for each flow of requests, and a window on what each flow has under way (decision 0057).
//!
//! A mount's flows are files, a node's are sessions. Guarantees: the requests of one flow start in order; a flow never waits for
//! another one; under any window a flow is served an eighth of the time, which parallel queues share. Must not know: what a request is, who sets the window.

use crate::BootTime;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// A request costs as much processor time as this much data does.
const OVERHEAD_KIB: u32 = 16;
/// A flow pauses at most so many times as long as its request took, if it has one queue.
const MOST_PAUSE_FACTOR: f64 = 7.0;
/// A slow request says little about what it cost, for it may have waited for a failover.
const LONGEST_PAUSE: Duration = Duration::from_millis(50);
/// Timers are no finer, so shorter pauses are added up.
const SHORTEST_PAUSE: Duration = Duration::from_millis(1);

/// Work that is under way: KiB of data, and a fixed amount for each request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, Debug)]
pub struct Load(pub u32);

impl Load {
    /// One request of 4 KiB.
    pub const BLOCK: Self = Self::of_request(4096);
    /// A flow with no more than this under way never pauses.
    const LIGHT: Self = Self::of_request(64 << 10);

    #[must_use]
    pub const fn of_request(bytes: usize) -> Self {
        Self(OVERHEAD_KIB + (bytes >> 10) as u32)
    }
}

struct Flow<T> {
    waiting: VecDeque<(Load, T)>,
    waiting_load: u32,
    running_load: u32,
    /// Pauses that were too short to take.
    owed: Duration,
    paused_until: BootTime,
}

impl<T> Default for Flow<T> {
    fn default() -> Self {
        let (owed, paused_until) = (Duration::ZERO, BootTime::ZERO);
        Self { waiting: VecDeque::new(), waiting_load: 0, running_load: 0, owed, paused_until }
    }
}

impl<T> Flow<T> {
    fn has_room(&self, load: Load, window: Option<Load>, now: BootTime) -> bool {
        window.is_none_or(|window| {
            now >= self.paused_until && (self.running_load == 0 || self.running_load + load.0 <= window.0)
        })
    }
}

/// Every request that [`Self::offer`] or [`Self::next`] gives out is reported to [`Self::finished`].
pub struct FairQueue<K, T> {
    flows: BTreeMap<K, Flow<T>>,
    waiting: usize,
    parallel_queues: u32,
}

impl<K, T> Default for FairQueue<K, T> {
    fn default() -> Self {
        Self::one_of(1)
    }
}

impl<K, T> FairQueue<K, T> {
    /// One of several queues whose requests use the same processors and disks. Its longest pauses are so many times as long.
    #[must_use]
    pub const fn one_of(parallel_queues: u32) -> Self {
        Self { flows: BTreeMap::new(), waiting: 0, parallel_queues }
    }
}

impl<K: Ord + Copy, T> FairQueue<K, T> {
    /// Gives the request back if it may start now. Without a window only earlier requests of its flow hold it back.
    pub fn offer(&mut self, key: K, load: Load, request: T, window: Option<Load>, now: BootTime) -> Option<T> {
        let flow = self.flows.entry(key).or_default();
        if flow.waiting.is_empty() && flow.has_room(load, window, now) {
            flow.running_load += load.0;
            return Some(request);
        }
        flow.waiting.push_back((load, request));
        flow.waiting_load += load.0;
        self.waiting += 1;
        None
    }

    /// A request that may start now. `window` is asked with a flow and its oldest request.
    pub fn next(&mut self, now: BootTime, window: impl Fn(K, &T) -> Option<Load>) -> Option<(K, Load, T)> {
        if self.waiting == 0 {
            return None;
        }
        let (key, flow) = self.flows.iter_mut().find(|(key, flow)| {
            flow.waiting.front().is_some_and(|(load, request)| flow.has_room(*load, window(**key, request), now))
        })?;
        let (load, request) = flow.waiting.pop_front()?;
        flow.waiting_load -= load.0;
        flow.running_load += load.0;
        self.waiting -= 1;
        Some((*key, load, request))
    }

    /// A window below one request is kept on average: the flow pauses after each.
    pub fn finished(&mut self, key: K, load: Load, took: Duration, window: Option<Load>, now: BootTime) {
        let Some(flow) = self.flows.get_mut(&key) else { return };
        let is_greedy = !flow.waiting.is_empty() || load > Load::LIGHT;
        flow.running_load = flow.running_load.saturating_sub(load.0);
        if let Some(window) = window.filter(|window| is_greedy && *window < load) {
            let most_factor = (MOST_PAUSE_FACTOR + 1.0) * f64::from(self.parallel_queues) - 1.0;
            let factor = (f64::from(load.0) / f64::from(window.0.max(1)) - 1.0).min(most_factor);
            flow.owed += took.mul_f64(factor).min(LONGEST_PAUSE * self.parallel_queues);
            if flow.owed >= SHORTEST_PAUSE {
                flow.paused_until = now + std::mem::take(&mut flow.owed);
            }
        }
    }

    /// What a flow has waiting and under way.
    #[must_use]
    pub fn load(&self, key: K) -> Load {
        Load(self.flows.get(&key).map_or(0, |flow| flow.waiting_load + flow.running_load))
    }

    /// Requests that wait.
    #[must_use]
    pub const fn waiting(&self) -> usize {
        self.waiting
    }

    /// When the first pause ends that holds a request back.
    #[must_use]
    pub fn next_wake(&self, now: BootTime) -> Option<BootTime> {
        if self.waiting == 0 {
            return None;
        }
        let paused = self.flows.values().filter(|flow| !flow.waiting.is_empty() && flow.paused_until > now);
        paused.map(|flow| flow.paused_until).min()
    }

    /// Frees the memory of flows that have nothing to do.
    pub fn forget_idle(&mut self, now: BootTime) {
        self.flows.retain(|_, flow| flow.waiting_load + flow.running_load > 0 || flow.paused_until > now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> BootTime = BootTime::from_millis;
    const LARGE: Load = Load::of_request(1 << 20);

    #[test]
    fn a_flow_at_its_window_holds_up_only_itself() {
        let (mut queue, window) = (FairQueue::default(), Some(Load(2 * Load::BLOCK.0)));
        let started: Vec<u32> = (0..5).filter_map(|n| queue.offer('g', Load::BLOCK, n, window, MS(0))).collect();
        assert_eq!(started, [0, 1]);
        assert_eq!(queue.offer('q', Load::BLOCK, 9, window, MS(0)), Some(9));
        assert!(queue.next(MS(0), |_, _| window).is_none());
        queue.finished('g', Load::BLOCK, Duration::from_millis(1), window, MS(1));
        assert_eq!(queue.next(MS(1), |_, _| window), Some(('g', Load::BLOCK, 2)));
        // A newer request does not overtake when the window opens.
        assert_eq!(queue.offer('g', Load::BLOCK, 5, None, MS(1)), None);
        let rest: Vec<u32> = std::iter::from_fn(|| queue.next(MS(1), |_, _| None)).map(|next| next.2).collect();
        assert_eq!(rest, [3, 4, 5]);
    }

    #[test]
    fn a_window_below_one_request_is_kept_by_pauses_that_are_bounded() {
        let half = LARGE.0 / 2;
        for (queues, window, took_ms, pause_ms) in
            [(1, half, 4, 4), (1, 1, 4, 28), (1, 1, 2000, 50), (3, half, 4, 4), (3, 1, 4, 92), (3, 1, 2000, 150)]
        {
            let (mut queue, window) = (FairQueue::one_of(queues), Some(Load(window)));
            assert!(queue.offer((), LARGE, 0, window, MS(0)).is_some());
            queue.finished((), LARGE, Duration::from_millis(took_ms), window, MS(took_ms));
            assert!(queue.offer((), LARGE, 1, window, MS(took_ms)).is_none());
            assert_eq!(queue.next_wake(MS(took_ms)), Some(MS(took_ms + pause_ms)));
            assert!(queue.next(MS(took_ms + pause_ms), |_, _| window).is_some());
        }
    }

    #[test]
    fn a_flow_with_one_small_request_at_a_time_never_pauses() {
        let (mut queue, window) = (FairQueue::default(), Some(Load(1)));
        for at in 0..10 {
            assert!(queue.offer((), Load::BLOCK, (), window, MS(at)).is_some());
            queue.finished((), Load::BLOCK, Duration::from_millis(1), window, MS(at + 1));
        }
        queue.forget_idle(MS(10));
        assert!(queue.flows.is_empty());
    }
}
