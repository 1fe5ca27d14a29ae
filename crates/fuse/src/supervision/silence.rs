//! Tells a worker that hangs from one that the machine does not let run, by what `/proc` says of its threads (design 4.7).
//!
//! Guarantees: time in which a thread waits for a processor or for its pages does not count as a hang. A successor would wait just as long.

use crate::mutants::{Mutant, planted};
use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;
use weft_command::process::ProcessName;

/// So that the successor renews the session's lease of 10 s in time.
const HUNG_AFTER: Duration = Duration::from_secs(6);
/// Longer than the pause between two pulses, so the threads of a healthy worker are not read.
const LOOK_AFTER: Duration = Duration::from_millis(1500);
/// An uninterruptible sleep is more often a slow system disk than a deadlock, so it may last this many times as long.
const KERNEL_WAIT_FACTOR: u32 = 10;

#[derive(Clone, Copy)]
struct Thread {
    /// The letter of proc(5).
    state: char,
    processor_time: Duration,
    major_faults: u64,
}

impl Thread {
    fn parse(stat: &str) -> Option<Self> {
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let number = |at: usize| fields.get(at)?.parse::<u64>().ok();
        let used_ms = (number(11)? + number(12)?) * 1000 / rustix::param::clock_ticks_per_second();
        let state = fields.first()?.chars().next()?;
        Some(Self { state, processor_time: Duration::from_millis(used_ms), major_faults: number(9)? })
    }
}

/// By thread id.
#[derive(Default)]
pub struct Threads(BTreeMap<u32, Thread>);

impl Threads {
    /// Empty for a process that is gone.
    pub fn of(process: Option<ProcessName>) -> Self {
        let process = process.filter(|process| ProcessName::of(process.pid) == Some(*process));
        let tasks = process.and_then(|process| fs::read_dir(format!("/proc/{}/task", process.pid)).ok());
        let read = |task: fs::DirEntry| {
            let stat = fs::read_to_string(task.path().join("stat")).ok()?;
            Some((task.file_name().to_str()?.parse().ok()?, Thread::parse(&stat)?))
        };
        Self(tasks.into_iter().flatten().flatten().filter_map(read).collect())
    }

    fn any_is(&self, state: char) -> bool {
        self.0.values().any(|thread| thread.state == state)
    }

    pub fn any_is_runnable(&self) -> bool {
        self.any_is('R')
    }

    /// The part of `passed` in which the worker could have sent a pulse.
    fn own_time_since(&self, before: &Self, passed: Duration) -> Duration {
        let pairs = || self.0.iter().map(|(id, now)| (now, before.0.get(id).unwrap_or(now)));
        if self.any_is('T') || pairs().any(|(now, before)| now.major_faults > before.major_faults) {
            return Duration::ZERO;
        }
        // The least, because the thread that sends the pulse may wait for a lock of any other.
        let runnable = pairs().filter(|(now, _)| now.state == 'R');
        let least = runnable.map(|(now, before)| now.processor_time.saturating_sub(before.processor_time)).min();
        least.unwrap_or(passed).min(if self.any_is('D') { passed / KERNEL_WAIT_FACTOR } else { passed })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    Wait,
    /// A signal has stopped it for as long as a hang may last.
    Stopped,
    /// It sleeps or spins.
    Hung,
}

/// The time since a worker's last pulse.
#[derive(Default)]
pub struct Silence {
    own_time: Duration,
    stopped_for: Duration,
    threads: Threads,
}

impl Silence {
    pub fn extend(&mut self, passed: Duration, look: impl FnOnce() -> Threads) -> Verdict {
        let is_looking = self.own_time >= LOOK_AFTER && !planted(Mutant::KillStarvedWorker);
        let threads = if is_looking { look() } else { Threads::default() };
        self.own_time += threads.own_time_since(&self.threads, passed);
        self.stopped_for = if threads.any_is('T') { self.stopped_for + passed } else { Duration::ZERO };
        self.threads = threads;
        if LOOK_AFTER + self.stopped_for >= HUNG_AFTER {
            self.stopped_for = Duration::ZERO;
            return Verdict::Stopped;
        }
        if self.own_time >= HUNG_AFTER { Verdict::Hung } else { Verdict::Wait }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first verdict within ten minutes, and its second. Each thread has a state, and its milliseconds and faults per half second.
    fn verdict(threads: &[(char, u64, u64)]) -> Option<(Verdict, u64)> {
        let mut silence = Silence::default();
        (1..=1200).find_map(|tick| {
            let now = threads.iter().map(|&(state, used_ms, faults)| Thread {
                state,
                processor_time: Duration::from_millis(used_ms * tick),
                major_faults: faults * tick,
            });
            let verdict = silence.extend(Duration::from_millis(500), || Threads((0..).zip(now).collect()));
            (verdict != Verdict::Wait).then_some((verdict, tick / 2))
        })
    }

    #[test]
    fn a_worker_that_waits_for_a_processor_or_for_its_pages_does_not_hang() {
        let starved = [('S', 0, 0), ('R', 1, 0), ('R', 400, 0)];
        assert_eq!([verdict(&starved), verdict(&[('D', 0, 1)])], [None; 2]);
        assert_eq!(verdict(&[('T', 0, 0)]), Some((Verdict::Stopped, 6)));
        crate::mutants::plant(Some(Mutant::KillStarvedWorker));
        assert_eq!(verdict(&starved), Some((Verdict::Hung, 6)));
    }

    #[test]
    fn a_worker_that_sleeps_or_spins_without_a_pulse_hangs() {
        for (thread, seconds) in [(('S', 0, 0), 6), (('R', 500, 0), 6), (('R', 50, 0), 47), (('D', 0, 0), 46)] {
            assert_eq!(verdict(&[('S', 1, 0), thread]), Some((Verdict::Hung, seconds)), "{thread:?}");
        }
    }

    #[test]
    fn the_threads_of_a_process_are_read_from_the_kernel() {
        assert!(Threads::of(crate::supervision::process_of(std::process::id())).any_is_runnable());
        let thread = Thread::parse("7 (a) b) D 1 7 7 0 -1 64 90 0 3 0 150 50 0 0 20 0").unwrap();
        assert_eq!((thread.state, thread.processor_time.as_secs(), thread.major_faults), ('D', 2, 3));
    }
}
