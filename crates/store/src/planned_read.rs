//! A read that is resolved to runs of files, and whose bytes have yet to arrive.
//!
//! Guarantees: it gives a result only if every block arrived and verified. Anything else is left to [`crate::ReadJob::run`], which tells bad
//! blocks from races. Must not know: who fills the runs.

use crate::chunk_file::{ChunkCache, OpenChunk};
use crate::disk::{Disk, DiskFile};
use crate::journal::Segment;
use crate::read::{BadBlock, ReadOutcome, Trust};
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;
use weft_types::checksum::block_hashes;
use weft_types::{BlockHash, BlockRange, ChunkId, VolumeId};

/// Keeps a file open while it is read.
pub(crate) enum Holder<D: Disk> {
    Chunk(Arc<OpenChunk<D>>),
    Segment(Arc<Segment<D::File>>),
}

impl<D: Disk> Holder<D> {
    pub(crate) fn file(&self) -> &D::File {
        match self {
            Self::Chunk(open) => &open.file,
            Self::Segment(segment) => &segment.file,
        }
    }
}

/// Neighbouring blocks of one file.
pub(crate) struct Run<D: Disk> {
    pub holder: Holder<D>,
    pub offset: u64,
    /// Of the layer that has them.
    pub chunk: ChunkId,
    pub blocks: BlockRange,
    /// Where they go in the bytes of the whole read. No two runs overlap.
    pub place: Range<usize>,
    pub hashes: Vec<Option<BlockHash>>,
}

pub struct PlannedRead<D: Disk> {
    pub(crate) volume: VolumeId,
    pub(crate) bytes: Vec<u8>,
    pub(crate) runs: Vec<Run<D>>,
    /// Bytes of a lower layer that a truncation hides.
    pub(crate) hidden: Vec<Range<usize>>,
    pub(crate) bad: Vec<BadBlock>,
    pub(crate) trust: Trust,
    /// Of a read through layers: the cache, and its epoch when the read was prepared.
    pub(crate) layered: Option<(Arc<ChunkCache<D>>, u64)>,
}

impl<D: Disk> PlannedRead<D> {
    /// Reads from the page cache. `None`: something is not there.
    #[must_use]
    pub fn read_cached(mut self) -> Option<ReadOutcome> {
        for run in &self.runs {
            let buffer = &mut self.bytes[run.place.clone()];
            run.holder.file().try_read_at(buffer, run.offset).ok()??;
        }
        self.verify()
    }

    /// After all runs were read.
    pub(crate) fn verify(mut self) -> Option<ReadOutcome> {
        for run in self.runs.iter().filter(|_| self.trust != Trust::Everything) {
            let found = block_hashes(self.volume, run.chunk, run.blocks, &self.bytes[run.place.clone()]);
            if !found.into_iter().map(Some).eq(run.hashes.iter().copied()) {
                return None;
            }
        }
        // A block may have gone from one layer to another between the looks at the two.
        if self.layered.is_some_and(|(cache, epoch)| cache.epoch() != epoch) {
            return Some(ReadOutcome::Retry);
        }
        self.hidden.into_iter().for_each(|range| self.bytes[range].fill(0));
        Some(ReadOutcome::Done { bytes: Bytes::from(self.bytes), bad: self.bad })
    }
}
