//! Who gets the write budget that all groups of a shard share, and who gives it back (decision 0018, design 5.14).

use super::request::{Request, Speaker};
use super::waiting::must_wait;
use super::{OVERLOADED, Requests, refuse};
use crate::data::groups::Machines;
use crate::data::host::Host;
use crate::mutants::{Mutant, planted};

impl<H: Host> Requests<H> {
    /// One write always fits.
    fn fits_budget(&self, machines: &Machines<'_, H>, bytes: usize) -> bool {
        let under_way = machines.answers.bytes() + self.fairness.waiting().1 + self.forwarding.bytes();
        under_way == 0 || under_way + bytes <= self.limit_bytes
    }

    /// Two shards whose budgets are taken by what they have forwarded to each other would wait for each other.
    fn may_queue(&self, request: &Request<H::Replier>) -> bool {
        request.from != Speaker::Node || self.forwarding.bytes() == 0
    }

    /// Whether a request with data may start now.
    pub(super) fn gets_budget(&self, machines: &Machines<'_, H>, request: &Request<H::Replier>) -> bool {
        let would_overtake = self.budget_queue.next_bytes().is_some()
            && !request.has_queued
            && request.new_write_to().is_some()
            && self.may_queue(request)
            && !planted(Mutant::OvertakeForBudget);
        !would_overtake && self.fits_budget(machines, request.payload.len())
    }

    pub(super) fn wait_for_budget(&mut self, machines: &mut Machines<'_, H>, request: Request<H::Replier>) {
        let now = machines.host.now();
        let refused = if self.may_queue(&request) { self.budget_queue.push(request, now) } else { Some(request) };
        if let Some(request) = refused {
            machines.counters.requests_without_room += 1;
            refuse(machines, request, OVERLOADED);
        }
    }

    /// At the end of a turn: ends the stalls that are over, and starts the writes that fit now; whether there was any.
    pub(super) fn release_for_budget(&mut self, machines: &mut Machines<'_, H>) -> bool {
        for (token, error) in machines.answers.late.drain(..) {
            self.stalled.answered(token, error.as_ref(), machines.host.now());
        }
        let mut any = false;
        while self.budget_queue.next_bytes().is_some_and(|bytes| self.fits_budget(machines, bytes))
            && let Some(request) = self.budget_queue.pop()
        {
            self.start(machines, request);
            any = true;
        }
        any
    }

    /// Every `TICK_INTERVAL`.
    pub(super) fn reclaim_budget(&mut self, machines: &mut Machines<'_, H>) {
        let now = machines.host.now();
        self.full_journals.look(machines.disks.healthy().map(|(id, disk)| (id, must_wait(disk.journal_share()))), now);
        let mut writes = Vec::new();
        // Without a lease no group could use the budget.
        if self.stalled.bounds.is_much(machines.answers.len(), machines.answers.bytes())
            && machines.run.lease.is_held(now)
        {
            // The clients of a stopped group are told the reason.
            writes.extend(machines.answers.new_writes().filter(|(_, pg, _)| !self.stopped.contains(*pg)));
        }
        // One that has its place in the log keeps it, and its client is answered from there when it asks again (design 5.8).
        for token in self.stalled.look(&writes, now) {
            machines.answers.reply(token, Err(OVERLOADED), machines.counters);
        }
        while let Some(request) = self.budget_queue.pop_expired(now) {
            machines.counters.requests_without_room += 1;
            refuse(machines, request, OVERLOADED);
        }
    }

    pub(super) fn is_for_stalled_group(&self, request: &Request<H::Replier>) -> bool {
        !self.stalled.is_empty()
            && request.new_write_to().is_some_and(|pg| self.stalled.refuses(pg, request.payload.len()))
    }

    pub(super) fn is_for_full_journal(&self, machines: &Machines<'_, H>, request: &Request<H::Replier>) -> bool {
        let disk = request.new_write_to().and_then(|pg| machines.map.leading.get(&pg));
        disk.is_some_and(|disk| self.full_journals.refuses(*disk, machines.host.now()))
    }
}
