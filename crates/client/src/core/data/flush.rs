//! Flushes: one request to each shard that leads some of the groups, repeated until every group has answered.

use super::{Action, DataCore, Pending, SentFlush, State, send_to};
use crate::core::operation::{AttemptId, Operation, Outcome, Ticket};
use crate::core::retry::{Verdict, judge};
use crate::core::route::Target;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use weft_proto::data::{DataRequest, FlushRequest};
use weft_types::{BootTime, DataError, LossGeneration, NodeId, PgId};

impl DataCore {
    pub(super) fn send_flush(&mut self, now: BootTime, ticket: Ticket, actions: &mut Vec<Action>) {
        let Some(pending) = self.pending.get_mut(&ticket) else { return };
        let State::Flushing(flush) = &mut pending.state else { return };
        let mut nodes: BTreeMap<(NodeId, SocketAddr), (Target, Vec<PgId>)> = BTreeMap::new();
        for pg in std::mem::take(&mut flush.unsent) {
            let recovering = self.keeping.find(pg).is_some_and(|group| group.run.is_some());
            match self.routes.target(pg).filter(|_| !recovering) {
                Some(target) => nodes
                    .entry((target.node, self.shards.address(&target)))
                    .or_insert_with(|| (target, Vec::new()))
                    .1
                    .push(pg),
                None => {
                    flush.unsent.insert(pg);
                }
            }
        }
        for ((node, address), (target, pgs)) in nodes {
            pending.attempts += 1;
            let attempt = AttemptId { ticket, count: pending.attempts };
            let request = DataRequest::Flush(FlushRequest {
                session: self.config.session,
                map_version: self.routes.version(),
                pgs: pgs.clone(),
            });
            let last = |pg: &PgId| Some((*pg, self.keeping.find(*pg)?.last()?));
            let through = pgs.iter().filter_map(last).collect();
            let relay = self.detours.relay(&target, self.routes.map());
            flush.sent.insert(pending.attempts, SentFlush { target, via: relay.map(|(via, _)| via), pgs, through });
            actions.push(send_to(relay, (node, address), attempt, request, Bytes::new()));
        }
        if !flush.unsent.is_empty() {
            pending.failures = pending.failures.saturating_add(1);
            actions.push(Action::FetchMap { have: self.routes.version() });
            self.wait(now, ticket);
        }
        self.finish_flush_if_done(now, ticket, actions);
    }

    pub(super) fn flush_answer(
        &mut self,
        now: BootTime,
        attempt: AttemptId,
        groups: Vec<(PgId, Result<LossGeneration, DataError>)>,
        actions: &mut Vec<Action>,
    ) {
        let Some(pending) = self.pending.get_mut(&attempt.ticket) else { return };
        let State::Flushing(flush) = &mut pending.state else { return };
        // Whatever a node leaves out of its answer is asked for again.
        let (asked, through) =
            flush.sent.remove(&attempt.count).map(|sent| (sent.pgs, sent.through)).unwrap_or_default();
        let mut missing: BTreeSet<PgId> = asked.into_iter().collect();
        let (mut failed, mut fenced) = (None, false);
        for (pg, result) in groups {
            let verdict = match result {
                Ok(generation) => {
                    let group = self.keeping.group(pg);
                    if generation != group.seen || group.run.is_some() {
                        // What came of a loss is settled first: then it is known whether this flush may succeed.
                        continue;
                    }
                    missing.remove(&pg);
                    flush.unsent.remove(&pg);
                    flush.done.insert(pg, group.lost);
                    group.unplaced.take_if(|answered| *answered < pending.submitted);
                    if let Some(through) = through.get(&pg) {
                        self.keeping.release(pg, generation, *through);
                    }
                    continue;
                }
                Err(error) => judge(&error),
            };
            match verdict {
                Verdict::Fenced => fenced = true,
                Verdict::Fail(error) => failed = Some(error),
                Verdict::Retry | Verdict::RetryWithNewMap => {}
            }
        }
        missing.retain(|pg| !flush.done.contains_key(pg));
        let retry = !missing.is_empty();
        flush.unsent.extend(missing);
        if fenced {
            self.fence(now, actions);
        } else if let Some(error) = failed {
            self.finish(now, attempt.ticket, Err(error), actions);
        } else if retry {
            pending.failures = pending.failures.saturating_add(1);
            actions.push(Action::FetchMap { have: self.routes.version() });
            self.wait(now, attempt.ticket);
        } else {
            self.finish_flush_if_done(now, attempt.ticket, actions);
        }
    }

    fn finish_flush_if_done(&mut self, now: BootTime, ticket: Ticket, actions: &mut Vec<Action>) {
        let Some(Pending { operation: Operation::Flush { pgs }, state: State::Flushing(flush), .. }) =
            self.pending.get(&ticket)
        else {
            return;
        };
        if pgs.iter().all(|pg| flush.done.contains_key(pg)) {
            let done = flush.done.iter().map(|(pg, generation)| (*pg, *generation)).collect();
            self.finish(now, ticket, Ok(Outcome::Flushed(done)), actions);
        }
    }
}
