//! Keeps the session's thread awake for a moment when an event is about to come. Waking a thread takes longer than a local read.
//!
//! Guarantees: one poll lasts at most its limit, and other tasks run meanwhile. When polls mostly fail, only a rare one is tried.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

const MOST_CREDIT: u32 = 32;
/// So polling goes on while four of five polls succeed.
const PRICE_OF_FAILURE: u32 = 4;
const SKIPPED_WITHOUT_CREDIT: u32 = 255;

#[derive(Clone, Copy, Default)]
struct Record {
    credit: u32,
    to_skip: u32,
}

impl Record {
    const fn is_worth_it(&mut self) -> bool {
        let is_due = self.to_skip == 0;
        self.to_skip = self.to_skip.saturating_sub(1);
        is_due
    }

    fn after(self, succeeded: bool) -> Self {
        let credit =
            if succeeded { MOST_CREDIT.min(self.credit + 1) } else { self.credit.saturating_sub(PRICE_OF_FAILURE) };
        Self { credit, to_skip: if credit == 0 { SKIPPED_WITHOUT_CREDIT } else { 0 } }
    }
}

/// For one kind of event.
pub struct Polling {
    limit: Duration,
    record: Cell<Record>,
    until: Cell<Option<Instant>>,
    has_task: Cell<bool>,
}

impl Polling {
    pub fn new(limit: Duration) -> Rc<Self> {
        Rc::new(Self { limit, record: Cell::default(), until: Cell::default(), has_task: Cell::default() })
    }

    pub fn expect(self: &Rc<Self>) {
        let mut record = self.record.get();
        if self.until.get().is_none() && record.is_worth_it() {
            self.until.set(Some(Instant::now() + self.limit));
            if !self.has_task.replace(true) {
                tokio::task::spawn_local(Rc::clone(self).poll());
            }
        }
        self.record.set(record);
    }

    pub fn arrived(&self) {
        self.end(true);
    }

    fn end(&self, succeeded: bool) {
        if self.until.take().is_some() {
            self.record.set(self.record.get().after(succeeded));
        }
    }

    async fn poll(self: Rc<Self>) {
        while self.until.get().is_some_and(|until| Instant::now() < until) {
            // The runtime now looks at its descriptors without waiting.
            tokio::task::yield_now().await;
        }
        self.end(false);
        self.has_task.set(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of 10,000 events, each `period`th comes late.
    fn polls(period: usize) -> usize {
        let mut record = Record::default();
        let mut is_polled = |event: &usize| {
            record.is_worth_it().then(|| record = record.after(!event.is_multiple_of(period))).is_some()
        };
        (1..=10_000).filter(&mut is_polled).count()
    }

    #[test]
    fn polling_goes_on_only_while_it_mostly_succeeds() {
        assert_eq!(polls(10), 10_000);
        assert_eq!(polls(1), 40);
        assert!(polls(2) < 100);
    }
}
