//! A read that is resolved to runs of files, and whose bytes have yet to arrive.
//!
//! Guarantees: it gives a result only if every block arrived and verified. Anything else is left to [`crate::ReadJob::run`], which tells bad
//! blocks from races. Must not know: who fills the runs.

use crate::chunk_entry::PageRef;
use crate::disk::{Disk, DiskFile};
use crate::mutants::{Mutant, planted};
use crate::region::Region;
use crate::region::block_io::{self, BlockRead};
use crate::slots::{Page, state_in};
use crate::stored::ChunkReader;
use bytes::{Bytes, BytesMut};
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use weft_types::checksum::block_hashes;
use weft_types::io_route::IoRoute;
use weft_types::{BlockHash, BlockIndex, BlockRange, BlockState, ChunkId, ObjectId, VolumeId};

/// What is believed without proof: more than nothing only with a planted bug.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trust {
    Nothing,
    /// A block that no hash names is absent.
    Holes,
    /// A block is what was written there.
    Everything,
}

/// What a read found.
#[derive(Clone, Debug)]
pub enum ReadOutcome {
    /// The blocks, zeros where absent and where bad.
    Done { bytes: Bytes, bad: Vec<BadBlock> },
    /// The checkpoint moved the blocks meanwhile, or their hashes had to be read first: prepare the read again.
    Retry,
}

/// A block that did not verify or could not be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BadBlock {
    /// The layer that has it.
    pub object: ObjectId,
    pub block: BlockIndex,
    /// The hash it should have; `None` when that is lost too.
    pub expected: Option<BlockHash>,
}

/// Neighbouring bytes of one file.
pub(crate) struct Run<D: Disk> {
    pub source: Region<D::File>,
    pub offset: u64,
    /// Where they go in the bytes of the whole read. No two runs overlap.
    pub place: Range<usize>,
    pub contents: Contents,
}

pub(crate) enum Contents {
    /// `chunk` is of the layer that has them.
    Blocks { chunk: ChunkId, blocks: BlockRange, hashes: Vec<Option<BlockHash>> },
    /// It lies behind the blocks of the whole read.
    Page(PageRef),
    /// Blocks that are probably present. Their hashes arrive with an earlier run, at `hashes_at` in the bytes of the whole read.
    Guess { chunk: ChunkId, blocks: BlockRange, hashes_at: usize },
}

pub struct PlannedRead<D: Disk> {
    pub(crate) volume: VolumeId,
    pub(crate) route: IoRoute,
    /// Aligned for a direct read.
    pub(crate) bytes: BytesMut,
    /// Without the pages.
    pub(crate) length_bytes: usize,
    pub(crate) runs: Vec<Run<D>>,
    /// Bytes of a lower layer that a truncation hides.
    pub(crate) hidden: Vec<Range<usize>>,
    pub(crate) bad: Vec<BadBlock>,
    pub(crate) trust: Trust,
    pub(crate) reader: Arc<ChunkReader<D>>,
    /// Of a read through layers: the epoch of the slots when the read was prepared.
    pub(crate) layered: Option<u64>,
}

impl<D: Disk> PlannedRead<D> {
    /// Whether it is the first read of one of its files, for which the file system may have to load thousands of extents.
    #[must_use]
    pub fn is_first_of_a_file(&self) -> bool {
        self.runs.iter().any(|run| !run.source.file().was_used())
    }

    /// The descriptor through which the kernel can read a run.
    pub(crate) fn descriptor_of<'r>(&self, run: &'r Run<D>) -> Option<BorrowedFd<'r>> {
        self.direct_descriptor_of(run).or_else(|| run.source.file().descriptor())
    }

    fn direct_descriptor_of<'r>(&self, run: &'r Run<D>) -> Option<BorrowedFd<'r>> {
        (self.route == IoRoute::Direct).then(|| run.source.direct_descriptor()).flatten()
    }

    /// Reads all runs of a direct read at once. Blocking.
    pub(crate) fn read_direct(mut self) -> Option<ReadOutcome> {
        self.runs.sort_by_key(|run| run.place.start);
        let (mut rest, mut end) = (&mut self.bytes[..], 0);
        let reads = self.runs.iter().map(|run| {
            let buffer = &mut rest.split_off_mut(..run.place.end - end)?[run.place.start - end..];
            end = run.place.end;
            Some(BlockRead { slot: &run.source, offset: run.offset, buffer })
        });
        block_io::read_all(&mut reads.collect::<Option<Vec<_>>>()?).then(|| self.verify())?
    }

    /// Reads from the page cache. `None`: something is not there, or is to be read directly.
    #[must_use]
    pub fn read_cached(mut self) -> Option<ReadOutcome> {
        if self.runs.iter().any(|run| self.direct_descriptor_of(run).is_some()) {
            return None;
        }
        for run in &self.runs {
            let buffer = &mut self.bytes[run.place.clone()];
            run.source.file().try_read_at(buffer, run.source.offset_in_file(run.offset)).ok()??;
        }
        self.verify()
    }

    /// After all runs were read.
    pub(crate) fn verify(mut self) -> Option<ReadOutcome> {
        let mut has_guessed_wrong = false;
        for run in &self.runs {
            let bytes = &self.bytes[run.place.clone()];
            let found = |chunk: ChunkId, blocks: BlockRange| {
                block_hashes(self.volume, chunk, blocks, bytes).into_iter().map(Some)
            };
            let verifies = match run.contents {
                Contents::Blocks { chunk, blocks, ref hashes } => {
                    self.trust == Trust::Everything || found(chunk, blocks).eq(hashes.iter().copied())
                }
                Contents::Page(page) => self.reader.files.pages.accept(page, <&Page>::try_from(bytes).ok()?),
                Contents::Guess { chunk, blocks, hashes_at } => {
                    let hashes = (0..blocks.count.into()).map(|at| state_in(&self.bytes[hashes_at..], at));
                    let guessed = found(chunk, blocks).flatten().map(BlockState::Data);
                    has_guessed_wrong |= guessed.ne(hashes) && !planted(Mutant::TrustGuess);
                    true
                }
            };
            if !verifies {
                return None;
            }
        }
        self.bytes.truncate(self.length_bytes);
        // A block may have gone from one layer to another between the looks at the two.
        if has_guessed_wrong || self.layered.is_some_and(|epoch| self.reader.files.epoch() != epoch) {
            return Some(ReadOutcome::Retry);
        }
        self.hidden.into_iter().for_each(|range| self.bytes[range].fill(0));
        Some(ReadOutcome::Done { bytes: self.bytes.freeze(), bad: self.bad })
    }
}
