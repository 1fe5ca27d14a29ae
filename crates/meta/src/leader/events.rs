//! What the leader is told and what it asks for.

use crate::balance::Wishes;
use crate::command::Command;
use crate::groups::Liveness;
use crate::kept::Keeper;
use crate::mutants::{Mutant, planted};
use crate::records::{ReclaimItem, ReclaimWhat, SizeRecovery};
use std::collections::{BTreeMap, BTreeSet};
use weft_proto::control::{ChangeSetRequest, NodeHeartbeat};
use weft_proto::sickness::{Outages, Quarantine, Vitals};
use weft_types::map::ClusterMap;
use weft_types::{
    DiskId, ErrorKind, FeatureLevel, HoldId, Incarnation, InodeNumber, MapVersion, NodeId, ObjectId, SessionId,
    TruncateGeneration, VolumeId,
};

/// Names a request whose answer is outstanding; drawn by the shell.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Ticket(pub u64);

/// Names a quorum round; drawn by the leader, never reused in one life of it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RoundId(pub u64);

/// What the leader has to know of the replicated state: [`crate::read::facts`] of the applied view.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Facts {
    /// The whole map, all volumes.
    pub map: ClusterMap,
    pub sessions: Vec<SessionFact>,
    /// First deletions in progress, oldest objects first, at most `MAX_RECLAIMS_LISTED`. Behind them the first layers to prune and to fold.
    pub reclaims: Vec<ReclaimItem>,
    pub size_recoveries: Vec<SizeRecovery>,
    /// At most `MAX_DEBTS_LISTED`.
    pub debts: Vec<Debt>,
    pub unnamed: Unnamed,
    /// Sessions that have deleted files open, file by file; at most `MAX_KEEPERS_LISTED`.
    pub keepers: Vec<Keeper>,
    /// Those of their sessions that run guests.
    pub keepers_with_guests: BTreeSet<SessionId>,
    pub wishes: Wishes,
    pub quarantines: Vec<Quarantine>,
    pub outages: Vec<Outages>,
    pub is_quarantine_on: bool,
    /// What the cluster uses.
    pub features: FeatureLevel,
    pub layers: LayerFacts,
    /// Volumes whose groups get no primary until more nodes are back after a recovery.
    pub awaiting_nodes: BTreeSet<VolumeId>,
    /// Volumes whose files are still being added up for a new quota.
    pub counting_quotas: Vec<VolumeId>,
    pub trashes: Vec<TrashFact>,
}

/// A trash that is not empty.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TrashFact {
    pub volume: VolumeId,
    pub keep_seconds: u64,
    /// The number of its first file, and when that was deleted.
    pub oldest: u64,
    pub oldest_seconds: i64,
    /// Of the cluster's life. Files age with it too.
    pub hour: u64,
}

impl Facts {
    /// Of what sessions owe, by its number: the size caps that cannot be given up yet, because their holders' last writes may
    /// wait for a cut, and the cut waits for the acknowledgement of another session (decision 0013). And all debts in a volume
    /// with a group that takes no writes.
    #[must_use]
    pub fn held_up(&self) -> BTreeSet<(SessionId, u64)> {
        let cut = |item: &ReclaimItem| match item.what {
            ReclaimWhat::Cut { inode, .. } => Some(((item.volume, inode), Vec::new())),
            ReclaimWhat::Object
            | ReclaimWhat::Replaced { .. }
            | ReclaimWhat::Small { .. }
            | ReclaimWhat::Tidy { .. } => None,
        };
        let mut waited_for: BTreeMap<(VolumeId, InodeNumber), Vec<SessionId>> =
            self.reclaims.iter().filter_map(cut).collect();
        for debt in self.debts.iter().filter(|debt| debt.kind == DebtKind::Acknowledgement) {
            if let Some(sessions) = waited_for.get_mut(&(debt.volume, debt.inode)) {
                sessions.push(debt.session);
            }
        }
        let held_up = |debt: &&Debt| {
            let sessions = waited_for.get(&(debt.volume, debt.inode)).into_iter().flatten();
            debt.kind == DebtKind::SizeCap && sessions.into_iter().any(|session| *session != debt.session)
        };
        let stopped = if self.debts.is_empty() || planted(Mutant::BlameForStoppedGroup) {
            BTreeSet::new()
        } else {
            self.stopped_volumes()
        };
        let debts = self.debts.iter().filter(|debt| held_up(debt) || stopped.contains(&debt.volume));
        debts.map(|debt| (debt.session, debt.number)).collect()
    }

    fn stopped_volumes(&self) -> BTreeSet<VolumeId> {
        let live = Liveness::of_map(&self.map);
        let stopped = self.map.pgs.iter().filter(|pg| {
            pg.boxes_with(|member| member.is_level() && live.is_live(member)) < usize::from(pg.min_in_sync)
        });
        stopped.map(|pg| pg.pg.volume).collect()
    }
}

/// Inodes that lost their last name a moment ago. They are numbered in this order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unnamed {
    /// The state is from before there was a grace.
    NotCounted,
    Nobody,
    Waiting {
        first: u64,
        last: u64,
    },
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct LayerFacts {
    pub holds: Vec<(VolumeId, HoldId)>,
    /// Volumes with empty layers that no file has and no stale replica needs.
    pub to_forget: Vec<VolumeId>,
    /// Volumes with layers that lie below one file only.
    pub to_prune_again: Vec<VolumeId>,
}

/// What a session was asked for by its notices and has not done.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Debt {
    pub session: SessionId,
    pub volume: VolumeId,
    pub inode: InodeNumber,
    pub kind: DebtKind,
    /// Tells it from an earlier one of the same kind.
    pub number: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DebtKind {
    /// Give up the size cap.
    SizeCap,
    /// Acknowledge a truncation.
    Acknowledgement,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionFact {
    pub session: SessionId,
    pub volume: VolumeId,
    /// Set while it is struck and its fence is not complete.
    pub struck_since: Option<MapVersion>,
    pub ttl: std::time::Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reclaimed {
    /// Every placement group of the volume has done it.
    Finished,
    /// The layers were measured, and a lift moves less than a fold.
    LiftIsCheaper,
    /// Some did not; it is tried again later.
    Failed,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LeaderEvent {
    /// This node has won an election and its first entry of the term is applied.
    BecameLeader {
        facts: Facts,
    },
    /// Every ticket that is still open has to be answered `NotLeader` by the shell.
    LostLeadership,
    /// The event's `now` is the time of receipt.
    HeartbeatReceived {
        ticket: Ticket,
        heartbeat: NodeHeartbeat,
    },
    /// What the release of a node knows, as its last connection said.
    NodeKnows {
        node: NodeId,
        incarnation: Incarnation,
        features: FeatureLevel,
    },
    /// The same of the process that has a session.
    SessionKnows {
        session: SessionId,
        features: FeatureLevel,
    },
    /// What came with a heartbeat.
    VitalsReceived {
        node: NodeId,
        incarnation: Incarnation,
        vitals: Vitals,
    },
    /// A session reaches these nodes only through a relay.
    SessionRelayed {
        session: SessionId,
        nodes: Vec<NodeId>,
    },
    SessionHeartbeat {
        ticket: Ticket,
        session: SessionId,
    },
    /// A quorum confirmed after `StartQuorumRound` that this node leads (openraft: `ensure_linearizable`).
    QuorumRoundDone {
        round: RoundId,
    },
    QuorumRoundFailed {
        round: RoundId,
    },
    /// A command was applied with `map_changed` or `work_changed`.
    Applied {
        facts: Facts,
    },
    /// A primary asks for a set change.
    SetChangeRequested {
        ticket: Ticket,
        request: ChangeSetRequest,
    },
    /// Somebody asks for what this session holds (`Applied::wanted_sessions`).
    SessionWanted {
        session: SessionId,
    },
    /// The same, by somebody who wants to know whether it is there: `AnswerSession` when it is, refused with `WouldBlock` when the
    /// asker has to look again at what it holds, and ask again.
    HolderAsked {
        ticket: Ticket,
        session: SessionId,
    },
    /// For so long it is not struck because it is wanted. It replaces an earlier time.
    SessionSpared {
        session: SessionId,
        time: std::time::Duration,
    },
    /// A sign of life of a session that is no heartbeat: it began to watch.
    SessionHeard {
        session: SessionId,
    },
    /// A write found no room in this volume.
    RoomWanted {
        volume: VolumeId,
    },
    /// Voluntary work waits for the space of the trash.
    TrashWanted {
        volume: VolumeId,
    },
    /// The data of each volume, over one copy.
    VolumesMeasured {
        bytes: BTreeMap<VolumeId, u64>,
    },
    /// Operator.
    EvictSession {
        session: SessionId,
    },
    ReclaimFinished {
        volume: VolumeId,
        object: ObjectId,
        generation: TruncateGeneration,
        outcome: Reclaimed,
    },
    /// Answer to `RecoverSize`; `None` when some placement group did not answer.
    SizeCollected {
        recovery: SizeRecovery,
        end_bytes: Option<u64>,
    },
    /// At least every `HEARTBEAT_INTERVAL`.
    Tick,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LeaderAction {
    /// Begin a quorum round now, after everything received so far; one at a time.
    StartQuorumRound {
        round: RoundId,
    },
    /// The lease runs from when the node sent the heartbeat, once it has applied `map_version`.
    AnswerHeartbeat {
        ticket: Ticket,
        node: NodeId,
        map_version: MapVersion,
    },
    AnswerSession {
        ticket: Ticket,
        session: SessionId,
        map_version: MapVersion,
    },
    Refuse {
        ticket: Ticket,
        why: ErrorKind,
    },
    /// End the watch that the session has open, with nothing to tell: one that lives watches again at once, which is `SessionHeard`.
    AskForSign {
        session: SessionId,
    },
    /// No answer will be given; forget the ticket (the caller's deadline ends its wait).
    Drop {
        ticket: Ticket,
    },
    /// Stamp it with the wall time and give it to Raft.
    Propose(Command),
    /// As `Propose`, and answer the ticket with its reply.
    ProposeFor {
        ticket: Ticket,
        command: Command,
    },
    /// Remove an object, or its part past a cut, from every placement group; then `ReclaimFinished`. Idempotent.
    StartReclaim(ReclaimItem),
    /// Ask every placement group of the object for its extent; then `SizeCollected`.
    RecoverSize(SizeRecovery),
    /// Measure the oldest files of the trash, and commit `PurgeForSpace` for as many as free this much. One at a time: drop it meanwhile.
    FreeSpace(SpaceWanted),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SpaceWanted {
    pub volume: VolumeId,
    pub disk: DiskId,
    pub bytes: u64,
    pub shortage: crate::namespace::trash::Shortage,
}

/// What the leader knows of nodes, for status.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LeaderStatus {
    /// Milliseconds since the last answered heartbeat.
    pub last_heartbeat_ms: Vec<(NodeId, u64)>,
    pub free_bytes: Vec<(DiskId, u64)>,
    /// Milliseconds since the last sign of life of sessions that should have given one since.
    pub silent_sessions: BTreeMap<SessionId, u64>,
    /// Live nodes that this leader has heard of in their present incarnation, which they know by that.
    pub heard: BTreeSet<NodeId>,
}
