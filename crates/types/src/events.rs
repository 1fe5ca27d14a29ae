//! The kinds of events in the cluster's event list, and how severe each kind is.
//!
//! The code that records an event names its kind. Only the kind is stored, so a release may change a severity. Must not know: the texts of events.

use serde::{Deserialize, Serialize};

/// How urgently an event or a health finding needs the operator.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    Problem,
    Warning,
}

/// What an event reports. JSON shows the name; the wire and the replicated state have the position.
///
/// Add a kind at the end, and record it only from a new [`crate::FeatureLevel`] on: earlier releases cannot decode it.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    ClusterCreated,
    FeatureLevelRaised,
    CaRotationBegan,
    CaRotationEnded,
    ClientJoined,
    AdministratorAdded,
    KeyAdded,
    KeyExpired,
    KeyRevoked,
    IdentityRevoked,
    /// Every user of a node's machine could read the cluster's keys.
    KeysExposed,
    NodeJoined,
    NodeRegistered,
    /// The node gave up its lease.
    NodeStopped,
    /// The node's lease expired.
    NodeDead,
    NodeRemoved,
    /// A recovery of the metadata went on without the node.
    NodeLost,
    MaintenanceBegan,
    MaintenanceEnded,
    DiskAdded,
    DiskResized,
    DiskMoved,
    DiskRefused,
    /// The node registered without the disk.
    DiskMissing,
    /// Why the node started without a disk, unless that is `DiskDamaged`.
    DiskNotOpened,
    /// The node started without a disk that is corrupt or marked as failed.
    DiskDamaged,
    DiskFailed,
    DiskRemoved,
    DiskDrainBegan,
    DiskDrainCancelled,
    DiskFilling,
    DiskNearlyFull,
    DiskSpaceRecovered,
    VolumeCreated,
    VolumeReplicasChanged,
    VolumeDeletionBegan,
    VolumeDeleted,
    SnapshotRolledBack,
    /// A snapshot schedule or a replication to another cluster has begun to fail.
    BackupFailing,
    BackupRecovered,
    BackupCopiedInFull,
    BackupPromoted,
    /// The operator asked for the session to be fenced.
    SessionEvicted,
    /// The session is fenced because it is silent and holds what another one needs.
    SessionUnresponsive,
    SessionFencingBegan,
    SessionFenced,
    /// The locks and files of an unresponsive session are free.
    SessionReleased,
    ReplicaInSync,
    ReplicaSyncing,
    ReplicaOutOfSync,
    ReplicaIncomplete,
    ReplicaReplacementBegan,
    /// The primary asks to remove a replica that makes no progress.
    ReplicaStalled,
    /// The store refused an operation, and the node stops the replica until it restarts.
    ReplicaAbandoned,
    /// The data that a moved replica left on its former disk.
    ReplicaDataDeleted,
    ForcedReplicaCaughtUp,
    ResyncBegan,
    ResyncCompleted,
    NoPrimary,
    WritesMayBeLost,
    /// The primary goes on from a log that may have lost writes.
    UncleanLogAccepted,
    /// Clients did not replay their unsynced writes in time after a loss.
    ReplayTimedOut,
    DataDamagedInTransit,
    BlockRepaired,
    BlockUnrepairable,
    ScrubRepaired,
    ScrubUnrepairable,
    RecoveryFoundNode,
    RecoveryFoundVolume,
    RecoveryDroppedVolume,
    VolumeChecked,
    /// The check after a recovery found files that may be damaged.
    VolumeHasBlockedFiles,
    BlockedFilesAccepted,
    /// The scrub found a replica that differs from the majority, and has it resynced.
    ReplicaOutvoted,
    /// The scrub found replicas that differ, and cannot tell which is right.
    ReplicasDiffer,
    /// A disk's class or encryption state differs from what was recorded.
    DiskTraitsChanged,
    /// The classes or the encryption that a volume requires of its disks.
    VolumePolicyChanged,
    VolumeQuotaChanged,
    FailureDomainChanged,
    /// A disk or node that hangs, is slow or flaps leaves the write path.
    QuarantineBegan,
    QuarantineEnded,
    /// The process of a mount crashed or hung, and its supervisor has replaced it.
    MountRestarted,
    /// A VM is protected or no longer, was started or stopped by its administrator, or has migrated.
    VmChanged,
    /// A protected VM is started again because its host or its QEMU has died.
    VmRestarted,
    VmStartFailed,
    /// A gateway service was created, changed, moved or deleted, or its reservations were cleared.
    ServiceChanged,
    /// A gateway took a service whose owner had not given it up.
    ServiceFailedOver,
    /// The administrator turned quarantine on or off.
    QuarantineSwitched,
    /// A client tried to delete, replace or truncate a file of a protected VM.
    DeletionRefused,
    FileUndeleted,
    /// Files left the trash before their time.
    TrashPurged,
    /// A command has begun to destroy what it has announced, or has failed in that.
    Destruction,
    BackupMade,
    BackupRestored,
}

impl EventKind {
    /// `None` for an event that only informs.
    #[must_use]
    pub const fn severity(self) -> Option<Severity> {
        match self {
            Self::NodeLost
            | Self::DiskDamaged
            | Self::DiskFailed
            | Self::DiskNearlyFull
            | Self::ReplicaAbandoned
            | Self::NoPrimary
            | Self::WritesMayBeLost
            | Self::UncleanLogAccepted
            | Self::ReplayTimedOut
            | Self::BlockUnrepairable
            | Self::ReplicasDiffer
            | Self::ScrubUnrepairable => Some(Severity::Problem),
            Self::KeysExposed
            | Self::NodeStopped
            | Self::NodeDead
            | Self::DiskRefused
            | Self::DiskMissing
            | Self::DiskFilling
            | Self::BackupFailing
            | Self::SessionEvicted
            | Self::SessionUnresponsive
            | Self::SessionFencingBegan
            | Self::SessionFenced
            | Self::ReplicaOutOfSync
            | Self::ReplicaIncomplete
            | Self::ReplicaStalled
            | Self::DataDamagedInTransit
            | Self::BlockRepaired
            | Self::ReplicaOutvoted
            | Self::QuarantineBegan
            | Self::MountRestarted
            | Self::VmRestarted
            | Self::VmStartFailed
            | Self::ServiceFailedOver
            | Self::DeletionRefused
            | Self::TrashPurged
            | Self::ScrubRepaired => Some(Severity::Warning),
            Self::ClusterCreated
            | Self::QuarantineEnded
            | Self::QuarantineSwitched
            | Self::FileUndeleted
            | Self::Destruction
            | Self::BackupMade
            | Self::BackupRestored
            | Self::VmChanged
            | Self::ServiceChanged
            | Self::FeatureLevelRaised
            | Self::CaRotationBegan
            | Self::CaRotationEnded
            | Self::ClientJoined
            | Self::AdministratorAdded
            | Self::KeyAdded
            | Self::KeyExpired
            | Self::KeyRevoked
            | Self::IdentityRevoked
            | Self::NodeJoined
            | Self::NodeRegistered
            | Self::NodeRemoved
            | Self::MaintenanceBegan
            | Self::MaintenanceEnded
            | Self::DiskAdded
            | Self::DiskResized
            | Self::DiskMoved
            | Self::DiskNotOpened
            | Self::DiskRemoved
            | Self::DiskDrainBegan
            | Self::DiskDrainCancelled
            | Self::DiskSpaceRecovered
            | Self::VolumeCreated
            | Self::VolumeReplicasChanged
            | Self::VolumeDeletionBegan
            | Self::VolumeDeleted
            | Self::SnapshotRolledBack
            | Self::BackupRecovered
            | Self::BackupCopiedInFull
            | Self::BackupPromoted
            | Self::SessionReleased
            | Self::ReplicaInSync
            | Self::ReplicaSyncing
            | Self::ReplicaReplacementBegan
            | Self::ReplicaDataDeleted
            | Self::ForcedReplicaCaughtUp
            | Self::ResyncBegan
            | Self::ResyncCompleted
            | Self::RecoveryFoundNode
            | Self::RecoveryFoundVolume
            | Self::RecoveryDroppedVolume
            | Self::VolumeChecked
            | Self::VolumeHasBlockedFiles
            | Self::DiskTraitsChanged
            | Self::VolumePolicyChanged
            | Self::VolumeQuotaChanged
            | Self::FailureDomainChanged
            | Self::BlockedFilesAccepted => None,
        }
    }

    /// Whether a release that knows `features` can decode the kind.
    #[must_use]
    pub const fn is_known_at(self, features: crate::FeatureLevel) -> bool {
        (self as u8) <= Self::TrashPurged as u8 || features.0 >= crate::FeatureLevel::SAFE_DEFAULTS.0
    }

    /// Whether the event is about one placement group. A failure causes such an event in many groups at once.
    #[must_use]
    pub const fn is_of_a_group(self) -> bool {
        matches!(
            self,
            Self::ReplicaInSync
                | Self::ReplicaSyncing
                | Self::ReplicaOutOfSync
                | Self::ReplicaIncomplete
                | Self::ReplicaReplacementBegan
                | Self::ReplicaStalled
                | Self::ReplicaAbandoned
                | Self::ReplicaDataDeleted
                | Self::ForcedReplicaCaughtUp
                | Self::ResyncBegan
                | Self::ResyncCompleted
                | Self::NoPrimary
                | Self::WritesMayBeLost
                | Self::UncleanLogAccepted
                | Self::ReplayTimedOut
                | Self::DataDamagedInTransit
                | Self::BlockRepaired
                | Self::BlockUnrepairable
                | Self::ScrubRepaired
                | Self::ScrubUnrepairable
        )
    }
}
