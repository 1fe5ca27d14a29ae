//! Notices guests that others delay, and finds the window that protects them (decision 0057).
//!
//! A guest is a file. One with little under way is watched: its latencies, against those that it has when it is left alone, give the share
//! of its rate that it keeps. Its window narrows while that share is below the target, and widens above it. Guarantees: a file is never
//! held to its own window, nor any to less than the delayed one has under way; a delay that the narrowest window does not cure becomes
//! the usual latency. Must not know: queues, nodes.

use super::operation::FileKey;
use std::collections::BTreeMap;
use std::time::Duration;
use weft_types::BootTime;
use weft_types::fair_queue::Load;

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
const INTERVAL: Duration = Duration::from_millis(25);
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
struct Usual {
    seconds: f64,
    /// The lowest that was measured.
    proven_seconds: Option<f64>,
}

#[derive(Debug)]
struct Guest {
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

#[derive(Debug)]
pub struct Delays {
    guests: BTreeMap<FileKey, Guest>,
    /// What a new guest begins with.
    usual: [Usual; 3],
    /// The two narrowest windows, and whose the first is.
    narrowest: Option<(FileKey, Load)>,
    second: Option<Load>,
    looked: BootTime,
}

impl Default for Delays {
    fn default() -> Self {
        let usual = [Usual { seconds: FIRST_USUAL_SECONDS, proven_seconds: None }; 3];
        Self { guests: BTreeMap::new(), usual, narrowest: None, second: None, looked: BootTime::ZERO }
    }
}

impl Delays {
    /// What this file may have under way for the sake of the others.
    pub fn window_for(&self, file: FileKey) -> Option<Load> {
        self.narrowest.and_then(|(whose, window)| if whose == file { self.second } else { Some(window) })
    }

    /// What the files of other mounts should keep to.
    pub fn narrowest(&self) -> Option<Load> {
        self.narrowest.map(|(_, window)| window)
    }

    /// A request is answered. `load` is what its file had waiting and under way until now.
    pub fn answered(&mut self, file: FileKey, class: Class, load: Load, submitted: BootTime, now: BootTime) {
        let guest = self.guests.entry(file).or_insert_with(|| Guest::new(self.usual, submitted));
        guest.note_load(load, now);
        guest.waited[class as usize].add(Sum { seconds: now.since(submitted).as_secs_f64(), count: 1.0 });
        guest.last_answer = now;
        if now.since(guest.interval_began) >= INTERVAL {
            guest.end_interval(now);
            if guest.load() <= PARALLEL_LOAD {
                self.usual = guest.usual;
            }
        }
    }

    /// Brings the windows up to date, if that is due; whether it was.
    pub fn look(&mut self, now: BootTime) -> bool {
        if now.since(self.looked) < INTERVAL {
            return false;
        }
        self.looked = now;
        self.guests.retain(|_, guest| now.since(guest.last_answer) < FORGOTTEN_AFTER);
        let active = self.guests.iter().filter(|(_, guest)| now.since(guest.last_answer) < MEMORY);
        let mut windows: Vec<(Load, FileKey)> =
            active.filter_map(|(file, guest)| Some((Load(guest.window? as u32), *file))).collect();
        windows.sort_unstable();
        self.narrowest = windows.first().map(|(window, file)| (*file, *window));
        self.second = windows.get(1).map(|(window, _)| *window);
        true
    }
}

impl Guest {
    fn new(usual: [Usual; 3], now: BootTime) -> Self {
        Self {
            loads: [0; 2],
            period_began: now,
            interval_began: now,
            last_answer: now,
            waited: Default::default(),
            usual,
            window: None,
            narrowest: None,
            fall_seconds: FIRST_FALL_SECONDS,
        }
    }

    fn note_load(&mut self, load: Load, now: BootTime) {
        if now.since(self.period_began) >= MEMORY {
            (self.loads, self.period_began) = ([0, self.loads[0]], now);
        }
        self.loads[0] = self.loads[0].max(load.0);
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
            None => Some(FIRST_WINDOW).filter(|_| share < STARVED_SHARE),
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

#[cfg(test)]
mod tests {
    use super::*;
    use weft_types::InodeNumber;

    const QUIET: FileKey = Some(InodeNumber(1));
    const GREEDY: FileKey = Some(InodeNumber(2));

    /// One guest at depth 1, whose latency depends on the window of the other.
    #[derive(Default)]
    struct Mount {
        delays: Delays,
        now: BootTime,
    }

    impl Mount {
        /// Returns the quiet guest's requests per second, and the share of the time with a window.
        fn run(&mut self, seconds: u64, latency_us: impl Fn(Option<Load>) -> u32) -> (u64, f64) {
            let (end, mut requests, mut held) = (self.now + Duration::from_secs(seconds), 0, Duration::ZERO);
            while self.now < end {
                let (submitted, window) = (self.now, self.delays.window_for(GREEDY));
                self.now = submitted + Duration::from_micros(latency_us(window).into());
                self.delays.answered(QUIET, Class::Read, Load::BLOCK, submitted, self.now);
                self.delays.look(self.now);
                assert_eq!(self.delays.window_for(QUIET), None);
                requests += 1;
                held += window.map_or(Duration::ZERO, |_| self.now.since(submitted));
            }
            (requests / seconds, held.as_secs_f64() / seconds as f64)
        }
    }

    #[test]
    fn a_quiet_guest_keeps_a_good_part_of_its_rate_and_the_window_opens_when_it_is_alone_again() {
        let mut mount = Mount::default();
        assert_eq!(mount.run(1, |_| 250), (4000, 0.0));
        let (rate, _) = mount.run(4, |window| 250 + 2 * window.map_or(32_000, |window| window.0));
        assert!((1500..2500).contains(&rate), "{rate}");
        mount.run(1, |_| 250);
        assert_eq!(mount.delays.narrowest(), None);
    }

    #[test]
    fn a_guest_that_is_slow_by_itself_holds_others_back_for_little_of_the_time() {
        let mut mount = Mount::default();
        mount.run(1, |_| 250);
        mount.run(60, |_| 10_000);
        let (_, held) = mount.run(600, |_| 10_000);
        assert!(held < 0.1, "{held}");
    }

    #[test]
    fn a_file_with_a_deep_queue_asks_for_no_window() {
        let (mut delays, mut now) = (Delays::default(), BootTime::ZERO);
        for _ in 0..1000 {
            let submitted = now;
            now = now + Duration::from_millis(50);
            delays.answered(GREEDY, Class::Write, Load(128 * Load::BLOCK.0), submitted, now);
            delays.look(now);
            assert_eq!(delays.narrowest(), None);
        }
    }
}
