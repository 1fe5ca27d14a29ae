//! What goes into the Raft log, and what applying it answers.
//!
//! Responsible for: the `Command` and `CommandReply` types and the typed refusals of set changes.
//! Guarantees: plain data. Wall time and random ids are inputs here, put in by the proposer, so that every replica
//! computes the same bytes.

pub(crate) mod recovery;

pub use crate::records::TokenHash;

use crate::records::Balancing;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use weft_proto::admin::TokenRole;
use weft_proto::control::{ChangeSetRequest, RegisterNode};
use weft_proto::namespace::{Mutation, NamespaceReply};
use weft_proto::provisioning::ProvisioningChange;
use weft_proto::sickness::{QuarantineStage, Suspect, Symptom};
use weft_types::access::Rights;
use weft_types::devices::{Detected, DeviceClass};
use weft_types::map::{VolumeRecord, VolumeState};
use weft_types::{
    AckMode, ChunkSize, ClusterId, DiskId, Epoch, ErrorKind, EventKind, FeatureLevel, HoldId, Incarnation, InodeNumber,
    KeyId, LossGeneration, MapVersion, NodeId, ObjectId, PgId, RequestNumber, SessionId, SessionOwner, SetVersion,
    Timestamp, TruncateGeneration, VolumeId,
};

/// One entry of the Raft log: a command and the wall time at which it was proposed (file times, expiry, event list; no
/// protocol decision depends on it).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Stamped {
    pub at: Timestamp,
    pub command: Command,
}

/// How a node introduces itself when it joins.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct NewNode {
    pub name: String,
    pub control_address: SocketAddr,
    pub data_address: SocketAddr,
    /// Outermost first; may be empty (then the node is its own failure domain).
    pub failure_domain: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Command {
    /// First command of a cluster. Its node gets id 1 and is a voter.
    Bootstrap {
        cluster: ClusterId,
        authority_certificate: Vec<u8>,
        authority_key: Vec<u8>,
        node: NewNode,
    },
    /// Allocates a node id. With `token`, consumes that token in the same step. Reply: `Joined`.
    JoinNode {
        node: NewNode,
        token: Option<TokenHash>,
    },
    /// A client process presents its token. Reply: `TokenAccepted`.
    ConsumeToken {
        token: TokenHash,
        role: TokenRole,
    },
    CreateToken {
        id: String,
        hash: TokenHash,
        role: TokenRole,
        name: String,
        expires_at_seconds: i64,
    },
    RevokeToken {
        id: String,
    },
    /// Bookkeeping: the Raft membership that has been committed.
    SetVoters {
        voters: BTreeSet<NodeId>,
    },
    /// Reply: `Registered`.
    RegisterNode(RegisterNode),
    /// The incarnation has ended by its own word or its parent's (design 4.1). Same effect as `NodeDead`.
    SurrenderLease {
        node: NodeId,
        incarnation: Incarnation,
    },
    /// The leader saw its lease lapse. Only `leader::Leader` may decide this.
    NodeDead {
        node: NodeId,
        incarnation: Incarnation,
    },
    /// Operator: the node will not come back. Refused while it is live or holds the only good copy of something.
    RemoveNode {
        node: NodeId,
    },
    AddDisk {
        disk: DiskId,
        node: NodeId,
        incarnation: Incarnation,
        capacity_bytes: u64,
    },
    DiskFailed {
        disk: DiskId,
        incarnation: Incarnation,
    },
    /// Reply: `SetChanged` or `SetRefused`.
    ChangeSet(ChangeSetRequest),
    /// Begin to move a primary (design 4.3): pending until `CompleteMove`. Reply: `SetChanged` or `SetRefused`.
    MovePrimary {
        pg: PgId,
        epoch: Epoch,
        set_version: SetVersion,
        to: DiskId,
    },
    /// The old primary's node has acknowledged `since`, or lost its lease.
    CompleteMove {
        pg: PgId,
        epoch: Epoch,
        since: MapVersion,
    },
    /// Put an empty disk in the place of a dead member: it becomes a member that is `Out`; the primary syncs it and
    /// promotes it, and the dead one leaves in the same step as the promotion (design 5.3).
    ReplaceMember {
        pg: PgId,
        set_version: SetVersion,
        dead: DiskId,
        spare: DiskId,
    },
    /// No level member was live for `LOSSLESS_WAIT`: let a lossy one lead, so that it can ask for `AcceptLoss`.
    ElectLossy {
        pg: PgId,
        epoch: Epoch,
        set_version: SetVersion,
    },
    /// Operator (design 5.9): make a stale replica primary, naming the loss generation that this ends.
    ForceStale {
        pg: PgId,
        disk: DiskId,
        loss_generation: LossGeneration,
    },
    /// Reply: `Volume`.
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
    /// Removes at most `max_records` metadata records of a volume that is being deleted; the last call removes the volume
    /// and its placement groups from the map. Proposed by the leader. Reply: `VolumePurge`.
    PurgeVolume {
        volume: VolumeId,
        max_records: u32,
    },
    /// Reply: `SessionOpened`.
    OpenSession {
        owner: SessionOwner,
        volume_name: String,
        host: String,
        mount_point: String,
    },
    /// Off the list of live sessions; still owns its caps until `FenceComplete`.
    StrikeSession {
        session: SessionId,
    },
    /// Every live node has acknowledged `since`, or lapsed: what the session owned is free.
    FenceComplete {
        session: SessionId,
        since: MapVersion,
    },
    /// Everything of the session was answered; it ends.
    CloseSession {
        session: SessionId,
    },
    /// A client's namespace request. Reply: `Namespace`.
    Mutate {
        session: SessionId,
        request: RequestNumber,
        low_water: RequestNumber,
        volume: VolumeId,
        mutation: Mutation,
    },
    /// The placement groups hold nothing of this deletion any more. For a cut, `generation` names which one.
    ReclaimDone {
        volume: VolumeId,
        object: ObjectId,
        generation: TruncateGeneration,
    },
    /// The highest end of any sequenced write of a file whose size-cap holder was fenced (design 7 size).
    SizeRecovered {
        volume: VolumeId,
        inode: InodeNumber,
        generation: TruncateGeneration,
        end_bytes: u64,
    },
    /// A notable fact for the event list.
    Note {
        node: NodeId,
        what: String,
    },
    /// Takes a place in the log and changes nothing.
    Nothing,
    /// The first `up_to` files that lost their last name can be opened no more, unless somebody has them open; at most
    /// `max_files` of them go at a time (decision 0040). The first such command begins the counting; before it a file goes with
    /// its last name, so that older logs still come out as they did.
    EndGrace {
        up_to: u64,
        max_files: u32,
    },
    /// A command that somebody gave: the events that it makes say who did it.
    By {
        who: String,
        command: Box<Command>,
    },
    /// As `CreateToken` for a client, with what it may use.
    CreateClientToken {
        id: String,
        hash: TokenHash,
        name: String,
        expires_at_seconds: i64,
        rights: Rights,
    },
    /// A client process presents its token and the key that it has made. `member` is its role and name. Reply: `TokenAccepted`.
    AdmitClient {
        token: TokenHash,
        member: String,
        key: KeyId,
    },
    /// Whom the leader has heard since it last said so, and whole hours that it has led meanwhile.
    Heard {
        members: Vec<HeardMember>,
        hours: u64,
    },
    /// All keys of a member, or one of them.
    RevokeIdentity {
        member: String,
        key: Option<KeyId>,
    },
    /// A node has registered with this key: from now on only this one speaks for it, and those that it names (`AddKey`).
    KnowNode {
        node: NodeId,
        key: KeyId,
    },
    /// A member has made another key, which is good for the same and takes the place of the one that it has.
    AddKey {
        of: KeyId,
        key: KeyId,
    },
    /// Another certificate authority is to take the place of the cluster's.
    AnnounceAuthority {
        certificate: Vec<u8>,
        key: Vec<u8>,
    },
    /// Every member trusts it: it signs from now on.
    TurnAuthority,
    /// Every member has a certificate of it: the former one is trusted no more.
    EndAuthority,
    /// A member of a group leaves, or an empty disk becomes one, or the one takes the place of the other: the old member stays until
    /// enough others are level (decision 0044). Reply: `SetChanged` or `SetRefused`.
    Relocate {
        pg: PgId,
        set_version: SetVersion,
        from: Option<DiskId>,
        to: Option<DiskId>,
    },
    /// Replicas leave these disks and none come; or that is over.
    DrainDisks {
        disks: Vec<DiskId>,
        drain: bool,
    },
    /// The node will be away for a while, and nobody takes its place; or that is over.
    SetMaintenance {
        node: NodeId,
        on: bool,
    },
    /// Groups get or give up replicas one after the other. Reply: `Volume`.
    SetReplicas {
        name: String,
        replicas: u8,
    },
    /// Whether replicas move by themselves to where there is room.
    SetBalancing(Balancing),
    /// Nothing is on the disk any more, and nothing comes.
    RemoveDisk {
        disk: DiskId,
    },
    /// Somebody who may administer has made another administrator. `member` is its role and name.
    AdmitAdministrator {
        member: String,
        key: KeyId,
    },
    /// These nodes are gone for good, and with them most of those that voted: the state is what one node knew, and others may remember
    /// more (decision 0046).
    GoOnWithout {
        gone: BTreeSet<NodeId>,
    },
    /// The state was saved to a file some time ago, and everybody else's counts no more. These nodes are gone for good. As `GoOnWithout` it is in
    /// no log that others get: a new history begins after it.
    GoOnFromSaved {
        gone: BTreeSet<NodeId>,
    },
    /// Every box knows these features, under its present incarnation: the cluster uses them from here on (decision 0049).
    UseFeatures {
        up_to: FeatureLevel,
        known_by: Vec<(NodeId, Incarnation)>,
    },
    /// A mutation of a mount whose release knows no snapshots.
    OfEarlierMount(Box<Command>),
    /// The hold has lasted too long (design 8.2).
    EndHold {
        volume: VolumeId,
        hold: HoldId,
    },
    /// Empty layers leave the lineages, unless a stale replica needs them (design 8.4).
    ForgetLayers {
        volume: VolumeId,
    },
    PruneAgain,
    /// The member that was to leave stays: the group has too few without it (design 5.11).
    KeepLeaver {
        pg: PgId,
        set_version: SetVersion,
    },
    /// A request of a mount that puts nothing behind the first chunk of a file before it has room there (design 9.2).
    WithinRoom(Box<Command>),
    /// A step of a recovery of the metadata, or of a check against the disks.
    Recovery(recovery::Step),
    /// As `Note`, with its kind.
    Event {
        node: NodeId,
        kind: EventKind,
        what: String,
    },
    /// As `PruneAgain`, only below files that were written since their last prune.
    PruneWritten,
    /// Reply: `Volume` or `Done`.
    Provision(ProvisioningChange),
    /// A `label` of `None` keeps the recorded one.
    DescribeDisk {
        node: NodeId,
        disk: DiskId,
        detected: Detected,
        label: Option<DeviceClass>,
    },
    /// Adds the next files of the volume to its quota.
    CountQuota {
        volume: VolumeId,
        max_files: u32,
    },
    /// Outermost first. Without labels the node is a failure domain of its own.
    SetFailureDomain {
        node: NodeId,
        failure_domain: Vec<String>,
    },
    /// Begins a quarantine, or takes it to its next stage.
    Quarantine {
        suspect: Suspect,
        symptom: Symptom,
        stage: QuarantineStage,
    },
    /// The suspect has been well for long enough.
    Release {
        suspect: Suspect,
    },
    /// Operator: the node and its disks are repaired.
    Readmit {
        node: NodeId,
    },
    /// As `SurrenderLease`, and it counts as no outage.
    NodeStopped {
        node: NodeId,
        incarnation: Incarnation,
    },
    /// The whole cluster is overloaded, so the node's expired leases are no evidence against it.
    ExcuseLapses {
        node: NodeId,
    },
    /// Operator. Turning it off ends all quarantines.
    SetQuarantine {
        on: bool,
    },
    /// In the place of `ReclaimDone` for [`weft_types::TidyWay::FoldOrLift`], when the lower layer is much smaller.
    ChooseLift {
        volume: VolumeId,
        object: ObjectId,
        generation: TruncateGeneration,
    },
    /// Removes the oldest files from the trash: those whose time is over or that exceed the quota, and as many as have `wanted_bytes`.
    /// It does nothing unless `oldest` is still the number of the first, so a repeat is harmless.
    PurgeTrash {
        volume: VolumeId,
        oldest: u64,
        wanted_bytes: u64,
    },
    /// Removes the files up to the number `last` from the trash, because a disk is short of free space.
    PurgeForSpace {
        volume: VolumeId,
        last: u64,
    },
    /// Whether health is to miss this monitor when it stops reporting.
    ExpectMonitor {
        monitor: weft_proto::programs::Process,
        has_receivers: bool,
    },
    /// Whether health is to say that a file keeps this host from mounting there.
    NoteBlockedMount {
        host: String,
        mount_point: String,
        is_blocked: bool,
    },
}

/// A client or an administrator that used one of its keys.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct HeardMember {
    pub member: String,
    pub key: KeyId,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum CommandReply {
    Done,
    Joined { node: NodeId, cluster: ClusterId },
    TokenAccepted { cluster: ClusterId, name: String },
    Registered { incarnation: Incarnation, map_version: MapVersion },
    SetChanged { map_version: MapVersion },
    SetRefused(SetRefusal),
    Volume(VolumeRecord),
    VolumePurge { finished: bool },
    SessionOpened { session: SessionId, volume: VolumeId },
    Namespace(Result<NamespaceReply, ErrorKind>),
    Refused(ErrorKind),
}

/// Why a compare-and-set on a placement group was refused (design 5.3).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, thiserror::Error)]
pub enum SetRefusal {
    #[error("no such placement group")]
    UnknownGroup,
    #[error("epoch is {have}, request names {got}")]
    StaleEpoch { have: Epoch, got: Epoch },
    #[error("set version is {have}, request names {got}")]
    StaleSetVersion { have: SetVersion, got: SetVersion },
    #[error("incarnation is {have}, request names {got}")]
    StaleIncarnation { have: Incarnation, got: Incarnation },
    #[error("the requester is not the primary")]
    NotPrimary,
    #[error("the primary is being moved")]
    Moving,
    #[error("disk {0} is not a member")]
    NotMember(DiskId),
    #[error("disk {0} is not in sync")]
    NotInSync(DiskId),
    #[error("disk {0} is not syncing")]
    NotSyncing(DiskId),
    #[error("disk {0} is not out of the set")]
    NotOut(DiskId),
    #[error("disk {0} is not on a live node, under its current incarnation")]
    NotLive(DiskId),
    #[error("disk {0} is level already")]
    AlreadyLevel(DiskId),
    #[error("the primary cannot remove itself")]
    RemovesItself,
    #[error("{level} level members would be left, the minimum is {minimum}")]
    BelowMinimum { level: usize, minimum: u8 },
    #[error("it would remove the last member that is neither lossy nor behind")]
    LastLevelMember,
    #[error("the primary has not levelled its members at this epoch")]
    NotLevelled,
    #[error("the members were levelled at this epoch already")]
    AlreadyLevelled,
    #[error("the primary has to be among the levelled members")]
    PrimaryNotLevelled,
    #[error("the primary is lossy: only accepting the loss makes it a log source")]
    LossyPrimary,
    #[error("a member that is neither lossy nor behind is live")]
    LevelMemberLive,
    #[error("an in-sync member is live")]
    InSyncMemberLive,
    #[error("no in-sync member is live")]
    NoCandidate,
    #[error("loss generation is {have}, request names {got}")]
    StaleLossGeneration { have: LossGeneration, got: LossGeneration },
    #[error("the member to replace is live")]
    StillLive,
    #[error("disk {0} cannot take a replica here")]
    UnfitSpare(DiskId),
    #[error("no such pending move")]
    NoSuchMove,
    #[error("the volume is {0:?}")]
    VolumeGone(VolumeState),
    #[error("disk {0} was never complete or is not any more: what it has is no state that the group ever had")]
    Incomplete(DiskId),
    #[error("no replica was forced, or it has heard already what it missed")]
    NothingToHear,
    #[error("no session is waited for to make a loss good")]
    NothingToRecover,
    #[error("a member of the group is on its way to another disk")]
    Relocating,
}

impl From<SetRefusal> for ErrorKind {
    fn from(refusal: SetRefusal) -> Self {
        Self::Refused(refusal.to_string())
    }
}
