//! Administrative requests: what the command line asks of the cluster.

use crate::check::{CheckAction, CheckReport, Holdings, SavedMap};
use crate::control::FileUse;
use crate::events::TypedEvent;
use crate::provisioning::{NewDisk, Provisioning, ProvisioningChange};
use crate::scrub::{ReplicaScrub, ScrubAction};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use weft_types::access::Rights;
use weft_types::map::{ClusterMap, VolumeRecord};
use weft_types::{
    AckMode, AuthorityId, ChunkId, ChunkSize, DiskId, Epoch, ErrorKind, InodeNumber, KeyId, LockKind, LockRange,
    LogPosition, LossGeneration, MapVersion, NodeId, PgId, SessionId, VolumeId,
};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum AdminRequest {
    ClusterStatus,
    CreateVolume {
        name: String,
        replicas: u8,
        chunk_size: ChunkSize,
        ack: AckMode,
        pg_count: u16,
    },
    DeleteVolume {
        name: String,
    },
    ListVolumes,
    ListSessions,
    /// Strike a session off: its locks are freed once every live node refuses its operations.
    EvictSession {
        session: SessionId,
    },
    /// Progress of resync in this node's groups; answered by each node for the groups it leads.
    HealStatus {
        volume: VolumeId,
    },
    /// Counters, memory, journal and disk state of the answering node.
    NodeReport,
    /// Hash over the contents of each replica of the volume that the answering node holds, by placement group.
    ReplicaDigests {
        volume: VolumeId,
    },
    /// Latest events, newest last. Answered by `Events` or `TypedEvents`.
    Events {
        after: u64,
        max: u32,
    },
    CreateToken {
        role: TokenRole,
        valid_seconds: u64,
        name: String,
    },
    RevokeToken {
        id: String,
    },
    ListTokens,
    RemoveNode {
        node: NodeId,
    },
    /// Locks that are held and waited for, of one volume or all; at most `MAX_LOCKS_LISTED`.
    ListLocks {
        volume: Option<VolumeId>,
    },
    /// Lets a stale replica lead a group that has nothing better left (design 5.9). Refused when the group has lost something else since
    /// `loss_generation` was read.
    ForceReplica {
        pg: PgId,
        disk: DiskId,
        loss_generation: LossGeneration,
    },
    /// As `CreateToken` for a client, whose identity is then good for these volumes.
    CreateClientToken {
        valid_seconds: u64,
        name: String,
        rights: Rights,
    },
    /// Clients and administrators; nodes are in the map.
    ListIdentities,
    /// Give the cluster another certificate authority, and every member a certificate of it. Begins when `former` signs now and nothing is
    /// under way; tells in any case who is waited for.
    ReplaceAuthority {
        former: Option<AuthorityId>,
    },
    /// The member's keys, or one of them, open nothing any more; its mounts with them are fenced.
    RevokeIdentity {
        member: String,
        key: Option<KeyId>,
    },
    /// What the answering node does by itself, beside requests.
    BackgroundWork,
    /// Replicas on their way to other disks, and those that are to go there, as if these disks were drained too. Answered by `Placement`.
    Placement {
        drain: Vec<DiskId>,
    },
    /// Replicas leave these disks and none come; or that is over.
    DrainDisks {
        disks: Vec<DiskId>,
        drain: bool,
    },
    /// The node will be away for a while: it leads no group, and nobody takes its place; or that is over.
    SetMaintenance {
        node: NodeId,
        on: bool,
    },
    SetReplicas {
        name: String,
        replicas: u8,
    },
    /// Whether replicas move by themselves to where there is room.
    SetBalancing {
        automatic: bool,
    },
    /// Have the answering node make a disk of an empty directory. Answered by `Disk`.
    AddDisk {
        path: String,
    },
    /// The disk is empty, and goes.
    RemoveDisk {
        disk: DiskId,
    },
    /// Have the answering node let go of a disk that was removed.
    LetGoOfDisk {
        disk: DiskId,
    },
    /// A certificate for another administrator, whose key made the signing request. Answered by `Certificate`.
    AddAdministrator {
        name: String,
        signing_request: Vec<u8>,
    },
    /// All metadata, piece by piece. Without a name the first piece of a new snapshot. Answered by `Saved`, or by `Failed(NotFound)` when
    /// another snapshot has taken the place of that one since.
    SaveMetadata {
        snapshot: Option<String>,
        offset: u64,
    },
    /// The node that asks has lost its metadata, and makes a new store when this is `Done`.
    BeginAnew,
    /// What programs did lately, by mount and file. Answered by `Use`.
    Use,
    /// The mounts whose release keeps the cluster from using more features. Answered by `Sessions`.
    EarlierMounts,
    /// One page of what a group holds, if the answering node is its primary in that epoch. Answered by `Holdings`.
    Holdings {
        pg: PgId,
        epoch: Epoch,
        from: Option<ChunkId>,
    },
    /// Begins the check with this id, or asks for its report from finding `skip` on. Answered by `Check`.
    Check {
        id: u64,
        action: CheckAction,
        skip: u64,
    },
    /// The node that asks is back after a recovery. `saved` is the map from its disks, if that is newer than what the cluster has merged.
    OfferMap {
        had_map: bool,
        saved: Option<SavedMap>,
    },
    /// Answered by `Verified`, by the node that has the replica.
    VerifyReplica(VerifyReplica),
    /// Answered by `Done`, or by the `Failed` that the change itself would get. Changes nothing.
    DryRun(DryRun),
    /// Answered by `Scrub`, by each node for its replicas of the volume.
    Scrub {
        volume: VolumeId,
        action: ScrubAction,
    },
    /// Answered by `Provisioning`.
    Provisioning,
    /// Answered by `Volume` or `Done`.
    Provision(ProvisioningChange),
    /// As `AddDisk`, with a class or a journal directory.
    AddDiskWith(NewDisk),
    /// Outermost first; may be empty.
    SetFailureDomain {
        node: NodeId,
        failure_domain: Vec<String>,
    },
    /// Answered by `PendingRebuilds`.
    PendingRebuilds,
    /// Answered by `Sickness`.
    Sickness,
    /// Ends the quarantines of a node and its disks, and forgets their history.
    Readmit {
        node: NodeId,
    },
    /// Answered by `Programs`.
    Programs,
    /// Answered by `Description`, by each node for itself.
    Describe,
    /// Turns quarantine on or off.
    SetQuarantine {
        on: bool,
    },
    /// Answered by `QuarantineSetting`.
    QuarantineSetting,
    /// As `ReplicaDigests`, but answered by `Digesting` until it is done. The asker chooses `id`, and repeats the request at once.
    Digest {
        volume: VolumeId,
        id: u64,
    },
    /// Why the requests of mounts have waited lately. Answered by `Waits`.
    Waits,
    /// Answered by `Upkeep`.
    Upkeep,
    /// Adds an event that names the caller.
    RecordDestruction {
        what: String,
    },
    /// Answered by `ContestedImages`.
    ContestedImages,
    /// The size that a disk in this directory of the answering node would have. Answered by `DiskSize`.
    MeasureDisk {
        path: String,
    },
}

/// An image that two mounts keep writing, and that is not shared on purpose.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ContestedImage {
    pub volume: VolumeId,
    pub path: Vec<u8>,
    pub sessions: [SessionId; 2],
}

/// Reads the chunks of a replica from `from` on, as many as fit one request, and checks each block against its checksum.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct VerifyReplica {
    pub pg: PgId,
    pub disk: DiskId,
    pub from: ChunkId,
    /// Otherwise the node only checks that another replica has a good copy of each damaged block.
    pub repair: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Verified {
    /// Damaged blocks of which another replica has a good copy.
    pub repairable_blocks: u64,
    /// The verification ends at the first one.
    pub unrepairable: Option<DamagedBlock>,
    /// Where the next request begins; `None` at the end of the replica.
    pub next: Option<ChunkId>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DamagedBlock {
    pub chunk: ChunkId,
    pub block: u16,
}

/// A change that is only checked: `AddDisk` by the node that would get the disk, the others by the metadata leader.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum DryRun {
    AddDisk { path: String },
    RemoveDisk { disk: DiskId },
    RemoveNode { node: NodeId },
    SetReplicas { name: String, replicas: u8 },
    DeleteVolume { name: String },
    RevokeIdentity { member: String, key: Option<KeyId> },
    RollBack { volume: String, snapshot: String, path: Vec<Vec<u8>> },
    Provision(ProvisioningChange),
    AddDiskWith(NewDisk),
    Snapshot { volume: String, name: String, path: Vec<Vec<u8>> },
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "lowercase")]
pub enum TokenRole {
    Node,
    Client,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum AdminReply {
    Cluster(Box<ClusterStatus>),
    Volume(VolumeRecord),
    Volumes(Vec<VolumeSummary>),
    Sessions(Vec<SessionSummary>),
    Heal(Vec<HealProgress>),
    Node(Box<NodeReport>),
    Digests(Vec<ReplicaDigest>),
    Events(Vec<Event>),
    Token {
        text: String,
        id: String,
    },
    Tokens(Vec<TokenSummary>),
    Done,
    Failed(ErrorKind),
    Locks(Vec<LockSummary>),
    Identities(Vec<IdentitySummary>),
    /// Who has yet to do something; nobody when it is done.
    AuthorityReplaced {
        waits_for: Vec<String>,
    },
    BackgroundWork(Vec<WorkReport>),
    Placement(Box<PlacementReport>),
    Disk {
        disk: DiskId,
    },
    /// Of the member, and of those whose certificates it trusts.
    Certificate {
        certificate: Vec<u8>,
        authorities: Vec<Vec<u8>>,
    },
    Saved {
        snapshot: String,
        total_bytes: u64,
        bytes: Vec<u8>,
    },
    Use(Vec<MountUse>),
    Holdings(Holdings),
    /// `None` while the check runs.
    Check(Option<CheckReport>),
    /// The answer to `Events`.
    TypedEvents(Vec<TypedEvent>),
    Verified(Verified),
    Scrub(Vec<ReplicaScrub>),
    Provisioning(Box<Provisioning>),
    PendingRebuilds(Vec<PendingRebuild>),
    Sickness(Box<crate::sickness::SicknessReport>),
    Programs(Vec<(crate::programs::Process, crate::programs::Program)>),
    Description(Box<crate::programs::NodeDescription>),
    QuarantineSetting {
        on: bool,
    },
    Digesting {
        chunks_done: u64,
        chunks_total: u64,
    },
    Waits(Vec<(SessionId, Vec<crate::waits::FileWaits>)>),
    Upkeep(Box<crate::upkeep::Upkeep>),
    ContestedImages(Vec<ContestedImage>),
    DiskSize {
        bytes: u64,
    },
}

/// A replica on a dead node or disk whose rebuild has yet to begin.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct PendingRebuild {
    pub pg: PgId,
    pub disk: DiskId,
    pub wait: RebuildWait,
}

/// What a rebuild waits for. The least value begins first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub enum RebuildWait {
    /// The node or disk may still return for so long.
    Seconds(u64),
    /// Every disk that could take the replica is nearly full.
    NoSpace,
    /// No disk could take it.
    NoSpare,
    Maintenance,
}

/// What programs did through a mount in the last `over_ms`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct MountUse {
    pub session: SessionId,
    pub over_ms: u32,
    pub files: Vec<FileUse>,
}

/// Where replicas are on their way to, and what is to follow.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct PlacementReport {
    /// Replicas move by themselves to where there is room.
    pub automatic: bool,
    pub drained: Vec<DiskId>,
    pub in_maintenance: Vec<NodeId>,
    /// Groups with a member that comes or goes.
    pub under_way: Vec<PgId>,
    pub ahead: Vec<ReplicaMove>,
    /// Groups whose replica is to go elsewhere, and no disk can take it.
    pub without_place: Vec<PgId>,
}

/// A replica that is to come, to go, or to go from one disk to another.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ReplicaMove {
    pub pg: PgId,
    pub from: Option<DiskId>,
    pub to: Option<DiskId>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ClusterStatus {
    pub map: ClusterMap,
    pub leader: Option<NodeId>,
    pub answering: NodeId,
    /// Milliseconds since each node's last answered heartbeat, as the leader knows it.
    pub last_heartbeat_ms: Vec<(NodeId, u64)>,
    /// What can still be written to each disk.
    pub free_bytes: Vec<(DiskId, u64)>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct VolumeSummary {
    pub record: VolumeRecord,
    pub inodes: u64,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SessionSummary {
    pub session: SessionId,
    pub volume: VolumeId,
    pub host: String,
    pub mount_point: String,
    pub struck: bool,
    /// Since it was last heard of, when that is longer ago than it should be.
    pub silent_ms: Option<u64>,
}

/// A byte range that is locked, or that somebody waits for.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct LockSummary {
    pub volume: VolumeId,
    pub inode: InodeNumber,
    pub session: SessionId,
    pub host: String,
    pub mount_point: String,
    /// On that host.
    pub process_id: u32,
    pub range: LockRange,
    pub kind: LockKind,
    /// Since when it is held or waited for.
    pub since_seconds: i64,
    pub state: LockState,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "lowercase")]
pub enum LockState {
    Held,
    Waiting,
}

/// Resync of one member of one placement group, as its primary knows it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct HealProgress {
    pub pg: PgId,
    pub target: DiskId,
    pub chunks_total: u64,
    pub chunks_done: u64,
    pub bytes_copied: u64,
    /// Bytes that were compared by hash and found equal.
    pub bytes_equal: u64,
    pub running_ms: u64,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ReplicaDigest {
    pub pg: PgId,
    pub disk: DiskId,
    /// BLAKE3 over (chunk, block, hash) of every present block in order, hexadecimal.
    pub digest: String,
    pub blocks: u64,
    pub chunks: u64,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct NodeReport {
    pub node: NodeId,
    pub applied: MapVersion,
    pub lease_held: bool,
    pub resident_bytes: u64,
    pub resident_peak_bytes: u64,
    pub counters: Vec<(String, u64)>,
    pub disks: Vec<DiskReport>,
    /// Placement groups this node leads that do not serve fully, and why.
    pub troubled_pgs: Vec<(PgId, String)>,
    pub replicas: Vec<ReplicaReport>,
}

/// One kind of work that a node does by itself, for example `scrub`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct WorkReport {
    pub work: String,
    /// What it does now, as a phrase for people.
    pub state: String,
    /// While it does something whose end is known.
    pub progress: Option<WorkProgress>,
    pub pace: WorkPace,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct WorkProgress {
    pub done: u64,
    pub total: u64,
    pub unit: WorkUnit,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum WorkUnit {
    Chunks,
    Groups,
}

/// How fast a node does some work at most.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum WorkPace {
    BytesPerSecond(u64),
    BytesPerSecondAndDisk(u64),
    /// So many at a time.
    AtATime(u64),
    EverySeconds(u64),
}

/// How far the log of a replica goes that the answering node holds.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ReplicaReport {
    pub pg: PgId,
    pub disk: DiskId,
    pub log_end: LogPosition,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DiskReport {
    pub disk: DiskId,
    pub path: String,
    pub filesystem: String,
    /// Data can take so much of it.
    pub total_bytes: u64,
    /// Of that, what can still be written.
    pub free_bytes: u64,
    pub journal_used_bytes: u64,
    pub journal_total_bytes: u64,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Event {
    pub number: u64,
    /// Wall-clock seconds since 1970, for people.
    pub at_seconds: i64,
    pub node: NodeId,
    pub what: String,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct TokenSummary {
    pub id: String,
    pub role: TokenRole,
    pub name: String,
    pub expires_at_seconds: i64,
    pub used: bool,
    /// What whoever joins with it may use.
    pub rights: Rights,
}

/// A key of a client or an administrator.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct IdentitySummary {
    /// Role and name, for example `client-hv1`.
    pub member: String,
    pub key: KeyId,
    pub rights: Rights,
    /// Since it was last heard; counted while the cluster has a metadata leader.
    pub unheard_hours: u64,
    /// Until it opens nothing any more, if nobody uses it.
    pub hours_left: u64,
}

/// What a joining process sends, over a connection on which only the server has a certificate.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct JoinRequest {
    pub protocol_version: u32,
    pub token: String,
    /// A certificate signing request in DER. The private key never leaves the joining process.
    pub signing_request: Vec<u8>,
    pub name: String,
    pub control_address: Option<SocketAddr>,
    pub data_address: Option<SocketAddr>,
    pub failure_domain: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum JoinReply {
    Accepted {
        cluster: weft_types::ClusterId,
        /// For nodes.
        node: Option<NodeId>,
        certificate: Vec<u8>,
        authority: Vec<u8>,
        /// Control addresses of the cluster's nodes.
        control_addresses: Vec<SocketAddr>,
    },
    Refused(ErrorKind),
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_types::codec::{decode, encode};

    /// Nodes of one protocol version may be of several releases: what is new comes last, and nothing moves.
    #[test]
    fn requests_and_replies_about_background_work_have_their_bytes_behind_those_of_before() {
        let revoke = AdminRequest::RevokeIdentity { member: "a".to_owned(), key: None };
        assert_eq!(encode(&revoke).unwrap(), [19, 1, b'a', 0]);
        assert_eq!(encode(&AdminRequest::BackgroundWork).unwrap(), [20]);

        let replaced = AdminReply::AuthorityReplaced { waits_for: Vec::new() };
        assert_eq!(encode(&replaced).unwrap(), [14, 0]);
        let report = |progress, pace| WorkReport { work: "a".to_owned(), state: "b".to_owned(), progress, pace };
        let reply = AdminReply::BackgroundWork(vec![
            report(
                Some(WorkProgress { done: 3, total: 300, unit: WorkUnit::Groups }),
                WorkPace::BytesPerSecondAndDisk(9),
            ),
            report(None, WorkPace::EverySeconds(5)),
        ]);
        let golden = [15, 2, 1, b'a', 1, b'b', 1, 3, 0xac, 2, 1, 1, 9, 1, b'a', 1, b'b', 0, 3, 5];
        assert_eq!(encode(&reply).unwrap(), golden);
        assert_eq!(decode::<AdminReply>(&golden), Ok(reply));
    }
}
