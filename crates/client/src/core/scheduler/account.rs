//! The bytes that a mount holds for its guests, and what else fits.
//!
//! Guarantees: the sum exceeds the budget by at most an eighth and two requests. Must not know: whose bytes they are.

use super::Waiter;
use crate::mutants::{Mutant, planted};
use weft_types::limits::MAX_CLIENT_OPERATIONS_IN_FLIGHT;

/// A request's future, task and operations.
pub const REQUEST_OVERHEAD_BYTES: usize = 4 << 10;

#[derive(Default)]
pub struct Account {
    budget_bytes: usize,
    pub(super) most_in_flight_bytes: usize,
    /// The three parts of the sum. Requests that were taken from the kernel, with the data of writes.
    pub(super) taken_bytes: usize,
    /// The buffers of reads that were started.
    pub(super) read_bytes: usize,
    /// Answered writes, until they are durable.
    pub(super) kept_bytes: usize,
    /// Operations that were started, apart from those of stuck groups, which are overdue.
    pub(super) in_flight: usize,
    pub(super) in_flight_bytes: usize,
    pub(super) overdue_bytes: usize,
    pub(super) waiters: Vec<Waiter>,
}

impl Account {
    pub(super) fn new(budget_bytes: usize, most_in_flight_bytes: usize) -> Self {
        Self { budget_bytes, most_in_flight_bytes, ..Self::default() }
    }

    #[must_use]
    pub const fn budget_bytes(&self) -> usize {
        self.budget_bytes
    }

    #[must_use]
    pub const fn used_bytes(&self) -> usize {
        self.taken_bytes + self.read_bytes + self.kept_bytes
    }

    /// For one more request, whose size is known only when it has been taken.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.used_bytes() < self.budget_bytes || planted(Mutant::TakeBeyondBudget)
    }

    pub(crate) const fn most_kept_bytes(&self) -> usize {
        self.most_in_flight_bytes / 2
    }

    /// Whether an operation may start, within so many eighths of the limits. One always may, however large it is.
    pub(super) fn fits(&self, bytes: usize, is_read: bool, eighths: usize) -> bool {
        let within = |amount: usize, limit: usize| amount <= limit / 8 * eighths;
        let has_buffer =
            self.used_bytes() + bytes <= self.budget_bytes / 16 * (9 + eighths) || planted(Mutant::ReadBeyondBudget);
        within(self.in_flight + 1, MAX_CLIENT_OPERATIONS_IN_FLIGHT)
            && (self.in_flight_bytes == 0 || within(self.in_flight_bytes + bytes, self.most_in_flight_bytes))
            && (!is_read || has_buffer || self.read_bytes == 0)
            && (self.kept_bytes <= self.most_kept_bytes()
                || eighths > 8 && within(self.in_flight_bytes + bytes + self.kept_bytes, 3 * self.most_kept_bytes()))
    }

    pub(super) fn wake_if_room(&mut self) {
        if self.has_room() {
            self.waiters.clear();
        }
    }
}
