//! The session that a client's tasks use: futures on simulated time, and what they ask of the world.
//!
//! Responsible for: running a session's tasks, carrying their requests out, and the effects that the client's production files need
//! (`weft_client::session`). Modelled: the few lines of the shell that ask the metadata group again, under the same number; not its
//! permits for requests in flight, a client has few here. Guarantees: tasks end with their session, and do nothing while
//! their client is paused. Must not know: what the tasks do.

use super::client;
use super::operations::{Op, Running};
use super::session_observer::Witness;
use super::shared_flushes::judged_as;
use crate::cluster::host::NodeClock;
use crate::failure::Oracle;
use crate::oracles::ledger::Ledger;
use crate::oracles::lock_table;
use crate::tasks::Tasks;
use crate::world::{MS, World};
use std::cell::{Cell, RefCell};
use std::future::Future;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use weft_client::core::retry::pause;
use weft_client::core::{
    DataCore, Event, FileKey, LossWatch, NameCache, Operation, Outcome, RequestNumbers, Scheduler, SessionClock,
    SessionState, Ticket, namespace_reply,
};
use weft_client::files::FileTable;
use weft_client::session::Session;
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::names::LeasedRequest;
use weft_proto::namespace::{Mutation, NamespaceReply, Notice, Query};
use weft_types::limits::SESSION_TTL;
use weft_types::map::VolumeRecord;
use weft_types::{BootTime, ErrorKind, InodeNumber, LossGeneration, RequestNumber, SessionId, Timestamp, VolumeId};

/// A client that gives operations up soon waits so long for the metadata group.
const METADATA_PATIENCE: Duration = Duration::from_secs(60);
/// Deadline of one attempt at one node, as in the shell.
const ATTEMPT_NS: u64 = 1_500 * MS;

/// A session of a client, in one life of its process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Who {
    pub index: usize,
    pub life: u64,
    pub id: SessionId,
}

/// What a task asks of the world.
enum Wish {
    Control {
        request: ControlRequest,
        deadline_ns: u64,
        answer: oneshot::Sender<Option<ControlReply>>,
    },
    Data {
        op: Op,
        file: FileKey,
        operation: Operation,
        answer: oneshot::Sender<Answer>,
    },
    Struck,
    /// The process ends here.
    Die,
    Say(String),
}

pub type Answer = Result<Outcome, ErrorKind>;

/// The client's production files on this session.
pub type Files = FileTable<SimSession>;

pub struct SimSession {
    this: Weak<Self>,
    pub who: Who,
    pub volume: VolumeId,
    record: VolumeRecord,
    losses: Arc<Vec<LossGeneration>>,
    fail_after: Option<Duration>,
    pub witness: Witness,
    pub ledger: Ledger,
    clock: NodeClock,
    lease: Cell<SessionClock>,
    numbers: RefCell<RequestNumbers>,
    pub names: RefCell<NameCache>,
    scheduler: Rc<RefCell<Scheduler>>,
    pub(super) reads_locally: Cell<bool>,
    tasks: Tasks,
    wishes: RefCell<Vec<Wish>>,
    /// The leader was found to be elsewhere.
    moved: Notify,
    struck: Cell<bool>,
    /// Tasks that have begun something and not ended it.
    busy: Cell<usize>,
    armed: Cell<Option<u64>>,
}

impl SimSession {
    /// `asked`: when the session was asked for. `None`: its volume is not there.
    pub fn new(
        who: Who,
        asked: BootTime,
        core: &DataCore,
        fail_after: Option<Duration>,
        ledger: Ledger,
        clock: NodeClock,
    ) -> Option<Rc<Self>> {
        let routes = core.routes();
        let record = routes.volume().cloned()?;
        let lease = SessionClock::new(SESSION_TTL, asked);
        Some(Rc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            who,
            volume: record.id,
            record,
            losses: routes.losses(),
            // Storage may be given up soon. The metadata group is waited for: it is not what these scenarios are about.
            fail_after: fail_after.map(|_| METADATA_PATIENCE),
            witness: Witness::default(),
            ledger,
            clock,
            lease: Cell::new(lease),
            numbers: RefCell::default(),
            names: RefCell::default(),
            scheduler: Rc::clone(core.scheduler()),
            reads_locally: Cell::new(false),
            tasks: Tasks::default(),
            wishes: RefCell::default(),
            moved: Notify::new(),
            struck: Cell::new(false),
            busy: Cell::new(0),
            armed: Cell::new(None),
        }))
    }

    /// Starts a task that ends by itself when the session does.
    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.tasks.spawn(task);
    }

    /// Something that has to come to an end before the run does.
    pub fn begins(&self) -> Busy {
        self.busy.set(self.busy.get() + 1);
        Busy(self.this())
    }

    /// The session or its process is over.
    pub fn end(&self) {
        self.struck.set(true);
        let mut pages = self.ledger.open();
        pages.held.forget(self.who.id);
        pages.named.forget(self.who.id);
        drop(pages);
        self.tasks.clear();
    }
}

/// A request that becomes a task of its own when it is dropped.
struct Unanswered<'s, F: Future + 'static> {
    session: &'s SimSession,
    request: Option<F>,
}

impl<F: Future + 'static> Drop for Unanswered<'_, F> {
    fn drop(&mut self) {
        if let Some(request) = self.request.take().filter(|_| !self.session.struck.get()) {
            self.session.spawn(async move { drop(request.await) });
        }
    }
}

/// While it lives its task is not done.
pub struct Busy(Rc<SimSession>);

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.busy.set(self.0.busy.get().saturating_sub(1));
    }
}

impl SimSession {
    pub(super) fn this(&self) -> Rc<Self> {
        self.this.upgrade().unwrap_or_else(|| unreachable!("it is in use"))
    }

    pub fn now(&self) -> u64 {
        self.clock.now.get()
    }

    /// What the client's own clock says.
    pub fn boot_time(&self) -> BootTime {
        self.clock.read()
    }

    /// What the session's own clock says.
    pub fn state(&self) -> SessionState {
        self.lease.get().state(self.clock.read())
    }

    pub fn change_lease(&self, change: impl FnOnce(&mut SessionClock)) {
        let mut lease = self.lease.get();
        change(&mut lease);
        self.lease.set(lease);
    }

    pub fn low_water(&self) -> RequestNumber {
        self.numbers.borrow().low_water()
    }

    pub fn busy(&self) -> usize {
        self.busy.get()
    }

    /// Whether a task may begin something new.
    pub fn goes_on(&self) -> bool {
        !self.struck.get() && !self.ledger.is_quiet()
    }

    pub fn check_fence(&self) -> Result<(), ErrorKind> {
        if self.struck.get() { Err(ErrorKind::Fenced) } else { Ok(()) }
    }

    pub fn sleep(&self, time: Duration) -> impl Future<Output = ()> + use<> {
        let nanoseconds = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.tasks.timers().sleep_until(self.now().saturating_add(nanoseconds), Rc::clone(&self.clock.now))
    }

    /// For a time that is drawn.
    pub fn think(&self, longest_ms: u64) -> impl Future<Output = ()> + 'static {
        let us = self.ledger.below(longest_ms * 1000 + 1);
        self.sleep(Duration::from_micros(us))
    }

    fn wish(&self, wish: Wish) {
        self.wishes.borrow_mut().push(wish);
    }

    pub fn say(&self, what: impl FnOnce() -> String) {
        self.wish(Wish::Say(what()));
    }

    /// The client's process dies now, with whatever it has on its way.
    pub fn die(&self) {
        self.wish(Wish::Die);
    }

    /// The metadata group says that the session was struck off.
    pub fn struck(&self) {
        self.struck.set(true);
        self.wish(Wish::Struck);
    }

    /// Ends when somebody found that the leader is elsewhere.
    pub async fn leader_moved(&self) {
        self.moved.notified().await;
    }

    pub fn leader_has_moved(&self) {
        self.moved.notify_waiters();
    }

    /// Asks one node once, wherever the leader is believed to be.
    pub async fn try_once(&self, request: ControlRequest, deadline_ns: u64) -> Option<ControlReply> {
        let (answer, answered) = oneshot::channel();
        self.wish(Wish::Control { request, deadline_ns, answer });
        answered.await.ok().flatten()
    }

    /// Asks until the leader answers.
    pub async fn ask(&self, request: ControlRequest) -> ControlReply {
        self.call(|| request.clone()).await
    }

    /// The same; `request` is made anew for each attempt.
    async fn call(&self, request: impl Fn() -> ControlRequest) -> ControlReply {
        let mut failures = 0;
        loop {
            if let Some(reply) = self.try_once(request(), ATTEMPT_NS).await {
                return reply;
            }
            failures += 1;
            // The first redirect is followed at once.
            if failures > 1 {
                self.sleep(pause(failures - 1)).await;
            }
        }
    }

    pub async fn query(&self, query: Query) -> Result<NamespaceReply, ErrorKind> {
        self.check_fence()?;
        namespace_reply(self.call(|| ControlRequest::Query { volume: self.volume, query: query.clone() }).await)
    }

    /// Does it once, across leader changes. As in the shell it goes on when its caller has given up.
    pub async fn mutate(&self, mutation: Mutation) -> Result<NamespaceReply, ErrorKind> {
        let this = self.this();
        let mut unanswered = Unanswered { session: self, request: None };
        let reply = unanswered.request.insert(Box::pin(async move { this.until_answered(mutation).await })).await;
        unanswered.request = None;
        reply
    }

    async fn until_answered(&self, mutation: Mutation) -> Result<NamespaceReply, ErrorKind> {
        self.check_fence()?;
        let number = self.numbers.borrow_mut().begin();
        self.names.borrow_mut().change_begins(&mutation);
        let mut refused = 0;
        let reply = loop {
            let request = || {
                let request =
                    LeasedRequest::Mutate { request: number, low_water: self.low_water(), mutation: mutation.clone() };
                self.names.borrow().request(self.who.id, self.volume, request)
            };
            let asked = self.names.borrow().asked(self.boot_time());
            let reply = self.call(request).await;
            let reply = self.names.borrow_mut().answered(asked, reply);
            match reply {
                // "Not yet": the leader did not take it, and wants the same request again.
                Err(ErrorKind::WouldBlock) => {
                    refused += 1;
                    self.sleep(pause(refused)).await;
                }
                reply => break reply,
            }
        };
        self.numbers.borrow_mut().answered(number);
        self.names.borrow_mut().change_ends(&mutation, &reply);
        if reply == Err(ErrorKind::Fenced) {
            self.struck();
        }
        self.is_told_to_wait(&mutation, &reply);
        self.saw(&mutation, reply)
    }

    /// One operation of the data core. What `op` says goes to the oracles of registers.
    pub(super) fn submit(&self, op: Op, file: FileKey, operation: Operation) -> impl Future<Output = Answer> + use<> {
        let (answer, answered) = oneshot::channel();
        self.wish(Wish::Data { op, file, operation, answer });
        async move { answered.await.unwrap_or(Err(ErrorKind::Fenced)) }
    }
}

/// What the files of the client's production code stand on.
impl Session for SimSession {
    fn id(&self) -> SessionId {
        self.who.id
    }

    fn volume(&self) -> &VolumeRecord {
        &self.record
    }

    fn fail_after(&self) -> Option<Duration> {
        self.fail_after
    }

    fn now(&self) -> BootTime {
        self.boot_time()
    }

    fn wall_clock(&self) -> Timestamp {
        let now = Duration::from_nanos(self.clock.now.get());
        Timestamp { seconds: i64::try_from(now.as_secs()).unwrap_or(i64::MAX), nanoseconds: now.subsec_nanos() }
    }

    fn sleep(&self, time: Duration) -> impl Future<Output = ()> + use<> {
        Self::sleep(self, time)
    }

    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        Self::spawn(self, task);
    }

    fn is_open(&self) -> bool {
        !self.struck.get()
    }

    fn state(&self) -> SessionState {
        Self::state(self)
    }

    fn check_fence(&self) -> Result<(), ErrorKind> {
        Self::check_fence(self)
    }

    fn struck(&self) {
        Self::struck(self);
    }

    async fn until_fenced(&self) {
        // Its tasks end with it.
        std::future::pending().await
    }

    fn scheduler(&self) -> &Rc<RefCell<Scheduler>> {
        &self.scheduler
    }

    fn names(&self) -> &RefCell<NameCache> {
        &self.names
    }

    fn has_local_replicas(&self) -> bool {
        self.reads_locally.get()
    }

    fn losses(&self) -> LossWatch {
        LossWatch::new(Arc::clone(&self.losses))
    }

    fn submit(&self, file: FileKey, operation: Operation) -> impl Future<Output = Answer> + use<> {
        let change = self.about_to_submit(file, &operation);
        if self.reads_locally.get() {
            self.ledger.open().local.remember(&operation);
        }
        let answer = Self::submit(self, judged_as(self, file, &operation), file, operation);
        let this = self.this();
        async move {
            let answer = answer.await;
            this.was_answered(change, &answer);
            answer
        }
    }

    async fn query(&self, query: Query) -> Result<NamespaceReply, ErrorKind> {
        Self::query(self, query).await
    }

    async fn mutate(&self, mutation: Mutation) -> Result<NamespaceReply, ErrorKind> {
        Self::mutate(self, mutation).await
    }

    async fn mutate_to_the_end(&self, mutation: Mutation) -> Result<NamespaceReply, ErrorKind> {
        Self::mutate(self, mutation).await
    }

    async fn ask(&self, request: ControlRequest) -> Result<ControlReply, ErrorKind> {
        Ok(Self::ask(self, request).await)
    }

    async fn try_once(&self, request: ControlRequest, deadline: Duration) -> Result<ControlReply, String> {
        if matches!(request, ControlRequest::TellSize { .. }) {
            self.ledger.count("sizes told");
        }
        let deadline_ns = u64::try_from(deadline.as_nanos()).unwrap_or(u64::MAX);
        let reply = match Self::try_once(self, request, deadline_ns).await {
            Some(reply) => self.heard(reply).await,
            None => None,
        };
        reply.ok_or_else(|| "no answer".to_owned())
    }

    async fn leader_moved(&self) {
        Self::leader_moved(self).await;
    }

    fn invalidate(&self, _: InodeNumber) {}

    async fn show_size(&self, inode: InodeNumber, size_bytes: u64) {
        if self.ledger.open().growing == Some(inode) {
            self.witness.kernel_believes(size_bytes);
        }
    }

    fn could_not(&self, notice: Notice, error: &ErrorKind) {
        if *error != ErrorKind::Fenced {
            let what = format!("session {} could not do what {notice:?} asks: {error}", self.who.id);
            self.ledger.fail(Oracle::Sizes, what);
        }
    }
}

/// Runs the tasks of a session until none can go on, and carries out what they ask for.
pub(super) fn run_tasks(world: &mut World, who: Who) {
    loop {
        let Some(session) =
            world.workloads.session(who.index, who.life, who.id).map(|session| Rc::clone(session.sim()))
        else {
            return;
        };
        session.tasks.run(world.now());
        drain_ledger(world);
        let wishes = std::mem::take(&mut *session.wishes.borrow_mut());
        if wishes.is_empty() {
            return arm_tasks(world, who, &session);
        }
        for wish in wishes {
            fulfil(world, who, wish);
        }
    }
}

fn arm_tasks(world: &mut World, who: Who, session: &SimSession) {
    let now = world.now();
    let Some(at) = session.tasks.next_timer() else { return };
    if session.armed.get().is_some_and(|armed| armed <= at && armed > now) {
        return;
    }
    let at = at.max(now + 1);
    session.armed.set(Some(at));
    world.at(at, "doze", move |world| {
        client::client_at(world, who.index, who.life, move |world| run_tasks(world, who));
    });
}

fn fulfil(world: &mut World, who: Who, wish: Wish) {
    match wish {
        Wish::Control { request, deadline_ns, answer } => {
            let heard = move |world: &mut World, reply| {
                // Whoever asked may have given up.
                let _ = answer.send(reply);
                run_tasks(world, who);
            };
            client::ask_leader(world, who.index, who.life, request, deadline_ns, Box::new(heard));
        }
        Wish::Data { op, file, operation, answer } => {
            if let Op::Write { value, places } = &op {
                world.report.count("writes");
                let write = weft_history::Write { start: world.now(), end: weft_history::End::Open, session: who.id.0 };
                for place in places {
                    world.oracles.history.begin_write(*place, *value, write);
                }
            }
            let start = world.now();
            let Some(session) = world.workloads.session(who.index, who.life, who.id) else { return };
            session.next_ticket += 1;
            let ticket = Ticket(session.next_ticket);
            session.running.insert(ticket, Running { op, thread: usize::MAX, start, refused: 0, answer: Some(answer) });
            client::step_client(world, who.index, who.life, who.id, Event::Submit { ticket, file, operation });
        }
        Wish::Struck => {
            if let Some(session) = world.workloads.session(who.index, who.life, who.id) {
                session.sim().change_lease(SessionClock::struck);
            }
            client::step_client(world, who.index, who.life, who.id, Event::Fenced);
        }
        Wish::Die => client::crash_client(world, who.index),
        Wish::Say(what) => world.report.say(|| format!("client {}: {what}", who.index)),
    }
}

/// Moves the failures and counts of the file oracles into the report.
fn drain_ledger(world: &mut World) {
    let (found, counted) = world.oracles.ledger.open().take_news();
    for what in counted {
        world.report.count(what);
    }
    lock_table::check_cancelled_waits(&world.cluster, &world.oracles.ledger, &mut world.report);
    if let Some(failure) = found {
        world.report.fail(failure.oracle, failure.what);
    }
}
