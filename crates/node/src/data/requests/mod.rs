//! Requests that no machine has seen: which is looked at, when, and what it becomes.
//!
//! | file | subject |
//! |---|---|
//! | `request` | a request as it comes in |
//! | `admission` | PURE: every rule by which a request starts, waits or is refused |
//! | `facts` | gathers what those rules read |
//! | `stalled_groups` | finds the groups that make no progress, and the writes that they give back |
//! | `waiting` | the queues for a newer map, a delay and the write budget |
//! | `fairness` | the queues of greedy sessions while another guest is delayed |
//! | `forwarding` | those that another shard of this node has to answer, or another node for a client that cannot reach it |
//! | `copies` | copies that were taken on and wait for their source |
//! | `local_files` | data files that a mount on this machine reads by itself |
//! | `repair_reads` | what another node reads to repair a block of its own |
//!
//! Guarantees: a request is looked at only when the map it names is applied; lease check, session check and sequencing
//! then happen in one step of the machine (design 4.2, 4.4); every request is answered once, or its connection has ended.
//! Must not know: how a machine decides, frames and sockets.

mod admission;
pub(crate) mod copies;
mod facts;
mod fairness;
mod forwarding;
pub(crate) mod local_files;
pub(crate) mod repair_reads;
pub(crate) mod request;
pub(crate) mod stalled_groups;
mod waiting;

use super::answers::flush::FlushPart;
use super::answers::{Answer, Kind, Pending, Share};
use super::groups::Machines;
use super::host::Host;
use crate::mutants::{Mutant, planted};
use admission::{Facts, Pass, Queue, Reason, Route, Verdict, decide, stays_below_minimum};
use copies::Copies;
use fairness::Fairness;
use forwarding::Forwarding;
use request::{REPAIR_SESSION, Request};
use stalled_groups::StalledGroups;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use waiting::{End, Full, Waiting};
use weft_proto::data::{AgainChange, AgainRequest, DataRequest, FlushRequest, SentAllRequest};
use weft_proto::scrub::ScrubRequest;
use weft_replication::{ClientRequest, RequestToken};
use weft_types::fair_queue::Load;
use weft_types::limits::MAP_WAIT_TIMEOUT;
use weft_types::{BootTime, DataError, DiskId, Lineage, PgId, SessionId};

/// Within the time after which a client sends a request again.
const BUDGET_WAIT_TIMEOUT: Duration = Duration::from_secs(8);

pub(crate) struct Requests<H: Host> {
    /// For a newer map, or the end of a delay.
    waiting: Waiting<Request<H::Replier>>,
    /// A write that was refused instead would pause at its client while newer ones take the budget.
    budget_queue: Waiting<Request<H::Replier>>,
    pub(crate) copies: Copies<H::Replier>,
    fairness: Fairness<Request<H::Replier>>,
    forwarding: Forwarding,
    stalled: StalledGroups,
    /// Groups led here that can acknowledge no write.
    below_minimum_since: BTreeMap<PgId, BootTime>,
    journal_full_since: BTreeMap<DiskId, BootTime>,
    has_free_journal: bool,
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
            budget_queue: Waiting::new(held_bytes / 2),
            copies: Copies::default(),
            fairness: Fairness::default(),
            forwarding: Forwarding::default(),
            stalled: StalledGroups::default(),
            below_minimum_since: BTreeMap::new(),
            journal_full_since: BTreeMap::new(),
            has_free_journal: false,
            for_scrub: Vec::new(),
            limit_bytes,
        }
    }

    /// A guest of this session is delayed by others.
    pub(crate) fn ask_for_window(&mut self, session: SessionId, window: Load, now: BootTime) {
        self.fairness.ask_for(session, window, now);
    }

    /// Starts, queues or refuses a request that has just arrived.
    pub(crate) fn admit(&mut self, machines: &mut Machines<'_, H>, request: Request<H::Replier>) {
        machines.counters.requests += 1;
        self.submit(machines, request, Pass::Arrival);
    }

    /// Submits the requests again whose map has come, or whose delay is over.
    pub(crate) fn release(&mut self, machines: &mut Machines<'_, H>) {
        if self.waiting.is_empty() {
            return;
        }
        let now = machines.host.now();
        for mut request in self.waiting.released(machines.map.version(), now) {
            let waited = now.since(*request.slowed.get_or_insert(now));
            self.submit(machines, request, Pass::AfterDelay(waited));
        }
    }

    /// At the end of a turn: ends the stalls that are over, and submits the requests again that now fit into the write budget or their
    /// session's window. Returns whether there was any.
    pub(crate) fn release_in_turn(&mut self, machines: &mut Machines<'_, H>) -> bool {
        for (token, error) in machines.answers.late.drain(..) {
            self.stalled.answered(token, error.as_ref(), machines.host.now());
        }
        let mut any = false;
        while let budget = self.budget(machines)
            && let Some(request) = self.budget_queue.first_if_fits(|bytes| budget.fits(bytes))
        {
            self.submit(machines, request, Pass::AfterBudget);
            any = true;
        }
        if machines.answers.finished.is_empty() && !self.fairness.is_active() {
            return any;
        }
        let now = machines.host.now();
        machines.answers.finished.drain(..).for_each(|share| self.fairness.finished(share, now));
        while let Some((share, request)) = self.fairness.next(now) {
            let facts = self.facts(machines, &request, Pass::AfterWindow);
            self.submit_with_share(machines, request, &facts, share);
            any = true;
        }
        any
    }

    /// When the next one is released by time.
    pub(crate) fn next_release(&self, now: impl FnOnce() -> BootTime) -> Option<BootTime> {
        let paused = self.fairness.is_active().then(|| self.fairness.next_wake(now()));
        self.waiting.next_release().into_iter().chain(paused.flatten()).min()
    }

    /// Every `TICK_INTERVAL`: gives back the started writes of groups that are below their minimum or stalled, and refuses the requests
    /// that have waited too long.
    pub(crate) fn expire(&mut self, machines: &mut Machines<'_, H>) {
        let now = machines.host.now();
        self.fairness.tick(now);
        if !self.below_minimum_since.is_empty() {
            let is_refused =
                |pg| self.below_minimum_since.get(&pg).is_some_and(|at| stays_below_minimum(now.since(*at)));
            for token in machines.answers.writes_to(is_refused) {
                give_back(machines, token, Reason::BelowMinimum);
            }
        }
        self.find_full_journals(machines);
        let mut writes = Vec::new();
        // Without a lease no group could use the budget.
        if self.stalled.bounds.is_much(machines.answers.len(), machines.answers.bytes())
            && machines.run.lease.is_held(now)
        {
            // The clients of a group below its minimum are told that reason.
            writes
                .extend(machines.answers.new_writes().filter(|(_, pg, _)| !self.below_minimum_since.contains_key(pg)));
        }
        for token in self.stalled.look(&writes, now) {
            give_back(machines, token, Reason::StalledGroup);
        }
        while let Some(request) = self.budget_queue.first_if_expired(now) {
            refuse_for(machines, request, Reason::WriteBudget);
        }
        for request in self.waiting.expired(now) {
            refuse_for(machines, request, Reason::NewerMap);
        }
    }

    /// Refuses whatever waits, because the node stops.
    pub(crate) fn refuse_all(&mut self, machines: &mut Machines<'_, H>) {
        let queues = [self.waiting.all(), self.fairness.all(machines.host.now()), self.budget_queue.all()];
        for request in queues.into_iter().flatten() {
            refuse_for(machines, request, Reason::Stopping);
        }
        self.copies.refuse_queued(machines.counters);
    }

    /// What large writes of clients may take, so that they wait at their clients: refused ones would have come in vain. The rest is for small
    /// ones.
    pub(crate) const fn room_for_large_requests(&self) -> usize {
        self.limit_bytes / 4 * 3
    }

    /// Gathers the facts of a request, and carries out the verdict on them.
    fn submit(&mut self, machines: &mut Machines<'_, H>, request: Request<H::Replier>, pass: Pass) {
        let facts = self.facts(machines, &request, pass);
        self.apply_rules(machines, request, &facts, &mut None);
    }

    /// Carries out the verdict on a request that is past its window. One that reaches a machine takes the share and keeps it until it is
    /// answered. The share of any other request goes back to the window here.
    fn submit_with_share(
        &mut self,
        machines: &mut Machines<'_, H>,
        request: Request<H::Replier>,
        facts: &Facts,
        share: Share,
    ) {
        let mut share = Some(share);
        self.apply_rules(machines, request, facts, &mut share);
        machines.answers.finished.extend(share.filter(|_| !planted(Mutant::RefusalKeepsShare)));
    }

    fn apply_rules(
        &mut self,
        machines: &mut Machines<'_, H>,
        mut request: Request<H::Replier>,
        facts: &Facts,
        share: &mut Option<Share>,
    ) {
        let (verdict, bytes, is_arrival) = (decide(facts), facts.payload_bytes, facts.pass == Pass::Arrival);
        let (session, _) = request.body.asked_by();
        if let Some(pg) = request.write_to().filter(|_| is_arrival && verdict.takes_pacing_slot()) {
            machines.book_write(pg, session, bytes);
        }
        let queue = match verdict {
            Verdict::Start(Route::Local) => return self.give_to_machine(machines, request, share),
            Verdict::Start(Route::Forward) => return self.forwarding.start(machines, request),
            Verdict::Refuse(reason) => return refuse_for(machines, request, reason),
            Verdict::Wait(queue) => queue,
        };
        let now = machines.host.now();
        let (held, reason_if_full) = match queue {
            Queue::Map => {
                machines.counters.requests_waited_for_map += 1;
                let version = request.body.map_version();
                (self.waiting.for_map(version, now + MAP_WAIT_TIMEOUT, bytes, request), Reason::NewerMap)
            }
            Queue::Delay(delay) => {
                machines.counters.requests_slowed += u64::from(is_arrival);
                request.slowed.get_or_insert(now);
                (self.waiting.for_time(now + delay, bytes, request), Reason::FullJournal)
            }
            Queue::Budget => {
                // New writes wait for the end of a replay, so a replayed one goes first.
                let end = if facts.is_new_write { End::Back } else { End::Front };
                (self.budget_queue.for_turn(end, now + BUDGET_WAIT_TIMEOUT, bytes, request), Reason::WriteBudget)
            }
            Queue::Window(load) => {
                return match self.fairness.offer(session, load, bytes, request, now) {
                    Some((share, request)) => {
                        self.submit_with_share(machines, request, &Facts { pass: Pass::AfterWindow, ..*facts }, share);
                    }
                    None => machines.counters.requests_queued_for_fairness += 1,
                };
            }
        };
        if let Err(Full(request)) = held {
            refuse_for(machines, request, reason_if_full);
        }
    }

    fn give_to_machine(
        &mut self,
        machines: &mut Machines<'_, H>,
        request: Request<H::Replier>,
        share: &mut Option<Share>,
    ) {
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
        let pending =
            Pending::new(answer, kind, received).bringing(bytes, span).counted_as(share.take()).writing_to(written);
        let token = machines.answers.expect(pending, machines.counters);
        machines.request(pg, token, request.on(lineage));
        if written.is_some() && self.stalled.contains(pg) && machines.answers.awaits(token) {
            self.stalled.probe_with((token, pg, bytes), machines.host.now());
            give_back(machines, token, Reason::StalledGroup);
        }
    }
}

/// Answers a request that no machine has seen.
pub(crate) fn refuse<H: Host>(machines: &mut Machines<'_, H>, request: Request<H::Replier>, error: DataError) {
    machines.counters.requests_refused += 1;
    request.answer.send(Err(error));
}

fn refuse_for<H: Host>(machines: &mut Machines<'_, H>, request: Request<H::Replier>, reason: Reason) {
    match reason {
        Reason::ForeignSession => machines.counters.requests_of_other_sessions += 1,
        Reason::WriteBudget | Reason::ForwardingFull => machines.counters.requests_without_room += 1,
        _ => {}
    }
    refuse(machines, request, reason.error(machines.map.version()));
}

/// Refuses a write that its primary has. If it has a place in the log it keeps it, and its client is answered from there when it asks
/// again (design 5.8).
fn give_back<H: Host>(machines: &mut Machines<'_, H>, token: RequestToken, reason: Reason) {
    machines.answers.reply(token, Err(reason.error(machines.map.version())), machines.counters);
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
