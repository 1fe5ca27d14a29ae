//! What goes wrong with age or in silence, as the metadata leader knows it: limits that are near, and routine work that is overdue (design 20).

use crate::programs::Process;
use serde::{Deserialize, Serialize};
use weft_types::limits::{self, LIMIT_WARNING_PERCENT};
use weft_types::{InodeNumber, LayerNumber, VolumeId};

/// A limit that a cluster can reach by growing or by getting old.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub enum Limit {
    Nodes,
    RemovedNodes,
    Disks,
    Volumes,
    Sessions,
    Keys,
    KeysOfMember,
    /// Revoked ones included.
    Members,
    Tokens,
    Snapshots,
    SnapshotNames,
    JobSettings,
    JobSettingsBytes,
    Layers,
    LayerNumbers,
}

impl Limit {
    #[must_use]
    pub const fn most(self) -> u64 {
        match self {
            Self::Nodes => limits::MAX_NODES as u64,
            Self::RemovedNodes => limits::MAX_REMOVED_NODES as u64,
            Self::Disks => limits::MAX_DISKS as u64,
            Self::Volumes => limits::MAX_VOLUMES as u64,
            Self::Sessions => limits::MAX_SESSIONS as u64,
            Self::Keys | Self::Members => limits::MAX_IDENTITIES as u64,
            Self::KeysOfMember => limits::MAX_KEYS_OF_A_MEMBER as u64,
            Self::Tokens => limits::MAX_TOKENS as u64,
            Self::Snapshots => limits::MAX_SNAPSHOTS,
            Self::SnapshotNames => limits::MAX_SNAPSHOT_NAMES as u64,
            Self::JobSettings => limits::MAX_JOB_SETTINGS,
            Self::JobSettingsBytes => limits::MAX_JOB_SETTINGS_BYTES,
            Self::Layers => limits::MAX_LAYERS as u64,
            Self::LayerNumbers => LayerNumber::MAX.0 as u64,
        }
    }

    #[must_use]
    pub const fn is_near(self, used: u64) -> bool {
        is_near(used, self.most())
    }
}

#[must_use]
pub const fn is_near(used: u64, most: u64) -> bool {
    used.saturating_mul(100) >= most * LIMIT_WARNING_PERCENT
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct NearLimit {
    pub limit: Limit,
    pub used: u64,
    pub volume: Option<VolumeId>,
    /// A member, or a path that begins with `/`. Empty for the cluster or the whole volume.
    pub of: String,
    /// The file, or the directory of the snapshot.
    pub inode: Option<InodeNumber>,
}

/// What a process knows, and health could not see by itself.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Report {
    /// A monitor repeats it with each poll.
    Alarms { monitor: Process, has_receivers: bool, failure: Option<String> },
    /// A line of fstab was not mounted, because its mount point is not empty.
    BlockedMount { host: String, mount_point: String },
}

#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct Upkeep {
    pub near_limits: Vec<NearLimit>,
    /// The volumes whose trash has a file well past its time.
    pub overdue_trashes: Vec<VolumeId>,
    /// Members whose key in use should have been renewed long ago, each with its age in hours.
    pub old_keys: Vec<(String, u64)>,
    /// Those that had a receiver for alarms, and do not report any more.
    pub silent_monitors: Vec<Process>,
    /// The recent ones that tell of trouble.
    pub reports: Vec<Report>,
}
