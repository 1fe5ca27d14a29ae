//! The older removals that the replicas of a disk remember, in a file that only few checkpoints write (design 6.9).
//!
//! The state file calls these removals forgotten, and an archive counts for a replica only if it ends exactly there. Guarantees: without its
//! archive, as in an earlier release, a replica knows less and nothing wrong. Must not know: what removals are needed for.

use crate::disk::Disk;
use crate::error::Result;
use crate::mutants::{Mutant, planted};
use crate::sealed::{self, Seal, Unsealed};
use crate::state::{GroupSnapshot, RemovedChunks};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use weft_types::{LogPosition, PgId};

/// They take turns, so that a crash leaves the one on which the state file counts.
const FILES: [&str; 2] = ["removals.0", "removals.1"];

const fn seal(serial: u64) -> Seal {
    Seal { path: FILES[(serial % 2) as usize], magic: *b"WEFTREMV", version: 1, oldest: 1 }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ArchivedRemovals {
    /// Removals at or before this position may be forgotten.
    pub floor: LogPosition,
    /// It has all others up to here.
    pub to: LogPosition,
    pub removed: Vec<RemovedChunks>,
}

#[derive(Serialize, Deserialize, Default)]
pub(crate) struct RemovalArchive {
    pub serial: u64,
    pub groups: BTreeMap<PgId, ArchivedRemovals>,
}

impl RemovalArchive {
    /// The one that belongs to the state file which has these groups, without the groups for which it does not count.
    pub(crate) fn load<D: Disk>(disk: &D, groups: &[(PgId, GroupSnapshot)]) -> Self {
        let floors: BTreeMap<PgId, LogPosition> = groups.iter().map(|(pg, group)| (*pg, group.removed_floor)).collect();
        let read = |serial: u64| {
            let Ok(Unsealed::Value(mut archive)) = sealed::read::<D, Self>(disk, seal(serial)) else { return None };
            archive.groups.retain(|pg, it| floors.get(pg) == Some(&it.to) || planted(Mutant::TrustAnyArchive));
            Some(archive)
        };
        let both = [0, 1].into_iter().filter_map(read);
        both.max_by_key(|archive| (archive.groups.len(), archive.serial)).unwrap_or_default()
    }

    /// Blocking.
    pub(crate) fn write<D: Disk>(&self, disk: &D) -> Result<()> {
        sealed::write(disk, seal(self.serial), self)
    }
}

/// Which removals of one replica its archive has.
#[derive(Default)]
pub(crate) struct Archived {
    /// Zero: there is none.
    pub to: LogPosition,
    /// Noted after the archive was written, at a position up to `to`.
    pub late: Vec<RemovedChunks>,
}
