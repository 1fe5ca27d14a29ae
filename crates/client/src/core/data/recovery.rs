//! Sending again what a loss of power took (decision 0037): which group wants it, what of it is under way, what came of it.
//!
//! Operations of this core's own have tickets that no caller has, and nobody is told of their end. Guarantees: while a group takes
//! back what was lost, no other operation of this session is sent to it; a new primary gets everything anew.

use super::{Action, DataCore, Pending, State};
use crate::core::keeping::RunOutcome;
use crate::core::mutants::{Mutant, planted};
use crate::core::operation::{Operation, Outcome, Ticket};
use std::time::Duration;
use weft_types::{BootTime, ErrorKind, PgId};

/// Tickets from here on are not of a caller.
const OWN_TICKETS: u64 = 1 << 63;
/// Names the time at which old changes are looked at.
pub(super) const LOOK_AT_KEPT: Ticket = Ticket(u64::MAX);
/// Journals are synced several times within it: whatever is older waits only for somebody to ask.
const KEPT_FOR: Duration = Duration::from_secs(1);

pub(super) const fn is_own(ticket: Ticket) -> bool {
    ticket.0 >= OWN_TICKETS
}

impl DataCore {
    /// Whether a group takes back what was lost, and nothing else from this session.
    pub(super) fn is_recovering(&self, pg: PgId) -> bool {
        self.keeping.find(pg).is_some_and(|group| group.run.is_some())
    }

    /// After every new map.
    pub(super) fn look_at_losses(&mut self, now: BootTime, actions: &mut Vec<Action>) {
        for pg in self.routes.pgs() {
            self.look_at_loss(now, pg, actions);
        }
    }

    fn look_at_loss(&mut self, now: BootTime, pg: PgId, actions: &mut Vec<Action>) {
        let generation = self.routes.loss(pg);
        let recovery = self.routes.recovery(pg).filter(|recovery| recovery.to == generation);
        let open = recovery.filter(|recovery| recovery.ended.is_none());
        let epoch = self.routes.target(pg).map(|target| target.epoch);
        let group = self.keeping.group(pg);
        if let Some(run) = &group.run {
            // Once it is over, its last word is asked about until it is answered, also while a later loss is made good.
            let anew = open.is_some_and(|open| open.from == run.from || run.last.is_none())
                && epoch.is_some_and(|epoch| (run.to, run.epoch) != (generation, epoch));
            if let (Some(open), Some(epoch), true) = (open, epoch, anew) {
                self.abandon(now, pg);
                self.keeping.group(pg).begin_run((open.from, open.to, epoch));
                self.go_on(now, pg, actions);
            }
            return;
        }
        match (open, epoch) {
            (Some(open), Some(epoch)) if group.settled < open.to => {
                if open.from > group.seen {
                    // One before it was never made good.
                    group.lose(open.from);
                    self.keeping.drop_before(pg, open.from);
                }
                self.keeping.group(pg).begin_run((open.from, open.to, epoch));
                self.go_on(now, pg, actions);
            }
            (Some(_), _) => {}
            (None, _) if generation <= group.seen => {}
            // All that it took was of others.
            (None, _) if recovery.is_some_and(|over| over.from <= group.seen) && group.is_empty() => {
                group.seen = generation;
            }
            (None, _) => {
                group.lose(generation);
                self.keeping.drop_before(pg, generation);
            }
        }
    }

    /// Sends what may be sent now.
    fn go_on(&mut self, now: BootTime, pg: PgId, actions: &mut Vec<Action>) {
        while let Some(operation) = self.keeping.group(pg).next() {
            let ticket = self.own_ticket();
            self.keeping.group(pg).is_sent(ticket, &operation);
            self.start_own(now, ticket, Some(pg), operation, actions);
        }
    }

    pub(super) fn own_ticket(&mut self) -> Ticket {
        self.next_own += 1;
        Ticket(OWN_TICKETS + self.next_own)
    }

    pub(super) fn start_own(
        &mut self,
        now: BootTime,
        ticket: Ticket,
        pg: Option<PgId>,
        operation: Operation,
        actions: &mut Vec<Action>,
    ) {
        self.scheduler.borrow_mut().start_own(ticket, pg, &operation);
        let pending = Pending {
            file: None,
            operation,
            pg,
            number: None,
            attempts: 0,
            failures: 0,
            state: State::Waiting,
            submitted: now,
            started: now,
            wake: None,
            told: true,
            via: None,
        };
        self.pending.insert(ticket, pending);
        match pg {
            Some(_) => self.begin(now, ticket, actions),
            None => self.admit(now, ticket, actions),
        }
    }

    /// A new primary knows nothing of what the one before it was sent.
    fn abandon(&mut self, now: BootTime, pg: PgId) {
        let Some(run) = self.keeping.group(pg).run.take() else { return };
        for ticket in run.sent.into_iter().chain(run.last) {
            let Some(pending) = self.remove(ticket) else { continue };
            self.scheduler.borrow_mut().finished(now, ticket, None);
            if let (Some(window), Some(number)) = (self.windows.get_mut(&pg), pending.number) {
                window.answered(number);
            }
        }
    }

    /// An operation of this core's own has ended.
    pub(super) fn own_done(
        &mut self,
        now: BootTime,
        ticket: Ticket,
        pg: Option<PgId>,
        result: &Result<Outcome, ErrorKind>,
        actions: &mut Vec<Action>,
    ) {
        if self.releasing == Some(ticket) {
            self.releasing = None;
            self.look_at_kept_bytes(now, actions);
        }
        let Some(pg) = pg else { return };
        let Some(run) = &mut self.keeping.group(pg).run else { return };
        if run.sent.remove(&ticket) {
            if result.is_err() {
                run.outcome = RunOutcome::SomeRefused;
            }
            self.go_on(now, pg, actions);
        } else if run.last == Some(ticket) {
            let taken = result.is_ok() && run.outcome == RunOutcome::AllTaken;
            self.end_run(now, pg, taken, actions);
        }
    }

    fn end_run(&mut self, now: BootTime, pg: PgId, taken: bool, actions: &mut Vec<Action>) {
        let Some(to) = self.keeping.group(pg).end_run(taken) else { return };
        self.keeping.drop_before(pg, to);
        self.look_at_loss(now, pg, actions);
        // Everything that waited for it.
        let waits = |pending: &Pending| match &pending.state {
            State::Waiting => pending.pg == Some(pg),
            State::Flushing(flush) => flush.unsent.contains(&pg),
            _ => false,
        };
        let waiting: Vec<Ticket> = self.pending.iter().filter(|(_, p)| waits(p)).map(|(ticket, _)| *ticket).collect();
        for ticket in waiting {
            self.reroute(now, ticket, actions);
        }
    }

    /// Has the oldest of what is kept made durable before the room for it is used up. Never drops any of it.
    pub(super) fn look_at_kept_bytes(&mut self, now: BootTime, actions: &mut Vec<Action>) {
        if self.keeping.bytes() > self.scheduler.borrow().account().most_kept_bytes() / 2 {
            self.release_kept(now, now, actions);
        }
        self.arm_look(now);
    }

    /// Nobody writes any more, so no answer tells that the last changes are durable.
    pub(super) fn look_at_old(&mut self, now: BootTime, actions: &mut Vec<Action>) {
        self.looks = false;
        // A flush that waits for a stuck group must not keep the others from being flushed (design 5.14).
        let is_stuck = |flush: &Pending| now.since(flush.submitted) >= KEPT_FOR && !planted(Mutant::OneFlushForAllKept);
        if self.releasing.and_then(|ticket| self.pending.get(&ticket)).is_some_and(is_stuck) {
            self.releasing = None;
        }
        if let Some(before) = now.nanoseconds.checked_sub(u64::try_from(KEPT_FOR.as_nanos()).unwrap_or(u64::MAX)) {
            self.release_kept(now, BootTime { nanoseconds: before }, actions);
        }
        self.arm_look(now);
    }

    fn arm_look(&mut self, now: BootTime) {
        if !self.looks && !self.keeping.kept_since(now).is_empty() {
            self.looks = true;
            self.wakes.insert((now + KEPT_FOR, LOOK_AT_KEPT));
        }
    }

    fn release_kept(&mut self, now: BootTime, before: BootTime, actions: &mut Vec<Action>) {
        let recovering = |pg: &PgId| self.keeping.find(*pg).is_some_and(|group| group.run.is_some());
        if self.releasing.is_some() {
            return;
        }
        let mut pgs: Vec<PgId> = self.keeping.kept_since(before).into_iter().filter(|pg| !recovering(pg)).collect();
        for (_, own) in self.pending.range(Ticket(OWN_TICKETS)..) {
            if let (Operation::Flush { pgs: asked }, State::Flushing(flush)) = (&own.operation, &own.state) {
                // `kept_since` has sorted them.
                pgs.retain(|pg| asked.binary_search(pg).is_err() || flush.done.contains_key(pg));
            }
        }
        if pgs.is_empty() {
            return;
        }
        let ticket = self.own_ticket();
        self.releasing = Some(ticket);
        self.start_own(now, ticket, None, Operation::Flush { pgs }, actions);
    }
}
