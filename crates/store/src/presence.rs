//! Which blocks of a chunk are present, and how many of an object, without reading a trailer on the owner's thread.
//!
//! Guarantees: a job knows the journal as it was when the job was made; blocks of which nothing is known count as present, for they are
//! no holes, and who reads them is told. Must not know: hashes, threads.

use crate::chunk_file::ChunkCache;
use crate::disk::Disk;
use crate::error::Result;
use crate::inventory::TrailerMark;
use crate::overlay::{ChunkOverlay, Whereabouts};
use crate::query::{Found, found_in};
use crate::store::Store;
use std::sync::Arc;
use weft_types::{BlockIndex, BlockRange, ChunkId, ChunkSize, ObjectId, PgId};

/// Of one chunk. May run on any thread.
pub struct PresenceJob<D: Disk> {
    pg: PgId,
    chunk: ChunkId,
    size: ChunkSize,
    /// The trailer that its file had last. `None`: it has no file.
    known: Option<TrailerMark>,
    overlay: Option<ChunkOverlay>,
    cache: Arc<ChunkCache<D>>,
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
        let open = self.known.map(|known| self.cache.open(self.pg, self.chunk, self.size, known)).transpose()?;
        let whole = BlockRange::new(BlockIndex(0), self.size.blocks());
        Ok(found_in(open, self.overlay.as_ref(), whole))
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
        let known = group.chunks.get(&chunk).map(|base| base.mark);
        Ok(PresenceJob {
            pg,
            chunk,
            size: group.chunk_size,
            known,
            overlay: group.overlay.get(&chunk).cloned(),
            cache: Arc::clone(&self.cache),
            may_wait: self.config.reads_trailers_elsewhere && known.is_some() && !self.cache.has(pg, chunk),
        })
    }

    /// Only chunks with journalled changes need their trailers.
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
