//! The metadata group as the node uses it: open, propose, ask, watch, change the membership.
//!
//! Guarantees: a store is used only by the node and the cluster it was made for, by one process at a time; an empty store
//! is never used (design 3). Every call ends by a deadline. Must not know: connections, leases, what commands mean.

use crate::elections::{self, Campaigns};
use crate::error::{GroupError, OpenError};
use crate::files::{Files, LogFacts, Place};
use crate::guard::{self, Guard};
use crate::lease::{ReadLease, Standing};
use crate::log::{DurableSnapshot, LogFile, LogIdentity, RaftLog};
use crate::machine::{Changes, Machine, SettledWait, Shared, StateView};
use crate::marks::Marks;
use crate::mutants::{Mutant, planted};
use crate::network::{Answer, Message, Network, RaftPeers};
use crate::proposals::Proposals;
use crate::restart;
use crate::rounds::Rounds;
use crate::slowness::Slowness;
use crate::snapshots;
use crate::status::{GroupStatus, watch_status};
use crate::survey::{self, Surveyor};
use crate::types::{PeerAddress, TypeConfig, decode, encode};
use openraft::error::{ClientWriteError, ForwardToLeader, RaftError};
use openraft::{ChangeMembers, SnapshotPolicy};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{broadcast, watch};
use weft_local::clock::{boot_time, wall_clock};
use weft_meta::namespace::cached::NameChange;
use weft_meta::{Command, CommandReply, Stamped};
use weft_store::{Disk, RealDisk};
use weft_types::{ClusterId, NodeId, SessionId};

pub(crate) const LOG_DIRECTORY: &str = "log";
const LOCK_FILE: &str = "lock";
/// Log entries that stay after a snapshot, so that a follower that was away for a moment needs no snapshot.
const LOGS_KEPT: u64 = 5000;
/// A purge costs an fsync.
const PURGE_BATCH: u64 = 1000;
const MAX_ENTRIES_PER_MESSAGE: u64 = 300;
/// Sending the last chunk of a snapshot and installing it.
const INSTALL_SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);
const SNAPSHOT_CHUNK_BYTES: u64 = 1 << 20;
const MEMBERSHIP_DEADLINE: Duration = Duration::from_secs(10);
const LOOK_FOR_SYNC: Duration = Duration::from_secs(1);

/// When a silent leader is given up. Openraft draws a node's timeout once, and counts it twice (leader's lease plus
/// timeout), so each node has a window of its own: two nodes do not stand for election at the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Also the deadline for one append or survey while syncs are quick. Sent every 1.5 intervals,
    /// unless quorum rounds reach the voters (see `heartbeats`).
    pub heartbeat_ms: u64,
    pub election_base_ms: u64,
    pub election_slot_ms: u64,
}

/// Slots of election windows: as many as there are voters at most.
pub(crate) const ELECTION_SLOTS: u64 = 5;

impl Default for Timing {
    /// A leader is replaced within a second: the first node stands after 655 ms of silence, the second after 775 ms.
    fn default() -> Self {
        Self { heartbeat_ms: 100, election_base_ms: 300, election_slot_ms: 60 }
    }
}

impl Timing {
    fn election_window_ms(self, node: NodeId) -> (u64, u64) {
        let from = self.election_base_ms + (node.0 % ELECTION_SLOTS) * self.election_slot_ms;
        // A gap between the windows, and never an empty window.
        (from, from + (self.election_slot_ms * 9 / 10).max(1))
    }

    /// A follower stands when it has heard no leader for so long, at the earliest.
    pub(crate) fn silence_before_election(self, node: NodeId) -> Duration {
        let (from, to) = self.election_window_ms(node);
        Duration::from_millis(from + to)
    }

    /// How long a voter that heard a leader keeps still. Openraft's own leader lease, the end of the election window, is
    /// longer on every node.
    pub(crate) const fn promise(self) -> Duration {
        Duration::from_millis(self.election_base_ms)
    }

    /// How long a leader relies on that (decision 0010). Clocks may differ in speed by the rest, a sixth.
    pub(crate) const fn read_lease(self) -> Duration {
        Duration::from_millis(self.election_base_ms * 5 / 6)
    }
}

#[derive(Clone, Debug)]
pub struct GroupConfig {
    pub directory: PathBuf,
    pub cluster: ClusterId,
    pub node: NodeId,
    pub timing: Timing,
    /// Fewest log entries between two snapshots.
    pub snapshot_every: u64,
    /// Memory that sled may use for what it has read.
    pub cache_bytes: u64,
    /// Identity of this boot of the machine; applied state of another one is rebuilt.
    pub boot_id: String,
}

impl GroupConfig {
    pub const DEFAULT_SNAPSHOT_EVERY: u64 = 10_000;
    pub const DEFAULT_CACHE_BYTES: u64 = 16 << 20;

    /// # Errors
    /// When the kernel does not tell its boot id.
    pub fn new(directory: PathBuf, cluster: ClusterId, node: NodeId) -> Result<Self, OpenError> {
        let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")
            .map_err(OpenError::io("reading the machine's boot id"))?
            .trim()
            .to_owned();
        // Lets a test of real processes reach the snapshots and purges of an old cluster in seconds.
        let for_test = std::env::var("WEFT_TEST_SNAPSHOT_COMMITS").ok().and_then(|text| text.parse().ok());
        let snapshot_every = for_test.filter(|commits| *commits > 0).unwrap_or(Self::DEFAULT_SNAPSHOT_EVERY);
        let cache_bytes = Self::DEFAULT_CACHE_BYTES;
        Ok(Self { directory, cluster, node, timing: Timing::default(), snapshot_every, cache_bytes, boot_id })
    }

    fn raft(&self) -> Result<Arc<openraft::Config>, OpenError> {
        let (election_timeout_min, election_timeout_max) = self.timing.election_window_ms(self.node);
        let config = openraft::Config {
            cluster_name: self.cluster.to_string(),
            election_timeout_min,
            election_timeout_max,
            heartbeat_interval: self.timing.heartbeat_ms,
            install_snapshot_timeout: INSTALL_SNAPSHOT_TIMEOUT.as_millis() as u64,
            max_payload_entries: MAX_ENTRIES_PER_MESSAGE,
            // `snapshots` decides when, because it knows how large one is.
            snapshot_policy: SnapshotPolicy::Never,
            snapshot_max_chunk_size: SNAPSHOT_CHUNK_BYTES,
            max_in_snapshot_log_to_keep: LOGS_KEPT.min(self.snapshot_every),
            purge_batch_size: PURGE_BATCH.min(self.snapshot_every),
            replication_lag_threshold: u64::MAX / 2,
            // `restart` decides from when on.
            enable_elect: false,
            ..openraft::Config::default()
        };
        config.validate().map(Arc::new).map_err(|error| OpenError::Raft(error.to_string()))
    }
}

/// Makes the store of a new node. It has to be done before the node takes part for the first time, and never again.
///
/// # Errors
/// When there is a store already, or on I/O errors.
pub fn create_store(directory: &Path, cluster: ClusterId, node: NodeId) -> Result<(), OpenError> {
    std::fs::create_dir_all(directory).map_err(OpenError::io(format!("creating {}", directory.display())))?;
    let (disk, _lock) = lock_directory(directory)?;
    let mut log = LogFile::open(disk, LOG_DIRECTORY)?;
    if let Some(found) = log.identity()? {
        return Err(OpenError::AlreadyExists { directory: directory.to_path_buf(), found: found.node });
    }
    log.write_identity(LogIdentity { cluster, node })
}

pub(crate) type Lock = <RealDisk as Disk>::Lock;

fn lock_directory(directory: &Path) -> Result<(RealDisk, Lock), OpenError> {
    let shown = directory.display();
    let disk = RealDisk::new(directory).map_err(OpenError::io(format!("opening {shown}")))?;
    match disk.try_lock(LOCK_FILE).map_err(OpenError::io(format!("locking {shown}")))? {
        Some(lock) => Ok((disk, lock)),
        None => Err(weft_store::StoreError::Locked { disk: shown.to_string() }.into()),
    }
}

/// The three parts of a store, opened and consistent with one another.
pub(crate) struct OpenStore {
    pub(crate) log: RaftLog,
    pub(crate) machine: Machine,
    pub(crate) shared: Arc<Shared>,
    pub(crate) marks: Marks,
    pub(crate) lock: Lock,
}

/// Looks whether a store is the one of this node of this cluster. It is opened for that, and closed again. Blocking.
///
/// # Errors
/// When it is empty, outdated, somebody else's, or open in another process.
pub fn check_store(directory: &Path, cluster: ClusterId, node: NodeId) -> Result<(), OpenError> {
    open_log(directory, cluster, node)?;
    guard::check_not_outdated(directory)
}

/// The log of a store that is proven to be ours.
pub(crate) fn open_log(path: &Path, cluster: ClusterId, node: NodeId) -> Result<(LogFile<RealDisk>, Lock), OpenError> {
    let directory = || path.to_path_buf();
    if !path.join(LOG_DIRECTORY).is_dir() {
        return Err(OpenError::EmptyStore { directory: directory(), node });
    }
    let (disk, lock) = lock_directory(path)?;
    let log = LogFile::open(disk, LOG_DIRECTORY)?;
    // Design 3: a node whose store is empty joins under a new id.
    let Some(identity) = log.identity()? else {
        return Err(OpenError::EmptyStore { directory: directory(), node });
    };
    if identity.cluster != cluster {
        return Err(OpenError::ForeignCluster { directory: directory(), found: identity.cluster, expected: cluster });
    }
    if identity.node != node {
        return Err(OpenError::ForeignNode { directory: directory(), found: identity.node, expected: node });
    }
    Ok((log, lock))
}

/// Opens a store. Blocking.
pub(crate) fn open_store(config: &GroupConfig) -> Result<OpenStore, OpenError> {
    let (mut log, lock) = open_log(&config.directory, config.cluster, config.node)?;
    guard::check_not_outdated(&config.directory)?;
    let (durable, marks) = (DurableSnapshot::default(), log.marks());
    let facts = LogFacts { purged: log.purged(), first_on_disk: log.first_on_disk() };
    let place =
        Place { directory: config.directory.clone(), boot: config.boot_id.clone(), cache_bytes: config.cache_bytes };
    let opened = Files::open(place, facts, durable.clone())?;
    if let Some(mark) = opened.purge_mark {
        log.lower_purge_mark(mark)?;
    }
    let damaged = |error: weft_meta::StateError| OpenError::damaged("the applied metadata state", &error);
    let shared = Arc::new(Shared::new(opened.applied).map_err(damaged)?);
    let machine = Machine::new(opened.files, shared.clone()).map_err(damaged)?;
    Ok(OpenStore { log: log.start(durable)?, machine, shared, marks, lock })
}

/// This node's part in the metadata group. Clones share it; [`MetaGroup::shutdown`] ends it.
#[derive(Clone)]
pub struct MetaGroup {
    node: NodeId,
    pub(crate) raft: openraft::Raft<TypeConfig>,
    pub(crate) log: RaftLog,
    pub(crate) guard: Arc<Guard>,
    guarding: tokio::task::AbortHandle,
    electing: [tokio::task::AbortHandle; 2],
    campaigns: Campaigns,
    surveyor: Surveyor,
    pub(crate) shared: Arc<Shared>,
    proposals: Proposals,
    rounds: Rounds,
    pub(crate) lease: SharedLease,
    status: watch::Receiver<GroupStatus>,
    questions: Arc<AtomicU64>,
    pub(crate) snapshot_file: PathBuf,
    _lock: Arc<Lock>,
}

/// [`ReadLease`] as the group's tasks share it.
#[derive(Clone)]
pub(crate) struct SharedLease(Arc<Mutex<ReadLease>>);

impl SharedLease {
    fn new(timing: Timing) -> Self {
        Self(Arc::new(Mutex::new(ReadLease::new(timing, boot_time()))))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, ReadLease> {
        // Nothing panics while it is held; if it did, a round instead of the lease is always right.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl MetaGroup {
    /// Opens the store that [`create_store`] made and takes part. Has to be called on a tokio runtime; opening blocks.
    ///
    /// # Errors
    /// When the store is missing, foreign, in use or damaged.
    pub async fn open(config: GroupConfig, peers: Arc<dyn RaftPeers>) -> Result<Self, OpenError> {
        let raft_config = config.raft()?;
        let opening = config.clone();
        let store = tokio::task::spawn_blocking(move || open_store(&opening))
            .await
            .map_err(|error| OpenError::Raft(error.to_string()))??;
        let former_role = restart::step_down(&store.log, config.node);
        let guard = Arc::new(Guard::new(config.node, config.directory.clone(), peers.clone(), store.marks));
        let (log, appended) = (store.log.clone(), store.log.appended());
        let (node, timing, slowness) = (config.node, config.timing, log.slowness.clone());
        let network = Network { id: node, peers, appended, guard: guard.clone(), timing, slowness: slowness.clone() };
        let lease = SharedLease::new(config.timing);
        let raft = openraft::Raft::new(config.node.0, raft_config, network, store.log, store.machine)
            .await
            .map_err(|error| OpenError::Raft(error.to_string()))?;
        guard.watch(&raft);
        let guarding = tokio::spawn(guard::keep(guard.clone(), raft.clone(), log.clone())).abort_handle();
        tokio::spawn(crate::machine::hand_over_gathered(Arc::downgrade(&store.shared), raft.clone()));
        let snapshot_file = config.directory.join(crate::files::SNAPSHOT);
        let status = watch_status(&raft);
        tokio::spawn(snapshots::run(raft.clone(), status.clone(), snapshot_file.clone(), config.snapshot_every));
        let allowed = restart::allow_elections(raft.clone(), timing, node, former_role);
        let backing_off = elections::back_off(raft.clone(), guard.clone(), slowness.clone(), timing, node);
        let standing = tokio::spawn(async move {
            allowed.await;
            backing_off.await;
        });
        let surveyor = Surveyor { node, timing, guard: guard.clone(), log: log.clone() };
        let surveying = tokio::spawn(surveyor.clone().while_candidate(status.clone()));
        Ok(Self {
            node: config.node,
            proposals: Proposals::start(raft.clone(), slowness.clone()),
            rounds: Rounds::start(raft.clone(), config.timing, lease.clone(), slowness),
            log,
            guard,
            guarding,
            electing: [standing.abort_handle(), surveying.abort_handle()],
            campaigns: Campaigns::default(),
            surveyor,
            lease,
            status,
            questions: Arc::default(),
            snapshot_file,
            shared: store.shared,
            _lock: Arc::new(store.lock),
            raft,
        })
    }

    #[must_use]
    pub const fn node(&self) -> NodeId {
        self.node
    }

    /// Makes this node the only voter of a new group. Once, on the first node of a cluster.
    ///
    /// # Errors
    /// When the group exists already, or Raft has stopped.
    pub async fn bootstrap(&self, control_address: SocketAddr) -> Result<(), GroupError> {
        let peer = PeerAddress { control_address: Some(control_address) };
        match self.raft.initialize(BTreeMap::from([(self.node.0, peer)])).await {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(error)) => Err(GroupError::Refused(error.to_string())),
            Err(RaftError::Fatal(error)) => Err(GroupError::Stopped(error.to_string())),
        }
    }

    /// Commits a command, stamped with the wall time of now, and gives what applying it replied.
    ///
    /// # Errors
    /// When this node does not lead or there is no majority. After `TimedOut`, `NotLeader` and `Stopped` the command may
    /// still be committed; requests that must not happen twice carry a number of their own.
    pub async fn propose(&self, command: Command) -> Result<CommandReply, GroupError> {
        self.proposals.propose(Stamped { at: wall_clock(), command }).await
    }

    /// Waits for a quorum round that begins after this call: what [`MetaGroup::read`] then says was true since.
    ///
    /// # Errors
    /// When this node does not lead, or there is no majority.
    pub async fn linearizable(&self) -> Result<(), GroupError> {
        self.rounds.wait().await
    }

    /// For heartbeats: waits for proof that no later leader was elected before this call, and does not wait for syncs (design 3.5).
    /// [`MetaGroup::linearizable`] must have succeeded in `term`. What [`MetaGroup::read`] then says includes every change that was answered.
    ///
    /// # Errors
    /// As [`MetaGroup::linearizable`].
    pub async fn confirm_lead(&self, term: u64) -> Result<(), GroupError> {
        tokio::select! {
            answer = self.rounds.wait() => answer,
            () = self.surveyor.until_confirmed(term) => Ok(()),
        }
    }

    /// How long a sync of this node, or of the quickest majority, may take by recent measurements. Zero on quick disks.
    #[must_use]
    pub fn slowness(&self) -> Duration {
        self.log.slowness.read(Slowness::current)
    }

    /// How much longer than on quick disks a commit may take.
    #[must_use]
    pub fn commit_allowance(&self) -> Duration {
        self.log.slowness.read(Slowness::commit_allowance)
    }

    /// The shortest of the last three syncs of this node's log.
    #[must_use]
    pub fn sustained_sync(&self) -> Duration {
        self.log.slowness.read(|known, _| known.sustained())
    }

    /// Quorum rounds that this node has begun.
    #[must_use]
    pub fn rounds_taken(&self) -> u64 {
        self.rounds.taken()
    }

    /// The same for questions: what [`MetaGroup::read`] says after this was true at some moment since this call. Takes a
    /// round only when there was none lately (decision 0010).
    ///
    /// # Errors
    /// As [`MetaGroup::linearizable`].
    pub async fn current(&self) -> Result<(), GroupError> {
        self.questions.fetch_add(1, Ordering::Relaxed);
        if self.lease.lock().is_held(boot_time()) { Ok(()) } else { self.rounds.wait().await }
    }

    /// Calls of [`MetaGroup::current`] on this node.
    #[must_use]
    pub fn questions_asked(&self) -> u64 {
        self.questions.load(Ordering::Relaxed)
    }

    /// Reads the applied state of this node, with no command applied in between. As of now only after
    /// [`MetaGroup::current`] or [`MetaGroup::linearizable`].
    pub fn read<T>(&self, question: impl FnOnce(&StateView<'_>) -> T) -> T {
        self.shared.read(question)
    }

    /// As [`MetaGroup::read`], with exactly the names and inodes that changed between the last call and this state. `None`: any may have.
    pub fn read_with_changes<T>(&self, question: impl FnOnce(&StateView<'_>, Option<Vec<NameChange>>) -> T) -> T {
        self.shared.read(|view| question(view, self.shared.take_name_changes()))
    }

    /// Told after a command changed the map or the leader's work.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<Changes> {
        self.shared.changes()
    }

    /// Sessions whose caps or locks somebody asked for since the last call; for the leader.
    #[must_use]
    pub fn take_wanted_sessions(&self) -> BTreeSet<SessionId> {
        self.shared.take_wanted_sessions()
    }

    /// Tells of each wait for a lock that is over, after the state that says so is readable.
    #[must_use]
    pub fn settled_waits(&self) -> broadcast::Receiver<SettledWait> {
        self.shared.settled_waits()
    }

    #[must_use]
    pub fn status(&self) -> GroupStatus {
        self.status.borrow().clone()
    }

    /// Leadership and membership as they change.
    #[must_use]
    pub fn watch_status(&self) -> watch::Receiver<GroupStatus> {
        self.status.clone()
    }

    /// A Raft message from a peer whose identity is proven; gives the answer to send back.
    pub async fn handle_message(&self, from: NodeId, message: &[u8]) -> Vec<u8> {
        let message = decode::<Message>(message);
        if let Ok(Message::Append(append)) = &message
            && append.vote.leader_id.node_id == from.0
            && append.vote.leader_id.term >= self.status.borrow().term
        {
            self.guard.check_leader(append);
            self.log.slowness.record(Slowness::leader_sent);
        }
        let answer = match message {
            Err(error) => Answer::Refused(error.to_string()),
            Ok(message) if message.sender() != from => {
                Answer::Refused(format!("node {from} must not speak for node {}", message.sender()))
            }
            Ok(_) if self.guard.is_outdated() => {
                Answer::Refused(format!("the store of node {} is outdated", self.node))
            }
            Ok(Message::Marks(_, marks)) => {
                self.guard.learn(marks);
                Answer::Marks(Marks::default())
            }
            Ok(Message::Survey { vote, majority_slowness_ms }) => {
                Answer::Survey(survey::answer(&self.log, vote, majority_slowness_ms))
            }
            Ok(Message::Vote(request)) if self.guard.is_below_mark(from, request.last_log_id) => {
                Answer::Marks(self.guard.known().marks.clone())
            }
            Ok(Message::Vote(_)) if !self.lease.lock().may_vote(boot_time()) => {
                Answer::Refused(format!("node {} may be relied on by a leader and does not vote now", self.node))
            }
            Ok(Message::Vote(request)) => Answer::Vote(self.raft.vote(request).await),
            Ok(Message::Append(_) | Message::Snapshot(_)) if !self.lease.lock().hear_leader(boot_time()) => {
                Answer::Refused(format!("node {} stands for election", self.node))
            }
            Ok(Message::Append(request)) => Answer::Append(self.raft.append_entries(request).await),
            Ok(Message::Snapshot(request)) => Answer::Snapshot(self.raft.install_snapshot(request).await),
        };
        encode(&answer).unwrap_or_default()
    }

    /// Lets a node that has joined receive the log. It does not vote.
    ///
    /// # Errors
    /// When this node does not lead, or there is no majority.
    pub async fn add_learner(&self, node: NodeId, control_address: SocketAddr) -> Result<(), GroupError> {
        let peer = PeerAddress { control_address: Some(control_address) };
        within_deadline(self.raft.add_learner(node.0, peer, false)).await
    }

    /// Changes who votes; all of them have to be members. Others stay as learners. That takes two entries of the log, and is
    /// half-way when the leader goes in between: then whoever leads next has to call this with `GroupStatus::unfinished`.
    ///
    /// # Errors
    /// When this node does not lead, another change is under way, or there is no majority.
    pub async fn set_voters(&self, voters: &BTreeSet<NodeId>) -> Result<(), GroupError> {
        let ids: BTreeSet<u64> = voters.iter().map(|node| node.0).collect();
        within_deadline(self.raft.change_membership(ids, true)).await
    }

    /// Takes a node that does not vote out of the group.
    ///
    /// # Errors
    /// As [`MetaGroup::set_voters`].
    pub async fn remove_learner(&self, node: NodeId) -> Result<(), GroupError> {
        let change = ChangeMembers::RemoveNodes(BTreeSet::from([node.0]));
        within_deadline(self.raft.change_membership(change, true)).await
    }

    /// Stands for election as soon as no leader can rely on this node any more. For when the leader is known to be dead;
    /// nothing happens when a leader is heard meanwhile.
    ///
    /// # Errors
    /// When Raft has stopped.
    pub async fn campaign(&self) -> Result<(), GroupError> {
        let first = self.lease.lock().stand(boot_time());
        if let Standing::After(wait) = first {
            tokio::time::sleep(wait).await;
            let second = self.lease.lock().stand(boot_time());
            if second != Standing::Now {
                // The leader was heard again.
                return Ok(());
            }
        }
        let is_first = self.campaigns.may_begin(self.log.newest_vote());
        let told = if is_first { self.raft.trigger().elect().await } else { Ok(()) };
        self.lease.lock().has_stood();
        told.map_err(|error| GroupError::Stopped(error.to_string()))
    }

    /// Ends when Raft has taken a turn, or waits for a sync of its log, which a restart would not shorten (design 16).
    ///
    /// # Errors
    /// When Raft has stopped.
    pub async fn take_turn(&self) -> Result<(), GroupError> {
        let syncs = async {
            while self.log.slowness.read(Slowness::syncing_for).is_none() || planted(Mutant::SyncIsNoProgress) {
                tokio::time::sleep(LOOK_FOR_SYNC).await;
            }
        };
        // In a task, because openraft logs an error for a question that is dropped.
        let raft = self.raft.clone();
        let turn = async {
            let asked = tokio::spawn(async move { raft.with_raft_state(|_| ()).await }).await;
            asked.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
        };
        tokio::select! {
            // Questions must not pile up behind a sync that hangs.
            biased;
            () = syncs => Ok(()),
            turn = turn => turn.map_err(GroupError::Stopped),
        }
    }

    /// Builds a snapshot now, without waiting for it.
    ///
    /// # Errors
    /// When Raft has stopped.
    pub async fn snapshot_now(&self) -> Result<(), GroupError> {
        self.raft.trigger().snapshot().await.map_err(|error| GroupError::Stopped(error.to_string()))
    }

    /// Ends this node's part. The store may be opened again when every clone is dropped.
    pub async fn shutdown(&self) {
        // Openraft logs an error for each question that it gets while it ends.
        self.guarding.abort();
        self.electing.iter().for_each(tokio::task::AbortHandle::abort);
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%error, "Raft did not end cleanly");
        }
        self.guard.save(&self.log).await;
        let applied = self.shared.applied();
        // Only spares the next start some work.
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || applied.hand_over()).await {
            tracing::warn!(%error, "the applied metadata state was not written; it is applied again from the log");
        }
    }
}

pub(crate) fn leader_of(forward: &ForwardToLeader<u64, PeerAddress>) -> Option<(NodeId, Option<SocketAddr>)> {
    let address = forward.leader_node.and_then(|node| node.control_address);
    forward.leader_id.map(|id| (NodeId(id), address))
}

type Written =
    Result<openraft::raft::ClientWriteResponse<TypeConfig>, RaftError<u64, ClientWriteError<u64, PeerAddress>>>;

async fn within_deadline(change: impl Future<Output = Written>) -> Result<(), GroupError> {
    match tokio::time::timeout(MEMBERSHIP_DEADLINE, change).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward)))) => {
            Err(GroupError::NotLeader { leader: leader_of(&forward) })
        }
        Ok(Err(RaftError::APIError(error))) => Err(GroupError::Refused(error.to_string())),
        Ok(Err(RaftError::Fatal(error))) => Err(GroupError::Stopped(error.to_string())),
        Err(_) => Err(GroupError::TimedOut { waited_ms: MEMBERSHIP_DEADLINE.as_millis() as u64 }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_stands_for_election_within_a_second_and_not_while_heartbeats_rest() {
        let timing = Timing::default();
        let silences: Vec<_> = (0..ELECTION_SLOTS).map(|node| timing.silence_before_election(NodeId(node))).collect();
        // Of any three voters two are left, and the earlier of them has one of the first four slots.
        assert!(silences[..4].iter().all(|silence| *silence < Duration::from_millis(1050)), "{silences:?}");
        let next_heartbeat = timing.promise() + Duration::from_millis(timing.heartbeat_ms * 3 / 2);
        assert!(silences.iter().all(|silence| *silence > next_heartbeat), "{silences:?}");
    }

    #[test]
    fn election_windows_of_different_slots_do_not_meet() {
        let timing = Timing::default();
        for node in 0..ELECTION_SLOTS - 1 {
            let (_, end) = timing.election_window_ms(NodeId(node));
            let (next, _) = timing.election_window_ms(NodeId(node + 1));
            assert!(end < next);
        }
        // No voter's lease outlasts the first candidate's silence.
        let (first_from, first_to) = timing.election_window_ms(NodeId(0));
        let (_, last_to) = timing.election_window_ms(NodeId(ELECTION_SLOTS - 1));
        assert!(last_to <= first_from + first_to);
    }
}
