//! Requests that no machine has seen: which is looked at, when, and what it becomes.
//!
//! | file | subject |
//! |---|---|
//! | `request` | a request as it comes in |
//! | `waiting` | those that wait for a newer map, or because a journal fills up |
//! | `fairness` | those of greedy sessions that wait because another guest is delayed |
//! | `stopped_groups` | groups whose writes are refused, because they could only wait |
//! | `stalled_groups` | groups whose writes are given back, because they make no progress |
//! | `full_journals` | disks whose writes are refused, because their journal stays full |
//! | `budget_queue` | writes that wait for the write budget |
//! | `write_budget` | who gets the write budget, and who gives it back |
//! | `forwarding` | those that another shard of this node has to answer, or another node for a client that cannot reach it |
//! | `copies` | copies that were taken on and wait for their source |
//! | `local_files` | data files that a mount on this machine reads by itself |
//! | `repair_reads` | what another node reads to repair a block of its own |
//!
//! Guarantees: a request is looked at only when the map it names is applied; lease check, session check and sequencing
//! then happen in one step of the machine (design 4.2, 4.4); every request is answered once, or its connection has ended.
//! Must not know: how a machine decides, frames and sockets.

mod budget_queue;
pub(crate) mod copies;
mod fairness;
mod forwarding;
mod full_journals;
pub(crate) mod local_files;
pub(crate) mod repair_reads;
pub(crate) mod request;
pub(crate) mod stalled_groups;
mod stopped_groups;
pub(crate) mod waiting;
mod write_budget;

use super::answers::flush::FlushPart;
use super::answers::{Answer, Kind, Pending, Share};
use super::disks::pacing::Slot;
use super::disks::room;
use super::groups::Machines;
use super::host::Host;
use super::rights::run::Stage;
use crate::mutants::{Mutant, planted};
use budget_queue::BudgetQueue;
use copies::Copies;
use fairness::Fairness;
use forwarding::{Forwarding, is_for_sibling};
use full_journals::FullJournals;
use request::{REPAIR_SESSION, Request, Speaker};
use stalled_groups::StalledGroups;
use std::time::{Duration, Instant};
use stopped_groups::StoppedGroups;
use waiting::{Full, Waiting, delay_under_pressure, must_wait};
use weft_proto::data::{AgainChange, AgainRequest, DataRequest, FlushRequest, SentAllRequest};
use weft_proto::scrub::ScrubRequest;
use weft_replication::{ClientRequest, TICK_INTERVAL};
use weft_types::error::NotServing;
use weft_types::fair_queue::Load;
use weft_types::limits::{MAP_WAIT_TIMEOUT, MAX_HELD_REQUESTS};
use weft_types::map::{ClusterMap, NodeState};
use weft_types::{BootTime, DataError, Lineage, SessionId};

const BELOW_MINIMUM: DataError = DataError::NotServing { reason: NotServing::BelowMinimum };
const OVERLOADED: DataError = DataError::NotServing { reason: NotServing::Overloaded };

pub(crate) struct Requests<H: Host> {
    waiting: Waiting<Request<H::Replier>>,
    pub(crate) copies: Copies<H::Replier>,
    fairness: Fairness<Request<H::Replier>>,
    forwarding: Forwarding,
    stopped: StoppedGroups,
    stalled: StalledGroups,
    full_journals: FullJournals,
    budget_queue: BudgetQueue<H::Replier>,
    /// For the scrub, which takes them at the end of the turn.
    pub(crate) for_scrub: Vec<(ScrubRequest, Answer<H::Replier>)>,
    /// How much data of writes may be worked on at a time.
    limit_bytes: usize,
}

impl<H: Host> Requests<H> {
    /// With room for so much data of requests that wait, and of writes that are worked on.
    pub(crate) fn new(held_bytes: usize, limit_bytes: usize) -> Self {
        Self {
            waiting: Waiting::new(held_bytes),
            copies: Copies::default(),
            fairness: Fairness::default(),
            forwarding: Forwarding::default(),
            stopped: StoppedGroups::default(),
            stalled: StalledGroups::default(),
            full_journals: FullJournals::default(),
            budget_queue: BudgetQueue::new(held_bytes / 2),
            for_scrub: Vec::new(),
            limit_bytes,
        }
    }

    /// A guest of this session is delayed by others.
    pub(crate) fn ask_for_window(&mut self, session: SessionId, window: Load, now: BootTime) {
        self.fairness.ask_for(session, window, now);
    }

    /// Starts what waited for the write budget or for its session's window; whether there was any.
    pub(crate) fn release_in_turn(&mut self, machines: &mut Machines<'_, H>) -> bool {
        let mut any = self.release_for_budget(machines);
        if machines.answers.finished.is_empty() && !self.fairness.is_active() {
            return any;
        }
        let now = machines.host.now();
        machines.answers.finished.drain(..).for_each(|share| self.fairness.finished(share, now));
        while let Some((share, request)) = self.fairness.next(now) {
            self.give_to_machine(machines, request, Some(share));
            any = true;
        }
        any
    }

    /// Looks at a request now, or holds it until that is allowed.
    pub(crate) fn admit(&mut self, machines: &mut Machines<'_, H>, mut request: Request<H::Replier>) {
        machines.counters.requests += 1;
        let reason = match machines.run.stage {
            Stage::Running => None,
            Stage::Unregistered => Some(NotServing::NoLease),
            Stage::Stopping | Stage::Stopped => Some(NotServing::Stopping),
        };
        if let Some(reason) = reason {
            return refuse(machines, request, DataError::NotServing { reason });
        }
        let (version, bytes) = (request.body.map_version(), request.payload.len());
        if version > machines.map.version() && !planted(Mutant::IgnoreMapVersion) {
            // Design 4.2: a node behind the map that a request names waits for it.
            machines.counters.requests_waited_for_map += 1;
            let deadline = machines.host.now() + MAP_WAIT_TIMEOUT;
            let held = self.waiting.for_map(version, deadline, bytes, request);
            return refuse_overloaded(machines, held);
        }
        if request.new_write_to().is_some_and(|pg| self.stopped.refuses(pg, || machines.host.now())) {
            return refuse(machines, request, BELOW_MINIMUM);
        }
        if self.is_for_stalled_group(&request) {
            return refuse(machines, request, OVERLOADED);
        }
        let written = request.body.pg().filter(|_| request.kind() == Kind::Write);
        let paced = match written.map(|pg| machines.book_write(pg, request.body.asked_by().0, bytes)) {
            Some(Slot::At(at)) => Some(at.since(machines.host.now())),
            Some(Slot::TooLate) => {
                return refuse(machines, request, DataError::NotServing { reason: NotServing::Overloaded });
            }
            Some(Slot::Now) | None => None,
        };
        if let Some(delay) = paced.max(slowing(machines, &request)) {
            if self.is_for_full_journal(machines, &request) {
                return refuse(machines, request, OVERLOADED);
            }
            machines.counters.requests_slowed += 1;
            let now = machines.host.now();
            request.slowed = Some(now);
            let held = self.waiting.for_time(now + delay, bytes, request);
            return refuse_overloaded(machines, held);
        }
        self.start(machines, request);
    }

    /// Looks at those that have waited long enough.
    pub(crate) fn release(&mut self, machines: &mut Machines<'_, H>) {
        if self.waiting.is_empty() {
            return;
        }
        let now = machines.host.now();
        for mut request in self.waiting.released(machines.map.version(), now) {
            let full = pressure(machines, &request).is_some_and(must_wait);
            let waited = now.since(*request.slowed.get_or_insert(now));
            if full && waited < MAP_WAIT_TIMEOUT {
                let bytes = request.payload.len();
                let held = self.waiting.for_time(now + TICK_INTERVAL, bytes, request);
                refuse_overloaded(machines, held);
            } else if full {
                refuse(machines, request, DataError::NotServing { reason: NotServing::Overloaded });
            } else {
                self.start(machines, request);
            }
        }
    }

    /// When the next one is released by time.
    pub(crate) fn next_release(&self, now: impl FnOnce() -> BootTime) -> Option<BootTime> {
        let paused = self.fairness.is_active().then(|| self.fairness.next_wake(now()));
        self.waiting.next_release().into_iter().chain(paused.flatten()).min()
    }

    /// Every `TICK_INTERVAL`: refuses those whose map has not come in time, and the writes of groups that have stopped.
    pub(crate) fn expire(&mut self, machines: &mut Machines<'_, H>) {
        self.fairness.tick(machines.host.now());
        if !self.stopped.is_empty() {
            // One that has its place in the log keeps it, and its client is answered from there when it asks again (design 5.8).
            for token in machines.answers.writes_to(|pg| self.stopped.refuses(pg, || machines.host.now())) {
                machines.answers.reply(token, Err(BELOW_MINIMUM), machines.counters);
            }
        }
        self.reclaim_budget(machines);
        for request in self.waiting.expired(machines.host.now()) {
            refuse(machines, request, DataError::NotServing { reason: NotServing::Overloaded });
        }
    }

    /// Refuses whatever waits, because the node stops.
    pub(crate) fn refuse_all(&mut self, machines: &mut Machines<'_, H>) {
        let queued = std::iter::from_fn(|| self.budget_queue.pop());
        for request in self.waiting.all().into_iter().chain(self.fairness.all(machines.host.now())).chain(queued) {
            refuse(machines, request, DataError::NotServing { reason: NotServing::Stopping });
        }
        self.copies.refuse_queued(machines.counters);
    }

    /// Measures how much data of writes this node works on at a time: what its memory allows, and its part of what every
    /// journal has room for beside its committed entries. A checkpoint frees only those, so a journal full of others, each
    /// waiting for room in the next one's, would never be freed.
    pub(crate) fn limit_clients(&mut self, machines: &Machines<'_, H>, map: &ClusterMap) {
        let nodes = map.nodes.iter().filter(|node| node.state != NodeState::Removed).count().max(1);
        let shards = if planted(Mutant::JournalPartPerShard) { 1 } else { usize::from(machines.settings.shards) };
        let journal = machines.disks.all().map(|(_, disk)| disk.store.journal_bytes()).min();
        let part = journal.map_or(usize::MAX, |bytes| room::under_way_bytes(bytes) as usize / nodes / shards);
        let part = if planted(Mutant::NoJournalBound) { usize::MAX } else { part };
        self.limit_bytes = machines.settings.memory.client_bytes.min(part);
        self.stalled.bounds = stalled_groups::Bounds {
            large_bytes: self.room_for_large_requests(),
            // Well below the share of a journal from which writers are slowed down.
            given_back_bytes: journal.map_or(0, |bytes| bytes as usize / 3 / shards),
            probe_bytes: machines.settings.memory.held_bytes / 2,
        };
    }

    /// At every new map.
    pub(crate) fn find_stopped_groups(&mut self, machines: &Machines<'_, H>, map: &ClusterMap) {
        self.stalled.keep_only(|pg| machines.map.leading.contains_key(&pg));
        if !planted(Mutant::StoppedGroupKeepsRoom) {
            self.stopped.take_in(map, machines.map, machines.host.now());
        }
    }

    /// What large writes of clients may take, so that they wait at their clients: refused ones would have come in vain. The rest is for small
    /// ones.
    pub(crate) const fn room_for_large_requests(&self) -> usize {
        self.limit_bytes / 4 * 3
    }

    /// Gives a request to its machine, to the shard that has that, or to the queue of its session.
    fn start(&mut self, machines: &mut Machines<'_, H>, request: Request<H::Replier>) {
        let (session, _) = request.body.asked_by();
        let is_for_sibling = is_for_sibling(machines, &request);
        let is_unchecked = is_for_sibling && planted(Mutant::ForwardForAnySession);
        // The primary takes this node's word, and may know a session that is not known here yet.
        let is_unknown = request.is_relayed && session != REPAIR_SESSION && !machines.map.owners.contains_key(&session);
        if is_unknown && !planted(Mutant::RelayUnknownSession) {
            return refuse(machines, request, DataError::NotPrimary { known: machines.map.version() });
        }
        if !speaks_for(machines, request.from, session) && !is_unchecked {
            machines.counters.requests_of_other_sessions += 1;
            return refuse(machines, request, DataError::Malformed);
        }
        let ((queued, _), bytes) = (self.fairness.waiting(), request.payload.len());
        if bytes > 0 && !self.gets_budget(machines, &request) {
            return self.wait_for_budget(machines, request);
        }
        if is_for_sibling && self.forwarding.is_full() {
            machines.counters.requests_without_room += 1;
            return refuse(machines, request, DataError::NotServing { reason: NotServing::Overloaded });
        }
        if is_for_sibling {
            return self.forwarding.start(machines, request);
        }
        let Some(load) = request.load().filter(|_| self.fairness.is_active() && queued < MAX_HELD_REQUESTS) else {
            return self.give_to_machine(machines, request, None);
        };
        match self.fairness.offer(session, load, bytes, request, machines.host.now()) {
            Some((share, request)) => self.give_to_machine(machines, request, Some(share)),
            None => machines.counters.requests_queued_for_fairness += 1,
        }
    }

    fn give_to_machine(&mut self, machines: &mut Machines<'_, H>, request: Request<H::Replier>, share: Option<Share>) {
        // The group may have stalled while the request waited.
        if self.is_for_stalled_group(&request) {
            return refuse(machines, request, OVERLOADED);
        }
        let (kind, bytes) = (request.kind(), request.payload.len());
        let (session, operation) = request.body.asked_by();
        let (what, written) = (request.body.name(), request.new_write_to());
        let Request { body, payload, answer, received, from, .. } = request;
        let (body, lineage) = match body {
            DataRequest::Layered { lineage, request } => (*request, lineage),
            bare => (bare, Lineage::NONE),
        };
        let (pg, request) = match body {
            // It was expanded when it arrived.
            DataRequest::CompressedWrite { .. } => return answer.send(Err(DataError::Malformed)),
            DataRequest::Scrub(request) => return self.for_scrub.push((request, answer)),
            DataRequest::Allocation { pg, from, .. } => {
                return answer.send(super::report::allocation::page(machines, pg, from));
            }
            DataRequest::Layered { .. }
            | DataRequest::Relay(_)
            | DataRequest::Shards
            | DataRequest::OpenChunk(_)
            | DataRequest::Feedback { .. } => {
                return answer.send(Err(DataError::Malformed));
            }
            DataRequest::ListChunks(request) => (request.pg, ClientRequest::ListChunks(request)),
            DataRequest::Survey(request) => (request.pg, ClientRequest::Survey(request)),
            DataRequest::Tidy(request) => (request.pg, ClientRequest::Tidy(request)),
            DataRequest::Flush(flush) => return start_flush(machines, flush, answer, received),
            DataRequest::Write(request) => (request.pg, ClientRequest::Write { request, data: payload }),
            DataRequest::Copy(request) => return self.copies.take_on(machines, request, answer, from),
            DataRequest::Read(request) if request.session == REPAIR_SESSION => {
                return repair_reads::serve(machines, &request, answer, received);
            }
            DataRequest::Read(request) => (request.pg, ClientRequest::Read(request)),
            DataRequest::Table(request) => (request.pg, ClientRequest::Table(request)),
            DataRequest::Discard(request) => (request.pg, ClientRequest::Discard(request)),
            DataRequest::Fill(request) => (request.pg, ClientRequest::Fill(request)),
            DataRequest::Truncate(request) => (request.pg, ClientRequest::Truncate(request)),
            DataRequest::DeleteObject { pg, map_version, origin, object } => {
                (pg, ClientRequest::DeleteObject { map_version, origin, object })
            }
            DataRequest::Again(AgainRequest { written, position, change }) => {
                let pg = change.pg();
                let change = Box::new(match change {
                    AgainChange::Write(request) => ClientRequest::Write { request, data: payload },
                    AgainChange::Discard(request) => ClientRequest::Discard(request),
                    AgainChange::Fill(request) => ClientRequest::Fill(request),
                });
                (pg, ClientRequest::Again { written, position, change })
            }
            DataRequest::SentAll(SentAllRequest { pg, map_version, origin, written }) => {
                (pg, ClientRequest::SentAll { map_version, origin, written })
            }
            DataRequest::ObjectExtent { pg, object, generation, .. } => {
                (pg, ClientRequest::ObjectExtent { object, generation })
            }
            DataRequest::Presence { pg, chunk, .. } => (pg, ClientRequest::Presence { chunk }),
        };
        let span = tracing::debug_span!("request", what, %session, %operation, %pg);
        let pending = Pending::new(answer, kind, received).bringing(bytes, span).counted_as(share).writing_to(written);
        let token = machines.answers.expect(pending, machines.counters);
        machines.request(pg, token, request.on(lineage));
        if written.is_some() && self.stalled.contains(pg) && machines.answers.awaits(token) {
            self.stalled.probe_with((token, pg, bytes), machines.host.now());
            machines.answers.reply(token, Err(OVERLOADED), machines.counters);
        }
    }
}

/// Answers a request that no machine has seen.
pub(crate) fn refuse<H: Host>(machines: &mut Machines<'_, H>, request: Request<H::Replier>, error: DataError) {
    machines.counters.requests_refused += 1;
    request.answer.send(Err(error));
}

fn refuse_overloaded<H: Host>(machines: &mut Machines<'_, H>, held: Result<(), Full<Request<H::Replier>>>) {
    if let Err(Full(request)) = held {
        refuse(machines, request, DataError::NotServing { reason: NotServing::Overloaded });
    }
}

/// A write to a disk whose journal is filling up is held back (design 6).
fn slowing<H: Host>(machines: &Machines<'_, H>, request: &Request<H::Replier>) -> Option<Duration> {
    delay_under_pressure(pressure(machines, request)?)
}

/// How full the journal is that a write goes to.
fn pressure<H: Host>(machines: &Machines<'_, H>, request: &Request<H::Replier>) -> Option<f64> {
    if request.kind() != Kind::Write {
        return None;
    }
    let disk = machines.map.leading.get(&request.body.pg()?)?;
    Some(machines.disks.get(*disk)?.journal_share())
}

/// By the certificate of who asks (W5). A session that is not listed is the machine's to refuse, as fenced.
fn speaks_for<H: Host>(machines: &Machines<'_, H>, from: Speaker, session: SessionId) -> bool {
    match from {
        Speaker::Node => true,
        Speaker::Client(_) if planted(Mutant::AnyOwner) => true,
        Speaker::Client(owner) => machines.map.owners.get(&session).is_none_or(|known| *known == owner),
    }
}

/// Asks every group that a flush names; their answers are gathered.
fn start_flush<H: Host>(
    machines: &mut Machines<'_, H>,
    flush: FlushRequest,
    answer: Answer<H::Replier>,
    received: Instant,
) {
    let session = flush.session;
    let (gather, groups) = machines.answers.begin_flush(flush, answer, received);
    for pg in groups {
        let part = Pending::new(Answer::FlushPart(FlushPart::of(gather, pg)), Kind::Flush, received);
        let token = machines.answers.expect(part, machines.counters);
        machines.request(pg, token, ClientRequest::Flush { session });
    }
}
