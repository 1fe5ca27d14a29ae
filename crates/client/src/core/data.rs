//! The state machine of data operations: admits, numbers, routes, sends again, gives up, answers.
//!
//! Guarantees:
//! - A change keeps its operation number from its first sending to its answer (design 5.8), and a group's low-water
//!   mark never passes a change of that group that may still be sent.
//! - An operation is answered once. A caller that was told "timed out" does not end the operation: it goes on until the
//!   placement group has answered, and `Settle` waits for it (design 4.5). Until then no later change of the same object
//!   is sent to that group: the earlier one would undo it (decision 0028).
//! - Bounded: operations and bytes in flight, numbers beyond the mark.
//! - After a fence everything fails for good (design 4.4).
//!
//! Must not know: connections, timers. `WakeAt` asks to be stepped at a time.

mod crash;
mod feedback;
mod flush;
mod local;
mod recovery;

pub use self::crash::CoreProgress;
pub use self::local::LocalRead;

use self::local::{Local, REPORT_LOCAL_READS};
use self::recovery::{LOOK_AT_KEPT, is_own};
use super::detours::Detours;
use super::fallback::Fallback;
use super::keeping::Keeping;
use super::mutants::{Mutant, planted};
use super::numbers::OperationWindow;
use super::operation::{AttemptId, FileKey, Operation, Outcome, Ticket};
use super::retry::{Verdict, judge, pause_of, timed_out};
use super::route::{RouteTable, Target};
use super::scheduler::Scheduler;
use super::shards::{NodeShards, ShardTable};
use super::tail::Tail;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;
use weft_proto::data::{DataReply, DataRequest, Feedback};
use weft_types::fair_queue::Load;
use weft_types::{
    BootTime, DataError, ErrorKind, LogPosition, LossGeneration, MapVersion, NodeId, OperationId, Origin, PgId,
    SessionId,
};

#[derive(Clone, Copy, Debug)]
pub struct DataCoreConfig {
    pub session: SessionId,
    /// How long a caller waits at most; `None` is for ever.
    pub fail_after: Option<Duration>,
    /// Data of operations that are not answered; more wait.
    pub bytes_in_flight: usize,
    /// For all requests and their data.
    pub budget_bytes: usize,
    /// Whether files are held to windows for each other's sake (decision 0057). Always, but in tests that need deep queues.
    pub is_fair: bool,
}

/// What a core leaves to the next one of its session.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct CoreLeft {
    next_number: OperationId,
    /// The last loss of each group that took something from the session: files may still have to be told.
    losses: Vec<(PgId, LossGeneration)>,
}

#[derive(Debug)]
pub enum Event {
    /// A new operation. Tickets rise.
    Submit {
        ticket: Ticket,
        file: FileKey,
        operation: Operation,
    },
    Answer {
        attempt: AttemptId,
        result: Result<DataReply, DataError>,
        payload: Bytes,
    },
    /// No answer will come: the connection is lost, or the deadline is over. The operation may have been done.
    Unreachable {
        attempt: AttemptId,
    },
    /// A map, of any version.
    Map(RouteTable),
    /// What a node said of its shards.
    Shards(NodeShards),
    /// Which node runs on this machine.
    LocalNode(Option<NodeId>),
    /// The hard disks of a volume that is to be read from SSDs.
    SlowDisks(Vec<weft_types::DiskId>),
    /// The answer to `ReadLocal`. `None`: a file could not be opened or read.
    LocalRead {
        ticket: Ticket,
        bytes: Option<Bytes>,
    },
    /// The same, with the result of [`LocalRead::hashes_of`] from the thread that has read the bytes.
    HashedLocalRead {
        ticket: Ticket,
        bytes: Bytes,
        hashes: Vec<weft_types::BlockHash>,
    },
    /// The metadata group struck the session off.
    Fenced,
    /// The core was made by `after_crash`: its first map may have losses that the crashed one did not see.
    Recovered,
    /// Time has passed.
    Wake,
}

#[derive(Debug)]
pub enum Action {
    Send {
        attempt: AttemptId,
        node: NodeId,
        address: SocketAddr,
        request: DataRequest,
        payload: Bytes,
    },
    Done {
        ticket: Ticket,
        result: Result<Outcome, ErrorKind>,
    },
    /// Needs no answer, and may be lost.
    Tell {
        node: NodeId,
        address: SocketAddr,
        feedback: Feedback,
    },
    /// `LocalRead` follows, unless the disk hangs.
    ReadLocal(LocalRead),
    /// A read goes to the primary. For the statistics.
    FellBack(Fallback),
    /// The files of this read are to be opened again before the next one.
    CloseLocal(LocalRead),
    /// The map is probably older than what some node routes by.
    FetchMap {
        have: MapVersion,
    },
    /// Step with `Wake` at this time; replaces an earlier wish.
    WakeAt(BootTime),
    /// The session is fenced; comes once.
    SessionFenced,
}

#[derive(Debug)]
enum State {
    /// Not admitted yet: the limits are reached.
    Queued,
    /// Admitted; its group's window of numbers is full, or a change that would undo it may still land.
    Held,
    Waiting,
    Sent(Target),
    Local(Box<local::Attempt>),
    /// Parts on their way and parts waiting.
    Flushing(FlushState),
    /// Changes that have to be answered first.
    Settling(BTreeSet<Ticket>),
}

#[derive(Debug)]
struct FlushState {
    unsent: BTreeSet<PgId>,
    sent: BTreeMap<u32, SentFlush>,
    done: BTreeMap<PgId, LossGeneration>,
}

#[derive(Debug)]
struct SentFlush {
    target: Target,
    via: Option<NodeId>,
    pgs: Vec<PgId>,
    /// The last changes that were answered before: all up to them will be durable.
    through: BTreeMap<PgId, LogPosition>,
}

#[derive(Debug)]
struct Pending {
    file: FileKey,
    operation: Operation,
    /// Group it goes to; flushes and settling have none of their own.
    pg: Option<PgId>,
    number: Option<OperationId>,
    attempts: u32,
    /// The relay of the latest attempt, unless that is a flush.
    via: Option<NodeId>,
    failures: u32,
    state: State,
    submitted: BootTime,
    /// When the scheduler let it go.
    started: BootTime,
    wake: Option<BootTime>,
    /// The caller was told that it timed out.
    told: bool,
}

#[derive(Debug)]
pub struct DataCore {
    config: DataCoreConfig,
    routes: RouteTable,
    shards: ShardTable,
    detours: Detours,
    /// Shared with the session's files, which give it the requests that operations belong to.
    scheduler: Rc<RefCell<Scheduler>>,
    tail: Tail,
    /// The window that was last sent to the nodes.
    told_window: Option<(Load, BootTime)>,
    local: Local,
    fenced: bool,
    next_number: OperationId,
    windows: BTreeMap<PgId, OperationWindow>,
    pending: BTreeMap<Ticket, Pending>,
    held: BTreeMap<PgId, VecDeque<Ticket>>,
    settling: BTreeSet<Ticket>,
    /// Changes whose callers were told that they timed out.
    late: BTreeSet<Ticket>,
    wakes: BTreeSet<(BootTime, Ticket)>,
    asked_wake: Option<BootTime>,
    /// What was answered and may still be lost.
    keeping: Keeping,
    next_own: u64,
    /// The flush under way that makes room for more of it.
    releasing: Option<Ticket>,
    /// Whether a time is set to look for what was kept for long.
    looks: bool,
}

impl DataCore {
    #[must_use]
    pub fn new(config: DataCoreConfig, routes: RouteTable) -> Self {
        let keeping = Keeping::new(&routes);
        Self {
            local: Local::new(&routes, config.bytes_in_flight),
            config,
            routes,
            shards: ShardTable::default(),
            detours: Detours::default(),
            scheduler: Rc::new(RefCell::new(Scheduler::new(&config))),
            tail: Tail::default(),
            told_window: None,
            fenced: false,
            next_number: OperationId(1),
            windows: BTreeMap::new(),
            pending: BTreeMap::new(),
            held: BTreeMap::new(),
            settling: BTreeSet::new(),
            late: BTreeSet::new(),
            wakes: BTreeSet::new(),
            asked_wake: None,
            keeping,
            next_own: 0,
            releasing: None,
            looks: false,
        }
    }

    #[must_use]
    pub fn routes(&self) -> &RouteTable {
        &self.routes
    }

    #[must_use]
    pub const fn scheduler(&self) -> &Rc<RefCell<Scheduler>> {
        &self.scheduler
    }

    #[must_use]
    pub fn session(&self) -> SessionId {
        self.config.session
    }

    #[must_use]
    pub fn is_fenced(&self) -> bool {
        self.fenced
    }

    /// Goes on where another core of the same session has ended.
    #[must_use]
    pub fn after(mut self, left: &CoreLeft) -> Self {
        if !planted(Mutant::CountAnew) {
            self.next_number = left.next_number;
        }
        for (pg, lost) in &left.losses {
            self.keeping.group(*pg).lost = *lost;
        }
        self
    }

    /// What another core needs to go on with the session. `None` while something is under way, or could still be lost.
    #[must_use]
    pub fn left(&self) -> Option<CoreLeft> {
        let rests = self.pending.is_empty() && self.keeping.is_empty();
        let losses = self.keeping.losses().collect();
        rests.then_some(CoreLeft { next_number: self.next_number, losses })
    }

    /// Operations that are not answered yet.
    #[must_use]
    pub fn unanswered(&self) -> usize {
        self.pending.len()
    }

    /// When the oldest operation that is not answered was submitted.
    #[must_use]
    pub fn oldest_submitted(&self) -> Option<BootTime> {
        self.pending.first_key_value().map(|(_, pending)| pending.submitted)
    }

    pub fn step(&mut self, now: BootTime, event: Event, actions: &mut Vec<Action>) {
        match event {
            Event::Submit { ticket, file, operation } => self.submit(now, ticket, file, operation, actions),
            Event::Answer { attempt, result, payload } => self.answer(now, attempt, result, payload, actions),
            Event::Unreachable { attempt } => {
                self.avoid_path(now, attempt);
                self.failed_attempt(now, attempt, Verdict::RetryWithNewMap, actions);
            }
            Event::Shards(shards) => {
                if self.detours.reached(shards.node, shards.incarnation, now) {
                    self.shards.learn(shards);
                }
            }
            Event::LocalNode(node) => {
                self.local.disks.node = node;
                self.local.disks.follow(&self.routes);
            }
            Event::SlowDisks(disks) => {
                self.local.disks.slow = disks.into_iter().collect();
                self.local.disks.follow(&self.routes);
            }
            Event::LocalRead { ticket, bytes } => self.local_read_ended(now, ticket, bytes, None, actions),
            Event::HashedLocalRead { ticket, bytes, hashes } => {
                self.local_read_ended(now, ticket, Some(bytes), Some(hashes), actions);
            }
            Event::Map(routes) => self.new_map(now, routes, actions),
            Event::Fenced => self.fence(now, actions),
            Event::Recovered => {
                self.look_at_losses(now, actions);
                self.look_at_kept_bytes(now, actions);
            }
            Event::Wake => self.wake(now, actions),
        }
        loop {
            let Some(ticket) = self.scheduler.borrow_mut().next_to_start(now, self.keeping.bytes()) else { break };
            self.admit(now, ticket, actions);
        }
        self.tell_window(now, actions);
        self.ask_wake(now, actions);
    }

    /// One target on each node for which a shard is not known.
    #[must_use]
    pub fn targets_without_shard(&self) -> Vec<Target> {
        let unknown =
            self.routes.pgs().filter_map(|pg| self.routes.target(pg)).filter(|target| !self.shards.knows(target));
        unknown.map(|target| (target.node, target)).collect::<BTreeMap<_, _>>().into_values().collect()
    }

    /// The live nodes that this mount reaches only through another one.
    #[must_use]
    pub fn unreached_nodes(&self) -> Vec<NodeId> {
        self.detours.unreached(self.routes.map())
    }

    fn avoid_path(&mut self, now: BootTime, attempt: AttemptId) {
        let Some(pending) = self.pending.get(&attempt.ticket) else { return };
        let (target, via) = match &pending.state {
            State::Sent(target) if pending.attempts == attempt.count => (*target, pending.via),
            State::Sent(target) => return self.shards.forget(target),
            State::Flushing(flush) => match flush.sent.get(&attempt.count) {
                Some(sent) => (sent.target, sent.via),
                None => return,
            },
            _ => return,
        };
        // A connection that has just ended is made again at once, and a node forwards between its own ports.
        if pending.failures > 0 && self.shards.address(&target) == target.address && !planted(Mutant::NeverRelay) {
            self.detours.failed(&target, via, self.routes.map(), now);
            // Whoever looks for its shards then finds out when the direct path works again.
            self.shards.forget_node(target.node);
        }
        self.shards.forget(&target);
    }

    fn submit(
        &mut self,
        now: BootTime,
        ticket: Ticket,
        file: FileKey,
        operation: Operation,
        actions: &mut Vec<Action>,
    ) {
        if self.fenced {
            actions.push(Action::Done { ticket, result: Err(ErrorKind::Fenced) });
            return;
        }
        if let Some((chunk, blocks)) = operation.changed_blocks() {
            self.local.tables.change_begins(chunk, blocks);
        }
        let (pg, state) = self.classify(file, &operation);
        let wake = self.config.fail_after.map(|after| now + after);
        let settling = matches!(state, State::Settling(_));
        let starts = !settling && self.scheduler.borrow_mut().offer(now, ticket, file, pg, &operation);
        let pending = Pending {
            file,
            operation,
            pg,
            number: None,
            attempts: 0,
            via: None,
            failures: 0,
            state,
            submitted: now,
            started: now,
            wake,
            told: false,
        };
        if let Some(at) = wake {
            self.wakes.insert((at, ticket));
        }
        self.pending.insert(ticket, pending);
        if settling {
            self.settling.insert(ticket);
            self.settle_if_done(ticket, actions);
        } else if starts {
            self.admit(now, ticket, actions);
        }
    }

    fn classify(&self, file: FileKey, operation: &Operation) -> (Option<PgId>, State) {
        match operation {
            Operation::Write { chunk, .. }
            | Operation::Read { chunk, .. }
            | Operation::Discard { chunk, .. }
            | Operation::Fill { chunk, .. }
            | Operation::Copy { chunk, .. }
            | Operation::Presence { chunk } => (Some(self.routes.pg_of(*chunk)), State::Queued),
            Operation::Layered { operation, .. } => self.classify(file, operation),
            Operation::Survey { pg, .. }
            | Operation::Allocation { pg, .. }
            | Operation::ListChunks { pg, .. }
            | Operation::Truncate { pg, .. }
            | Operation::ObjectExtent { pg, .. } => (Some(*pg), State::Queued),
            // Of this core's own, which never come this way.
            Operation::Again { .. } | Operation::SentAll { .. } | Operation::Table { .. } => (None, State::Queued),
            Operation::Flush { .. } | Operation::FlushOwn => (None, State::Queued),
            Operation::Settle => {
                let earlier = self
                    .pending
                    .iter()
                    .filter(|(_, p)| p.file == file && p.operation.is_change())
                    .map(|(ticket, _)| *ticket)
                    .collect();
                (None, State::Settling(earlier))
            }
            Operation::SettleOlder { object, generation } => {
                let older = |p: &Pending| {
                    let changes = p.operation.changes().filter(|_| !planted(Mutant::SettleNothing));
                    changes.is_some_and(|(of, under)| {
                        of != *object || under < *generation || planted(Mutant::SettleEveryGeneration)
                    })
                };
                let earlier =
                    self.pending.iter().filter(|(_, p)| p.file == file && older(p)).map(|(t, _)| *t).collect();
                (None, State::Settling(earlier))
            }
        }
    }

    fn admit(&mut self, now: BootTime, ticket: Ticket, actions: &mut Vec<Action>) {
        let Some(pending) = self.pending.get_mut(&ticket) else { return };
        pending.started = now;
        let mut done = BTreeMap::new();
        if matches!(pending.operation, Operation::FlushOwn) {
            done = self.keeping.safe_for(pending.file);
            pending.operation = Operation::Flush { pgs: self.routes.pgs().collect() };
        }
        if let Operation::Flush { pgs } = &pending.operation {
            let unsent = pgs.iter().copied().filter(|pg| !done.contains_key(pg)).collect();
            pending.state = State::Flushing(FlushState { unsent, done, sent: BTreeMap::new() });
            return self.send_flush(now, ticket, actions);
        }
        let pg = pending.pg;
        match pg {
            Some(pg) if self.must_wait(pg, ticket) => {
                if let Some(pending) = self.pending.get_mut(&ticket) {
                    pending.state = State::Held;
                }
                self.held.entry(pg).or_default().push_back(ticket);
            }
            _ => self.begin(now, ticket, actions),
        }
    }

    /// Whether a change may not be sent to its group yet.
    fn must_wait(&self, pg: PgId, ticket: Ticket) -> bool {
        let Some(pending) = self.pending.get(&ticket).filter(|p| p.operation.is_change()) else { return false };
        // Under another generation it is refused, or cut off.
        let undoes = |late: &Pending| late.pg == Some(pg) && late.operation.changes() == pending.operation.changes();
        self.windows.get(&pg).is_some_and(OperationWindow::is_full)
            || (self.late.iter().filter_map(|late| self.pending.get(late)).any(undoes)
                && !planted(Mutant::OvertakeLate))
    }

    /// Gives a change its number and sends the operation for the first time.
    fn begin(&mut self, now: BootTime, ticket: Ticket, actions: &mut Vec<Action>) {
        let Some(pending) = self.pending.get_mut(&ticket) else { return };
        if let Some(pg) = pending.pg
            && pending.operation.is_change()
        {
            let number = self.next_number;
            self.next_number = number.next();
            self.windows.entry(pg).or_default().begin(number);
            pending.number = Some(number);
        }
        self.read_locally_or_send(now, ticket, actions);
    }

    fn send(&mut self, now: BootTime, ticket: Ticket, actions: &mut Vec<Action>) {
        let Some(pg) = self.pending.get(&ticket).and_then(|pending| pending.pg) else { return };
        let held = self.is_recovering(pg) && !is_own(ticket);
        let Some(pending) = self.pending.get_mut(&ticket) else { return };
        if held {
            // Until the group has taken back what it lost.
            pending.state = State::Waiting;
            let deadline = self.deadline(ticket);
            self.arm(ticket, deadline);
            return;
        }
        let Some(target) = self.routes.target(pg) else {
            pending.failures = pending.failures.saturating_add(1);
            actions.push(Action::FetchMap { have: self.routes.version() });
            self.wait(now, ticket);
            return;
        };
        let origin = pending.number.map(|operation| Origin {
            session: self.config.session,
            operation,
            low_water: self.windows.get(&pg).map_or(operation, |w| w.low_water(self.next_number)),
        });
        let Some((request, payload)) =
            pending.operation.request(pg, self.routes.version(), self.config.session, origin)
        else {
            return;
        };
        pending.attempts += 1;
        pending.state = State::Sent(target);
        let attempt = AttemptId { ticket, count: pending.attempts };
        let relay = self.detours.relay(&target, self.routes.map());
        pending.via = relay.map(|(via, _)| via);
        actions.push(send_to(relay, (target.node, self.shards.address(&target)), attempt, request, payload));
        let deadline = self.deadline(ticket);
        self.arm(ticket, deadline);
    }

    /// When the caller has to be told that it timed out.
    fn deadline(&self, ticket: Ticket) -> Option<BootTime> {
        let pending = self.pending.get(&ticket).filter(|p| !p.told)?;
        self.config.fail_after.map(|after| pending.submitted + after)
    }

    fn arm(&mut self, ticket: Ticket, at: Option<BootTime>) {
        let Some(pending) = self.pending.get_mut(&ticket) else { return };
        if pending.wake == at {
            return;
        }
        if let Some(old) = std::mem::replace(&mut pending.wake, at) {
            self.wakes.remove(&(old, ticket));
        }
        if let Some(at) = at {
            self.wakes.insert((at, ticket));
        }
    }

    /// Until the map changes or the pause is over.
    fn wait(&mut self, now: BootTime, ticket: Ticket) {
        let Some(pending) = self.pending.get_mut(&ticket) else { return };
        if !matches!(pending.state, State::Flushing(_)) {
            pending.state = State::Waiting;
        }
        let at = now + pause_of(&pending.operation, pending.failures, self.scheduler.borrow().is_overdue(ticket));
        let at = self.deadline(ticket).map_or(at, |deadline| at.min(deadline));
        self.arm(ticket, Some(at));
    }

    fn answer(
        &mut self,
        now: BootTime,
        attempt: AttemptId,
        result: Result<DataReply, DataError>,
        payload: Bytes,
        actions: &mut Vec<Action>,
    ) {
        match result {
            Ok(DataReply::Flushed(groups)) => self.flush_answer(now, attempt, groups, actions),
            Ok(reply) => {
                // Also the answer to an attempt that was given up counts: what was acknowledged is acknowledged.
                let Some(pending) = self.pending.get(&attempt.ticket) else { return };
                if let (DataReply::Placed(standing), Some(pg), false) = (&reply, pending.pg, is_own(attempt.ticket)) {
                    let group = self.keeping.find(pg);
                    if group.is_some_and(|group| group.run.is_some() || standing.generation < group.seen) {
                        // It was done before a loss, of which the group may know nothing any more.
                        return self.failed_attempt(now, attempt, Verdict::RetryWithNewMap, actions);
                    }
                    if group.is_some_and(|group| standing.generation > group.seen) {
                        actions.push(Action::FetchMap { have: self.routes.version() });
                    }
                    self.keeping.keep(now, pg, *standing, pending.file, &pending.operation);
                    self.look_at_kept_bytes(now, actions);
                }
                let Some(pending) = self.pending.get(&attempt.ticket) else { return };
                let result = outcome_of(&pending.operation, reply, payload);
                self.finish(now, attempt.ticket, result, actions);
            }
            Err(error) => self.failed_attempt(now, attempt, judge(&error), actions),
        }
    }

    fn failed_attempt(&mut self, now: BootTime, attempt: AttemptId, verdict: Verdict, actions: &mut Vec<Action>) {
        let Some(pending) = self.pending.get_mut(&attempt.ticket) else { return };
        let current = match &mut pending.state {
            State::Sent(_) => pending.attempts == attempt.count,
            State::Flushing(flush) => match flush.sent.remove(&attempt.count) {
                Some(sent) => {
                    flush.unsent.extend(sent.pgs);
                    true
                }
                None => false,
            },
            _ => false,
        };
        match verdict {
            Verdict::Fenced => self.fence(now, actions),
            // The error of an attempt that was given up says nothing about the one under way.
            _ if !current => {}
            Verdict::Fail(error) => self.finish(now, attempt.ticket, Err(error), actions),
            // Nothing waits for a table, and a later read asks again.
            _ if matches!(pending.operation.bare(), Operation::Table { .. }) => {
                self.finish(now, attempt.ticket, Err(ErrorKind::WouldBlock), actions);
            }
            Verdict::Retry | Verdict::RetryWithNewMap => {
                pending.failures = pending.failures.saturating_add(1);
                if verdict == Verdict::RetryWithNewMap {
                    actions.push(Action::FetchMap { have: self.routes.version() });
                }
                self.wait(now, attempt.ticket);
            }
        }
    }

    fn finish(&mut self, now: BootTime, ticket: Ticket, result: Result<Outcome, ErrorKind>, actions: &mut Vec<Action>) {
        let Some(pending) = self.remove(ticket) else { return };
        self.report_end(now, ticket, &pending, actions);
        self.local.finished(now, ticket, &pending, &result);
        if let Some(pg) = pending.pg
            && let (Some(window), Some(number)) = (self.windows.get_mut(&pg), pending.number)
        {
            window.answered(number);
        }
        if is_own(ticket) {
            self.own_done(now, ticket, pending.pg, &result, actions);
        } else if !pending.told {
            actions.push(Action::Done { ticket, result });
        }
        if let Some(pg) = pending.pg {
            self.begin_held(now, pg, actions);
        }
        self.settle_after(ticket, actions);
    }

    fn remove(&mut self, ticket: Ticket) -> Option<Pending> {
        let pending = self.pending.remove(&ticket)?;
        self.late.remove(&ticket);
        if let Some(at) = pending.wake {
            self.wakes.remove(&(at, ticket));
        }
        Some(pending)
    }

    fn begin_held(&mut self, now: BootTime, pg: PgId, actions: &mut Vec<Action>) {
        while let Some(ticket) = self.held.get(&pg).and_then(VecDeque::front).copied() {
            if self.must_wait(pg, ticket) {
                break;
            }
            self.held.get_mut(&pg).and_then(VecDeque::pop_front);
            // It may have been dropped when its caller gave up.
            if matches!(self.pending.get(&ticket).map(|p| &p.state), Some(State::Held)) {
                self.begin(now, ticket, actions);
            }
        }
    }

    fn settle_after(&mut self, ticket: Ticket, actions: &mut Vec<Action>) {
        if self.settling.is_empty() {
            return;
        }
        for waiting in self.settling.iter().copied().collect::<Vec<_>>() {
            if let Some(Pending { state: State::Settling(earlier), .. }) = self.pending.get_mut(&waiting) {
                earlier.remove(&ticket);
            }
            self.settle_if_done(waiting, actions);
        }
    }

    fn settle_if_done(&mut self, ticket: Ticket, actions: &mut Vec<Action>) {
        if let Some(Pending { state: State::Settling(earlier), .. }) = self.pending.get(&ticket)
            && earlier.is_empty()
        {
            self.settling.remove(&ticket);
            if let Some(pending) = self.remove(ticket)
                && !pending.told
            {
                actions.push(Action::Done { ticket, result: Ok(Outcome::Done) });
            }
        }
    }

    fn new_map(&mut self, now: BootTime, routes: RouteTable, actions: &mut Vec<Action>) {
        if routes.version() <= self.routes.version() || self.fenced {
            return;
        }
        self.routes = routes;
        self.local.disks.follow(&self.routes);
        if !self.routes.is_live(self.config.session) {
            self.fence(now, actions);
            return;
        }
        self.look_at_losses(now, actions);
        // All waiters go at once, and so does what is on its way to a primary that is one no more.
        for ticket in self.pending.keys().copied().collect::<Vec<_>>() {
            self.reroute(now, ticket, actions);
        }
    }

    fn reroute(&mut self, now: BootTime, ticket: Ticket, actions: &mut Vec<Action>) {
        let Some(pending) = self.pending.get_mut(&ticket) else { return };
        match &mut pending.state {
            State::Waiting => self.send(now, ticket, actions),
            State::Sent(target) => {
                let moved = pending.pg.and_then(|pg| self.routes.target(pg)).is_some_and(|new| new != *target);
                if moved {
                    self.send(now, ticket, actions);
                }
            }
            State::Flushing(flush) => {
                let routes = &self.routes;
                let moved: Vec<u32> = flush
                    .sent
                    .iter()
                    .filter(|(_, SentFlush { target: sent_to, pgs, .. })| {
                        pgs.iter().any(|pg| {
                            routes
                                .target(*pg)
                                .is_some_and(|new| (new.node, new.incarnation) != (sent_to.node, sent_to.incarnation))
                        })
                    })
                    .map(|(count, _)| *count)
                    .collect();
                for count in moved {
                    if let Some(sent) = flush.sent.remove(&count) {
                        let done = &flush.done;
                        flush.unsent.extend(sent.pgs.into_iter().filter(|pg| !done.contains_key(pg)));
                    }
                }
                if !flush.unsent.is_empty() {
                    self.send_flush(now, ticket, actions);
                }
            }
            State::Queued | State::Held | State::Local(_) | State::Settling(_) => {}
        }
    }

    fn fence(&mut self, now: BootTime, actions: &mut Vec<Action>) {
        if std::mem::replace(&mut self.fenced, true) {
            return;
        }
        actions.push(Action::SessionFenced);
        for (ticket, pending) in std::mem::take(&mut self.pending) {
            self.scheduler.borrow_mut().finished(now, ticket, None);
            if !pending.told {
                actions.push(Action::Done { ticket, result: Err(ErrorKind::Fenced) });
            }
        }
        self.windows.clear();
        self.held.clear();
        self.settling.clear();
        self.late.clear();
        self.wakes.clear();
        self.keeping.clear();
        self.releasing = None;
    }

    fn wake(&mut self, now: BootTime, actions: &mut Vec<Action>) {
        self.asked_wake = None;
        while let Some((at, ticket)) = self.wakes.first().copied() {
            if at > now {
                break;
            }
            self.wakes.remove(&(at, ticket));
            if ticket == LOOK_AT_KEPT {
                self.look_at_old(now, actions);
                continue;
            }
            if ticket == REPORT_LOCAL_READS {
                self.report_local_reads(actions);
                continue;
            }
            let Some(pending) = self.pending.get_mut(&ticket) else { continue };
            pending.wake = None;
            let waited = now.since(pending.submitted);
            if self.config.fail_after.is_some_and(|after| waited >= after) && !pending.told {
                self.tell_timed_out(now, ticket, waited, actions);
            }
            match self.pending.get(&ticket).map(|p| &p.state) {
                Some(State::Waiting) => self.send(now, ticket, actions),
                Some(State::Local(_)) => self.local_read_is_late(now, ticket, actions),
                Some(State::Flushing(flush)) if !flush.unsent.is_empty() => self.send_flush(now, ticket, actions),
                _ => {}
            }
            if self.pending.get(&ticket).is_some_and(|p| p.wake.is_none()) {
                let deadline = self.deadline(ticket);
                self.arm(ticket, deadline);
            }
        }
    }

    /// The caller hears of the failure. What was never sent, or changes nothing, is dropped; a change that was sent
    /// may still land, so it stays until it is answered (design 4.5).
    fn tell_timed_out(&mut self, now: BootTime, ticket: Ticket, waited: Duration, actions: &mut Vec<Action>) {
        let Some(pending) = self.pending.get_mut(&ticket) else { return };
        let error = timed_out(waited, "storage did not answer");
        if pending.attempts > 0 && pending.operation.is_change() {
            pending.told = true;
            self.late.insert(ticket);
            actions.push(Action::Done { ticket, result: Err(error) });
        } else if self.settling.remove(&ticket) {
            self.remove(ticket);
            actions.push(Action::Done { ticket, result: Err(error) });
        } else {
            self.finish(now, ticket, Err(error), actions);
        }
    }

    fn ask_wake(&mut self, now: BootTime, actions: &mut Vec<Action>) {
        let Some(at) =
            self.wakes.first().map(|(at, _)| *at).into_iter().chain(self.scheduler.borrow().next_wake(now)).min()
        else {
            return;
        };
        if self.asked_wake.is_none_or(|asked| at < asked) {
            self.asked_wake = Some(at);
            actions.push(Action::WakeAt(at));
        }
    }
}

fn send_to(
    relay: Option<(NodeId, SocketAddr)>,
    primary: (NodeId, SocketAddr),
    attempt: AttemptId,
    request: DataRequest,
    payload: Bytes,
) -> Action {
    let (node, address) = relay.unwrap_or(primary);
    let request = if relay.is_some() { DataRequest::Relay(Box::new(request)) } else { request };
    Action::Send { attempt, node, address, request, payload }
}

/// A reply of another kind than was asked for is an error, never a success.
fn outcome_of(operation: &Operation, reply: DataReply, payload: Bytes) -> Result<Outcome, ErrorKind> {
    match (operation.bare(), reply) {
        (Operation::Survey { .. }, DataReply::Surveyed(page)) => Ok(Outcome::Surveyed(page)),
        (Operation::Copy { .. }, DataReply::Written)
        | (
            Operation::Truncate { .. } | Operation::Again { .. } | Operation::SentAll { .. },
            DataReply::Done | DataReply::Written,
        )
        | (
            Operation::Write { .. }
            | Operation::Copy { .. }
            | Operation::Discard { .. }
            | Operation::Fill { .. }
            | Operation::Again { .. },
            DataReply::Placed(_),
        ) => Ok(Outcome::Done),
        (Operation::Read { length_bytes, .. }, DataReply::Read) if payload.len() == *length_bytes as usize => {
            Ok(Outcome::Read(payload))
        }
        (Operation::ObjectExtent { .. }, DataReply::ObjectExtent { end_bytes, allocated_bytes }) => {
            Ok(Outcome::Extent { end_bytes, allocated_bytes })
        }
        (Operation::Allocation { .. }, DataReply::Allocation(page)) => Ok(Outcome::Allocation(page)),
        (Operation::ListChunks { .. }, DataReply::Chunks(list)) => Ok(Outcome::Chunks(list)),
        (Operation::Table { .. }, DataReply::Read) => Ok(Outcome::Read(payload)),
        (Operation::Presence { .. }, DataReply::Presence(runs)) => Ok(Outcome::Presence(runs)),
        (_, reply) => Err(ErrorKind::Io(format!("a node answered with {reply:?}, which was not asked for"))),
    }
}
