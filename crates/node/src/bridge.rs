//! What the control thread and the data thread of a node tell each other. Nothing else is shared between them.
//!
//! Guarantees: messages of one direction arrive in order. `DataStatus::applied` is raised by the data thread only after
//! the map of that version rules every later decision there, and every operation that the map takes a right from is
//! either sequenced or refused (design 4.3).

use crate::data::OpenedDisk;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};
use tokio::sync::oneshot;
use weft_meta::leader::Reclaimed;
use weft_meta::records::ReclaimWhat;
use weft_proto::admin::{HealProgress, NodeReport, ReplicaDigest, Verified, VerifyReplica, WorkReport};
use weft_proto::check::Holdings;
use weft_proto::control::ChangeSetRequest;
use weft_proto::scrub::{ReplicaScrub, ScrubAction};
use weft_proto::sickness::{Suspect, Vitals};
use weft_transport::Credentials;
use weft_types::map::ClusterMap;
use weft_types::{
    BootTime, ChunkId, DiskId, Epoch, ErrorKind, EventKind, FeatureLevel, Incarnation, KnownAfter, KnownContents,
    MapVersion, NodeId, ObjectId, PgId, Tidying, TruncateGeneration, VolumeId,
};

/// Control to data.
#[derive(Debug)]
pub enum ToData {
    /// Another certificate, for connections to come.
    Credentials(Box<Credentials>),
    /// The incarnation under which this process was registered, and the map of that moment. Comes first, once. Earlier
    /// maps, which a control side that has lost its state or lags behind still has, are not acted on.
    Registered {
        incarnation: Incarnation,
        map_version: MapVersion,
    },
    /// What the cluster uses: no box goes back to a release that does not know it.
    Features(FeatureLevel),
    /// The disks and nodes that are in quarantine. Comes before each map, with which the primaries learn of it.
    Quarantined(BTreeSet<Suspect>),
    /// A newer map.
    Map(Arc<ClusterMap>),
    /// The lease runs until `until`, but counts only once the map of `map_version` is applied (design 4.2).
    Lease {
        until: BootTime,
        map_version: MapVersion,
    },
    /// Background work of the metadata leader: remove an object (or its part past `keep_bytes`) from every placement
    /// group of its volume, wherever they are led. Answered when all of them have done so.
    Reclaim {
        volume: VolumeId,
        object: ObjectId,
        keep: ReclaimTo,
        done: oneshot::Sender<Result<Reclaimed, String>>,
    },
    Heal {
        volume: VolumeId,
        reply: oneshot::Sender<Vec<HealProgress>>,
    },
    Digests {
        volume: VolumeId,
        /// The work ends when nobody holds it any more.
        progress: Weak<DigestProgress>,
        reply: oneshot::Sender<Vec<ReplicaDigest>>,
    },
    Verify {
        request: VerifyReplica,
        reply: oneshot::Sender<Result<Verified, ErrorKind>>,
    },
    Scrub {
        volume: VolumeId,
        action: ScrubAction,
        reply: oneshot::Sender<Vec<ReplicaScrub>>,
    },
    /// One page of what a group holds; `None` unless this node is its primary in that epoch.
    Holdings {
        pg: PgId,
        epoch: Epoch,
        from: Option<ChunkId>,
        reply: oneshot::Sender<Option<Holdings>>,
    },
    /// Fills in what the data thread knows of the report.
    Report {
        reply: oneshot::Sender<NodeReport>,
    },
    /// What the data thread does beside requests.
    BackgroundWork {
        reply: oneshot::Sender<Vec<WorkReport>>,
    },
    /// A disk that was made or taken up again just now.
    AddDisk {
        disk: Box<OpenedDisk>,
        done: oneshot::Sender<Result<(), String>>,
    },
    /// Let go of a disk that no group has a replica on. Where it was; `None` when it is not here, or is needed.
    DropDisk {
        disk: DiskId,
        done: oneshot::Sender<Option<PathBuf>>,
    },
    /// Sync everything, refuse new work, write the clean-stop mark, answer, and end.
    Stop {
        done: oneshot::Sender<()>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReclaimTo {
    Nothing,
    /// The same, of an object that has no chunk but the first.
    NothingOfSmall,
    Size {
        size_bytes: u64,
        generation: TruncateGeneration,
    },
    /// What shows of it through the only layer that lies on it.
    Shown(Tidying),
}

impl From<ReclaimWhat> for ReclaimTo {
    fn from(what: ReclaimWhat) -> Self {
        match what {
            ReclaimWhat::Object | ReclaimWhat::Replaced { .. } => Self::Nothing,
            ReclaimWhat::Small { .. } => Self::NothingOfSmall,
            ReclaimWhat::Cut { size_bytes, generation, .. } => Self::Size { size_bytes, generation },
            ReclaimWhat::Tidy { tidying, .. } => Self::Shown(tidying),
        }
    }
}

/// Data to control.
#[derive(Debug)]
pub enum ToControl {
    /// Carry this compare-and-set to the metadata leader; the result comes back as a newer map. Sent again by the
    /// placement group itself when the map does not change in time.
    ChangeSet(ChangeSetRequest),
    DiskFailed {
        disk: DiskId,
        why: String,
    },
    /// For the event list.
    Event(EventKind, String),
    /// What is known of the contents of files, `KNOWN_CONTENTS_PAGE` of them, and the last that was looked at (none: no more). No
    /// answer when it cannot be read.
    KnownContents {
        volume: VolumeId,
        after: KnownAfter,
        reply: oneshot::Sender<(Vec<KnownContents>, Option<KnownAfter>)>,
    },
    /// The data thread ended; the node cannot go on.
    Ended {
        why: String,
    },
}

/// Written by the data thread, read by heartbeats.
#[derive(Debug, Default)]
pub struct DataStatus {
    /// Map version that the data thread has applied.
    pub applied: AtomicU64,
    pub facts: std::sync::Mutex<DataFacts>,
}

#[derive(Clone, Debug, Default)]
pub struct DataFacts {
    /// Nodes whose data connection answered within the last second.
    pub reachable: Vec<NodeId>,
    pub free_bytes: Vec<(DiskId, u64)>,
    /// Groups that this node leads and that do not serve fully, and why.
    pub troubled: Vec<(PgId, String)>,
    pub vitals: Vitals,
}

/// Messages in flight per direction; the sender waits (control) or keeps the newest state and retries (data).
pub const BRIDGE_CAPACITY: usize = 256;

/// Over all shards.
#[derive(Default, Debug)]
pub struct DigestProgress {
    pub chunks_done: AtomicU64,
    pub chunks_total: AtomicU64,
}
