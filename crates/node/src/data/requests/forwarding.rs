//! Requests that came to another shard of this node than the one that leads their group (decision 0058).
//!
//! A mount that cannot reach the other ports sends everything to the first shard. A client that cannot reach
//! a node at all has another one relay its requests in the same way (design 13.4). Guarantees: the client
//! hears the answer of the leading shard, or that there is none; what is under way is bounded. Must not know: what a request means.

use super::request::{REPAIR_SESSION, Request, Speaker};
use crate::data::answers::Answer;
use crate::data::groups::Machines;
use crate::data::host::{CallAnswer, Host, Together};
use crate::mutants::{Mutant, planted};
use bytes::Bytes;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::oneshot;
use weft_proto::data::{DataReply, DataRequest, FlushRequest};
use weft_types::error::NotServing;
use weft_types::limits::MAX_HELD_REQUESTS;
use weft_types::{DataError, DiskId, NodeId, PgId, ShardIndex};

/// As long as a client waits for its slowest requests.
const DEADLINE: Duration = Duration::from_secs(30);
const UNANSWERED: DataError = DataError::NotServing { reason: NotServing::Overloaded };

type Place = (DiskId, NodeId);

#[derive(Default)]
pub(super) struct Forwarding {
    /// Requests, and the bytes of their data.
    under_way: Rc<Cell<(usize, usize)>>,
}

/// The primary of the group, if that is on another shard of this node or, for a relayed request, anywhere but here.
fn led_elsewhere<H: Host>(machines: &Machines<'_, H>, pg: PgId, is_relayed: bool) -> Option<Place> {
    let sibling = machines.map.led_by_siblings.get(&pg).map(|disk| (*disk, machines.settings.node));
    sibling.or_else(|| {
        let primary = is_relayed.then(|| machines.map.record(pg)?.primary_member())??;
        (primary.node != machines.settings.node).then_some((primary.disk, primary.node))
    })
}

/// The control thread of a node knows only the first shard. No other forwards for a node, so no request goes round in a circle.
pub(super) fn is_for_sibling<H: Host>(machines: &Machines<'_, H>, request: &Request<H::Replier>) -> bool {
    let is_elsewhere = |pg: &PgId| led_elsewhere(machines, *pg, request.is_relayed).is_some();
    (machines.settings.shards > 1 || request.is_relayed)
        && (request.from != Speaker::Node || machines.settings.shard == ShardIndex::FIRST)
        && match &request.body {
            DataRequest::Flush(flush) => flush.pgs.iter().any(is_elsewhere),
            // These are for a replica, whether it leads or not.
            DataRequest::Scrub(_) => false,
            DataRequest::Read(read) if read.session == REPAIR_SESSION => false,
            other => other.pg().iter().any(is_elsewhere),
        }
}

impl Forwarding {
    pub(super) fn bytes(&self) -> usize {
        self.under_way.get().1
    }

    pub(super) fn is_full(&self) -> bool {
        self.under_way.get().0 >= MAX_HELD_REQUESTS
    }

    /// For a request that [`is_for_sibling`], and whose client speaks for its session.
    pub(super) fn start<H: Host>(&self, machines: &mut Machines<'_, H>, request: Request<H::Replier>) {
        machines.counters.requests_forwarded += 1;
        let Request { body, payload, answer, received, is_relayed, .. } = request;
        let bytes = payload.len();
        if let DataRequest::Flush(flush) = body {
            let mut parts: BTreeMap<Option<Place>, Vec<PgId>> = BTreeMap::new();
            flush
                .pgs
                .iter()
                .for_each(|pg| parts.entry(led_elsewhere(machines, *pg, is_relayed)).or_default().push(*pg));
            let (own, flushed_here) = oneshot::channel();
            let here = FlushRequest { pgs: parts.remove(&None).unwrap_or_default(), ..flush };
            super::start_flush(machines, here, Answer::Local(own), received);
            if planted(Mutant::FlushOnlyHere) {
                let generation =
                    |pg: &PgId| machines.map.record(*pg).map(|record| record.loss_generation).ok_or(UNANSWERED);
                return answer.send(Ok(DataReply::Flushed(flush.pgs.iter().map(|pg| (*pg, generation(pg))).collect())));
            }
            let ask =
                |(disk, pgs)| call(machines, disk, &DataRequest::Flush(FlushRequest { pgs, ..flush }), Bytes::new());
            let count = parts.len();
            let elsewhere: Vec<_> = parts.into_iter().filter_map(ask).collect();
            if is_relayed && elsewhere.len() < count {
                return drop(answer);
            }
            return self.spawn(machines, bytes, async move {
                let mut answers = Together::default();
                answers.add(async { flushed_here.await.ok() });
                elsewhere.into_iter().for_each(|call| answers.add(call));
                let mut results = BTreeMap::new();
                while let Some(one) = answers.next().await {
                    if let Some((Ok(DataReply::Flushed(groups)), _)) = one {
                        results.extend(groups);
                    }
                }
                let result = |pg: &PgId| (*pg, results.get(pg).cloned().unwrap_or(Err(UNANSWERED)));
                answer.send(Ok(DataReply::Flushed(flush.pgs.iter().map(result).collect())));
            });
        }
        let disk = body.pg().and_then(|pg| led_elsewhere(machines, pg, is_relayed));
        let Some(call) = call(machines, disk, &body, payload) else {
            // A client that gets no answer tries another relay.
            return if is_relayed { drop(answer) } else { answer.send(Err(UNANSWERED)) };
        };
        self.spawn(machines, bytes, async move {
            // Otherwise the answer is dropped. A refusal would say that nothing was done, which is not known.
            if let Some((result, bytes)) = call.await {
                answer.send_with(result, bytes);
            }
        });
    }

    fn spawn<H: Host>(&self, machines: &Machines<'_, H>, bytes: usize, task: impl Future<Output = ()> + 'static) {
        let under_way = Rc::clone(&self.under_way);
        under_way.update(|all| (all.0 + 1, all.1 + bytes));
        machines.host.spawn(async move {
            task.await;
            under_way.update(|all| (all.0 - 1, all.1 - bytes));
        });
    }
}

/// `None` without a link.
fn call<H: Host>(
    machines: &Machines<'_, H>,
    place: Option<Place>,
    request: &DataRequest,
    payload: Bytes,
) -> Option<impl Future<Output = CallAnswer> + use<H>> {
    let (disk, node) = place?;
    let (host, link, request) = (machines.host.clone(), machines.peers.link(node, disk)?.clone(), request.clone());
    Some(async move { host.call(&link, &request, payload, DEADLINE).await })
}
