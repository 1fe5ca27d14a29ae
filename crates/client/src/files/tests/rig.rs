//! Mounts whose tasks take turns on a clock of the test, under the real metadata machine, with leases on names and with layers.
//!
//! The fake cluster has neither, and its mounts go by the machine's clock. Here a script always runs the same way. What no script needs is
//! not modelled, and panics.

use super::groups::Groups;
use crate::core::{FileKey, LossWatch, NameCache, Operation, OperationResult, SessionState};
use crate::files::{FileTable, upkeep};
use crate::mutants::{Mutant, planted};
use crate::session::Session;
use futures_util::future::Either;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::future::{pending, poll_fn, ready};
use std::pin::{Pin, pin};
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use weft_meta::command::NewNode;
use weft_meta::namespace::cached::{self, Subject};
use weft_meta::{Command, CommandReply, MemoryView, Stamped, apply, namespace, read};
use weft_proto::control::{ControlReply, ControlRequest, Readers, RegisterDisk, RegisterNode};
use weft_proto::names::{Fact, LeasedRequest, NameLease, NamesVersion};
use weft_proto::namespace::{Mutation, NamespaceReply, Notice, Query};
use weft_types::map::VolumeRecord;
use weft_types::{
    AckMode, BootTime, ChunkSize, ClusterId, DiskId, ErrorKind, FeatureLevel, Incarnation, InodeNumber, NodeId,
    RequestNumber, SessionId, SessionOwner, StartId, Timestamp,
};

pub const CHUNK_BYTES: u32 = 64 << 10;
/// So much passes whenever every task has had its turn.
const TURN: Duration = Duration::from_millis(1);
/// A script that needs more waits for something that never comes.
const MOST_TURNS: u32 = 10_000;

pub type Files = Rc<FileTable<Mount>>;

pub struct Cluster {
    view: RefCell<MemoryView>,
    volume: VolumeRecord,
    pub groups: RefCell<Groups>,
    /// The groups never answer a request to count blocks.
    pub are_counts_lost: Cell<bool>,
    now: Cell<BootTime>,
    /// Counts commands. It serves as the version of the names, and as the number of each request.
    commands: Cell<u64>,
    mounts: RefCell<Vec<Weak<Mount>>>,
    tasks: RefCell<Vec<Pin<Box<dyn Future<Output = ()>>>>>,
    is_over: Cell<bool>,
}

/// Runs a script on a new cluster.
pub fn play<T>(script: impl AsyncFnOnce(&Rc<Cluster>) -> T) -> T {
    let cluster = Rc::new(Cluster::new());
    let (mut script, mut context) = (pin!(script(&cluster)), Context::from_waker(Waker::noop()));
    for _ in 0..MOST_TURNS {
        if let Poll::Ready(result) = script.as_mut().poll(&mut context) {
            cluster.is_over.set(true);
            drop(cluster.tasks.take());
            return result;
        }
        let mut tasks = cluster.tasks.take();
        tasks.retain_mut(|task| task.as_mut().poll(&mut context).is_pending());
        cluster.tasks.borrow_mut().append(&mut tasks);
        cluster.now.set(cluster.now.get() + TURN);
    }
    panic!("the script does not end");
}

/// One node with one disk, and a volume of four groups.
fn founded() -> MemoryView {
    let (node, address) = (NodeId(1), ([127, 0, 0, 1], 1).into());
    let first = NewNode { name: "n".into(), control_address: address, data_address: address, failure_domain: vec![] };
    let chunk_size = ChunkSize::new(CHUNK_BYTES).unwrap();
    let mut view = MemoryView::new();
    for command in [
        Command::Bootstrap {
            cluster: ClusterId(7),
            authority_certificate: vec![1],
            authority_key: vec![2],
            node: first,
        },
        Command::UseFeatures { up_to: FeatureLevel::KNOWN, known_by: vec![(node, Incarnation(0))] },
        Command::RegisterNode(RegisterNode {
            node,
            start: StartId(1),
            previous: Incarnation(0),
            control_address: address,
            data_address: address,
            disks: vec![RegisterDisk { disk: DiskId(1), capacity_bytes: 100 << 30, proof: None }],
        }),
        Command::CreateVolume { name: "vms".into(), replicas: 1, chunk_size, ack: AckMode::Memory, pg_count: 4 },
    ] {
        let applied = apply(&view, &Stamped { at: Timestamp::default(), command }).unwrap();
        assert!(!matches!(applied.reply, CommandReply::Refused(_)), "{:?}", applied.reply);
        view.write(applied.batch);
    }
    view
}

impl Cluster {
    fn new() -> Self {
        let view = founded();
        let volume = read::cluster_map(&view, None).unwrap().volumes.remove(0);
        Self {
            view: RefCell::new(view),
            groups: RefCell::new(Groups::of(&volume)),
            are_counts_lost: Cell::default(),
            volume,
            now: Cell::new(BootTime::from_millis(10_000)),
            commands: Cell::default(),
            mounts: RefCell::default(),
            tasks: RefCell::default(),
            is_over: Cell::default(),
        }
    }

    pub fn mount(self: &Rc<Self>) -> Files {
        let (volume_name, host, mount_point) = (self.volume.name.clone(), "host".into(), "/mnt".into());
        let reply = self.command(Command::OpenSession { owner: SessionOwner(1), volume_name, host, mount_point });
        let CommandReply::SessionOpened { session: id, .. } = reply else { panic!("{reply:?}") };
        let mount = Rc::new(Mount {
            cluster: Rc::clone(self),
            id,
            names: RefCell::default(),
            scheduler: Rc::default(),
            followed: RefCell::default(),
            unheard: RefCell::default(),
            is_asleep: Cell::default(),
            clock_lacks: Cell::default(),
        });
        mount.names.borrow_mut().turn_on();
        self.mounts.borrow_mut().push(Rc::downgrade(&mount));
        let files = Rc::new(FileTable::new(mount));
        upkeep::start(&files);
        files
    }

    /// What the nodes do for the files that were deleted.
    pub fn reclaim(&self) {
        for item in read::facts(&*self.view.borrow()).unwrap().reclaims {
            self.groups.borrow_mut().reclaim(&item);
        }
    }

    /// Returns when the leases that it makes wrong are recalled.
    fn command(&self, command: Command) -> CommandReply {
        let applied = apply(&*self.view.borrow(), &Stamped { at: Timestamp::default(), command }).unwrap();
        self.view.borrow_mut().write(applied.batch);
        self.commands.set(self.commands.get() + 1);
        for mount in self.mounts.borrow().iter().filter_map(Weak::upgrade) {
            for change in applied.names.iter().filter(|change| mount.followed.borrow().contains(&change.subject.inode))
            {
                mount.unheard.borrow_mut().insert(change.subject.clone());
                if change.expected_by != Some(mount.id) && !mount.is_asleep.get() {
                    mount.names.borrow_mut().recall();
                }
            }
        }
        applied.reply
    }
}

pub struct Mount {
    cluster: Rc<Cluster>,
    id: SessionId,
    names: RefCell<NameCache>,
    scheduler: Rc<RefCell<crate::core::Scheduler>>,
    /// The leader's side of the cache: the inodes in it, and what the next lease has to tell.
    followed: RefCell<BTreeSet<InodeNumber>>,
    unheard: RefCell<BTreeSet<Subject>>,
    is_asleep: Cell<bool>,
    clock_lacks: Cell<Duration>,
}

impl Mount {
    /// Its machine sleeps for so long, and wakes after `at_last`, having heard nothing.
    ///
    /// A real mount has its clock from the kernel, so the bug of a wrong clock is planted here, as it is in the simulator.
    pub async fn suspend(&self, time: Duration, at_last: impl Future<Output = ()>) {
        self.is_asleep.set(true);
        self.cluster.now.set(self.cluster.now.get() + time);
        if planted(Mutant::ClockStopsInSleep) {
            self.clock_lacks.set(self.clock_lacks.get() + time);
        }
        at_last.await;
        self.is_asleep.set(false);
    }

    fn with_lease(&self, subject: Option<Subject>, reply: Result<NamespaceReply, ErrorKind>) -> ControlReply {
        let (view, volume) = (self.cluster.view.borrow(), self.cluster.volume.id);
        let mut facts = cached::facts(&*view, volume, self.unheard.take().iter().chain(&subject)).unwrap();
        let mut alone = Vec::new();
        for fact in &facts {
            let Fact::Inode { record, .. } = fact else { continue };
            let inode = record.attributes.inode;
            self.followed.borrow_mut().insert(inode);
            alone.extend(cached::is_alone(&*view, volume, self.id, inode).unwrap().then_some(Fact::Alone(inode)));
            let unshared = Fact::NoOtherWriter { inode, since: NamesVersion::default() };
            alone.extend(cached::has_no_other_writer(&*view, volume, self.id, inode).unwrap().then_some(unshared));
        }
        facts.append(&mut alone);
        let version = NamesVersion { term: 1, changes: self.cluster.commands.get() };
        ControlReply::Leased {
            lease: NameLease { since: NamesVersion::default(), version, facts },
            reply: Box::new(reply),
        }
    }
}

impl Session for Mount {
    fn id(&self) -> SessionId {
        self.id
    }

    fn volume(&self) -> &VolumeRecord {
        &self.cluster.volume
    }

    fn fail_after(&self) -> Option<Duration> {
        None
    }

    fn now(&self) -> BootTime {
        self.cluster.now.get() - self.clock_lacks.get()
    }

    fn wall_clock(&self) -> Timestamp {
        Timestamp::default()
    }

    fn sleep(&self, time: Duration) -> impl Future<Output = ()> + use<> {
        let (cluster, end) = (Rc::clone(&self.cluster), self.cluster.now.get() + time);
        poll_fn(move |_| if cluster.now.get() < end { Poll::Pending } else { Poll::Ready(()) })
    }

    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.cluster.tasks.borrow_mut().push(Box::pin(task));
    }

    fn is_open(&self) -> bool {
        !self.cluster.is_over.get()
    }

    fn state(&self) -> SessionState {
        SessionState::Live
    }

    fn check_fence(&self) -> Result<(), ErrorKind> {
        Ok(())
    }

    fn struck(&self) {
        panic!("nobody strikes sessions here");
    }

    async fn until_fenced(&self) {
        pending().await
    }

    fn losses(&self) -> LossWatch {
        LossWatch::new(Default::default())
    }

    fn submit(&self, _: FileKey, operation: Operation) -> impl Future<Output = OperationResult> + use<> {
        if self.cluster.are_counts_lost.get() && matches!(operation.bare(), Operation::ObjectExtent { .. }) {
            return Either::Left(pending());
        }
        Either::Right(ready(Ok(self.cluster.groups.borrow_mut().carry_out(self.id, &operation))))
    }

    fn scheduler(&self) -> &Rc<RefCell<crate::core::Scheduler>> {
        &self.scheduler
    }

    fn names(&self) -> &RefCell<NameCache> {
        &self.names
    }

    async fn query(&self, query: Query) -> Result<NamespaceReply, ErrorKind> {
        namespace::query(&*self.cluster.view.borrow(), self.cluster.volume.id, &query).unwrap()
    }

    async fn mutate(&self, mutation: Mutation) -> Result<NamespaceReply, ErrorKind> {
        let (session, volume, request) = (self.id, self.cluster.volume.id, RequestNumber(self.cluster.commands.get()));
        self.names.borrow_mut().change_begins(&mutation);
        let asked = self.names.borrow().asked(self.now());
        let command = Command::Mutate { session, request, low_water: request, volume, mutation: mutation.clone() };
        let reply = self.cluster.command(Command::WithinRoom(Box::new(command)));
        let CommandReply::Namespace(reply) = reply else { panic!("{reply:?}") };
        let reply = self.names.borrow_mut().answered(asked, self.with_lease(None, reply));
        self.names.borrow_mut().change_ends(&mutation, &reply);
        reply
    }

    async fn mutate_to_the_end(&self, mutation: Mutation) -> Result<NamespaceReply, ErrorKind> {
        self.mutate(mutation).await
    }

    async fn ask(&self, request: ControlRequest) -> Result<ControlReply, ErrorKind> {
        let ControlRequest::Leased { request: LeasedRequest::Query(query), .. } = request else {
            panic!("{request:?} is not modelled")
        };
        Ok(self.with_lease(Subject::of(&query), self.query(query).await))
    }

    async fn try_once(&self, request: ControlRequest, _: Duration) -> Result<ControlReply, String> {
        match request {
            ControlRequest::Watch { seen, .. } => {
                self.sleep(TURN).await;
                let (upto, notices) = read::notices(&*self.cluster.view.borrow(), self.id, seen).unwrap();
                Ok(ControlReply::Notices { upto, notices })
            }
            // In no script does a file grow while another mount has it open.
            ControlRequest::TellGrowth { .. } => Ok(ControlReply::GrowthTold { readers: Readers::Nobody }),
            other => panic!("{other:?} is not modelled"),
        }
    }

    async fn leader_moved(&self) {
        pending().await
    }

    fn invalidate(&self, _: InodeNumber) {}

    async fn show_size(&self, _: InodeNumber, _: u64) {}

    fn could_not(&self, notice: Notice, error: &ErrorKind) {
        panic!("{notice:?}: {error}");
    }
}
