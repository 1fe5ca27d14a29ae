//! Which blocks of a chunk are present, and how many of an object, without reading hashes on the owner's thread.
//!
//! Guarantees: a job knows the journal as it was when the job was made; blocks of which nothing is known count as present, for they are
//! no holes, and who reads them is told. Must not know: hashes, threads.

use crate::chunk_entry::{Found, Occupancy, span_of};
use crate::disk::{Disk, Waiting};
use crate::error::Result;
use crate::mutants::{Mutant, planted};
use crate::overlay::{ChunkOverlay, Whereabouts};
use crate::store::Store;
use crate::stored::{Hashes, StoredChunk, found_in, found_with};
use weft_types::{BlockIndex, BlockRange, ChunkId, ChunkSize, ObjectId, PgId};

/// Chunks with journalled changes whose hashes one count looks at: on the owner's thread, and in its job.
const MOST_COUNTED_BY_OWNER: usize = 16;
const MOST_COUNTED_CHUNKS: usize = 8192;

/// Of one chunk. May run on any thread.
pub struct PresenceJob<D: Disk> {
    size: ChunkSize,
    stored: Option<StoredChunk<D>>,
    overlay: Option<ChunkOverlay>,
    /// Taken at once, because another thread may evict them.
    warm_hashes: Option<Hashes>,
    may_wait: bool,
}

impl<D: Disk> PresenceJob<D> {
    /// Whether it belongs on a thread that may wait for the disk.
    #[must_use]
    pub const fn may_wait(&self) -> bool {
        self.may_wait
    }

    /// # Errors
    /// When the chunk's hashes cannot be read.
    pub fn run(&self) -> Result<Vec<bool>> {
        Ok(self.found()?.iter().map(|found| !matches!(found, Found::Nothing | Found::Hole)).collect())
    }

    pub(crate) fn found(&self) -> Result<Vec<Found>> {
        let whole = BlockRange::new(BlockIndex(0), self.size.blocks());
        match &self.warm_hashes {
            Some(hashes) => Ok(found_with(Some(hashes), self.overlay.as_ref(), whole)),
            None => found_in(self.stored.as_ref(), self.overlay.as_ref(), whole, Waiting::Allowed),
        }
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
    /// With the most blocks that each can have.
    left: Vec<(PresenceJob<D>, u64)>,
}

impl<D: Disk> CountJob<D> {
    #[must_use]
    pub const fn may_wait(&self) -> bool {
        !self.left.is_empty()
    }

    /// # Errors
    /// When hashes cannot be read.
    pub fn run(&self) -> Result<u64> {
        self.run_while(|| true)
    }

    /// Once `has_time` says no, the journalled blocks of the remaining chunks count as new. The result is then an upper bound.
    ///
    /// # Errors
    /// As [`Self::run`].
    pub fn run_while(&self, has_time: impl Fn() -> bool) -> Result<u64> {
        self.left
            .iter()
            .try_fold(self.counted, |sum, (job, most)| Ok(sum + if has_time() { job.count()? } else { *most }))
    }
}

impl<D: Disk> Store<D> {
    /// # Errors
    /// When there is no such replica.
    pub fn prepare_presence(&self, pg: PgId, chunk: ChunkId) -> Result<PresenceJob<D>> {
        let group = self.group(pg)?;
        let (stored, elsewhere) = (self.shown_stored(group, chunk), self.config().reads_hashes_elsewhere);
        let warm_hashes = stored.as_ref().filter(|_| elsewhere).and_then(StoredChunk::hashes_in_memory);
        let may_wait = elsewhere && stored.is_some() && warm_hashes.is_none();
        Ok(PresenceJob {
            size: group.chunk_size,
            stored,
            overlay: group.overlay.get(&chunk).cloned(),
            warm_hashes,
            may_wait,
        })
    }

    /// Whether the index alone tells that all blocks of a chunk are present.
    #[must_use]
    pub fn is_full(&self, pg: PgId, chunk: ChunkId) -> bool {
        self.group(pg).is_ok_and(|group| {
            group.base(chunk).is_some_and(|base| base.present == group.chunk_size.blocks())
                && group.overlay.get(&chunk).is_none_or(|overlay| overlay.only_written().is_some())
        })
    }

    /// Whether the index alone tells that each block of a chunk is a hole that hides the layers below.
    #[must_use]
    pub fn has_only_holes(&self, pg: PgId, chunk: ChunkId) -> bool {
        self.group(pg).is_ok_and(|group| {
            group.base(chunk).is_some_and(|base| base.occupancy == Occupancy::OnlyHoles)
                && (!group.overlay.contains_key(&chunk) || planted(Mutant::HolesHideJournal))
        })
    }

    /// The runs of a chunk outside of which the index and the journal know of no block.
    #[must_use]
    pub fn occupied_runs(&self, pg: PgId, chunk: ChunkId) -> Vec<BlockRange> {
        let Ok(group) = self.group(pg) else { return Vec::new() };
        let (stored, overlay) = (self.stored(group, chunk), group.overlay.get(&chunk));
        let is_occupied = |block: &BlockIndex| {
            stored.as_ref().is_some_and(|stored| !stored.surely_lacks(block.0))
                || overlay.is_some_and(|overlay| matches!(overlay.find(block.0), Whereabouts::Journal(_)))
        };
        let blocks = (0..group.chunk_size.blocks()).map(BlockIndex).filter(is_occupied);
        BlockRange::runs(blocks.map(|block| (block, ()))).into_iter().map(|(run, ())| run).collect()
    }

    /// Only chunks with journalled changes need their hashes.
    ///
    /// # Errors
    /// When there is no such replica.
    pub fn prepare_count(&self, pg: PgId, objects: impl IntoIterator<Item = ObjectId>) -> Result<CountJob<D>> {
        let group = self.group(pg)?;
        let mut job = CountJob { counted: 0, left: Vec::new() };
        let (chunk_blocks, mut counted_here) = (u64::from(group.chunk_size.blocks()), 0);
        for object in objects {
            job.counted += group.stored_total(object).1;
            for (&chunk, overlay) in group.overlay.range(span_of(object, 0..=u32::MAX)) {
                let before = group.base(chunk).map_or(0, |base| u64::from(base.present));
                job.counted -= before;
                if !overlay.summary.exists {
                    continue;
                }
                let stored = self.shown_stored(group, chunk);
                let most = chunk_blocks.min(overlay.most_added_blocks() + if stored.is_some() { before } else { 0 });
                let is_exact = most == 0
                    || overlay.only_written().is_some_and(|mut written| {
                        before == chunk_blocks
                            || stored.as_ref().is_none_or(|stored| written.all(|block| stored.surely_lacks(block)))
                    });
                if is_exact || job.left.len() >= MOST_COUNTED_CHUNKS {
                    job.counted += most;
                    continue;
                }
                let presence = self.prepare_presence(pg, chunk)?;
                if presence.may_wait || counted_here >= MOST_COUNTED_BY_OWNER {
                    job.left.push((presence, most));
                } else {
                    counted_here += 1;
                    job.counted += presence.count()?;
                }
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
