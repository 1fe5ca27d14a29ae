//! The control wire: registration and heartbeats of nodes, sessions of clients, the map, and namespace operations.
//!
//! Any node accepts these; one that does not lead the metadata group answers `NotLeader` with what it knows.

use crate::admin::AdminRequest;
use crate::names::{LeasedRequest, NameLease, NamesVersion, Tenant};
use crate::namespace::{Mutation, NamespaceReply, Notice, Query};
use crate::programs::{Process, Program};
use crate::sickness::Vitals;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use weft_types::access::Access;
use weft_types::devices::{Detected, DeviceClass};
use weft_types::map::ClusterMap;
use weft_types::{
    AuthorityId, DiskId, Epoch, ErrorKind, EventKind, FeatureLevel, Incarnation, InodeNumber, KeyId, LossGeneration,
    MapVersion, NodeId, ObjectId, PgId, RequestNumber, SessionId, SetVersion, StartId, Timestamp, TruncateGeneration,
    VolumeId,
};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum ControlRequest {
    RegisterNode(RegisterNode),
    Heartbeat(NodeHeartbeat),
    /// The parent process of a worker, or the worker itself on a clean stop: this incarnation serves no more.
    SurrenderLease {
        node: NodeId,
        incarnation: Incarnation,
    },
    ChangeSet(ChangeSetRequest),
    /// A disk whose fsync failed (design 4.6).
    DiskFailed {
        disk: DiskId,
        incarnation: Incarnation,
    },
    OpenSession {
        volume_name: String,
        host: String,
        mount_point: String,
    },
    /// Keeps the session alive; tells the version of the map that the client should have.
    SessionHeartbeat {
        session: SessionId,
        low_water: RequestNumber,
    },
    /// After everything of the session was answered.
    CloseSession {
        session: SessionId,
    },
    /// Answered at once when the map is newer than `have`, otherwise when it changes or `wait_ms` are over.
    GetMap {
        volume: Option<VolumeId>,
        have: MapVersion,
        wait_ms: u32,
    },
    Mutate {
        session: SessionId,
        request: RequestNumber,
        low_water: RequestNumber,
        volume: VolumeId,
        mutation: Mutation,
    },
    Query {
        volume: VolumeId,
        query: Query,
    },
    /// Answered when there is a notice with a number above `seen`, or after `wait_ms` with none.
    Watch {
        session: SessionId,
        seen: u64,
        wait_ms: u32,
    },
    /// What does the holder of the size cap know? Answered by `SizeTold`, or by `Done` when nobody told in time.
    AskSize {
        session: SessionId,
        volume: VolumeId,
        inode: InodeNumber,
        holder: SessionId,
    },
    /// The holder's answer to `Notice::SizeWanted`.
    TellSize {
        session: SessionId,
        volume: VolumeId,
        inode: InodeNumber,
        question: u64,
        told: ToldSize,
    },
    Admin(crate::admin::AdminRequest),
    /// From the node at whose join port a process knocked, to the leader.
    Join(Box<crate::admin::JoinRequest>),
    /// A notable fact for the event list, by a node.
    Note {
        node: NodeId,
        what: String,
    },
    /// Answered with `LockGranted` as soon as the wait that began with `request` is over, or with `LockWaits` after
    /// `wait_ms`.
    AwaitLock {
        session: SessionId,
        inode: InodeNumber,
        request: RequestNumber,
        wait_ms: u32,
    },
    /// A write of this session found no room: what hosts keep of deleted files that are not heard any more is to be freed.
    /// `Refused(WouldBlock)` says that a trash is being purged, and that the write is to be repeated.
    RoomWanted {
        session: SessionId,
        volume: VolumeId,
    },
    /// The session has made the file longer, and acknowledges nothing behind what others know of until this is answered by
    /// `GrowthTold`.
    TellGrowth {
        session: SessionId,
        volume: VolumeId,
        inode: InodeNumber,
        told: ToldSize,
    },
    /// The answer to `Notice::Grown`: the kernel of this session's host knows.
    GrowthSeen {
        session: SessionId,
        volume: VolumeId,
        inode: InodeNumber,
        growth: u64,
    },
    /// A certificate for the same key, by the authority that signs now. Says whose certificates the member trusts; the first issued
    /// its own.
    RenewCertificate {
        signing_request: Vec<u8>,
        trusts: Vec<AuthorityId>,
    },
    /// A certificate for another key of the member, which is good for the same. The key that asks stays good for now.
    AnotherKey {
        signing_request: Vec<u8>,
    },
    /// The process that had this session is gone: another one on its machine has made sure.
    StrikeFormer {
        session: SessionId,
    },
    /// How old is the key that asks? Answered by `KeyAge`.
    KeyAge,
    /// A running node has taken up another disk.
    DiskAdded {
        node: NodeId,
        incarnation: Incarnation,
        disk: DiskId,
        capacity_bytes: u64,
    },
    /// What programs did through a mount in the last `over_ms`, file by file: for people who look, and for nothing else.
    TellUse {
        session: SessionId,
        over_ms: u32,
        files: Vec<FileUse>,
    },
    /// `Query` or `Mutate` of a session that caches names. Answered by `Leased`, or like these.
    Leased {
        tenant: Tenant,
        volume: VolumeId,
        request: LeasedRequest,
    },
    /// The answer to `Notice::NamesRecalled`: the session uses no lease that it asked for before the notice came.
    ReturnNames {
        session: SessionId,
        version: NamesVersion,
    },
    /// As `Note`, with its kind.
    Event {
        node: NodeId,
        kind: EventKind,
        what: String,
    },
    /// What a node has found out about one of its disks, or one that it is about to add. A `label` of `None` keeps the recorded one.
    DescribeDisk {
        node: NodeId,
        disk: DiskId,
        detected: Detected,
        label: Option<DeviceClass>,
    },
    /// As `Heartbeat`.
    HeartbeatWithVitals(NodeHeartbeat, Vitals),
    /// The caller cannot reach the leader, and asks this node to pass the request on.
    Relay(Box<ControlRequest>),
    /// A request that a node passes on for a client or an administrator, with what that one's connection has proven.
    OnBehalf {
        /// The name in its certificate.
        identity: String,
        keys: Vec<KeyId>,
        address: Option<SocketAddr>,
        features: FeatureLevel,
        request: Box<ControlRequest>,
    },
    /// The session reaches these live nodes only through another one. Repeated with each heartbeat while that lasts.
    Unreached {
        session: SessionId,
        nodes: Vec<NodeId>,
    },
    /// Answered by `SessionLives`. Only an administrator or a node may ask for those of all volumes.
    SessionLives {
        volume: Option<VolumeId>,
    },
    /// Evicts another session of the volume if this leader has not heard it for `silent_ms`. Answered by `Done` in either case.
    EvictSilent {
        session: SessionId,
        volume: VolumeId,
        other: SessionId,
        silent_ms: u64,
    },
    /// Repeated every few seconds by a mount whose process was restarted.
    Restarted {
        session: SessionId,
        restarts: Restarts,
    },
    /// For the event list: what happened to a host's mount or VM.
    HostEvent {
        session: SessionId,
        kind: EventKind,
        what: String,
    },
    /// For the next seconds, the leader does not evict another session of the volume merely because a client waits for it.
    SpareSilent {
        session: SessionId,
        volume: VolumeId,
        other: SessionId,
    },
    /// Answered by `FencedMounts`. Not for clients.
    FencedMounts,
    /// Repeated by a long-lived process. Answered by `Done`.
    Running {
        process: Process,
        program: Program,
    },
    /// As `SurrenderLease`, from a node that was told to stop.
    StoppedCleanly {
        node: NodeId,
        incarnation: Incarnation,
    },
    /// Precedes `TellUse` while requests wait, and once more when none does.
    TellWaits {
        session: SessionId,
        files: Vec<crate::waits::FileWaits>,
    },
    Report(crate::upkeep::Report),
    /// Voluntary work has reached the floor of free space, and waits for the trash. Unlike `RoomWanted`, it evicts no session.
    TrashWanted {
        session: SessionId,
        volume: VolumeId,
    },
}

/// How often the supervisor of a mount has replaced its process.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Restarts {
    pub count: u32,
    pub last_seconds_ago: u64,
}

/// A mount that was evicted while guests ran from it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct FencedMount {
    pub host: String,
    pub mount_point: String,
    pub volume: VolumeId,
    /// Those on which no guest has started since.
    pub images: Vec<InodeNumber>,
    pub seconds_ago: u64,
}

/// What the leader has heard of a session. It names no host, because every client of the volume may read it.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SessionLife {
    pub session: SessionId,
    /// It is being fenced.
    pub struck: bool,
    /// `None` while its heartbeats arrive. A new leader counts from its election.
    pub silent_ms: Option<u64>,
    pub restarts: Option<Restarts>,
}

impl ControlRequest {
    /// What a node has to know to decode the request.
    #[must_use]
    pub const fn needs(&self) -> FeatureLevel {
        match self {
            Self::Relay(request) | Self::OnBehalf { request, .. } => request.needs(),
            Self::Query { query: Query::LockHistory { .. }, .. } => FeatureLevel::LOCK_HISTORY,
            Self::Query { query: Query::Writers { .. } | Query::SlowDisks, .. }
            | Self::TrashWanted { .. }
            | Self::Admin(
                AdminRequest::RecordDestruction { .. }
                | AdminRequest::ContestedImages
                | AdminRequest::MeasureDisk { .. },
            ) => FeatureLevel::SAFE_DEFAULTS,
            Self::Mutate {
                mutation: Mutation::Snapshots(crate::snapshots::SnapshotChange::Event { kind, .. }),
                ..
            } if !kind.is_known_at(FeatureLevel::OLDEST_PEER) => FeatureLevel::PER_VM_JOBS,
            _ => FeatureLevel::OLDEST_PEER,
        }
    }

    /// The plain request, and who wants a lease with its answer.
    #[must_use]
    pub fn without_lease(self) -> (Self, Option<Tenant>) {
        let Self::Leased { tenant, volume, request } = self else { return (self, None) };
        let plain = match request {
            LeasedRequest::Query(query) => Self::Query { volume, query },
            LeasedRequest::Mutate { request, low_water, mutation } => {
                Self::Mutate { session: tenant.session, request, low_water, volume, mutation }
            }
        };
        (plain, Some(tenant))
    }

    /// For which session the request speaks.
    #[must_use]
    pub const fn session(&self) -> Option<SessionId> {
        match self {
            Self::SessionHeartbeat { session, .. }
            | Self::CloseSession { session }
            | Self::StrikeFormer { session }
            | Self::Mutate { session, .. }
            | Self::AwaitLock { session, .. }
            | Self::Watch { session, .. }
            | Self::AskSize { session, .. }
            | Self::RoomWanted { session, .. }
            | Self::TrashWanted { session, .. }
            | Self::TellSize { session, .. }
            | Self::TellGrowth { session, .. }
            | Self::TellUse { session, .. }
            | Self::TellWaits { session, .. }
            | Self::Leased { tenant: Tenant { session, .. }, .. }
            | Self::ReturnNames { session, .. }
            | Self::Unreached { session, .. }
            | Self::EvictSilent { session, .. }
            | Self::SpareSilent { session, .. }
            | Self::Restarted { session, .. }
            | Self::HostEvent { session, .. }
            | Self::Running { process: Process::Session(session), .. }
            | Self::GrowthSeen { session, .. } => Some(*session),
            Self::Heartbeat(_)
            | Self::Running { .. }
            | Self::Report(_)
            | Self::ChangeSet(_)
            | Self::GetMap { .. }
            | Self::Admin(_)
            | Self::SurrenderLease { .. }
            | Self::StoppedCleanly { .. }
            | Self::RegisterNode(_)
            | Self::DiskFailed { .. }
            | Self::Note { .. }
            | Self::Event { .. }
            | Self::OpenSession { .. }
            | Self::Query { .. }
            | Self::SessionLives { .. }
            | Self::FencedMounts
            | Self::RenewCertificate { .. }
            | Self::AnotherKey { .. }
            | Self::KeyAge
            | Self::DiskAdded { .. }
            | Self::DescribeDisk { .. }
            | Self::HeartbeatWithVitals(..)
            | Self::Relay(_)
            | Self::OnBehalf { .. }
            | Self::Join(_) => None,
        }
    }

    /// Of which volume the request speaks, if it says so itself.
    #[must_use]
    pub const fn volume(&self) -> Option<VolumeId> {
        match self {
            Self::GetMap { volume, .. } | Self::SessionLives { volume } => *volume,
            Self::Mutate { volume, .. }
            | Self::Query { volume, .. }
            | Self::AskSize { volume, .. }
            | Self::TellSize { volume, .. }
            | Self::RoomWanted { volume, .. }
            | Self::TrashWanted { volume, .. }
            | Self::TellGrowth { volume, .. }
            | Self::Leased { volume, .. }
            | Self::EvictSilent { volume, .. }
            | Self::SpareSilent { volume, .. }
            | Self::GrowthSeen { volume, .. } => Some(*volume),
            Self::SessionHeartbeat { .. }
            | Self::CloseSession { .. }
            | Self::StrikeFormer { .. }
            | Self::AwaitLock { .. }
            | Self::Watch { .. }
            | Self::TellUse { .. }
            | Self::TellWaits { .. }
            | Self::ReturnNames { .. }
            | Self::Unreached { .. }
            | Self::Restarted { .. }
            | Self::Running { .. }
            | Self::Report(_)
            | Self::FencedMounts
            | Self::HostEvent { .. }
            | Self::Heartbeat(_)
            | Self::ChangeSet(_)
            | Self::Admin(_)
            | Self::SurrenderLease { .. }
            | Self::StoppedCleanly { .. }
            | Self::RegisterNode(_)
            | Self::DiskFailed { .. }
            | Self::Note { .. }
            | Self::Event { .. }
            | Self::OpenSession { .. }
            | Self::RenewCertificate { .. }
            | Self::AnotherKey { .. }
            | Self::KeyAge
            | Self::DiskAdded { .. }
            | Self::DescribeDisk { .. }
            | Self::HeartbeatWithVitals(..)
            | Self::Relay(_)
            | Self::OnBehalf { .. }
            | Self::Join(_) => None,
        }
    }

    /// The number that its session gave it, if it changes something.
    #[must_use]
    pub const fn number(&self) -> Option<RequestNumber> {
        match self {
            Self::Mutate { request, .. }
            | Self::AwaitLock { request, .. }
            | Self::Leased { request: LeasedRequest::Mutate { request, .. }, .. } => Some(*request),
            _ => None,
        }
    }
}

/// What programs did with a file in some time.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct FileUse {
    /// Within its volume, as the mount knows it.
    pub path: Vec<u8>,
    pub reads: u64,
    pub read_bytes: u64,
    /// How long all of them took.
    pub read_us: u64,
    pub writes: u64,
    pub written_bytes: u64,
    pub write_us: u64,
    pub syncs: u64,
    pub sync_us: u64,
}

/// What the holder of a size cap knows of a file.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ToldSize {
    pub object: ObjectId,
    pub generation: TruncateGeneration,
    pub size_bytes: u64,
    /// Time of the last write, if it is not committed.
    pub written: Option<Timestamp>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum ControlReply {
    Registered {
        incarnation: Incarnation,
        map_version: MapVersion,
    },
    /// The lease runs for `NODE_LEASE` from when the answered heartbeat was sent, once `map_version` is applied.
    HeartbeatAnswer {
        map_version: MapVersion,
    },
    SetChanged {
        map_version: MapVersion,
    },
    SessionOpened {
        session: SessionId,
        volume: VolumeId,
        map: Box<ClusterMap>,
        /// What this client may do with the volume.
        access: Access,
        /// Root of its machine is nobody on it.
        root_squash: bool,
    },
    SessionAlive {
        map_version: MapVersion,
    },
    Map(Box<ClusterMap>),
    /// The map is still at the version the caller has.
    MapUnchanged,
    Namespace(Box<Result<NamespaceReply, ErrorKind>>),
    /// Notices up to this number, oldest first.
    Notices {
        upto: u64,
        notices: Vec<Notice>,
    },
    SizeTold(ToldSize),
    Done,
    Admin(Box<crate::admin::AdminReply>),
    NotLeader {
        leader: Option<(NodeId, SocketAddr)>,
    },
    Refused(ErrorKind),
    Joined(Box<crate::admin::JoinReply>),
    LockGranted,
    LockWaits,
    /// Every other session that has the file open knows how long it is, but those that are silent.
    GrowthTold {
        readers: Readers,
    },
    /// The certificates of those that are trusted are with it, in the order of the map.
    CertificateRenewed {
        certificate: Vec<u8>,
        authorities: Vec<Vec<u8>>,
    },
    /// In hours of the cluster's life.
    KeyAge {
        hours: u64,
    },
    Leased {
        lease: NameLease,
        reply: Box<Result<NamespaceReply, ErrorKind>>,
    },
    SessionLives(Vec<SessionLife>),
    FencedMounts(Vec<FencedMount>),
    /// To `AskSize` of a reader: the holder is silent, and its writes have reached this size in the placement groups. One of them may yet fail.
    SizeReached(ToldSize),
}

/// Whether sessions other than the one that asks have a file open.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Readers {
    Nobody,
    Others,
}

/// A node's new incarnation (design 5.4).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct RegisterNode {
    pub node: NodeId,
    /// The same however often this start asks; it gets one incarnation.
    pub start: StartId,
    /// The incarnation this process knows it was before; zero if none.
    pub previous: Incarnation,
    pub control_address: SocketAddr,
    pub data_address: SocketAddr,
    pub disks: Vec<RegisterDisk>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct RegisterDisk {
    pub disk: DiskId,
    pub capacity_bytes: u64,
    /// Nothing that the previous incarnation acknowledged is missing: same boot id and same mount, and an fsync that
    /// succeeded with none failed before; or a clean-stop mark naming the incarnation it closed.
    pub proof: Option<NothingLost>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct NothingLost {
    /// The incarnation for which the proof holds; it counts only if that is the last one registered.
    pub of: Incarnation,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct NodeHeartbeat {
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// Map version this node has applied: acknowledges pending changes and fences up to it (design 4.3).
    pub applied: MapVersion,
    /// Nodes whose data connection has answered lately; tells an isolated accuser from an isolated accused (design 5.3).
    pub reachable: Vec<NodeId>,
    /// Free bytes per disk, for placement and statfs.
    pub free_bytes: Vec<(DiskId, u64)>,
}

/// Compare-and-set on a placement group's record by its primary (design 5.3). Refused when any of the named facts is old.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ChangeSetRequest {
    pub pg: PgId,
    pub epoch: Epoch,
    pub set_version: SetVersion,
    pub requester: DiskId,
    pub incarnation: Incarnation,
    pub change: SetChange,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum SetChange {
    /// The new primary has levelled these members; the other in-sync ones are behind. It may serve now.
    Levelled { disks: Vec<DiskId> },
    /// A member that was behind or lossy has been levelled since.
    Caught { disk: DiskId },
    /// No progress for `BACKUP_PROGRESS_TIMEOUT`.
    Remove { disk: DiskId },
    /// Resync of this member begins.
    BeginSync { disk: DiskId },
    /// Resync is complete and flushed.
    Promote { disk: DiskId },
    /// Only lossy logs are left, and no other may come back: the longest one is the log from now on.
    AcceptLoss { from: LossGeneration },
    /// Only lossy logs are left, and the one that leads cannot take over the longest: let that member lead.
    Yield { to: DiskId },
    /// A stale replica was forced, and has heard what it missed (decision 0033).
    HasHeard,
    /// What sessions sent again after a loss is in the log of every member that counts, or given up (decision 0037).
    Recovered { outcome: Recovered },
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Recovered {
    /// All that came is durable.
    Taken,
    /// Too few members could take it: every session that sent something hears of a loss.
    GivenUp,
}
