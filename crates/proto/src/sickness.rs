//! What nodes measure of their disks and links, and what the leader concludes from it (decision 0064).

use serde::{Deserialize, Serialize};
use weft_types::{DiskId, NodeId, SessionId};

/// A node's measurements. Counts begin with its incarnation, so a lost heartbeat loses nothing.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Vitals {
    pub disks: Vec<DiskVitals>,
    pub links: Vec<(NodeId, ProbeCounts)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DiskVitals {
    pub disk: DiskId,
    pub work: DiskWork,
    /// For how long the disk has owed its oldest sync, write or read.
    pub stalled_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct DiskWork {
    pub syncs: u64,
    pub sync_us: u64,
    pub appended_bytes: u64,
}

impl DiskWork {
    #[must_use]
    pub const fn mean_sync_us(self) -> Option<u64> {
        self.sync_us.checked_div(self.syncs)
    }
}

/// Round trips to another node's data port.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct ProbeCounts {
    pub probes: u64,
    /// Those that took as long as a retransmission does, or got no answer.
    pub late: u64,
    /// Those of the late ones that got no answer.
    pub unanswered: u64,
    /// Of all that were answered.
    pub round_trip_us: u64,
}

impl ProbeCounts {
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self {
            probes: self.probes.saturating_add(other.probes),
            late: self.late.saturating_add(other.late),
            unanswered: self.unanswered.saturating_add(other.unanswered),
            round_trip_us: self.round_trip_us.saturating_add(other.round_trip_us),
        }
    }

    #[must_use]
    pub const fn late_percent(self) -> Option<u64> {
        self.late.saturating_mul(100).checked_div(self.probes)
    }

    #[must_use]
    pub const fn mean_round_trip_us(self) -> Option<u64> {
        self.round_trip_us.checked_div(self.probes.saturating_sub(self.unanswered))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub enum Suspect {
    Disk(DiskId),
    /// With all its disks.
    Node(NodeId),
}

impl Suspect {
    /// `None` for a single disk.
    #[must_use]
    pub const fn node(self) -> Option<NodeId> {
        if let Self::Node(node) = self { Some(node) } else { None }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Symptom {
    HungDisk,
    SlowDisk,
    /// The node loses packets, or answers late.
    LateProbes,
    /// The node, or its link, fails and returns again and again.
    Flapping,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub enum QuarantineStage {
    /// Its replicas are no primaries.
    Demoted,
    /// Its replicas are out of their in-sync sets, as far as the groups keep their minimum and their redundancy without them.
    Excluded,
}

/// The replicated record of a disk or node that is in quarantine, or was within the last day.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Quarantine {
    pub suspect: Suspect,
    /// Of the latest quarantine.
    pub symptom: Symptom,
    /// `None` after its release.
    pub stage: Option<QuarantineStage>,
    /// When the latest quarantines began, in seconds since 1970; oldest first.
    pub began_at_seconds: Vec<i64>,
}

/// When a node failed outside maintenance, in seconds since 1970; the latest times, oldest first.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Outages {
    pub node: NodeId,
    pub down_at_seconds: Vec<i64>,
    /// Those at which its lease expired, so that guests had to wait.
    pub lapsed_at_seconds: Vec<i64>,
    /// It has lapsed often enough for a quarantine, which has yet to begin.
    pub awaits_quarantine: bool,
}

/// The leader's measurements of about the last minute, and the records of the state.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct SicknessReport {
    pub quarantines: Vec<Quarantine>,
    pub outages: Vec<Outages>,
    /// By the leader's clock, in seconds since 1970.
    pub now_seconds: i64,
    /// `work` is that of `window_seconds`.
    pub disks: Vec<DiskVitals>,
    pub window_seconds: u64,
    /// Of each node, over its links to the nodes that are not in quarantine.
    pub nodes: Vec<(NodeId, ProbeCounts)>,
    /// Live nodes that cannot exchange data.
    pub cut_pairs: Vec<(NodeId, NodeId)>,
    /// Sessions that reach these nodes only through another one.
    pub relayed: Vec<(SessionId, Vec<NodeId>)>,
}

impl SicknessReport {
    #[must_use]
    pub fn stage_of(&self, suspect: Suspect) -> Option<QuarantineStage> {
        self.quarantines.iter().find(|record| record.suspect == suspect)?.stage
    }
}
