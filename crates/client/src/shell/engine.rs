//! Drives the data core: submits operations, sends what it wants sent, wakes whoever waits.

use super::copy_threads::{Batches, CopyThreads, Rank};
use super::local::{Begun, CachedRead, LocalReplicas};
use super::network::{DataCall, Network};
use crate::core::{
    Action, AttemptId, CoreLeft, DataCore, Event, FileKey, LocalRead, Operation, OperationResult, RouteTable,
    Scheduler, Target, Ticket,
};
use crate::statistics::{Hop, Statistics};
use bytes::Bytes;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, mpsc, oneshot};
use weft_local::clock::boot_time;
use weft_proto::data::DataRequest;
use weft_proto::waits::WaitReason;
use weft_transport::lane::BULK_BYTES;
use weft_transport::polling::Polling;
use weft_types::{BootTime, ErrorKind, NodeId};

/// Deadline of one attempt. Failover does not depend on it (a new map sends waiting operations at once); it only ends
/// what neither an answer nor a lost connection nor a map ends.
const ATTEMPT_DEADLINE: Duration = Duration::from_secs(10);
/// A flush or a cut waits for disks, a large write for room: sent again meanwhile, it would need twice as much.
const SLOW_ATTEMPT_DEADLINE: Duration = Duration::from_secs(30);

pub struct Engine {
    core: RefCell<DataCore>,
    scheduler: Rc<RefCell<Scheduler>>,
    network: Rc<dyn Network>,
    local: OnceCell<Rc<LocalReplicas>>,
    copy_threads: OnceCell<Rc<CopyThreads>>,
    read_batches: Batches<CachedRead>,
    /// Reads that the page cache has answered within a step.
    cached_reads: RefCell<VecDeque<(Ticket, Bytes)>>,
    waiters: RefCell<BTreeMap<Ticket, oneshot::Sender<OperationResult>>>,
    next_ticket: Cell<u64>,
    spare_actions: RefCell<Vec<Action>>,
    wake_at: Cell<Option<BootTime>>,
    wake_changed: Notify,
    map_wanted: Notify,
    fenced: Notify,
    statistics: Statistics,
    polling: Rc<Polling>,
}

impl Engine {
    /// Starts the timer task, which ends with the engine.
    pub fn start(core: DataCore, network: Rc<dyn Network>) -> Rc<Self> {
        let engine = Rc::new(Self {
            scheduler: Rc::clone(core.scheduler()),
            core: RefCell::new(core),
            network,
            local: OnceCell::new(),
            copy_threads: OnceCell::new(),
            read_batches: Batches::default(),
            cached_reads: RefCell::default(),
            waiters: RefCell::default(),
            next_ticket: Cell::new(1),
            spare_actions: RefCell::default(),
            wake_at: Cell::new(None),
            wake_changed: Notify::new(),
            map_wanted: Notify::new(),
            fenced: Notify::new(),
            statistics: Statistics::default(),
            polling: Rc::default(),
        });
        let weak = Rc::downgrade(&engine);
        weft_transport::spawn_local(async move {
            while let Some(engine) = weak.upgrade() {
                engine.wait_and_wake().await;
            }
        });
        engine
    }

    /// Puts an operation under way. It goes on even if the receiver is dropped.
    pub fn submit(self: &Rc<Self>, file: FileKey, operation: Operation) -> oneshot::Receiver<OperationResult> {
        let (answer, answered) = oneshot::channel();
        let ticket = Ticket(self.next_ticket.get());
        self.next_ticket.set(ticket.0 + 1);
        self.waiters.borrow_mut().insert(ticket, answer);
        self.step(Event::Submit { ticket, file, operation });
        answered
    }

    pub fn step(self: &Rc<Self>, event: Event) {
        let mut actions = self.spare_actions.take();
        let mut next = Some(event);
        while let Some(event) = next {
            self.core.borrow_mut().step(boot_time(), event, &mut actions);
            for action in actions.drain(..) {
                self.carry_out(action);
            }
            next = self
                .cached_reads
                .borrow_mut()
                .pop_front()
                .map(|(ticket, bytes)| Event::LocalRead { ticket, bytes: Some(bytes) });
        }
        self.spare_actions.replace(actions);
        self.polling.note_event();
    }

    /// From now on, replicas of a node on this machine are read directly. `bind` chooses among several such nodes.
    pub fn read_locally(self: &Rc<Self>, bind: Option<IpAddr>) {
        let ((ended, mut reads), engine) = (mpsc::unbounded_channel(), Rc::downgrade(self));
        self.local
            .get_or_init(|| LocalReplicas::new(Rc::clone(&self.network), self.core.borrow().session(), bind, ended));
        weft_transport::spawn_local(async move {
            while let Some((ticket, bytes)) = reads.recv().await
                && let Some(engine) = engine.upgrade()
            {
                engine.step(Event::LocalRead { ticket, bytes });
            }
        });
        self.find_local_node();
    }

    pub fn copy_on(&self, threads: Rc<CopyThreads>) {
        self.copy_threads.get_or_init(|| threads);
    }

    pub fn copy_threads(&self) -> Option<&Rc<CopyThreads>> {
        self.copy_threads.get()
    }

    /// After each new map.
    pub fn find_local_node(self: &Rc<Self>) {
        if let Some(local) = self.local.get() {
            self.step(Event::LocalNode(self.with_routes(|routes| local.node_in(routes.map()))));
        }
    }

    pub fn reads_locally(&self) -> bool {
        self.local.get().is_some()
    }

    pub fn has_local_replicas(&self) -> bool {
        self.core.borrow().has_local_replicas()
    }

    fn read_local(self: &Rc<Self>, read: LocalRead) {
        let Some(local) = self.local.get() else { return };
        let is_for_thread = self.copy_threads().is_some_and(|threads| threads.takes(read.blocks.byte_len()));
        let (ticket, bytes) = (read.ticket, read.blocks.byte_len());
        match local.begin(read, is_for_thread) {
            Begun::Cached(bytes) => self.cached_reads.borrow_mut().push_back((ticket, bytes)),
            Begun::ForThread(read) => self.read_on_thread(local, read, bytes),
            cold => self.read_cold(local, cold),
        }
    }

    fn read_on_thread(self: &Rc<Self>, local: &Rc<LocalReplicas>, read: CachedRead, bytes: usize) {
        let Some(batch) = self.copy_threads().and_then(|threads| self.read_batches.add(threads, read, bytes)) else {
            return;
        };
        let (engine, local) = (Rc::clone(self), Rc::clone(local));
        weft_transport::spawn_local(async move {
            for read in batch.run(Rank::PageCache, CachedRead::carry_out).await {
                match local.tried(read) {
                    Ok(ended) => engine.step(ended),
                    Err(cold) => engine.read_cold(&local, cold),
                }
            }
        });
    }

    fn read_cold(self: &Rc<Self>, local: &Rc<LocalReplicas>, begun: Begun) {
        let Begun::No(read) = begun else { return };
        let (engine, local, ticket) = (Rc::clone(self), Rc::clone(local), read.ticket);
        weft_transport::spawn_local(async move {
            engine.step(local.read(read).await.unwrap_or(Event::LocalRead { ticket, bytes: None }));
        });
    }

    fn carry_out(self: &Rc<Self>, action: Action) {
        match action {
            Action::Send { attempt, node, address, request, payload } => {
                self.send(attempt, node, address, request, payload);
            }
            Action::Tell { node, address, feedback } => {
                let request = DataRequest::Feedback { session: self.core.borrow().session(), feedback };
                self.network.tell(node, address, &request);
            }
            Action::Done { ticket, result } => {
                let waiter = self.waiters.borrow_mut().remove(&ticket);
                if let Some(answer) = waiter {
                    // Nobody may be waiting any more; the operation is done all the same.
                    let _ = answer.send(result);
                }
            }
            Action::ReadLocal(read) => self.read_local(read),
            Action::FellBack(reason) => self.statistics.fell_back(reason),
            Action::CloseLocal(read) => self.local.get().into_iter().for_each(|local| local.close(&read)),
            Action::FetchMap { .. } => self.map_wanted.notify_one(),
            Action::WakeAt(at) => {
                self.wake_at.set(Some(at));
                self.wake_changed.notify_one();
            }
            Action::SessionFenced => {
                tracing::error!("this mount was fenced: its session was evicted; every operation fails from now on");
                self.fenced.notify_waiters();
            }
        }
    }

    fn send(
        self: &Rc<Self>,
        attempt: AttemptId,
        node: NodeId,
        address: SocketAddr,
        request: DataRequest,
        payload: Bytes,
    ) {
        let deadline = match request.bare() {
            DataRequest::Flush(_) | DataRequest::Truncate(_) => SLOW_ATTEMPT_DEADLINE,
            _ if payload.len() >= BULK_BYTES => SLOW_ATTEMPT_DEADLINE,
            _ => ATTEMPT_DEADLINE,
        };
        let engine = Rc::clone(self);
        let (hop, sent) = (hop_of(&request), Instant::now());
        let (session, operation) = request.asked_by();
        tracing::debug!(%node, ?attempt, what = request.name(), %session, %operation, "asking");
        let on_answer = move |answer| {
            if let Some(hop) = hop {
                hop(&engine.statistics).took(sent.elapsed());
            }
            let event = match answer {
                Ok((result, payload)) => {
                    if let Err(error) = &result {
                        tracing::debug!(%node, ?attempt, %error, "refused");
                    }
                    Event::Answer { attempt, result, payload }
                }
                Err(error) => {
                    tracing::debug!(%node, ?attempt, %error, "no answer");
                    Event::Unreachable { attempt }
                }
            };
            engine.step(event);
        };
        self.network.data(DataCall { node, address, request, payload, deadline }, Box::new(on_answer));
    }

    async fn wait_and_wake(self: Rc<Self>) {
        let Some(at) = self.wake_at.get() else {
            self.sleep_until_changed(Duration::from_secs(1)).await;
            return;
        };
        let now = boot_time();
        if now < at {
            self.sleep_until_changed(at.since(now)).await;
        } else {
            self.wake_at.set(None);
            self.step(Event::Wake);
        }
    }

    async fn sleep_until_changed(&self, longest: Duration) {
        let _ = tokio::time::timeout(longest, self.wake_changed.notified()).await;
    }

    pub const fn scheduler(&self) -> &Rc<RefCell<Scheduler>> {
        &self.scheduler
    }

    pub fn waiting(&self) -> Vec<(FileKey, WaitReason)> {
        self.core.borrow().waiting(boot_time())
    }

    pub const fn statistics(&self) -> &Statistics {
        &self.statistics
    }

    /// Waits until some answer said that the map is old.
    pub async fn map_wanted(&self) {
        self.map_wanted.notified().await;
    }

    /// Reads the routes of the newest map.
    pub fn with_routes<T>(&self, read: impl FnOnce(&RouteTable) -> T) -> T {
        read(self.core.borrow().routes())
    }

    pub fn targets_without_shard(&self) -> Vec<Target> {
        self.core.borrow().targets_without_shard()
    }

    pub fn unreached_nodes(&self) -> Vec<NodeId> {
        self.core.borrow().unreached_nodes()
    }

    /// What another process needs to go on with the session; `None` while something is under way.
    pub fn left(&self) -> Option<CoreLeft> {
        self.core.borrow().left()
    }

    pub fn progress(&self) -> crate::core::CoreProgress {
        self.core.borrow().progress()
    }

    pub fn is_fenced(&self) -> bool {
        self.core.borrow().is_fenced()
    }

    /// Ends when the session is fenced.
    pub async fn until_fenced(&self) {
        let fenced = self.fenced.notified();
        if !self.is_fenced() {
            fenced.await;
        }
    }

    /// Whether some operation has waited for so long.
    pub fn is_stalled(&self, after: Duration) -> bool {
        self.core.borrow().oldest_submitted().is_some_and(|submitted| boot_time().since(submitted) >= after)
    }

    /// Asks for a newer map soon.
    pub fn want_map(&self) {
        self.map_wanted.notify_one();
    }
}

/// Where the time of an exchange is counted.
fn hop_of(request: &DataRequest) -> Option<fn(&Statistics) -> &Hop> {
    match request.bare() {
        DataRequest::Write(_) => Some(|s| &s.write_exchange),
        DataRequest::Read(_) => Some(|s| &s.read_exchange),
        DataRequest::Flush(_) => Some(|s| &s.flush_exchange),
        _ => None,
    }
}

/// The engine answers every ticket; a lost sender means that it is being torn down.
pub fn received(result: Result<OperationResult, oneshot::error::RecvError>) -> OperationResult {
    result.unwrap_or_else(|_| Err(ErrorKind::Io("the client is shutting down".into())))
}
