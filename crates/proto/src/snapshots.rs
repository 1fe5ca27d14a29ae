//! Snapshots and clones, as a client asks the metadata group for them (design 8).

use serde::{Deserialize, Serialize};
use weft_types::{EventKind, HoldId, InodeNumber, Lineage, ObjectId, Reach, SnapshotId, Timestamp};

/// The directory in the root of a volume that has one directory for each snapshot. No listing of the root shows it.
pub const SNAPSHOTS_DIRECTORY: &str = ".snapshots";

/// The directory in the root of a volume where copies of snapshots are put together. A snapshot of the volume leaves it out.
pub const RECEIVING_DIRECTORY: &str = ".weft-receiving";

/// Whether it is the name of an unfinished import: `.IMAGE.import-PID`, or `.import-HASH-PID` for a long one.
#[must_use]
pub fn is_import_draft(name: &[u8]) -> bool {
    let Some((front, number)) = std::str::from_utf8(name).ok().and_then(|name| name.rsplit_once('-')) else {
        return false;
    };
    let is_number = !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit());
    is_number && (front.starts_with(".import-") || front.starts_with('.') && front.ends_with(".import"))
}

/// The directory in the root of a volume that has one file for each service of its gateways. Snapshots and rollbacks leave it out.
pub const GATEWAYS_DIRECTORY: &str = ".weft-gateways";

/// The directory in the root of a volume that has the records of `weft ha`. Snapshots and rollbacks leave it out.
pub const HA_DIRECTORY: &str = ".weft-ha";

/// The names that lead from a directory to something in it. None lead to the directory itself.
pub type NamePath = Vec<Vec<u8>>;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Snapshot {
    pub name: String,
    /// The same in every cluster that has a copy of it.
    pub id: SnapshotId,
    /// What it was taken of. That is at the same path below `/.snapshots/NAME`.
    pub path: NamePath,
    pub taken: Timestamp,
    /// `/.snapshots/NAME`. A snapshot that came later to this volume has a higher number.
    pub directory: InodeNumber,
    /// Its regular files, and the sum of their sizes.
    pub files: u32,
    pub size_bytes: u64,
    pub protected: bool,
    /// Who needs it for the next difference. It cannot be deleted while anybody does.
    pub kept_for: Vec<String>,
    /// The cluster went on from a stale replica or from old metadata since it was taken: its contents may have changed.
    pub doubtful: bool,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct NewSnapshot {
    pub name: String,
    pub id: SnapshotId,
    /// A copy of a snapshot keeps the time of its source. `None` is now.
    pub taken: Option<Timestamp>,
}

/// A free name in a directory.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct NewName {
    pub parent: InodeNumber,
    pub name: Vec<u8>,
}

/// What is made of files that are held.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum SealInto {
    Snapshot(NewSnapshot),
    Clone(NewName),
    /// As `Snapshot`, without the files that can have no further layer. Only for `SealInSteps`.
    PartialSnapshot(NewSnapshot),
    /// Makes two files: `view` has the contents of the held one, and `flat` is as long and empty (design 8.7).
    BeginFlatten {
        view: NewName,
        flat: NewName,
    },
    /// `flat` has been filled from `view`, and takes the place of the layers that `view` shows.
    FinishFlatten {
        flat: InodeNumber,
    },
}

/// On the directory of a partial snapshot: the paths of the files that it lacks, each ending in NUL. It is no setting, so streams
/// and backups carry it.
pub const LEFT_OUT_ATTRIBUTE: &[u8] = b"trusted.weft-left-out";

/// What stands in the way of a snapshot's deletion.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum SnapshotMark {
    Protect,
    /// Only an administrator may ask for this.
    Unprotect,
    KeepFor(String),
    ReleaseFor(String),
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum SnapshotChange {
    /// Asks every session that has a file open at or below the path to pause. Answer: `Hold`. A volume has one hold at a time.
    Hold {
        base: InodeNumber,
        path: NamePath,
        into: SealInto,
    },
    /// This session has nothing under way on the held files, has committed their sizes, and begins nothing until the hold is over.
    Paused {
        hold: HoldId,
    },
    /// The hold was ready, and every group was flushed after that. Answer: `Snapshots` or `Record`; `Stale` when the hold is over.
    Seal {
        hold: HoldId,
    },
    /// Makes a writable copy of a file or directory of a snapshot. Answer: `Record`.
    Clone {
        source: InodeNumber,
        to: NewName,
    },
    /// What is at the path becomes what the snapshot has there.
    RollBack {
        name: String,
        path: NamePath,
    },
    Delete {
        name: String,
    },
    Mark {
        name: String,
        mark: SnapshotMark,
    },
    /// For the event list: how a schedule or a replication is doing. Only an administrator may ask for this.
    Note {
        what: String,
    },
    /// As `Note`, with its kind.
    Event {
        kind: EventKind,
        what: String,
    },
    /// As `Seal`, but the first one seals only the files that are open, which ends the pause. Each further one copies some of the other names.
    /// Answer: `Done` while names are left, then as `Seal`; `Stale` too if the leader has copied the last ones.
    SealInSteps {
        hold: HoldId,
    },
}

/// A hold that is not over, as one session sees it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct HoldState {
    pub id: HoldId,
    /// The held files that this session has open, in rising order, until it has paused.
    pub to_pause: Vec<InodeNumber>,
    /// What the hold waits for, in words. `None`: it is ready, and nothing changes any more.
    pub awaited: Option<String>,
}

/// A file of a snapshot alone holds the blocks that show in `own`, and that `above` covers or that lie past `reach`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct OwnLayers {
    pub family: ObjectId,
    pub size_bytes: u64,
    /// Its object and the layers below that no earlier file has. None if several clones lie on it.
    pub own: Lineage,
    /// The layers from there to the next file.
    pub above: Lineage,
    /// How much of `own` that file can see.
    pub reach: Reach,
}
