//! The bytes that a mount holds for its guests, and what else fits.
//!
//! Guarantees: the sum exceeds the budget by at most an eighth and two requests. Must not know: whose bytes they are.

use super::Waiter;
use crate::mutants::{Mutant, planted};
use weft_types::limits::MAX_CLIENT_OPERATIONS_IN_FLIGHT;

/// A request's future, task and operations.
pub const REQUEST_OVERHEAD_BYTES: usize = 4 << 10;

/// How much of the limits an operation may fill.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Allowance {
    /// Half, so that a group that does not answer leaves the rest to the others.
    StuckGroup,
    Usual,
    /// An eighth more, so that a file with little under way passes the queue of a busy one.
    LightFile,
}

impl Allowance {
    const fn of(self, limit: usize) -> usize {
        match self {
            Self::StuckGroup => limit / 2,
            Self::Usual => limit,
            Self::LightFile => limit + limit / 8,
        }
    }

    /// Up to which sum a read gets a buffer. Writes can fill the budget, so reads may exceed it by a sixteenth, or an eighth for a light file.
    const fn for_reads_bytes(self, budget_bytes: usize) -> usize {
        budget_bytes / 16 + budget_bytes / 2 + self.of(budget_bytes / 2)
    }
}

/// The memory of one operation.
#[derive(Clone, Copy, Debug)]
pub(super) struct Charge {
    pub bytes: usize,
    /// A read's buffer adds to the sum. A write's data are in it already, as a part of its request.
    pub is_read: bool,
}

impl Charge {
    const fn read_bytes(self) -> usize {
        if self.is_read { self.bytes } else { 0 }
    }
}

#[derive(Default)]
pub struct Account {
    budget_bytes: usize,
    most_in_flight_bytes: usize,
    /// The three parts of the sum. Requests that were taken from the kernel, with the data of writes.
    taken_bytes: usize,
    /// The buffers of reads that were started.
    read_bytes: usize,
    /// Answered writes, until they are durable.
    kept_bytes: usize,
    /// Operations that were started, apart from those of stuck groups, which are overdue.
    in_flight: usize,
    in_flight_bytes: usize,
    overdue_bytes: usize,
    waiters: Vec<Waiter>,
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

    /// What the writes of all guests should take together, before deep queues are answered late.
    pub(super) const fn write_target_bytes(&self) -> usize {
        self.most_in_flight_bytes / 2
    }

    pub(super) const fn taken_bytes(&self) -> usize {
        self.taken_bytes
    }

    /// Whether an operation may start. One always may, however large it is.
    pub(super) fn fits(&self, charge: Charge, allowance: Allowance) -> bool {
        let in_flight_bytes = self.in_flight_bytes + charge.bytes;
        let has_buffer = self.used_bytes() + charge.bytes <= allowance.for_reads_bytes(self.budget_bytes)
            || planted(Mutant::ReadBeyondBudget);
        // While a flush frees the kept writes, only a light file may use what the operations in flight leave.
        let passes_flush = allowance == Allowance::LightFile
            && in_flight_bytes + self.kept_bytes <= allowance.of(self.most_in_flight_bytes + self.most_kept_bytes());
        self.in_flight < allowance.of(MAX_CLIENT_OPERATIONS_IN_FLIGHT)
            && (self.in_flight_bytes == 0 || in_flight_bytes <= allowance.of(self.most_in_flight_bytes))
            && (charge.read_bytes() == 0 || has_buffer || self.read_bytes == 0)
            && (self.kept_bytes <= self.most_kept_bytes() || passes_flush)
    }

    pub(super) const fn take_request(&mut self, write_bytes: usize) {
        self.taken_bytes += write_bytes + REQUEST_OVERHEAD_BYTES;
    }

    pub(super) fn give_request_back(&mut self, write_bytes: usize) {
        self.taken_bytes -= write_bytes + REQUEST_OVERHEAD_BYTES;
        self.wake_if_room();
    }

    pub(super) fn set_kept_bytes(&mut self, kept_bytes: usize) {
        self.kept_bytes = kept_bytes;
        self.wake_if_room();
    }

    pub(super) const fn start(&mut self, charge: Charge) {
        self.in_flight += 1;
        self.in_flight_bytes += charge.bytes;
        self.read_bytes += charge.read_bytes();
    }

    pub(super) const fn finish(&mut self, charge: Charge) {
        self.in_flight -= 1;
        self.in_flight_bytes -= charge.bytes;
        self.read_bytes -= charge.read_bytes();
    }

    /// Stops counting a started operation as in flight. Returns false if as much is overdue as may be in flight.
    pub(super) const fn make_overdue(&mut self, charge: Charge) -> bool {
        let fits = self.overdue_bytes + charge.bytes <= self.most_in_flight_bytes;
        if fits {
            self.overdue_bytes += charge.bytes;
            self.in_flight -= 1;
            self.in_flight_bytes -= charge.bytes;
        }
        fits
    }

    pub(super) const fn finish_overdue(&mut self, charge: Charge) {
        self.overdue_bytes -= charge.bytes;
        self.read_bytes -= charge.read_bytes();
    }

    pub(super) fn await_room(&mut self, waiter: Waiter) {
        self.waiters.push(waiter);
    }

    pub(super) fn wake_if_room(&mut self) {
        if self.has_room() {
            // A waiter's task continues when the waiter is dropped.
            self.waiters.clear();
        }
    }
}
