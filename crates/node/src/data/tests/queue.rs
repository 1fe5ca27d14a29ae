//! What leaves for another node: a machine hears of a full queue, and nothing is told of entries that the page cache lacks.

use crate::bridge::DataStatus;
use crate::data::disks::opening::open_on;
use crate::data::disks::proof::CacheLife;
use crate::data::group_key::GroupKey;
use crate::data::host::{CallAnswer, Host, Job, Link, NoRoom, Pool, Replier};
use crate::data::node::DataNode;
use crate::data::{NodeSettings, OpenedDisks, boot_time};
use crate::mutants::{Mutant, plant};
use std::cell::{Cell, RefCell};
use std::future::Future;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use weft_proto::data::{DataReply, DataRequest};
use weft_proto::replication::{Append, Envelope, Message, SyncWish};
use weft_replication::{Action, Event};
use weft_store::fault::SimDisk;
use weft_store::{Identity, Store, StoreConfig};
use weft_transport::Payload;
use weft_types::{
    BootTime, ChunkSize, ClusterId, DataError, DiskId, Effect, Entry, EntryHeader, Epoch, Incarnation, LogPosition,
    NodeId, PgId, Sequence, VolumeId,
};

const OWN: NodeId = NodeId(1);
pub(super) const OTHER: NodeId = NodeId(2);
pub(super) const KEY: GroupKey = GroupKey { pg: PgId { volume: VolumeId(1), index: 0 }, disk: DiskId(1) };

/// A machine that does nothing but send. Its clock stands still, and jobs and tasks wait until the test runs them.
#[derive(Clone)]
pub(super) struct Sender {
    now: Rc<Cell<BootTime>>,
    pub(super) jobs: Rc<RefCell<Vec<Job>>>,
    pub(super) tasks: Rc<RefCell<Vec<Task>>>,
}

type Task = std::pin::Pin<Box<dyn Future<Output = ()>>>;

impl Sender {
    pub(super) fn pass(&self, time: Duration) {
        self.now.set(self.now.get() + time);
    }
}

pub(super) type Told = Rc<RefCell<Vec<Envelope>>>;

/// A connection whose queue has room, or none.
#[derive(Clone, Default)]
pub(super) struct Queue {
    pub(super) has_room: Rc<Cell<bool>>,
    pub(super) told: Told,
}

impl PartialEq for Queue {
    fn eq(&self, other: &Self) -> bool {
        Rc::ptr_eq(&self.told, &other.told)
    }
}

impl Link for Queue {
    fn send(&self, envelope: &Envelope) -> bool {
        self.told.borrow_mut().extend(self.has_room.get().then(|| envelope.clone()));
        self.has_room.get()
    }

    fn heard_count(&self) -> Option<u64> {
        None
    }

    fn is_open(&self) -> bool {
        true
    }
}

pub(super) struct NoAnswer;

impl Replier for NoAnswer {
    fn reply(self, _: &Result<DataReply, DataError>, _: Payload) {}
}

impl Pool for Sender {
    fn submit(&self, job: Job) -> Result<(), NoRoom> {
        self.jobs.borrow_mut().push(job);
        Ok(())
    }

    fn hurry(&self) {}
}

impl Host for Sender {
    type Disk = SimDisk;
    type Link = Queue;
    type Replier = NoAnswer;
    type Pool = Self;

    fn now(&self) -> BootTime {
        self.now.get()
    }

    fn pool(&self, _: &'static str, _: usize, _: usize) -> std::io::Result<Self> {
        Ok(self.clone())
    }

    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.tasks.borrow_mut().push(Box::pin(task));
    }

    fn sleep(&self, _: Duration) -> impl Future<Output = ()> + 'static {
        std::future::pending()
    }

    fn call(
        &self,
        _: &Queue,
        _: &DataRequest,
        _: bytes::Bytes,
        _: Duration,
    ) -> impl Future<Output = CallAnswer> + 'static {
        std::future::ready(None)
    }
}

pub(super) fn append() -> Envelope {
    let (epoch, committed) = (Epoch(1), LogPosition::ZERO);
    Envelope {
        pg: KEY.pg,
        from: KEY.disk,
        from_incarnation: Incarnation(1),
        to: DiskId(2),
        to_incarnation: Incarnation(1),
        message: Message::Append(Append { epoch, entries: Vec::new(), committed, sync: SyncWish::Later }),
    }
}

fn node_with(disks: OpenedDisks<SimDisk>) -> DataNode<Sender> {
    let settings = NodeSettings {
        resync_bytes_per_second: 1,
        scrub_bytes_per_second: Some(0),
        beside_guests_bytes_per_second: Some(1),
        ..NodeSettings::new(ClusterId(1), OWN)
    };
    let (to_control, _from_data) = tokio::sync::mpsc::channel(8);
    let status = Arc::new(DataStatus::default());
    let host = Sender { now: Rc::new(Cell::new(boot_time())), jobs: Rc::default(), tasks: Rc::default() };
    let mut node = DataNode::new(host, settings, disks, to_control, status).unwrap();
    node.map.homes.insert(DiskId(2), OTHER);
    node
}

/// Whether the machine hears that its stream broke, when the queue has room and when it has none.
fn hears_of_it(mutant: Option<Mutant>) -> [bool; 2] {
    plant(mutant);
    let mut node = node_with(OpenedDisks::default());
    let queue = Queue::default();
    node.peers.opened(OTHER, weft_types::shard::ShardFacts::ONLY, queue.clone(), boot_time());
    let hears = [true, false].map(|room| {
        queue.has_room.set(room);
        node.machines().send(append());
        matches!(node.groups.news.pop_front(), Some((KEY, Event::PeerDown(DiskId(2)))))
    });
    plant(None);
    hears
}

#[test]
fn a_machine_hears_that_its_stream_broke_when_the_queue_to_a_member_is_full() {
    assert_eq!(hears_of_it(None), [false, true]);
    assert_eq!(hears_of_it(Some(Mutant::SilentOverflow)), [false, false], "the planted bug has no effect");
}

/// With one disk, and an empty replica on it.
pub(super) fn node_on(config: &StoreConfig) -> (DataNode<Sender>, SimDisk) {
    let disk = SimDisk::new(16 << 20);
    Store::format(&disk, Identity { cluster: ClusterId(1), disk: KEY.disk, node: OWN }, config).unwrap();
    let cache_life = || Ok(CacheLife { boot_id: "boot".to_owned(), mount_id: None, journal_mount_id: None });
    let opened = open_on(disk.clone(), Path::new("disk"), ClusterId(1), config, cache_life);
    let mut node = node_with(OpenedDisks::gather([opened]).unwrap());
    let store = node.disks.store(KEY).unwrap();
    store.register_volume(KEY.pg.volume, ChunkSize::new(64 << 10).unwrap()).unwrap();
    store.create_pg(KEY.pg).unwrap();
    (node, disk)
}

/// Writes to the disk after two appends that are sent on, and after a message that speaks for this replica.
fn writes_of_a_turn(mutant: Option<Mutant>) -> [u64; 2] {
    plant(mutant);
    let (mut node, disk) = node_on(&StoreConfig { staged_bytes: 4096, ..StoreConfig::small() });
    let (before, mut previous) = (disk.writes(), LogPosition::ZERO);
    for sequence in [1, 2] {
        let position = LogPosition::new(Epoch(1), Sequence(sequence));
        let header = EntryHeader { position, previous, origin: None, only_for: None, effect: Effect::Nothing };
        let entry = Arc::new(Entry { header, data: bytes::Bytes::new() });
        node.machines().carry_out(KEY, &mut vec![Action::Append(vec![entry]), Action::Send(append())]);
        previous = position;
    }
    let staged = disk.writes() - before;
    let word = Envelope { message: Message::Deposed { promised: Epoch(1) }, ..append() };
    node.machines().carry_out(KEY, &mut vec![Action::Send(word)]);
    plant(None);
    [staged, disk.writes() - before]
}

#[test]
fn entries_of_a_turn_are_written_once_and_before_anybody_hears_that_they_are_here() {
    assert_eq!(writes_of_a_turn(None), [0, 1]);
    assert_eq!(writes_of_a_turn(Some(Mutant::AnswerStaged)), [0, 0], "the planted bug has no effect");
}

#[test]
fn no_replica_of_a_failed_disk_is_said_to_come_back_with_a_restart() {
    let is_abandoned = |mutant| {
        plant(mutant);
        let (mut node, _disk) = node_on(&StoreConfig::small());
        node.machines().fail_disk(KEY.disk, "the superblock cannot be written");
        let disk = node.disks.get(KEY.disk).unwrap();
        assert!(disk.failure().is_some() && disk.store.failure().is_none(), "only the node knows of the failure");
        // No replica runs here, so only abandoning one makes news.
        assert!(node.groups.news.is_empty());
        node.machines().carry_out(KEY, &mut vec![Action::SetCommitted(LogPosition::ZERO)]);
        matches!(node.groups.news.pop_front(), Some((KEY, Event::DiskFailed)))
    };
    assert!(!is_abandoned(None));
    assert!(is_abandoned(Some(Mutant::AbandonOnFailedDisk)), "the planted bug has no effect");
}

#[test]
fn a_replica_on_the_same_node_receives_a_limited_number_of_messages_in_one_turn() {
    const SENT: usize = 1000;
    let received = |mutant| {
        plant(mutant);
        let mut node = node_with(OpenedDisks::default());
        node.map.homes.insert(DiskId(2), OWN);
        (0..SENT).for_each(|_| node.machines().send(append()));
        node.groups.news.len()
    };
    assert!((1..SENT).contains(&received(None)));
    assert_eq!(received(Some(Mutant::UnboundedLocalMessages)), SENT);
}
