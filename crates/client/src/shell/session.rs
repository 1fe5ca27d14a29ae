//! The session of a mount: carries out on clocks, sockets and tasks what open files ask of it.
//!
//! Responsible for: opening and ending the session, and every effect that `session::Session` names. Guarantees: whatever tells that the
//! session was struck off is taken at its word, and everything fails from then on (design 4.4). Must not know: which files are open.

use super::control::{Control, Mutations};
use super::engine::{Engine, received};
use super::network::Network;
use super::upkeep;
use crate::core::{
    CoreLeft, DataCore, DataCoreConfig, Event, FileKey, LossWatch, NameCache, Operation, OperationResult,
    RequestNumbers, RouteTable, SessionClock, SessionState,
};
use crate::crash::{Notes, Progress};
use crate::error::ConnectError;
use crate::options::ConnectOptions;
use crate::session::Session;
use serde::{Deserialize, Serialize};
use std::cell::{Cell, RefCell};
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use weft_local::clock::{boot_time, wall_clock};
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::namespace::{Mutation, NamespaceReply, Notice, Query};
use weft_types::access::Access;
use weft_types::map::{ClusterMap, VolumeRecord};
use weft_types::{
    BootTime, ClusterId, ErrorKind, InodeNumber, RequestNumber, SessionId, SessionKind, SessionTiming, Timestamp,
    TruncateGeneration, VolumeId,
};

/// How long a leader is looked for when no `fail_after` is given. Starting is not a write: it may fail.
const CONNECT_PATIENCE: Duration = Duration::from_secs(30);

/// Who caches attributes or pages of the files.
pub trait Kernel {
    /// Size or contents of an inode changed elsewhere. Does not wait.
    fn invalidate(&self, inode: InodeNumber);
    /// Ends when it believes the file to be at least so long.
    fn show_size(&self, inode: InodeNumber, size_bytes: u64) -> Pin<Box<dyn Future<Output = ()>>>;
}

/// A session as the metadata leader has told of it.
pub struct Begun {
    pub id: SessionId,
    pub volume: VolumeId,
    pub map: ClusterMap,
    /// What this machine's identity may do with the volume.
    pub access: Access,
    pub root_is_nobody: bool,
    /// When the request was sent that it answered last.
    pub heard: BootTime,
    pub timing: SessionTiming,
}

/// Where the next process of a session begins to count.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct NumbersLeft {
    core: CoreLeft,
    next_request: RequestNumber,
}

/// How the process before has ended.
#[derive(Clone, Copy)]
pub(crate) enum Continued<'a> {
    HandedOver(&'a NumbersLeft),
    Crashed(&'a Progress),
}

pub struct MountSession {
    pub id: SessionId,
    pub cluster: ClusterId,
    /// The volume as it was when the session was opened.
    pub volume: VolumeRecord,
    /// What this machine's identity may do with the volume.
    pub access: Access,
    pub root_is_nobody: bool,
    pub engine: Rc<Engine>,
    pub control: Rc<Control>,
    pub(super) mutations: Rc<Mutations>,
    pub(super) clock: RefCell<SessionClock>,
    pub(super) heartbeat_interval: Duration,
    /// Something found no room, and the metadata group has not been told.
    pub(super) met_full: Rc<super::full_disks::FullDisks>,
    fail_after: Option<Duration>,
    /// Told when what the kernel knows of a file is old.
    kernel: RefCell<Option<Rc<dyn Kernel>>>,
    closed: Cell<bool>,
}

impl MountSession {
    /// Opens a session, and starts what keeps it.
    ///
    /// # Errors
    /// When no leader answers or the volume does not exist.
    pub async fn open(
        network: Rc<dyn Network>,
        control_addresses: Vec<SocketAddr>,
        options: &ConnectOptions,
        volume: &str,
        mount_point: &str,
    ) -> Result<Rc<Self>, ConnectError> {
        let control = Rc::new(Control::new(network, control_addresses, options.fail_after));
        let request = ControlRequest::OpenSession {
            volume_name: volume.to_owned(),
            host: options.host.clone(),
            mount_point: mount_point.to_owned(),
        };
        let sent = Cell::new(boot_time());
        let patience = options.fail_after.unwrap_or(CONNECT_PATIENCE);
        let reply = control
            .call(Some(patience), || {
                sent.set(boot_time());
                request.clone()
            })
            .await
            .map_err(|error| match error {
                ErrorKind::Refused(_) => ConnectError::Refused(error),
                error => ConnectError::NoLeader(error.to_string()),
            })?;
        let begun = match reply {
            ControlReply::SessionOpened { session: id, volume, map, access, root_squash: root_is_nobody } => {
                let timing = SessionKind::of(mount_point).timing();
                Begun { id, volume, map: *map, access, root_is_nobody, heard: sent.get(), timing }
            }
            ControlReply::Refused(ErrorKind::NotFound) => return Err(ConnectError::NoVolume(volume.to_owned())),
            ControlReply::Refused(error) => return Err(ConnectError::Refused(error)),
            other => return Err(ConnectError::Protocol(format!("unexpected answer to OpenSession: {other:?}"))),
        };
        Self::start(control, options, begun, None)
    }

    /// Goes on with a session that the metadata group knows, from where another process has left it, if one has.
    ///
    /// # Errors
    /// When the map is not of this volume.
    pub(crate) fn start(
        control: Rc<Control>,
        options: &ConnectOptions,
        begun: Begun,
        left: Option<Continued<'_>>,
    ) -> Result<Rc<Self>, ConnectError> {
        let Begun { id, volume: volume_id, map, access, root_is_nobody, heard, timing } = begun;
        let cluster = map.cluster;
        let routes = RouteTable::new(volume_id, Arc::new(map))
            .ok_or_else(|| ConnectError::Protocol("the map does not hold the volume".into()))?;
        let volume = routes
            .volume()
            .cloned()
            .ok_or_else(|| ConnectError::Protocol("the map does not hold the volume".into()))?;
        let config = DataCoreConfig {
            session: id,
            fail_after: options.fail_after,
            bytes_in_flight: options.memory.bytes_in_flight().min(options.memory.burst_bytes() / 3 * 2),
            budget_bytes: options.memory.burst_bytes(),
            is_fair: true,
        };
        let (mut core, mut numbers) = (DataCore::new(config, routes), RequestNumbers::default());
        match left {
            Some(Continued::HandedOver(left)) => {
                core = core.after(&left.core);
                numbers = RequestNumbers::after(left.next_request);
            }
            Some(Continued::Crashed(progress)) => {
                core = core.after_crash(&progress.core, boot_time());
                numbers = RequestNumbers::after_crash(progress.next_request);
            }
            None => {}
        }
        let session = Rc::new(Self {
            id,
            cluster,
            volume,
            access,
            root_is_nobody,
            engine: Engine::start(core, Rc::clone(control.network())),
            mutations: Rc::new(Mutations::new(Rc::clone(&control), id, volume_id, numbers)),
            control,
            clock: RefCell::new(SessionClock::new(timing.ttl, heard)),
            heartbeat_interval: timing.heartbeat_interval,
            met_full: Rc::default(),
            fail_after: options.fail_after,
            kernel: RefCell::default(),
            closed: Cell::new(false),
        });
        if matches!(left, Some(Continued::Crashed(_))) {
            session.engine.step(Event::Recovered);
        }
        if let Some(threads) = super::copy_threads::CopyThreads::new(options.copy_threads) {
            session.engine.copy_on(threads);
        }
        if options.local_reads {
            session.engine.read_locally(options.bind);
        }
        upkeep::start(&session);
        Ok(session)
    }

    pub(crate) fn notes(&self) -> &Notes {
        &self.mutations.notes
    }

    pub(crate) fn progress(&self) -> Progress {
        Progress { core: self.engine.progress(), next_request: self.mutations.next() }
    }

    pub(crate) fn lease_end(&self) -> BootTime {
        self.clock.borrow().until()
    }

    /// What another process needs to go on with the session; `None` while something is under way.
    pub fn left(&self) -> Option<NumbersLeft> {
        Some(NumbersLeft { core: self.engine.left()?, next_request: self.mutations.left()? })
    }

    /// Who caches attributes or pages hears from now on when they are old.
    pub fn serves(&self, kernel: Rc<dyn Kernel>) {
        self.kernel.replace(Some(kernel));
        self.names().borrow_mut().turn_on();
    }

    /// From here on nobody is told that the session is gone: that is what was asked for.
    pub fn ends(&self) {
        self.closed.set(true);
    }

    /// Whatever tells that the session was struck off is taken at its word.
    fn heard(&self, reply: Result<NamespaceReply, ErrorKind>) -> Result<NamespaceReply, ErrorKind> {
        if reply == Err(ErrorKind::Fenced) {
            self.struck();
        }
        reply
    }
}

impl Session for MountSession {
    fn id(&self) -> SessionId {
        self.id
    }

    fn volume(&self) -> &VolumeRecord {
        &self.volume
    }

    fn fail_after(&self) -> Option<Duration> {
        self.fail_after
    }

    fn now(&self) -> BootTime {
        boot_time()
    }

    fn wall_clock(&self) -> Timestamp {
        wall_clock()
    }

    fn sleep(&self, time: Duration) -> impl Future<Output = ()> + use<> {
        tokio::time::sleep(time)
    }

    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        weft_transport::spawn_local(task);
    }

    fn is_open(&self) -> bool {
        !self.closed.get()
    }

    fn state(&self) -> SessionState {
        self.clock.borrow().state(boot_time())
    }

    fn check_fence(&self) -> Result<(), ErrorKind> {
        if self.engine.is_fenced() { Err(ErrorKind::Fenced) } else { Ok(()) }
    }

    fn struck(&self) {
        if !self.is_open() {
            return;
        }
        self.clock.borrow_mut().struck();
        self.engine.step(Event::Fenced);
    }

    async fn until_fenced(&self) {
        self.engine.until_fenced().await;
    }

    fn losses(&self) -> LossWatch {
        LossWatch::new(self.engine.with_routes(RouteTable::losses))
    }

    fn scheduler(&self) -> &Rc<RefCell<crate::core::Scheduler>> {
        self.engine.scheduler()
    }

    fn count_fallback(&self, reason: crate::core::Fallback) {
        self.engine.statistics().fell_back(reason);
    }

    fn has_local_replicas(&self) -> bool {
        self.engine.has_local_replicas()
    }

    async fn elsewhere<T: Send + 'static>(&self, bytes: usize, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        match self.engine.copy_threads() {
            Some(threads) => threads.run(super::copy_threads::Rank::Memory, work).await,
            None => self.control.network().io_threads()?.run(bytes, work).await,
        }
    }

    fn submit(&self, file: FileKey, operation: Operation) -> impl Future<Output = OperationResult> + use<> {
        let (answer, met_full) = (self.engine.submit(file, operation), Rc::clone(&self.met_full));
        async move {
            let result = received(answer.await);
            if matches!(result, Err(ErrorKind::NoSpace)) {
                met_full.note_refusal();
            }
            result
        }
    }

    fn space_refusals(&self) -> u64 {
        self.met_full.refusals()
    }

    async fn is_space_coming(&self) -> bool {
        self.met_full.is_space_coming(self).await
    }

    fn names(&self) -> &RefCell<NameCache> {
        &self.mutations.names
    }

    async fn query(&self, query: Query) -> Result<NamespaceReply, ErrorKind> {
        self.check_fence()?;
        self.control.query(self.volume.id, query).await
    }

    async fn mutate(&self, mutation: Mutation) -> Result<NamespaceReply, ErrorKind> {
        self.check_fence()?;
        self.heard(self.mutations.run(mutation).await)
    }

    async fn mutate_to_the_end(&self, mutation: Mutation) -> Result<NamespaceReply, ErrorKind> {
        self.check_fence()?;
        self.heard(self.mutations.run_to_the_end(mutation).await)
    }

    async fn ask(&self, request: ControlRequest) -> Result<ControlReply, ErrorKind> {
        self.control.ask(request).await
    }

    async fn try_once(&self, request: ControlRequest, deadline: Duration) -> Result<ControlReply, String> {
        self.control.try_once(request, deadline).await
    }

    async fn leader_moved(&self) {
        self.control.leader_moved().await;
    }

    fn log_written(&self, inode: InodeNumber, uncommitted: Option<(TruncateGeneration, u64)>) {
        self.notes().written(inode, uncommitted);
    }

    fn log_append(&self, inode: InodeNumber, generation: TruncateGeneration, offset: u64) {
        self.notes().appending(inode, generation, offset);
    }

    fn earlier_append(&self) -> Option<(TruncateGeneration, u64)> {
        self.notes().earlier_append()
    }

    fn invalidate(&self, inode: InodeNumber) {
        if let Some(kernel) = self.kernel.borrow().as_ref() {
            kernel.invalidate(inode);
        }
    }

    async fn show_size(&self, inode: InodeNumber, size_bytes: u64) {
        let kernel = self.kernel.borrow().clone();
        if let Some(kernel) = kernel {
            kernel.show_size(inode, size_bytes).await;
        }
    }

    fn could_not(&self, notice: Notice, error: &ErrorKind) {
        tracing::warn!(?notice, %error, "could not release what another host is waiting for");
    }
}
