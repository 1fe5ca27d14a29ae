//! Copies the chunk files that the index names into slots, and commits a batch at a time.
//!
//! Guarantees: hashes stay as they are; a chunk's file stays until the commit; damage moves along as damage.

use super::chunk_file::{LastWritten, Trailer, chunk_path, open_blocks, unless_lost};
use super::old_chunks::{OldChunks, OldHashes};
use super::space::Need;
use super::{Migration, StoredState, remains};
use crate::chunk_entry::{Catalog, ChunkBase};
use crate::damage::UncopiedBlock;
use crate::disk::{Disk, DiskFile, Waiting};
use crate::error::{IoContext, Result, is_device_failure};
use crate::incoming::slot_in;
use crate::journal::Verdict;
use crate::layout::{ChunkKey, bytes_of_blocks};
use crate::mutants::{Mutant, planted};
use crate::overlay::Summary;
use crate::record::Kind;
use crate::region::Region;
use crate::slots::{Intake, Slots};
use crate::state::DiskState;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use weft_types::{BLOCK_SIZE, BlockIndex, BlockRange, BlockState, ChunkId, ChunkSize, LogPosition, PgId, VolumeId};

/// The inode and the trailers of a nearly empty chunk take about as long as copying this much.
const LEAST_CHUNK_BYTES: u64 = 128 << 10;
/// A batch is at most as large as so many segments of the journal: 256 MiB by default.
const SEGMENTS_PER_BATCH: u64 = 4;
const BLOCKS_PER_COPY: u16 = 256;

struct Unmoved {
    key: ChunkKey,
    base: ChunkBase,
    hashes: OldHashes,
    /// The applied position of the chunk's replica.
    applied: LogPosition,
}

impl<D: Disk> Migration<'_, D> {
    pub(super) fn move_chunks(&self, stored: StoredState, old: &OldChunks) -> Result<()> {
        let StoredState { state, slots: slot_state, index, mut chunks } = stored;
        let volumes: BTreeMap<VolumeId, ChunkSize> = state.volumes.iter().copied().collect();
        let applied: BTreeMap<PgId, LogPosition> = state.groups.iter().map(|(pg, it)| (*pg, it.applied)).collect();
        let (mut in_slots, mut unmoved) = (Catalog::new(), Vec::new());
        while let Some((pg, mut entries)) = chunks.pop_first() {
            if entries.is_empty() {
                continue;
            }
            let size = *volumes.get(&pg.volume).ok_or(crate::error::StoreError::UnknownVolume { volume: pg.volume })?;
            let applied = applied.get(&pg).copied().unwrap_or_default();
            let in_files = entries.extract_if(.., |chunk, _| old.get(pg, *chunk).is_some());
            unmoved.extend(in_files.filter_map(|(chunk, base)| {
                Some(Unmoved { key: ChunkKey { pg, chunk, size }, base, hashes: old.get(pg, chunk)?, applied })
            }));
            in_slots.insert(pg, (size, Arc::new(entries)));
        }
        // Image by image and not group by group, so that each image gets neighbouring slots.
        unmoved.sort_unstable_by_key(|it| (it.key.pg.volume, it.key.chunk, it.key.pg));
        let slots = Slots::open(self.disk, (slot_state, index), &in_slots, Arc::clone(self.damage), self.config)?;
        slots.find_data_files(&volumes, &in_slots)?;
        unmoved.iter().for_each(|it| slots.keep_pages(&it.base.home));
        self.keep_incoming_slots(&slots, &state, &volumes)?;

        let (mut left, mut may_retry) = (&unmoved[..], true);
        let mut progress = self.progress("moving the chunks", left.len());
        while let Some(next) = left.first() {
            let need = self.need_to_move(next.key.size);
            let moved = match self.move_batch(&slots, &state, left) {
                Err(error) if error.is_no_space() => return Err(self.too_full(need)),
                moved => moved?,
            };
            if moved == 0 {
                self.free_space_once(need, &mut may_retry)?;
                continue;
            }
            (left, may_retry) = (&left[moved..], true);
            progress.advance(moved);
        }
        tracing::info!(disk = self.disk.describe(), "all chunks are in disk format 5");
        Ok(())
    }

    fn free_space_once(&self, need: Need, may_retry: &mut bool) -> Result<()> {
        if std::mem::take(may_retry) { self.release_ballast() } else { Err(self.too_full(need)) }
    }

    /// Also the slots of applied and torn entries, because the opening's replay has to come to the same end as without the moves.
    fn keep_incoming_slots(
        &self,
        slots: &Slots<D>,
        state: &DiskState,
        volumes: &BTreeMap<VolumeId, ChunkSize>,
    ) -> Result<()> {
        let scanned = self.journal(state)?.recover(state.as_of, &mut |record| {
            let volume = record.pg().volume;
            if record.header.kind == Kind::SlotEntry
                && let Some((slot, size)) = slot_in(record.body, record.data).zip(volumes.get(&volume))
                && !planted(Mutant::MoveIntoIncomingSlot)
            {
                slots.files.data.claim(slots.files.geometry.place(volume, *size, slot));
            }
            Ok(Verdict::Good)
        });
        scanned.map(drop)
    }

    /// Returns how many of the first chunks it has moved. None, if the disk is full.
    fn move_batch(&self, slots: &Slots<D>, state: &DiskState, left: &[Unmoved]) -> Result<usize> {
        // Half of the free space, so that the blocks of a batch that a power loss interrupts leave space for the next attempt.
        let most_bytes = (SEGMENTS_PER_BATCH * u64::from(self.config.segment_bytes)).min(self.free_bytes()? / 2);
        let (mut moved, mut spent_bytes) = (0, 0);
        let slot_state = slots.take_in(std::iter::empty::<(PgId, ChunkId, ChunkBase)>(), |intake| {
            while let Some(next) = left.get(moved).filter(|_| moved == 0 || spent_bytes < most_bytes)
                && self.move_chunk(slots, intake, next)?
            {
                moved += 1;
                spent_bytes += bytes_of_blocks(next.base.present.into()).max(LEAST_CHUNK_BYTES);
            }
            Ok(())
        })?;
        let unlink =
            || left[..moved].iter().for_each(|it| remains::unlink(self.disk, &chunk_path(it.key.pg, it.key.chunk)));
        if planted(Mutant::UnlinkBeforeCommit) {
            unlink();
        }
        if moved > 0 {
            self.commit(state, slot_state)?;
            unlink();
        }
        Ok(moved)
    }

    /// False when the disk has no space for the chunk.
    fn move_chunk(&self, slots: &Slots<D>, intake: &mut Intake<'_, D>, chunk: &Unmoved) -> Result<bool> {
        let (key, doing) = (chunk.key, || format!("moving {}", chunk_path(chunk.key.pg, chunk.key.chunk)));
        let file = unless_lost(open_blocks(self.disk, key)).during_with(doing)?;
        // Read-ahead would fill the cache with the zeros of a sparse file, and spread one bad sector over many blocks.
        file.iter()
            .filter(|_| chunk.base.present < key.size.blocks())
            .try_for_each(DiskFile::expect_random_access)
            .during_with(doing)?;
        let (mut summary, hashes) = read_hashes(slots, chunk, file.as_ref())?;
        // The trailer of an interrupted checkpoint may be durable without its blocks, so its entries must not count as applied.
        if !planted(Mutant::MoveTrustsVersion) {
            summary.version = summary.version.min(chunk.applied);
        }
        let fill = |slot: &Region<D::File>| {
            let Some(file) = &file else { return Ok(0) };
            let wanted = (0..).zip(&hashes).filter(|(_, state)| state.may_hold_data());
            let runs = BlockRange::runs(wanted.map(|(block, _)| (BlockIndex(block), ())));
            for (run, ()) in &runs {
                for block in copy_blocks(file, slot, *run)? {
                    // An unknown block is rewritten anyway.
                    if let BlockState::Data(expected) = hashes[usize::from(block.0)] {
                        self.damage.note_uncopied(UncopiedBlock { pg: key.pg, chunk: key.chunk, block, expected });
                    }
                }
            }
            Ok(runs.iter().map(|(run, ())| usize::from(run.count)).sum())
        };
        intake.add_chunk((key, summary), &hashes, fill).during_with(doing)
    }
}

/// The chunk's attributes, and the state of each block. `file` is `None` if the chunk's file is lost.
fn read_hashes<D: Disk>(
    slots: &Slots<D>,
    chunk: &Unmoved,
    file: Option<&D::File>,
) -> Result<(Summary, Vec<BlockState>)> {
    let Unmoved { key, base, .. } = chunk;
    match chunk.hashes {
        OldHashes::InTrailer(mark) => {
            // The first index may have found the trailer lost by evidence that is gone now.
            let file = file.filter(|_| base.version > LogPosition::ZERO || !base.is_damaged);
            let read = Trailer::read(file, *key, LastWritten::Exactly(mark));
            let trailer = read.during_with(|| chunk_path(key.pg, key.chunk))?;
            // An interrupted checkpoint may have left a newer trailer than the inventory's summary describes.
            Ok((Summary::of(if trailer.base.version > base.version { &trailer.base } else { base }), trailer.blocks))
        }
        OldHashes::InPages => {
            let mut pages = slots.files.hashes(*key, &base.home, 0..key.size.blocks().into(), Waiting::Once)?;
            pages.iter_mut().for_each(|pages| pages.has_lost_blocks = file.is_none());
            let state_of = |block| {
                let found = pages.as_ref().map(|pages| pages.found(block));
                found.map_or(BlockState::Unknown, |found| found.state(key.pg.volume, key.chunk, BlockIndex(block)))
            };
            Ok((Summary::of(base), (0..key.size.blocks()).map(state_of).collect()))
        }
    }
}

/// Copies blocks to the same place in a slot. Returns those that could not be read: they become zeros.
pub(super) fn copy_blocks(
    from: &impl DiskFile,
    to: &Region<impl DiskFile>,
    blocks: BlockRange,
) -> io::Result<Vec<BlockIndex>> {
    let mut unreadable = Vec::new();
    for first in (u32::from(blocks.first.0)..blocks.end()).step_by(BLOCKS_PER_COPY.into()) {
        let mut bytes = vec![0; (blocks.end() - first).min(BLOCKS_PER_COPY.into()) as usize * BLOCK_SIZE];
        if from.read_exact_at(&mut bytes, bytes_of_blocks(first)).is_err() {
            for (bytes, block) in bytes.as_chunks_mut::<BLOCK_SIZE>().0.iter_mut().zip(first..) {
                match from.read_exact_at(bytes, bytes_of_blocks(block)) {
                    Err(error) if is_device_failure(&error) || error.kind() == io::ErrorKind::UnexpectedEof => {
                        bytes.fill(0);
                        unreadable.push(BlockIndex(block as u16));
                    }
                    read => read?,
                }
            }
        }
        to.write_at(&bytes, bytes_of_blocks(first))?;
    }
    Ok(unreadable)
}
