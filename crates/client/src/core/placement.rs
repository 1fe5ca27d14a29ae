//! Which placement group of a volume holds which chunk. That never changes, whoever holds the groups.

use crate::mutants::{Mutant, planted};
use weft_types::map::{VolumeRecord, pg_of_chunk};
use weft_types::{ChunkId, ChunkIndex, ObjectId, PgId, VolumeId};

/// Of one volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Placement {
    volume: VolumeId,
    pg_count: u16,
}

impl Placement {
    #[must_use]
    pub const fn of(volume: &VolumeRecord) -> Self {
        Self { volume: volume.id, pg_count: volume.pg_count }
    }

    #[must_use]
    pub fn group_of(self, mut chunk: ChunkId) -> PgId {
        if planted(Mutant::PlaceByTop) {
            chunk.object.0 += u64::from(chunk.object.layer().0);
        }
        pg_of_chunk(self.volume, self.pg_count, chunk)
    }

    /// Every group of the volume.
    pub fn groups(self) -> impl Iterator<Item = PgId> + use<> {
        (0..self.pg_count).map(move |index| PgId { volume: self.volume, index })
    }

    /// Groups that hold the first `chunks` chunks of an object. Asked with the size of a file, it names all groups
    /// that anybody's acknowledged write to the file may lie in.
    #[must_use]
    pub fn groups_of_object(self, object: ObjectId, chunks: u64) -> Vec<PgId> {
        // Past this many chunks nearly every group holds one, and hashing them all would cost more than asking.
        if chunks >= u64::from(self.pg_count) * 4 {
            return self.groups().collect();
        }
        let mut seen = vec![false; usize::from(self.pg_count)];
        for index in 0..chunks {
            let index = ChunkIndex(u32::try_from(index).unwrap_or(u32::MAX));
            seen[usize::from(self.group_of(ChunkId { object, index }).index)] = true;
        }
        self.groups().filter(|pg| seen[usize::from(pg.index)]).collect()
    }
}
