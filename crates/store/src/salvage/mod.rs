//! Reads the replicas of a disk that may not open any more (design 19).
//!
//! Guarantees: it writes nothing and takes no lock; damage ends nothing, and whatever it may have cost a replica is in its [`Standing`].
//! Must not know: files, layers, and which of several replicas is the best.

mod chunk;
mod logs;
mod records;
mod stored;

pub use chunk::{Block, ChunkCopy, Where};
pub(crate) use stored::guess_state;

use crate::chunk_entry::span_of;
use crate::config::{Geometry, StoreConfig};
use crate::disk::{Disk, OpenMode};
use crate::error::StoreError;
use crate::group::Group;
use crate::layout::HASHES_FILE;
use crate::migrate::OldChunks;
pub use crate::overlay::Summary;
use crate::state::{RemovedChunks, ReplicaState};
use crate::superblock;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use weft_types::{BlockRange, ChunkId, ChunkIndex, ChunkSize, DiskId, LogPosition, ObjectId, PgId, VolumeId};

/// What a disk may have lost, and others still know.
#[derive(Clone, Debug)]
pub struct Hints {
    pub chunk_sizes: BTreeMap<VolumeId, ChunkSize>,
    pub geometry: Geometry,
    /// Where journals on other devices are now.
    pub journal_directories: Vec<String>,
}

impl Default for Hints {
    fn default() -> Self {
        Self {
            chunk_sizes: BTreeMap::new(),
            geometry: StoreConfig::default().geometry,
            journal_directories: Vec::new(),
        }
    }
}

/// How far a replica can be trusted.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Standing {
    pub end: LogPosition,
    pub committed: LogPosition,
    /// `None`: it was lost with the state file.
    pub state: Option<ReplicaState>,
    /// The journal has lost entries that it had synced, or may have.
    pub lacks_entries: bool,
    /// The list of its chunks is incomplete or outdated.
    pub lacks_chunks: bool,
    /// Only the state file had the truncations of large objects.
    pub lacks_truncations: bool,
    /// The blocks of the entries from the first torn one on, which are left out. No mark says that they were synced, but a power loss can take the
    /// last mark.
    pub torn: Vec<(ChunkId, BlockRange)>,
}

struct Replica {
    /// Nothing changes it. It has a cache that two threads cannot share.
    group: Mutex<Group>,
    standing: Standing,
}

impl Replica {
    fn group(&self) -> MutexGuard<'_, Group> {
        self.group.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub struct SalvagedDisk<D: Disk> {
    disk: D,
    /// What is wrong with the disk as a whole, in sentences.
    pub troubles: Vec<String>,
    geometry: Geometry,
    old: OldChunks,
    hashes: Option<D::File>,
    journal: records::Records<D>,
    /// The laps of all overlays are indexes into this.
    places: Vec<logs::Place>,
    replicas: BTreeMap<PgId, Replica>,
    /// What a replica has that is in no list, because it had no chunk and no entry when the state file was lost.
    unlisted: Option<Standing>,
}

impl<D: Disk> SalvagedDisk<D> {
    /// Reads the journal and the list of chunks. `None`: nothing in the directory is of a disk.
    pub fn open(disk: &D, hints: &Hints) -> Option<Self> {
        let mut troubles = Vec::new();
        // The errors of an opening advise to wipe the disk, which may be the last copy here.
        let mut lost = |file: &str, error: StoreError| {
            troubles.push(match error {
                StoreError::OtherVersion { found, .. } => {
                    format!("it has disk format {found}, which this release does not know: use a newer one")
                }
                _ => format!("its file `{file}` is missing or damaged; the salvage does without it"),
            });
        };
        let identity = superblock::identity_of(disk).map_err(|error| lost("superblock", error)).ok();
        let state = superblock::read_state(disk).map_err(|error| lost("state", error)).ok();
        let mut journal = records::Records::find(disk, identity, hints, &mut troubles);
        let records = journal.read(state.as_ref(), &mut troubles);
        let mut stored = stored::Stored::read(disk, state.as_ref(), hints, (&records, journal.salt), &mut troubles);
        if identity.is_none() && state.is_none() && records.is_empty() && stored.groups.is_empty() {
            return None;
        }
        let unlisted = Standing {
            lacks_entries: journal.lost_before.is_some(),
            lacks_chunks: !stored.is_whole,
            lacks_truncations: true,
            ..Standing::default()
        };
        let mut salvaged = Self {
            disk: disk.clone(),
            troubles,
            geometry: stored.geometry,
            old: std::mem::take(&mut stored.old),
            hashes: disk.open(HASHES_FILE, OpenMode::ReadOnly).ok(),
            journal,
            places: Vec::new(),
            replicas: BTreeMap::new(),
            unlisted: state.is_none().then_some(unlisted),
        };
        salvaged.replay(state, stored, records);
        Some(salvaged)
    }

    /// `None`: nothing says which disk this is. The journal does even without a superblock.
    pub fn is_disk(&self, id: DiskId) -> Option<bool> {
        self.journal.salt.map(|salt| salt == superblock::salt_of(id))
    }

    pub fn groups(&self) -> impl Iterator<Item = (PgId, ChunkSize)> {
        self.replicas.iter().map(|(pg, replica)| (*pg, replica.group().chunk_size))
    }

    /// `None`: the group is not among [`Self::groups`].
    pub fn chunk_size(&self, pg: PgId) -> Option<ChunkSize> {
        self.replicas.get(&pg).map(|replica| replica.group().chunk_size)
    }

    /// `None`: the disk has no replica of the group. Without a state file it may have an empty one of any group.
    pub fn standing(&self, pg: PgId) -> Option<&Standing> {
        self.replicas.get(&pg).map(|replica| &replica.standing).or(self.unlisted.as_ref())
    }

    /// The chunks of one object or of all, in order, each with the number of its blocks that the last checkpoint had stored.
    pub fn chunks(&self, pg: PgId, object: Option<ObjectId>) -> impl Iterator<Item = (ChunkId, Summary, u16)> {
        let [first, last] = [(0, 0), (u64::MAX, u32::MAX)]
            .map(|(object, index)| ChunkId { object: ObjectId(object), index: ChunkIndex(index) });
        let span = object.map_or(first..=last, |object| span_of(object, 0..=u32::MAX));
        self.replicas.get(&pg).into_iter().flat_map(move |replica| {
            let group = replica.group();
            let describe = |chunk| (chunk, group.summary(chunk), group.base(chunk).map_or(0, |base| base.present));
            group.existing_in(span.clone()).map(describe).collect::<Vec<_>>()
        })
    }

    pub fn summary(&self, pg: PgId, chunk: ChunkId) -> Summary {
        self.replicas.get(&pg).map(|replica| replica.group().summary(chunk)).unwrap_or_default()
    }

    /// The removals that a replica remembers, and whether it has forgotten none.
    pub fn removals(&self, pg: PgId) -> (Vec<RemovedChunks>, bool) {
        let Some(group) = self.replicas.get(&pg).map(Replica::group) else { return (Vec::new(), false) };
        (group.removed.clone(), self.unlisted.is_none() && group.removed_floor == LogPosition::ZERO)
    }
}
