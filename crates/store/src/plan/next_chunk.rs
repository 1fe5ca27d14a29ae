//! One chunk on its way to its next version: what the entries of a checkpoint come to, and writing that into its slot.
//!
//! Guarantees: a block is written once, with its last content. Must not know: names of files, and syncs.

use crate::batch::{BATCH_BLOCKS, Batch};
use crate::damage::{Damage, UncopiedBlock};
use crate::disk::Disk;
use crate::error::is_device_failure;
use crate::layout::bytes_of_blocks;
use crate::mutants::{Mutant, planted};
use crate::overlay::Summary;
use crate::region::Region;
use crate::segment::Segment;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use weft_types::checksum::zero_hash;
use weft_types::{BLOCK_SIZE, BlockHash, BlockIndex, BlockState, ChunkId, LogPosition, PgId, PresentBlocks};

pub(crate) enum Op<D: Disk> {
    Write {
        position: LogPosition,
        first: u16,
        hashes: Vec<BlockHash>,
        end_bytes: u32,
        generation: weft_types::TruncateGeneration,
        segment: Arc<Segment<D::File>>,
        data_offset: u32,
    },
    Discard {
        position: LogPosition,
        from: u32,
        to: u32,
        generation: weft_types::TruncateGeneration,
    },
    Truncate {
        position: LogPosition,
        keep: u32,
        end_bytes: u32,
        generation: weft_types::TruncateGeneration,
    },
    Delete {
        position: LogPosition,
    },
    Fill {
        position: LogPosition,
        from: u32,
        to: u32,
        generation: weft_types::TruncateGeneration,
        present: PresentBlocks,
    },
    Cover {
        position: LogPosition,
        from: u32,
        to: u32,
        generation: weft_types::TruncateGeneration,
    },
}

impl<D: Disk> Op<D> {
    pub(crate) const fn position(&self) -> LogPosition {
        let (Self::Write { position, .. }
        | Self::Discard { position, .. }
        | Self::Truncate { position, .. }
        | Self::Delete { position }
        | Self::Fill { position, .. }
        | Self::Cover { position, .. }) = self;
        *position
    }

    /// The blocks that it may change, in a chunk of so many.
    pub(crate) fn blocks(&self, chunk_blocks: u16) -> Range<u32> {
        match self {
            Self::Write { first, hashes, .. } => u32::from(*first)..u32::from(*first) + hashes.len() as u32,
            Self::Discard { from, to, .. } | Self::Fill { from, to, .. } | Self::Cover { from, to, .. } => *from..*to,
            Self::Truncate { keep, .. } => *keep..chunk_blocks.into(),
            Self::Delete { .. } => 0..chunk_blocks.into(),
        }
    }
}

/// A segment and the offset of a block in it.
type JournalSource<D> = (Arc<Segment<<D as Disk>::File>>, u32);

/// New blocks that follow one another in the chunk and in the journal.
struct Piece<'a, D: Disk> {
    /// Number of the first block in the chunk.
    first: u32,
    blocks: usize,
    segment: &'a Arc<Segment<D::File>>,
    offset: u32,
}

/// A chunk on its way to its next version.
pub(crate) struct NextChunk<D: Disk> {
    pg: PgId,
    chunk: ChunkId,
    pub summary: Summary,
    pub hashes: Vec<BlockState>,
    /// Blocks with new content: the segment, and the offset in it.
    pub sources: BTreeMap<u16, JournalSource<D>>,
    /// Blocks whose space is freed.
    pub punched: BTreeSet<u16>,
    /// Blocks whose space is taken, with zeros.
    pub filled: BTreeSet<u16>,
    /// Blocks that have become zeros and were present: their space is there, or comes with the zeros as with other data.
    zeroed: BTreeSet<u16>,
    /// The old slot's contents do not count.
    pub fresh: bool,
}

impl<D: Disk> NextChunk<D> {
    pub(crate) fn new(pg: PgId, chunk: ChunkId, summary: Summary, hashes: Vec<BlockState>) -> Self {
        Self {
            pg,
            chunk,
            summary,
            hashes,
            sources: BTreeMap::new(),
            punched: BTreeSet::new(),
            filled: BTreeSet::new(),
            zeroed: BTreeSet::new(),
            fresh: !summary.exists,
        }
    }

    pub(crate) fn apply(&mut self, op: Op<D>) {
        match op {
            Op::Write { position, first, hashes, end_bytes, generation, segment, data_offset } => {
                for (at, hash) in hashes.into_iter().enumerate() {
                    let block = first + at as u16;
                    if let Some(slot) = self.hashes.get_mut(usize::from(block)) {
                        *slot = BlockState::Data(hash);
                        self.punched.remove(&block);
                        self.filled.remove(&block);
                        self.zeroed.remove(&block);
                        let offset = data_offset + (at * BLOCK_SIZE) as u32;
                        self.sources.insert(block, (Arc::clone(&segment), offset));
                    }
                }
                self.summary.write(position, generation, end_bytes);
            }
            Op::Discard { position, from, to, generation } if self.summary.exists => {
                self.clear(from, to);
                self.summary.discard(position, generation);
            }
            Op::Truncate { position, keep, end_bytes, generation } if self.summary.exists => {
                self.clear(keep, self.hashes.len() as u32);
                self.summary.truncate(position, generation, end_bytes);
            }
            Op::Delete { position } => {
                self.hashes.fill(BlockState::Absent);
                self.sources.clear();
                self.punched.clear();
                self.filled.clear();
                self.zeroed.clear();
                self.fresh = true;
                self.summary.delete(position);
            }
            Op::Fill { position, from, to, generation, present } => {
                self.fill(from, to, present);
                let version = if planted(Mutant::FillIsNoChange) { self.summary.version } else { position };
                self.summary.fill(version, generation);
            }
            Op::Cover { position, from, to, generation } => {
                self.clear(from, to);
                self.hashes.iter_mut().take(to as usize).skip(from as usize).for_each(|slot| *slot = BlockState::Hole);
                self.summary.fill(position, generation);
            }
            Op::Discard { .. } | Op::Truncate { .. } => {}
        }
    }

    fn fill(&mut self, from: u32, to: u32, present: PresentBlocks) {
        for block in from..to.min(self.hashes.len() as u32) {
            let block = block as u16;
            let slot = &mut self.hashes[usize::from(block)];
            let zeros = BlockState::Data(zero_hash(self.pg.volume, self.chunk, BlockIndex(block)));
            match (*slot, present) {
                (BlockState::Absent | BlockState::Hole, _) => {
                    *slot = zeros;
                    self.punched.remove(&block);
                    self.filled.insert(block);
                }
                (BlockState::Data(_) | BlockState::Unknown, PresentBlocks::Keep) => {}
                // Zeros make an unknown block known, as any write of a whole block does.
                (BlockState::Data(_) | BlockState::Unknown, PresentBlocks::Zero) => {
                    *slot = zeros;
                    self.sources.remove(&block);
                    if !self.filled.contains(&block) {
                        self.zeroed.insert(block);
                    }
                }
            }
        }
    }

    fn clear(&mut self, from: u32, to: u32) {
        for block in from..to.min(self.hashes.len() as u32) {
            if std::mem::replace(&mut self.hashes[block as usize], BlockState::Absent).may_hold_data() {
                self.sources.remove(&(block as u16));
                self.filled.remove(&(block as u16));
                self.zeroed.remove(&(block as u16));
                self.punched.insert(block as u16);
            }
        }
    }

    pub(crate) fn needs_nothing_old(&self) -> bool {
        let is_new = |block: u16| {
            self.sources.contains_key(&block) || self.filled.contains(&block) || self.zeroed.contains(&block)
        };
        (0..).zip(&self.hashes).all(|(block, state)| !state.may_hold_data() || is_new(block))
    }

    /// This incoming slot replaces the old one, and has its own blocks already.
    pub(crate) fn begin_in(&mut self, file: &Arc<Segment<D::File>>) {
        self.fresh = true;
        self.sources.retain(|_, (segment, _)| !Arc::ptr_eq(segment, file));
    }

    /// How many blocks [`Self::write`] changes.
    pub(crate) fn written_blocks(&self) -> usize {
        self.sources.len() + self.filled.len() + self.zeroed.len()
    }

    /// The blocks reach the slot when the batch is submitted.
    pub(crate) fn write(&self, file: &Region<D::File>, batch: &mut Batch<D::File>, damage: &Damage) -> io::Result<()> {
        // Before the hashes that call them present: a block that is present never needs room again.
        let (mut preallocated, mut written) = (runs(&self.filled), runs(&self.zeroed));
        if batch.pool.as_ref().is_some_and(|pool| pool.stores_zeros()) {
            written.append(&mut preallocated);
        }
        for (first, count) in preallocated.into_iter().filter(|_| !planted(Mutant::FillTakesNoRoom)) {
            let (offset, length) = (u64::from(first) * BLOCK_SIZE as u64, u64::from(count) * BLOCK_SIZE as u64);
            file.zero(offset, length)?;
        }
        // Written, and not zeroed by the filesystem: that may split extents or allocate anew, and find no room for it.
        for (first, count) in written {
            for at in (first..first + count).step_by(BATCH_BLOCKS) {
                batch.push(file, bytes_of_blocks(at), BATCH_BLOCKS.min((first + count - at) as usize))?.fill(0);
            }
        }
        for piece in self.pieces() {
            self.read_piece(&piece, batch.push(file, bytes_of_blocks(piece.first), piece.blocks)?, damage);
        }
        Ok(())
    }

    /// The new blocks, those together that follow one another in the chunk and in the journal.
    fn pieces(&self) -> Vec<Piece<'_, D>> {
        let mut pieces: Vec<Piece<'_, D>> = Vec::with_capacity(self.sources.len());
        for (block, (segment, offset)) in &self.sources {
            let block = u32::from(*block);
            if let Some(last) = pieces.last_mut()
                && last.blocks < BATCH_BLOCKS
                && last.first + last.blocks as u32 == block
                && last.offset + (last.blocks * BLOCK_SIZE) as u32 == *offset
                && Arc::ptr_eq(last.segment, segment)
            {
                last.blocks += 1;
            } else {
                pieces.push(Piece { first: block, blocks: 1, segment, offset: *offset });
            }
        }
        pieces
    }

    /// Blocks from the journal. One that rotted there goes on as it is, and one that cannot be read as zeros: the chunk keeps
    /// its true hash, so that reads and scrub find it and fetch it from another member.
    fn read_piece(&self, piece: &Piece<'_, D>, into: &mut [u8], damage: &Damage) {
        let offset = u64::from(piece.offset);
        let read = if planted(Mutant::CopyStalePage) { Region::read_exact_at } else { Region::read_direct_exact_at };
        if piece.segment.unreadable_lap().is_none() && read(&piece.segment.file, into, offset).is_ok() {
            return;
        }
        piece.segment.note_unreadable();
        for (at, block) in into.as_chunks_mut::<BLOCK_SIZE>().0.iter_mut().enumerate() {
            if let Some(patch) = piece.segment.patch_at(piece.offset + (at * BLOCK_SIZE) as u32) {
                block.copy_from_slice(&patch);
            } else if let Err(error) = read(&piece.segment.file, block, offset + (at * BLOCK_SIZE) as u64) {
                let number = piece.first + at as u32;
                tracing::error!(%error, pg = %self.pg, chunk = %self.chunk, block = number, "a journalled block cannot be read");
                block.fill(0);
                if let Some(&BlockState::Data(expected)) =
                    self.hashes.get(number as usize).filter(|_| is_device_failure(&error))
                {
                    damage.note_uncopied(UncopiedBlock {
                        pg: self.pg,
                        chunk: self.chunk,
                        block: BlockIndex(number as u16),
                        expected,
                    });
                }
            }
        }
    }
}

/// Blocks that follow one another: the first and how many.
pub(crate) fn runs(blocks: &BTreeSet<u16>) -> Vec<(u32, u32)> {
    let mut runs: Vec<(u32, u32)> = Vec::new();
    for block in blocks.iter().map(|block| u32::from(*block)) {
        match runs.last_mut() {
            Some((first, count)) if *first + *count == block => *count += 1,
            _ => runs.push((block, 1)),
        }
    }
    runs
}
