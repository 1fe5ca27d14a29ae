//! Reads and writes wait in the queue of their file while another guest is delayed, and the nodes hear how the guests fare (decision 0057).
//!
//! Guarantees: nothing waits here without a window. An operation that waits has not been sent, and has no number.

use super::super::delays::{Class, Delays, MOST_WATCHED_LOAD};
use super::super::operation::{FileKey, Operation, Ticket};
use super::super::tail::Tail;
use super::{Action, DataCore, Pending, State};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;
use weft_proto::data::{FEEDBACK_LASTS, Feedback};
use weft_types::fair_queue::{FairQueue, Load};
use weft_types::{AckMode, BootTime, NodeId};

/// Without answers nothing else would end the window of a guest that has gone.
const LOOK_WHILE_WAITING: Duration = Duration::from_millis(100);
/// Beside the few microseconds of a read from the local page cache, any other read would count as delayed.
const LEAST_LOCAL_LATENCY: Duration = Duration::from_micros(150);

#[derive(Default)]
pub(super) struct Fairness {
    queue: FairQueue<FileKey, Ticket>,
    delays: Delays,
    tail: Tail,
    /// The window that the nodes heard last.
    told: Option<(Load, BootTime)>,
}

impl std::fmt::Debug for Fairness {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Fairness").field("waiting", &self.queue.waiting()).finish_non_exhaustive()
    }
}

impl Fairness {
    pub(super) fn next_wake(&self, now: BootTime) -> Option<BootTime> {
        (self.queue.waiting() > 0).then(|| self.queue.next_wake(now).unwrap_or(now + LOOK_WHILE_WAITING))
    }
}

fn load_of(operation: &Operation) -> Option<(Class, Load)> {
    let class = match operation.bare() {
        Operation::Read { .. } => Class::Read,
        Operation::Write { ack: AckMode::Memory, .. } => Class::Write,
        Operation::Write { ack: AckMode::Disk, .. } => Class::SyncedWrite,
        _ => return None,
    };
    Some((class, Load::of_request(operation.memory_bytes())))
}

impl DataCore {
    /// Whether a new operation may go on at once.
    pub(super) fn has_its_turn(&mut self, now: BootTime, ticket: Ticket) -> bool {
        let Some(pending) = self.pending.get_mut(&ticket) else { return false };
        let Some((_, load)) = load_of(&pending.operation).filter(|_| self.config.is_fair) else { return true };
        let Fairness { queue, delays, .. } = &mut self.fairness;
        if delays.look(now) {
            queue.forget_idle(now);
        }
        pending.turn_began = queue.offer(pending.file, load, ticket, delays.window_for(pending.file), now).map(|_| now);
        pending.turn_began.is_some()
    }

    /// Whether the file has so little waiting and under way that only others can delay it.
    pub(super) fn is_light(&self, file: FileKey) -> bool {
        self.config.is_fair && self.fairness.queue.load(file).0 <= MOST_WATCHED_LOAD
    }

    /// The operation has ended, in whatever way.
    pub(super) fn end_turn(&mut self, now: BootTime, pending: &Pending, actions: &mut Vec<Action>) {
        let (Some(began), Some((class, load))) = (pending.turn_began, load_of(&pending.operation)) else { return };
        let (Fairness { queue, delays, tail, .. }, file) = (&mut self.fairness, pending.file);
        let is_local = matches!(pending.state, State::Local(_));
        // A wait for a failover, or for the file's own turn, is no delay that a window could cure.
        let is_telling = (is_local || pending.attempts == 1) && pending.failures == 0;
        let counted_from = if is_local { began.min(now - LEAST_LOCAL_LATENCY) } else { began };
        if is_telling {
            delays.answered(file, class, queue.load(file), counted_from, now);
        }
        queue.finished(file, load, now.since(began), delays.window_for(file), now);
        if let Some(p99_us) = is_telling.then(|| tail.answered(now.since(counted_from), now)).flatten() {
            self.tell_nodes(|_| Feedback::Busy { p99_us }, actions);
        }
    }

    /// Starts whatever has its turn now.
    pub(super) fn take_turns(&mut self, now: BootTime, actions: &mut Vec<Action>) {
        self.fairness.delays.look(now);
        self.tell_window(now, actions);
        loop {
            let Fairness { queue, delays, .. } = &mut self.fairness;
            let Some((file, load, ticket)) = queue.next(now, |file, _| delays.window_for(file)) else { return };
            match self.pending.get_mut(&ticket) {
                Some(pending) => {
                    pending.turn_began = Some(now);
                    self.admit_or_queue(now, ticket, actions);
                }
                // Its caller has given up.
                None => queue.finished(file, load, Duration::ZERO, None, now),
            }
        }
    }

    fn tell_window(&mut self, now: BootTime, actions: &mut Vec<Action>) {
        let Some(window) = self.fairness.delays.narrowest() else { return };
        let is_known = |(told, at): (Load, BootTime)| told == window && now.since(at) < FEEDBACK_LASTS / 3;
        if !self.fairness.told.is_some_and(is_known) {
            self.fairness.told = Some((window, now));
            // Each node sees only its part of another mount's requests.
            self.tell_nodes(|nodes| Feedback::Window(Load(window.0 / nodes)), actions);
        }
    }

    /// Every shard that leads a group of the volume. `feedback` is given their number.
    fn tell_nodes(&self, feedback: impl Fn(u32) -> Feedback, actions: &mut Vec<Action>) {
        let targets = self.routes.pgs().filter_map(|pg| self.routes.target(pg));
        let shards: BTreeSet<(NodeId, SocketAddr)> =
            targets.map(|target| (target.node, self.shards.address(&target))).collect();
        let feedback = feedback(shards.len().max(1) as u32);
        actions.extend(shards.into_iter().map(|(node, address)| Action::Tell { node, address, feedback }));
    }
}
