//! What the data core reports about its guests: their latency to the nodes (decision 0057), and their waits to `weft top`.

use super::super::operation::{FileKey, Ticket};
use super::{Action, DataCore, Pending, State};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;
use weft_proto::data::{FEEDBACK_LASTS, Feedback};
use weft_proto::waits::WaitReason;
use weft_types::fair_queue::Load;
use weft_types::{BootTime, NodeId};

/// Beside the few microseconds of a read from the local page cache, any other read would count as delayed.
const LEAST_LOCAL_LATENCY: Duration = Duration::from_micros(150);
/// Longer than a hard disk takes for a deep queue.
const UNANSWERED: Duration = Duration::from_secs(2);

impl DataCore {
    /// One item for each request or operation that is not answered.
    #[must_use]
    pub fn waiting(&self, now: BootTime) -> Vec<(FileKey, WaitReason)> {
        let started =
            self.pending.values().filter(|pending| !matches!(pending.state, State::Queued | State::Settling(_)));
        let reasons = started.map(|pending| {
            let is_refused = pending.failures > 0 || matches!(pending.state, State::Held | State::Waiting);
            (
                pending.file,
                if is_refused || now.since(pending.started) >= UNANSWERED {
                    WaitReason::Group
                } else {
                    WaitReason::Storage
                },
            )
        });
        reasons.chain(self.scheduler.borrow().waiting(now)).collect()
    }

    pub(super) fn report_end(&mut self, now: BootTime, ticket: Ticket, pending: &Pending, actions: &mut Vec<Action>) {
        // A wait for a failover is no delay that a window could cure.
        let least = match pending.state {
            State::Local(_) => Some(LEAST_LOCAL_LATENCY),
            _ => (pending.attempts == 1 && pending.failures == 0).then_some(Duration::ZERO),
        };
        let took = self.scheduler.borrow_mut().finished(now, ticket, least);
        if let Some(p99_us) = took.and_then(|took| self.tail.answered(took, now)) {
            self.tell_nodes(|_| Feedback::Busy { p99_us }, actions);
        }
    }

    pub(super) fn tell_window(&mut self, now: BootTime, actions: &mut Vec<Action>) {
        let Some(window) = self.scheduler.borrow().narrowest_window().filter(|_| !self.fenced) else { return };
        if !self.told_window.is_some_and(|(told, at)| told == window && now.since(at) < FEEDBACK_LASTS / 3) {
            self.told_window = Some((window, now));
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
