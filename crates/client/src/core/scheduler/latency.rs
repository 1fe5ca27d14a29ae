//! Notices guests that others delay, and finds the window that protects them (decision 0057).
//!
//! A guest with little under way is watched: its latencies, against those that it has when it is left alone, give the share
//! of its rate that it keeps. Its window narrows while that share is below the target, and widens above it. Guarantees: a file is never
//! held to its own window, nor any to less than the delayed one has under way; a delay that the narrowest window does not cure becomes
//! the usual latency. Must not know: queues, nodes.

use crate::core::Operation;
use std::time::Duration;
use weft_types::fair_queue::Load;
use weft_types::{AckMode, BootTime};

/// Of its own rate. The promise is a quarter, and time in the kernel is not seen here.
const TARGET_SHARE: f64 = 0.5;
/// Without a window, lesser delays are left alone.
const STARVED_SHARE: f64 = 0.35;
const FIRST_WINDOW: f64 = Load::of_request(1 << 20).0 as f64;
/// Above this a window holds nobody back.
const WIDEST_WINDOW: f64 = 32.0 * FIRST_WINDOW;
/// A file with more under way causes its own delay.
pub(super) const MOST_WATCHED_LOAD: u32 = 32 * Load::BLOCK.0;
/// Latency grows with a file's own load from here on.
const PARALLEL_LOAD: u32 = 4 * Load::BLOCK.0;
pub(super) const INTERVAL: Duration = Duration::from_millis(25);
/// A file's load counts for so long, and its window lasts as long after its last request.
const MEMORY: Duration = Duration::from_millis(250);
const FORGOTTEN_AFTER: Duration = Duration::from_secs(10);
/// A guest that pauses between requests loses less of its rate to a delay. Shorter pauses may be delays in the kernel, and longer ones do
/// not make up for any latency.
const LEAST_PAUSE_SECONDS: f64 = 0.001;
const MOST_PAUSE_SECONDS: f64 = 0.004;
/// Before anything is measured: a request to flash over a fast network.
const FIRST_USUAL_SECONDS: f64 = 0.0003;
/// At the narrowest window for so long, others are not the cause.
const NO_RELIEF_AFTER: Duration = Duration::from_millis(500);
/// A raised latency falls back, for the cause may have been a passing one. It falls more slowly each time that it has to be raised again.
const FIRST_FALL_SECONDS: f64 = 1.5;
const SLOWEST_FALL_SECONDS: f64 = 48.0;

/// Requests that take similar times.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Class {
    Read,
    Write,
    SyncedWrite,
}

impl Class {
    pub fn of(operation: &Operation) -> Option<Self> {
        match operation.bare() {
            Operation::Read { .. } => Some(Self::Read),
            Operation::Write { ack: AckMode::Memory, .. } => Some(Self::Write),
            Operation::Write { ack: AckMode::Disk, .. } => Some(Self::SyncedWrite),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, Default, Debug)]
struct Sum {
    seconds: f64,
    count: f64,
}

impl Sum {
    fn add(&mut self, other: Self) {
        self.seconds += other.seconds;
        self.count += other.count;
    }

    fn mean(self) -> Option<f64> {
        (self.count > 0.0).then(|| self.seconds / self.count)
    }
}

/// What one class of requests takes when nobody is in its way.
#[derive(Clone, Copy, Debug)]
pub(super) struct Usual {
    seconds: f64,
    /// The lowest that was measured.
    proven_seconds: Option<f64>,
}

impl Default for Usual {
    fn default() -> Self {
        Self { seconds: FIRST_USUAL_SECONDS, proven_seconds: None }
    }
}

#[derive(Default)]
pub(super) struct Latency {
    /// The highest in this period of [`MEMORY`] and in the one before.
    loads: [u32; 2],
    period_began: BootTime,
    interval_began: BootTime,
    last_answer: BootTime,
    waited: [Sum; 3],
    usual: [Usual; 3],
    window: Option<f64>,
    /// Since when the window is at its narrowest, and the latencies since.
    narrowest: Option<(BootTime, [Sum; 3])>,
    fall_seconds: f64,
}

impl Latency {
    pub fn new(usual: [Usual; 3], now: BootTime) -> Self {
        Self { period_began: now, interval_began: now, usual, fall_seconds: FIRST_FALL_SECONDS, ..Self::default() }
    }

    pub fn is_outdated(&self, now: BootTime) -> bool {
        now.since(self.last_answer) >= FORGOTTEN_AFTER
    }

    /// What each other guest may have under way.
    pub fn window(&self, now: BootTime) -> Option<Load> {
        self.window.filter(|_| now.since(self.last_answer) < MEMORY).map(|window| Load(window as u32))
    }

    /// `load` is what the guest had waiting and under way until now. Returns what new guests can learn from this one.
    pub fn answered(&mut self, class: Class, load: Load, took: Duration, now: BootTime) -> Option<[Usual; 3]> {
        if now.since(self.period_began) >= MEMORY {
            (self.loads, self.period_began) = ([0, self.loads[0]], now);
        }
        self.loads[0] = self.loads[0].max(load.0);
        self.waited[class as usize].add(Sum { seconds: took.as_secs_f64(), count: 1.0 });
        self.last_answer = now;
        (now.since(self.interval_began) >= INTERVAL).then(|| self.end_interval(now))?;
        (self.load() <= PARALLEL_LOAD).then_some(self.usual)
    }

    fn load(&self) -> u32 {
        self.loads[0].max(self.loads[1])
    }

    fn end_interval(&mut self, now: BootTime) {
        let seconds = now.since(std::mem::replace(&mut self.interval_began, now)).as_secs_f64();
        let mut waited = std::mem::take(&mut self.waited);
        if self.load() > MOST_WATCHED_LOAD {
            (self.window, self.narrowest) = (None, None);
            return;
        }
        let mut all = Sum::default();
        waited.iter().for_each(|sum| all.add(*sum));
        let own_delay = (f64::from(self.load()) / f64::from(PARALLEL_LOAD)).max(1.0);
        let alone: f64 = waited.iter().zip(self.usual).map(|(sum, usual)| sum.count * usual.seconds * own_delay).sum();
        let paused =
            (seconds - all.seconds - all.count * LEAST_PAUSE_SECONDS).clamp(0.0, all.count * MOST_PAUSE_SECONDS);
        let share = (paused + alone) / (paused + all.seconds).max(f64::MIN_POSITIVE);
        waited.iter_mut().for_each(|sum| sum.seconds /= own_delay);
        self.learn(waited, seconds);
        self.adjust(share, waited, now);
    }

    fn learn(&mut self, waited: [Sum; 3], seconds: f64) {
        for (usual, sum) in self.usual.iter_mut().zip(waited) {
            // A mean of few requests may be a matter of luck.
            if let Some(mean) = sum.mean() {
                let weight = (sum.count / 64.0).min(0.25);
                let proven = usual.proven_seconds.map_or(mean, |proven| proven + (mean - proven).min(0.0) * weight);
                usual.proven_seconds = Some(proven);
                usual.seconds += (mean - usual.seconds).min(0.0) * weight;
            }
            let raised = usual.proven_seconds.map_or(0.0, |proven| (usual.seconds - proven).max(0.0));
            usual.seconds -= raised * (seconds / self.fall_seconds).min(1.0);
        }
    }

    fn adjust(&mut self, share: f64, waited: [Sum; 3], now: BootTime) {
        let least = f64::from(self.load());
        let window = match self.window {
            None => (share < STARVED_SHARE).then_some(FIRST_WINDOW),
            Some(window) => Some(window * (0.5 + 0.5 * share / TARGET_SHARE).min(1.3)),
        };
        self.window = window.filter(|window| *window < WIDEST_WINDOW).map(|window| window.max(least));
        if self.window != Some(least) {
            self.narrowest = None;
            return;
        }
        let (since, sums) = self.narrowest.get_or_insert((now, Default::default()));
        sums.iter_mut().zip(waited).for_each(|(sum, more)| sum.add(more));
        if now.since(*since) >= NO_RELIEF_AFTER {
            for (usual, mean) in self.usual.iter_mut().zip(sums.map(Sum::mean)) {
                usual.seconds = usual.seconds.max(mean.unwrap_or(0.0));
            }
            self.fall_seconds = (self.fall_seconds * 2.0).min(SLOWEST_FALL_SECONDS);
            (self.window, self.narrowest) = (None, None);
        }
    }
}
