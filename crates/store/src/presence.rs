//! Which blocks of a chunk are present, and how many of an object, without reading hashes on the owner's thread.
//!
//! Guarantees: a job knows the journal as it was when the job was made; blocks of which nothing is known count as present, for they are
//! no holes, and who reads them is told. Must not know: hashes, threads.

use crate::chunk_entry::Found;
use crate::disk::{Disk, Waiting};
use crate::error::Result;
use crate::overlay::{ChunkOverlay, Whereabouts};
use crate::store::Store;
use crate::stored::{StoredChunk, found_in};
use weft_types::{BlockIndex, BlockRange, ChunkId, ChunkSize, ObjectId, PgId};

/// Of one chunk. May run on any thread.
pub struct PresenceJob<D: Disk> {
    size: ChunkSize,
    stored: Option<StoredChunk<D>>,
    overlay: Option<ChunkOverlay>,
    may_wait: bool,
}

impl<D: Disk> PresenceJob<D> {
    /// Whether it belongs on a thread that may wait for the disk.
    #[must_use]
    pub const fn may_wait(&self) -> bool {
        self.may_wait
    }

    /// # Errors
    /// When the chunk's file cannot be read.
    pub fn run(&self) -> Result<Vec<bool>> {
        Ok(self.found()?.iter().map(|found| !matches!(found, Found::Nothing | Found::Hole)).collect())
    }

    pub(crate) fn found(&self) -> Result<Vec<Found>> {
        let whole = BlockRange::new(BlockIndex(0), self.size.blocks());
        found_in(self.stored.as_ref(), self.overlay.as_ref(), whole, Waiting::Allowed)
    }

    pub(crate) fn is_journalled(&self, block: BlockIndex) -> bool {
        self.overlay.as_ref().is_some_and(|overlay| matches!(overlay.find(block.0), Whereabouts::Journal(_)))
    }

    fn count(&self) -> Result<u64> {
        Ok(self.run()?.into_iter().filter(|present| *present).count() as u64)
    }
}

/// Of whole objects. May run on any thread.
pub struct CountJob<D: Disk> {
    counted: u64,
    left: Vec<PresenceJob<D>>,
}

impl<D: Disk> CountJob<D> {
    #[must_use]
    pub const fn may_wait(&self) -> bool {
        !self.left.is_empty()
    }

    /// # Errors
    /// When a trailer cannot be read.
    pub fn run(&self) -> Result<u64> {
        self.left.iter().try_fold(self.counted, |sum, job| Ok(sum + job.count()?))
    }
}

impl<D: Disk> Store<D> {
    /// # Errors
    /// When there is no such replica.
    pub fn prepare_presence(&self, pg: PgId, chunk: ChunkId) -> Result<PresenceJob<D>> {
        let group = self.group(pg)?;
        let stored = self.stored(group, chunk);
        let may_wait = self.config.reads_trailers_elsewhere && stored.as_ref().is_some_and(StoredChunk::is_cold);
        Ok(PresenceJob { size: group.chunk_size, stored, overlay: group.overlay.get(&chunk).cloned(), may_wait })
    }

    /// Only chunks with journalled changes need their hashes.
    ///
    /// # Errors
    /// When there is no such replica.
    pub fn prepare_count(&self, pg: PgId, objects: impl IntoIterator<Item = ObjectId>) -> Result<CountJob<D>> {
        let group = self.group(pg)?;
        let mut job = CountJob { counted: 0, left: Vec::new() };
        for chunk in objects.into_iter().flat_map(|object| group.existing_chunks(object)) {
            if !group.overlay.contains_key(&chunk) {
                job.counted += group.chunks.get(&chunk).map_or(0, |base| u64::from(base.present));
                continue;
            }
            match self.prepare_presence(pg, chunk)? {
                presence if presence.may_wait => job.left.push(presence),
                presence => job.counted += presence.count()?,
            }
        }
        Ok(job)
    }

    /// Inline, for tools and tests.
    ///
    /// # Errors
    /// As [`PresenceJob::run`].
    pub fn present_blocks(&self, pg: PgId, chunk: ChunkId) -> Result<Vec<bool>> {
        self.prepare_presence(pg, chunk)?.run()
    }

    /// Inline, for tools and tests.
    ///
    /// # Errors
    /// As [`CountJob::run`].
    pub fn allocated_blocks(&self, pg: PgId, object: ObjectId) -> Result<u64> {
        self.prepare_count(pg, [object])?.run()
    }
}
