//! Keeps a thread awake between events that follow each other closely. Waking an idle core takes longer than serving a small request
//! (decision 0068).
//!
//! Guarantees: one poll lasts at most `LIMIT`, and yields to other tasks and threads meanwhile. When polls
//! mostly fail, because events are rare or the core is taken, only a rare one is tried.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Longer than a replicated write takes while all its threads sleep. Otherwise the first of them to poll would never succeed.
const LIMIT: Duration = Duration::from_millis(1);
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

/// How the last polls for one kind of event have ended.
#[derive(Clone, Copy, Default)]
pub struct PollRecord {
    credit: u32,
    to_skip: u32,
    last_pause: u32,
}

impl PollRecord {
    fn is_worth_it(&mut self) -> bool {
        let is_due = self.to_skip == 0;
        self.to_skip = self.to_skip.saturating_sub(1);
        is_due && IS_ALLOWED.load(Ordering::Relaxed)
    }

    fn after(self, succeeded: bool) -> Self {
        let credit =
            if succeeded { MOST_CREDIT.min(self.credit + 1) } else { self.credit.saturating_sub(PRICE_OF_FAILURE) };
        let pause = (2 * self.last_pause).clamp(LEAST_PAUSE, MOST_PAUSE);
        match credit {
            0 => Self { credit, to_skip: pause, last_pause: pause },
            MOST_CREDIT => Self { credit, ..Self::default() },
            _ => Self { credit, ..self },
        }
    }

    /// For a thread without a runtime. False: the event has not arrived, and the thread has to block.
    pub fn poll_until(&mut self, mut has_arrived: impl FnMut() -> bool) -> bool {
        let mut is_here = has_arrived();
        if !is_here && self.is_worth_it() {
            let (until, mut is_in_time) = (Instant::now() + LIMIT, true);
            while is_in_time && !is_here {
                std::thread::yield_now();
                (is_in_time, is_here) = (Instant::now() < until, has_arrived());
            }
            *self = self.after(is_in_time);
        }
        is_here
    }
}

/// For the thread of a runtime.
#[derive(Default)]
pub struct Polling {
    record: Cell<PollRecord>,
    has_task: Cell<bool>,
    had_event: Cell<bool>,
}

impl Polling {
    /// A request or an answer has arrived, so another one may follow soon.
    pub fn note_event(self: &Rc<Self>) {
        self.had_event.set(true);
        if !self.has_task.get() {
            let mut record = self.record.get();
            if record.is_worth_it() {
                self.has_task.set(true);
                tokio::task::spawn_local(Rc::clone(self).poll());
            }
            self.record.set(record);
        }
    }

    async fn poll(self: Rc<Self>) {
        loop {
            // With each yield the runtime looks at its descriptors without waiting.
            while self.had_event.take() {
                tokio::task::yield_now().await;
            }
            let (until, mut is_in_time) = (Instant::now() + LIMIT, true);
            while is_in_time && !self.had_event.get() {
                std::thread::yield_now();
                is_in_time = Instant::now() < until;
                tokio::task::yield_now().await;
            }
            self.record.set(self.record.get().after(is_in_time));
            if !is_in_time {
                return self.has_task.set(false);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of 10,000 events are polled for.
    fn polls(is_late: impl Fn(usize) -> bool) -> usize {
        IS_ALLOWED.store(true, Ordering::Relaxed);
        let mut record = PollRecord::default();
        let mut is_polled =
            |event: &usize| record.is_worth_it().then(|| record = record.after(!is_late(*event))).is_some();
        (1..=10_000).filter(&mut is_polled).count()
    }

    #[test]
    fn the_variable_can_say_no() {
        assert_eq!(["1", "true", "0", "False ", ""].map(means_yes), [true, true, false, false, false]);
    }

    #[test]
    fn polling_goes_on_only_while_it_mostly_succeeds() {
        assert_eq!(polls(|event| event % 10 == 0), 10_000);
        assert_eq!(polls(|_| true), 24);
        assert!(polls(|event| event % 3 == 0) < 100);
        assert_eq!(polls(|event| (5000..5020).contains(&event)), 10_000 - LEAST_PAUSE as usize);
    }

    #[test]
    fn a_poll_ends_without_an_event_and_the_next_events_start_none() {
        IS_ALLOWED.store(true, Ordering::Relaxed);
        assert!(!PollRecord::default().poll_until(|| false));
        let (runtime, tasks) =
            (tokio::runtime::Builder::new_current_thread().build().unwrap(), tokio::task::LocalSet::new());
        let polling = Rc::new(Polling::default());
        let entered = tasks.enter();
        polling.note_event();
        drop(entered);
        assert!(polling.has_task.get());
        runtime.block_on(tasks);
        polling.note_event();
        assert!(!polling.has_task.get());
    }
}
