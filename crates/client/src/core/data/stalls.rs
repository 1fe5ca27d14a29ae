//! Keeps a stuck group and a busy file from taking the limits on what is in flight from all others (design 5.14).
//!
//! Guarantees: nothing is looked at while no operation waits for the limits. Overdue operations hold at most as much data again as the limit
//! allows, and light files an eighth. Must not know: why a group does not answer.

use super::super::mutants::{Mutant, planted};
use super::super::operation::{Operation, Ticket};
use super::super::retry::pause;
use super::recovery::is_own;
use super::{Action, DataCore, Pending, State};
use std::collections::BTreeMap;
use std::time::Duration;
use weft_types::limits::MAX_CLIENT_OPERATIONS_IN_FLIGHT;
use weft_types::{BootTime, PgId};

/// Names the time at which the operations in flight are looked at.
pub(super) const LOOK_AT_STALLS: Ticket = Ticket(u64::MAX - 1);
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// So many failed attempts take longer than a failover.
const MANY_FAILURES: u32 = 20;
/// Repeating a write of this size five times a second would take the network from the groups that work.
const LARGE_BYTES: usize = 64 << 10;
const LONG_PAUSE: Duration = Duration::from_secs(1);

#[derive(Default, Debug)]
pub(super) struct Stalls {
    /// What was in flight at the last look. A group that takes no changes may still serve reads, so the two are kept apart.
    in_flight: BTreeMap<(Option<PgId>, bool), Vec<Ticket>>,
    /// Data of the operations that count against the limits no more.
    pub(super) overdue_bytes: usize,
    is_armed: bool,
}

/// The pause before the next attempt. A new map ends it at once.
pub(super) fn pause_of(pending: &Pending) -> Duration {
    let is_large_write = pending.operation.is_change() && pending.operation.memory_bytes() >= LARGE_BYTES;
    let is_costly = (is_large_write || pending.is_overdue) && !planted(Mutant::RetryStuckAtFullRate);
    if pending.failures >= MANY_FAILURES && is_costly { LONG_PAUSE } else { pause(pending.failures) }
}

impl DataCore {
    /// Whether an operation of a file with little under way may pass those that wait for the limits.
    pub(super) fn may_pass_queue(&self, ticket: Ticket) -> bool {
        let Some(pending) = self.pending.get(&ticket) else { return false };
        let is_guest_io = matches!(
            pending.operation.bare(),
            Operation::Read { .. } | Operation::Write { .. } | Operation::Flush { .. } | Operation::FlushOwn
        );
        let stretched = |limit: usize| limit + limit / 8;
        let bytes = self.bytes_in_flight + pending.operation.memory_bytes();
        is_guest_io
            && self.is_light(pending.file)
            && self.operations_in_flight < stretched(MAX_CLIENT_OPERATIONS_IN_FLIGHT)
            && bytes <= stretched(self.config.bytes_in_flight)
            && bytes + self.keeping.bytes() <= stretched(self.config.bytes_in_flight + self.most_kept_bytes())
            && !planted(Mutant::LightFileQueues)
    }

    /// An operation waits for the limits.
    pub(super) fn arm_look_at_stalls(&mut self, now: BootTime) {
        if !std::mem::replace(&mut self.stalls.is_armed, true) {
            self.wakes.insert((now + LOOK_EVERY, LOOK_AT_STALLS));
        }
    }

    /// The operations of a group that has ended none of them since the last look become overdue. They go on as before.
    pub(super) fn look_at_stalls(&mut self, now: BootTime, actions: &mut Vec<Action>) {
        self.stalls.is_armed = false;
        for tickets in std::mem::take(&mut self.stalls.in_flight).into_values() {
            let is_stuck = tickets.iter().all(|ticket| self.pending.contains_key(ticket));
            if is_stuck && !self.queued.is_empty() && !planted(Mutant::StuckGroupKeepsLimits) {
                tickets.into_iter().for_each(|ticket| self.count_as_overdue(ticket));
            }
        }
        self.admit_queued(now, actions);
        if self.queued.is_empty() {
            return;
        }
        for (ticket, pending) in &self.pending {
            let is_admitted = !matches!(pending.state, State::Queued | State::Settling(_));
            if is_admitted && !pending.is_overdue && !is_own(*ticket) {
                self.stalls.in_flight.entry((pending.pg, pending.operation.is_change())).or_default().push(*ticket);
            }
        }
        self.arm_look_at_stalls(now);
    }

    fn count_as_overdue(&mut self, ticket: Ticket) {
        let Some(pending) = self.pending.get_mut(&ticket) else { return };
        let bytes = pending.operation.memory_bytes();
        if self.stalls.overdue_bytes + bytes <= self.config.bytes_in_flight {
            pending.is_overdue = true;
            self.stalls.overdue_bytes += bytes;
            self.operations_in_flight -= 1;
            self.bytes_in_flight -= bytes;
        }
    }
}
