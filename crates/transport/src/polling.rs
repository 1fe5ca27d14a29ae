//! Keeps a thread awake between events that follow each other closely. Waking an idle core takes longer than serving a small request
//! (decision 0068).
//!
//! Guarantees: a poll takes at most `LIMIT` of processor time, and yields to other tasks and threads meanwhile. All polls take at most a third
//! of the time of the thread's work, unless a guest sends each request as soon as it has the last answer. When polls mostly fail, because
//! events are rare or the core is taken, only a rare one is tried.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// What it costs to wake an idle core of a virtual machine.
const WAKE_UP: Duration = Duration::from_micros(40);
/// The answer to a small read comes after a few wake-ups of other threads.
const LIMIT: Duration = Duration::from_micros(150);
/// By the wall clock, for a core that other threads keep busy.
const LONGEST_WAIT: Duration = Duration::from_millis(1);
const WORK_PER_POLL: u32 = 3;
const MOST_BUDGET: Duration = Duration::from_millis(10);
/// A request that follows within a wake-up pays for the poll for its answer, but not in a short burst.
const REWARD: Duration = Duration::from_micros(100);
const LONGEST_BURST: Duration = Duration::from_millis(10);
const BETWEEN_BURSTS: Duration = Duration::from_millis(2);
const MOST_CREDIT: u32 = 32;
/// So polling goes on while more than three of four polls succeed.
const PRICE_OF_FAILURE: u32 = 3;
/// Events without a poll after the credit is spent. They double until it is full again.
const LEAST_PAUSE: u32 = 16;
const MOST_PAUSE: u32 = 512;

static IS_ALLOWED: AtomicBool = AtomicBool::new(false);

/// For a process that serves guests. No thread polls before this, so neither does a command or a program with the library.
pub fn allow(is_wanted: bool) {
    let is_on = is_wanted && !std::env::var("WEFT_NO_POLLING").is_ok_and(|value| means_yes(&value));
    IS_ALLOWED.store(is_on, Ordering::Relaxed);
    if !is_on {
        tracing::info!("polling is off");
    }
}

fn means_yes(value: &str) -> bool {
    !["", "0", "false", "no", "off"].iter().any(|no| value.trim().eq_ignore_ascii_case(no))
}

/// The processor time of this thread. A poll that yields its core to another thread costs none meanwhile.
fn thread_time() -> Duration {
    rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// How the last polls of one thread have ended, and what they have cost. Its times are processor time.
#[derive(Clone, Copy, Default)]
pub struct PollRecord {
    credit: u32,
    to_skip: u32,
    last_pause: u32,
    budget: Duration,
    counted_until: Duration,
    /// The first and the last event of the run without a pause, by the wall clock.
    run: Option<(Instant, Instant)>,
}

impl PollRecord {
    /// After an event. `None`: the thread is to sleep.
    fn begin(&mut self, at: Instant, thread_time: impl FnOnce() -> Duration) -> Option<Poll> {
        self.run = Some((self.run.filter(|(_, last)| at - *last < BETWEEN_BURSTS).map_or(at, |(first, _)| first), at));
        let is_due = self.to_skip == 0 && IS_ALLOWED.load(Ordering::Relaxed);
        self.to_skip = self.to_skip.saturating_sub(1);
        let began = is_due.then(thread_time)?;
        let worked = began.saturating_sub(std::mem::replace(&mut self.counted_until, began));
        self.budget = (self.budget + worked / WORK_PER_POLL).min(MOST_BUDGET);
        (self.budget >= LIMIT).then_some(Poll { at, waited: Duration::ZERO, began, spent: Duration::ZERO })
    }

    fn end(&mut self, poll: &Poll, succeeded: bool) {
        self.counted_until += poll.spent;
        self.budget = self.budget.saturating_sub(poll.spent);
        if succeeded && poll.waited <= WAKE_UP && self.run.is_some_and(|(first, last)| last - first >= LONGEST_BURST) {
            self.budget += REWARD;
        }
        self.credit =
            if succeeded { MOST_CREDIT.min(self.credit + 1) } else { self.credit.saturating_sub(PRICE_OF_FAILURE) };
        if self.credit == 0 {
            self.last_pause = (2 * self.last_pause).clamp(LEAST_PAUSE, MOST_PAUSE);
            self.to_skip = self.last_pause;
        } else if self.credit == MOST_CREDIT {
            self.last_pause = 0;
        }
    }

    /// For a thread without a runtime. False: the event has not arrived, and the thread has to block.
    pub fn poll_until(&mut self, mut has_arrived: impl FnMut() -> bool) -> bool {
        let mut is_here = has_arrived();
        if !is_here && let Some(mut poll) = self.begin(Instant::now(), thread_time) {
            while !is_here && poll.goes_on() {
                is_here = has_arrived();
            }
            self.end(&poll, is_here);
        }
        is_here
    }
}

/// Its start and its length, by the wall clock and in processor time.
struct Poll {
    at: Instant,
    waited: Duration,
    began: Duration,
    spent: Duration,
}

impl Poll {
    fn goes_on(&mut self) -> bool {
        std::thread::yield_now();
        self.spent = thread_time().saturating_sub(self.began);
        self.waited = self.at.elapsed();
        self.spent < LIMIT && self.waited < LONGEST_WAIT
    }
}

/// For the thread of a runtime.
#[derive(Default)]
pub struct Polling {
    record: RefCell<PollRecord>,
    has_task: Cell<bool>,
    had_event: Cell<bool>,
}

impl Polling {
    /// A request or an answer has arrived, so another one may follow soon.
    pub fn note_event(self: &Rc<Self>) {
        self.had_event.set(true);
        if !self.has_task.get() && self.record.borrow_mut().begin(Instant::now(), thread_time).is_some() {
            self.has_task.set(true);
            crate::spawn_local(Rc::clone(self).poll());
        }
    }

    async fn poll(self: Rc<Self>) {
        while self.had_event.get() {
            // With each yield the runtime looks at its descriptors without waiting.
            while self.had_event.take() {
                tokio::task::yield_now().await;
            }
            let Some(mut poll) = self.record.borrow_mut().begin(Instant::now(), thread_time) else { break };
            while !self.had_event.get() && poll.goes_on() {
                tokio::task::yield_now().await;
            }
            self.record.borrow_mut().end(&poll, self.had_event.get());
        }
        self.has_task.set(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORK: Duration = Duration::from_micros(40);

    /// For how many of 10,000 events the thread polls, and what that adds to its time.
    fn polls(gap_us: impl Fn(u64) -> u64) -> (usize, f64) {
        IS_ALLOWED.store(true, Ordering::Relaxed);
        let (mut record, mut at, mut used, mut polls) = (PollRecord::default(), Instant::now(), Duration::ZERO, 0);
        for gap in (1..=10_000).map(gap_us).map(Duration::from_micros) {
            used += WORK;
            if let Some(poll) = record.begin(at, || used) {
                record.end(&Poll { waited: gap.min(LIMIT), spent: gap.min(LIMIT), ..poll }, gap < LIMIT);
                (used, polls) = (used + gap.min(LIMIT), polls + 1);
            }
            at += WORK + gap;
        }
        (polls, used.div_duration_f64(10_000 * WORK) - 1.0)
    }

    #[test]
    fn polling_adds_at_most_a_third_at_a_fixed_rate_and_in_bursts() {
        for gap_us in [50, 100, 140, 300, 900, 20_000] {
            assert!(polls(|_| gap_us).1 <= 0.34, "{gap_us} us");
            assert!(polls(|event| if event % 10 == 0 { 3000 } else { gap_us / 4 }).1 <= 0.34, "{gap_us} us");
        }
    }

    #[test]
    fn a_guest_that_waits_for_each_request_finds_the_thread_awake() {
        assert!(polls(|_| 25).0 > 9500);
        assert!(polls(|event| if event % 2 == 0 { 20 } else { 100 }).0 > 9500);
    }

    #[test]
    fn the_variable_can_say_no() {
        assert_eq!(["1", "true", "0", "False ", ""].map(means_yes), [true, true, false, false, false]);
    }

    #[test]
    fn polling_goes_on_only_while_it_mostly_succeeds() {
        let polls_with_late = |one_in: u64| polls(|event| if event % one_in == 0 { 500 } else { 5 }).0;
        assert!(polls_with_late(10) > 9500 && polls_with_late(3) < 100 && polls_with_late(1) < 30);
    }

    #[test]
    fn a_poll_ends_without_an_event_and_the_next_events_start_none() {
        IS_ALLOWED.store(true, Ordering::Relaxed);
        assert!(!PollRecord::default().poll_until(|| false));
        let (runtime, tasks) =
            (tokio::runtime::Builder::new_current_thread().build().unwrap(), tokio::task::LocalSet::new());
        let polling = Rc::new(Polling::default());
        polling.record.borrow_mut().budget = MOST_BUDGET;
        let entered = tasks.enter();
        polling.note_event();
        drop(entered);
        assert!(polling.has_task.get());
        runtime.block_on(tasks);
        polling.note_event();
        assert!(!polling.has_task.get());
    }
}
