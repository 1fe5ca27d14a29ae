//! The state of a storage node: its machine and disks, and the process that runs on them.
//!
//! A process consists of the production data threads ([`Shards`]) and the production `Leader`. Must not know: how data is
//! replicated, or how the leader decides.

pub mod chunks;
pub mod control;
pub mod data_plane;
pub mod disks;
pub mod lock_waits;
pub mod medium;
mod name_leases;
pub mod process;
pub mod shards;
pub mod watches;

use super::host::{NodeClock, SimHost};
use super::raft_log::RaftLog;
use super::read_leases::Voter;
use crate::plan::mix::Mix;
use crate::world::{SECOND, World};
use bytes::Bytes;
use lock_waits::LockPoll;
use medium::Medium;
use name_leases::HeldAnswer;
use shards::Shards;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::mpsc;
use watches::{Question, Watch};
use weft_client::core::LeaderFinder;
use weft_meta::leader::{Leader, LeaderStatus, Ticket};
use weft_node::bridge::{DataStatus, ToControl};
use weft_node::control::growths::Growths;
use weft_node::control::name_leases::NameLeases;
use weft_node::control::questions::Questions;
use weft_proto::control::{ControlReply, Readers, RegisterDisk};
use weft_proto::data::{DataReply, DataRequest};
use weft_store::StoreConfig;
use weft_store::fault::SimDisk;
use weft_types::map::ClusterMap;
use weft_types::{
    ClusterId, DataError, DiskId, FeatureLevel, Incarnation, MapVersion, NodeId, PgId, SessionOwner, ShardIndex,
};

/// Where a store writes down that a sync has failed.
const FAILURE_MARK: &str = "failed";
/// Longest that a checkpoint takes on a disk that is not slow.
pub const CHECKPOINT_US: u64 = 3000;
pub const CLUSTER: ClusterId = ClusterId(0xc1);
/// Of a node, in runs that have several.
pub const SHARDS: u8 = 2;
pub const RACKS: u64 = 3;

pub type OnReply = Box<dyn FnOnce(&mut World, Option<ControlReply>)>;

/// Receives a node's reply, or `None` if the node dropped the request.
pub type OnData = Box<dyn FnOnce(&mut World, Option<(Result<DataReply, DataError>, Bytes)>)>;

pub struct SimNode {
    pub id: NodeId,
    pub disk: SimDisk,
    pub disk_id: DiskId,
    /// The same disk, for the faults that damage it.
    pub medium: Medium,
    pub added_disks: BTreeMap<DiskId, SimDisk>,
    /// What the release knows that is started next.
    pub installed: FeatureLevel,
    /// Distinguishes the boots of the machine.
    pub boot: u64,
    /// Counts processes.
    pub life: u64,
    pub process: Option<Process>,
    clock: NodeClock,
    /// As written down by the last process.
    pub incarnation: Incarnation,
    /// The last run, unless it began to stop cleanly, and the last one of which the machine may have lost something with its power.
    pub ran: Option<Incarnation>,
    pub lost_of: Option<Incarnation>,
    /// The disk of another cluster is in it, and its own lies beside.
    pub own_disk: Option<SimDisk>,
    /// The process is killed when its journal has no more room than this.
    pub killed_at_room: Option<u64>,
    names_apart: bool,
    external_journals: bool,
    /// Raft's, on a disk of its own.
    pub raft_log: RaftLog,
    pub paused_until: u64,
    /// How many times slower than usual the disk is.
    pub slowness: u64,
    pub disk_hangs_until: u64,
    /// The disk is of no more use; it has to be replaced.
    pub disk_lost: bool,
    /// Its next sync fails, or has failed.
    pub disk_doomed: bool,
    pub store_config: StoreConfig,
    /// Since when it has the room that it has, and nobody else takes of it.
    pub fitted: Option<u64>,
    /// It was so before anybody wrote to it, and all that is there was admitted by members that know it.
    pub small: bool,
    /// Since when it has had no room to give, at every look.
    pub full_since: Option<u64>,
    disks_made: u64,
}

impl SimNode {
    pub fn new(id: NodeId, clock: NodeClock, store_config: StoreConfig, capacity: u64) -> Self {
        let mut node = Self {
            id,
            disk: SimDisk::new(capacity),
            disk_id: DiskId(0),
            medium: Medium::of(&SimDisk::new(capacity)),
            added_disks: BTreeMap::new(),
            installed: FeatureLevel::KNOWN,
            boot: 1,
            life: 0,
            process: None,
            clock,
            incarnation: Incarnation(0),
            ran: None,
            lost_of: None,
            own_disk: None,
            killed_at_room: None,
            names_apart: false,
            external_journals: false,
            raft_log: RaftLog::new(),
            paused_until: 0,
            slowness: 1,
            disk_hangs_until: 0,
            disk_lost: false,
            disk_doomed: false,
            store_config,
            fitted: None,
            small: false,
            full_since: None,
            disks_made: 0,
        };
        node.replace_disk(capacity);
        node
    }

    /// Another node like this one, with an empty disk.
    pub fn sibling(&self, id: NodeId, clock: NodeClock, capacity: u64) -> Self {
        Self::new(id, clock, self.store_config.clone(), capacity)
    }

    /// It does nothing until then. Its clock goes on, as CLOCK_BOOTTIME does while a machine sleeps.
    pub fn pause(&mut self, now: u64, until: u64) {
        self.paused_until = until;
        if weft_node::mutants::planted(weft_node::mutants::Mutant::ClockStopsInSleep) {
            self.clock.missed_ns.set(self.clock.missed_ns.get() + (until - now));
        }
    }

    /// Of this disk and of those that take its place.
    pub fn keep_names_apart(&mut self) {
        self.names_apart = true;
        self.disk.keep_names_apart();
    }

    /// Why the disk that is in it must be refused.
    fn must_not_open(&self) -> Option<&'static str> {
        let marked = || self.disk.files().iter().any(|file| file == FAILURE_MARK);
        if self.own_disk.is_some() {
            Some("of another cluster")
        } else {
            marked().then_some("that is marked as failed")
        }
    }
}

pub struct Process {
    pub turn: Shards,
    pub host: SimHost,
    pub knows: FeatureLevel,
    from_turn: mpsc::Receiver<ToControl>,
    status: Vec<Arc<DataStatus>>,
    disks: Vec<RegisterDisk>,
    incarnation: Option<Incarnation>,
    /// As applied by this node's control side.
    pub map: Arc<ClusterMap>,
    leader: Leader,
    /// Where scenarios tell of read leases.
    pub voter: Option<Voter>,
    /// The term in which this process believes to lead.
    pub term: Option<u64>,
    /// Length of the log that the leader's facts are of.
    pub seen: u64,
    pub tickets: BTreeMap<Ticket, OnReply>,
    last_ticket: u64,
    finder: LeaderFinder,
    /// Polls for a newer map.
    polls: Vec<(MapVersion, OnReply)>,
    /// Those for the end of a wait for a lock.
    lock_polls: Vec<LockPoll>,
    /// Sessions that wait to be told something, and those that ask how long a file is.
    watches: Vec<Watch>,
    questions: Questions<OnReply>,
    growths: Growths<(Readers, OnReply)>,
    asked: Vec<Question>,
    pub name_leases: NameLeases,
    held_answers: Vec<HeldAnswer>,
    requests: BTreeMap<u64, (ShardIndex, DataRequest, OnData)>,
    /// Groups of which this one knew, when it last had put everything out, that another is to lead them.
    pub moved_away: BTreeSet<PgId>,

    timer: Option<u64>,
    settling: bool,
}

impl Process {
    /// The data requests that it has not answered yet.
    pub fn open_requests(&self) -> impl Iterator<Item = &DataRequest> {
        self.requests.values().map(|(_, request, _)| request)
    }

    /// What it knows as the leader of the metadata group.
    pub fn leader_status(&self) -> LeaderStatus {
        self.leader.status(self.host.0.clock.read())
    }

    /// Once it is registered.
    pub fn incarnation(&self) -> Option<Incarnation> {
        self.incarnation
    }
}

/// Every client is a member of its own.
pub fn owner_of(client: usize) -> SessionOwner {
    SessionOwner(0x100 + client as u128)
}

pub fn control_address(node: NodeId) -> std::net::SocketAddr {
    std::net::SocketAddr::from(([10, 0, 0, node.0 as u8], 1))
}

pub fn data_address(node: NodeId) -> std::net::SocketAddr {
    std::net::SocketAddr::from(([10, 0, 0, node.0 as u8], 2))
}

pub fn shard_of(address: std::net::SocketAddr) -> ShardIndex {
    let first = data_address(node_at(address));
    (0..SHARDS).map(ShardIndex).find(|shard| shard.address(first) == address).unwrap_or_default()
}

pub fn node_at(address: std::net::SocketAddr) -> NodeId {
    match address.ip() {
        std::net::IpAddr::V4(ip) => NodeId(u64::from(ip.octets()[3])),
        std::net::IpAddr::V6(_) => NodeId(0),
    }
}

/// The rack of a node, in runs that have racks.
pub fn failure_domain(mix: &Mix, node: NodeId) -> Vec<String> {
    if mix.racks { vec![format!("rack-{}", node.0 % RACKS)] } else { Vec::new() }
}

pub fn random_clock(world: &mut World) -> NodeClock {
    let offset_ns = world.random.below(1000 * SECOND);
    let span = world.mix.drift_ppm;
    let drift = world.random.below(2 * span + 1);
    let drift_ppm = i64::try_from(drift).unwrap_or(0) - i64::try_from(span).unwrap_or(0);
    NodeClock { now: world.clock(), offset_ns, drift_ppm, missed_ns: std::rc::Rc::default() }
}
