//! The commands of a metadata recovery and of a check against the disks, as they stand in the Raft log.
//!
//! Plain data: `crate::recovery` proposes and applies them.

use serde::{Deserialize, Serialize};
use weft_proto::check::{FindingKind, HeldObject, SavedMap};
use weft_types::{Incarnation, InodeNumber, NodeId, ObjectId, TruncateGeneration, VolumeId};

/// A command of a recovery or a check.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Step {
    /// Comes right before `GoOnWithout` or `GoOnFromSaved`, with what the recovering node has outside its metadata store.
    Prepare {
        last_incarnation: Incarnation,
        saved: Option<SavedMap>,
    },
    /// A node is back. `saved` is its map if that is newer than what was merged so far.
    Offer {
        node: NodeId,
        had_map: bool,
        saved: Option<SavedMap>,
    },
    Repair {
        volume: VolumeId,
        repairs: Vec<Repair>,
    },
    /// The volume may be used again.
    Checked {
        volume: VolumeId,
    },
    Accept {
        volume: VolumeId,
        inodes: Vec<InodeNumber>,
    },
    /// Comes right after `Prepare`, because the copies on data disks lack the keys. Like that, it is in no log that other nodes get.
    RestoreAuthority {
        signer: crate::authority::Signer,
        announced: Option<crate::authority::Signer>,
    },
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Repair {
    File(FileRepair),
    Adopt(Adoption),
    /// Deletes an object that has no record.
    Free(ObjectId),
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct FileRepair {
    pub inode: InodeNumber,
    pub object: ObjectId,
    /// `None`: it only counts as written from now on.
    pub kind: Option<FindingKind>,
    pub size_bytes: u64,
    pub generation: TruncateGeneration,
    /// A truncation has not reached every group: another one brings them to one generation.
    pub finish_cut: bool,
    pub attach: Attach,
}

/// Whether the file's object is sealed, and who gets the layers that are stacked on it, lowest first.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Attach {
    Nothing,
    ToFile(Vec<FoundLayer>),
    ToLostAndFound { layers: Vec<FoundLayer>, size_bytes: u64 },
}

/// A new file in `lost+found`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Adoption {
    Family {
        root: FoundLayer,
        layers: Vec<FoundLayer>,
        size_bytes: u64,
        seal: bool,
        kind: FindingKind,
    },
    /// One layer by itself, for nobody knows what it lay on.
    Fragment {
        layer: FoundLayer,
        size_bytes: u64,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct FoundLayer {
    pub object: ObjectId,
    pub generation: TruncateGeneration,
}

impl From<&HeldObject> for FoundLayer {
    fn from(held: &HeldObject) -> Self {
        Self { object: held.object, generation: held.generation }
    }
}
