//! Reading and comparing chunks: the part of the store that looks at blocks.

use crate::chunk_entry::{Found, span_of};
use crate::damage::Verdict;
use crate::disk::{Disk, Waiting};
use crate::error::{Result, StoreError};
use crate::group::Group;
use crate::layer_maps::LEAST_LAYERS;
use crate::layout::ChunkKey;
use crate::mutants::{Mutant, planted};
use crate::overlay::Whereabouts;
use crate::planned_read::{BadBlock, ReadOutcome, Trust};
use crate::read::{Part, ReadJob, Source};
use crate::state::RemovedChunks;
use crate::store::Store;
use crate::stored::{ChunkLocation, StoredChunk, found_in, found_with};
use bytes::Bytes;
use serde::Serialize;
use std::sync::Arc;
use weft_types::io_route::IoRoute;
use weft_types::limits::MAX_LAYERS;
use weft_types::{
    BLOCK_SIZE, BlockIndex, BlockRange, BlockState, ChunkId, ChunkIndex, Lineage, LogPosition, ObjectId, PgId,
    TruncateGeneration,
};

/// Of a disk, also where no hashes are cached.
const LEAST_LAYER_MAP_BYTES: usize = 1 << 20;

/// Presence and hashes of a chunk's blocks, journalled ones included.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChunkHashes {
    pub blocks: Vec<BlockState>,
    pub version: LogPosition,
    pub generation: TruncateGeneration,
    pub end_bytes: u32,
    /// Some of the blocks are unknown.
    pub damaged: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Debug)]
pub struct ChunkInfo {
    pub version: LogPosition,
    pub generation: TruncateGeneration,
    pub end_bytes: u32,
}

/// The highest chunk of an object, and where writes ended in it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ObjectEnd {
    pub chunk: ChunkIndex,
    pub end_bytes: u32,
    pub generation: TruncateGeneration,
}

/// What a delta resync has to look at.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Changes {
    /// Chunks that changed; some of them may not exist any more.
    pub chunks: Vec<ChunkId>,
    /// Runs of chunks that were removed; some of them may exist again.
    pub removed: Vec<RemovedChunks>,
    pub coverage: Coverage,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Coverage {
    Complete,
    /// Removals that long ago are forgotten or were never known: compare all chunks of both sides.
    RemovalsForgotten,
}

impl<D: Disk> Store<D> {
    /// Prepares a read of a run of blocks, while nothing is staged. Cheap; reads nothing yet.
    ///
    /// # Errors
    /// When the range lies outside the chunk.
    pub fn prepare_read(&self, pg: PgId, chunk: ChunkId, range: BlockRange) -> Result<ReadJob<D>> {
        let group = self.group(pg)?;
        if range.end() > u32::from(group.chunk_size.blocks()) {
            return Err(StoreError::OutOfRange { what: "read" });
        }
        let overlay = group.overlay.get(&chunk).filter(|_| !planted(Mutant::IgnoreOverlay));
        let stored = self.stored(group, chunk);
        let mut parts: Vec<Part<D>> = Vec::new();
        let has_repairs = stored.is_some() && !self.repaired.is_empty();
        for block in range.blocks() {
            let source = match overlay.map_or(Whereabouts::File, |o| o.find(block.0)) {
                Whereabouts::Journal(found) => match self.unwritten(found.lap, found.offset, BLOCK_SIZE) {
                    Some(bytes) => Source::Backlog { bytes, hash: found.hash },
                    None => Source::Journal {
                        segment: Arc::clone(self.blocks_at(found.lap)?),
                        lap: u64::from(found.lap),
                        offset: found.offset,
                        hashes: vec![found.hash],
                    },
                },
                found @ (Whereabouts::File | Whereabouts::FileOrZero) if stored.is_some() => {
                    match has_repairs.then(|| self.repaired.get((pg, chunk, block))).flatten() {
                        Some((hash, bytes)) => Source::Backlog { bytes: bytes.clone(), hash: *hash },
                        None if found == Whereabouts::File => Source::File,
                        None => Source::FileOrZeros,
                    }
                }
                Whereabouts::File | Whereabouts::Absent => Source::Absent,
                Whereabouts::FileOrZero | Whereabouts::Zero | Whereabouts::Hole => Source::Zeros,
            };
            if !parts.last_mut().is_some_and(|last| last.extend(&source)) {
                parts.push(Part { range: BlockRange::new(block, 1), source });
            }
        }
        Ok(ReadJob {
            pg,
            chunk,
            range,
            size: group.chunk_size,
            stored,
            parts,
            epoch: self.slots().files.epoch(),
            reader: self.chunks.reader(),
            trust: trust(),
            route: IoRoute::PageCache,
            below: Vec::new(),
            to_map: None,
        })
    }

    /// The same of an object that lies on others: each block comes from the nearest layer that has it.
    ///
    /// # Errors
    /// When the range lies outside the chunk.
    pub fn prepare_layered_read(
        &self,
        pg: PgId,
        chunk: ChunkId,
        range: BlockRange,
        lineage: &Lineage,
    ) -> Result<ReadJob<D>> {
        let mut job = self.prepare_read(pg, chunk, range)?;
        let (group, size) = (self.group(pg)?, job.size);
        let layer_at = |place: usize| {
            let below = lineage.0.get(place)?;
            let lower = ChunkId { object: chunk.object.in_layer(below.layer), ..chunk };
            Some((place, lower, below.reach.in_chunk(chunk, size))).filter(|(.., reach_bytes)| *reach_bytes > 0)
        };
        let mut maps = group.layer_maps.borrow_mut();
        if let Some(places) = maps.get(chunk, lineage).and_then(|map| map.places_in(range)) {
            for (_, lower, reach_bytes) in places.filter_map(layer_at) {
                job.below.push((self.prepare_read(pg, lower, range)?, reach_bytes));
            }
            return Ok(job);
        }
        // Stored hashes tell all only of chunks that have nothing in the journal.
        let mut is_mappable = (LEAST_LAYERS..=MAX_LAYERS).contains(&lineage.0.len())
            && lineage.0.iter().all(|below| below.layer < chunk.object.layer());
        let mut places = Vec::new();
        for (place, lower, reach_bytes) in (0..lineage.0.len()).filter_map(layer_at) {
            is_mappable &= !group.overlay.contains_key(&lower);
            if group.summary(lower).exists {
                job.below.push((self.prepare_read(pg, lower, range)?, reach_bytes));
                places.push(place as u8);
            }
        }
        if is_mappable {
            // A map has a byte for each block, and a hash has 8. So the maps take an eighth of what the cached hashes may.
            let bytes = (self.config.hash_cache_bytes / 8).max(LEAST_LAYER_MAP_BYTES) / self.groups.len();
            let begun = maps.get(chunk, lineage).cloned();
            let map = begun.unwrap_or_else(|| maps.begin(chunk, lineage, bytes / usize::from(size.blocks())));
            job.to_map = Some((map, places));
        }
        Ok(job)
    }

    /// The first chunk of an object that exists at or behind `from`.
    #[must_use]
    pub fn next_chunk(&self, pg: PgId, from: ChunkId) -> Option<ChunkIndex> {
        self.groups.get(&pg)?.existing_in(span_of(from.object, from.index.0..=u32::MAX)).next().map(|chunk| chunk.index)
    }

    /// Reads inline, for tools and tests.
    ///
    /// # Errors
    /// As [`ReadJob::run`].
    pub fn read_now(&self, pg: PgId, chunk: ChunkId, range: BlockRange) -> Result<(Bytes, Vec<BadBlock>)> {
        loop {
            // A retry needs another thread's checkpoint to have moved on, so this ends.
            if let ReadOutcome::Done { bytes, bad } = self.prepare_read(pg, chunk, range)?.run()? {
                return Ok((bytes, bad));
            }
        }
    }

    pub(crate) fn stored(&self, group: &Group, chunk: ChunkId) -> Option<StoredChunk<D>> {
        let (key, home) = (ChunkKey { pg: group.pg, chunk, size: group.chunk_size }, group.base(chunk)?.home.clone());
        Some(StoredChunk { key, home, reader: self.chunks.reader() })
    }

    /// `None` also when the journal hides all of it, so that nothing is loaded in vain.
    pub(crate) fn shown_stored(&self, group: &Group, chunk: ChunkId) -> Option<StoredChunk<D>> {
        let is_hidden =
            self.config.owner_never_waits && group.overlay.get(&chunk).is_some_and(|it| it.hides_all(group.chunk_size));
        if is_hidden { None } else { self.stored(group, chunk) }
    }

    /// `None` when no checkpoint has stored the chunk. A later one may move it. Reads nothing.
    #[must_use]
    pub fn locate(&self, pg: PgId, chunk: ChunkId) -> Option<ChunkLocation> {
        Some(self.stored(self.groups.get(&pg)?, chunk)?.location())
    }

    /// Hashes of all blocks. Reading them may wait for the disk when the chunk is cold.
    ///
    /// # Errors
    /// When the chunk's hashes cannot be read.
    pub fn block_hashes(&self, pg: PgId, chunk: ChunkId) -> Result<ChunkHashes> {
        let group = self.group(pg)?;
        let whole = BlockRange::new(BlockIndex(0), group.chunk_size.blocks());
        let found = whole.blocks().zip(self.blocks_found(pg, chunk, whole)?);
        let blocks: Vec<BlockState> = found.map(|(block, found)| found.state(pg.volume, chunk, block)).collect();
        let damaged = blocks.contains(&BlockState::Unknown);
        let summary = group.summary(chunk);
        Ok(ChunkHashes {
            blocks,
            version: summary.version,
            generation: summary.generation,
            end_bytes: summary.end_bytes,
            damaged,
        })
    }

    /// How many blocks of a range are absent, journalled changes taken into account. Unknown ones count as absent. May wait
    /// for the disk as `block_hashes` does.
    ///
    /// # Errors
    /// When the chunk's hashes cannot be read.
    pub fn absent_blocks(&self, pg: PgId, chunk: ChunkId, range: BlockRange) -> Result<u16> {
        let found = self.blocks_found(pg, chunk, range)?;
        Ok(found.iter().filter(|found| matches!(found, Found::Nothing | Found::Hole | Found::Unknown)).count() as u16)
    }

    /// What is known of each block of a range.
    pub(super) fn blocks_found(&self, pg: PgId, chunk: ChunkId, range: BlockRange) -> Result<Vec<Found>> {
        let group = self.group(pg)?;
        match (self.held_hashes(group, chunk), group.overlay.get(&chunk)) {
            (Some(hashes), overlay) => Ok(found_with(Some(&hashes), overlay, range)),
            (None, overlay) => found_in(self.shown_stored(group, chunk).as_ref(), overlay, range, Waiting::Allowed),
        }
    }

    /// All chunks that exist, journalled ones included, in order.
    ///
    /// # Errors
    /// When there is no such replica.
    pub fn chunks(&self, pg: PgId) -> Result<Vec<ChunkId>> {
        self.changed(pg, |_| true)
    }

    /// At most `limit` chunks that exist at or behind `from`, journalled ones included, in order. Reads nothing.
    ///
    /// # Errors
    /// When there is no such replica.
    pub fn chunks_from(&self, pg: PgId, from: ChunkId, limit: usize) -> Result<Vec<(ChunkId, ChunkInfo)>> {
        let existing = self.group(pg)?.existing_in(from..=ChunkId::LAST).take(limit);
        Ok(existing.filter_map(|chunk| Some((chunk, self.chunk_info(pg, chunk)?))).collect())
    }

    /// The removals that the replica remembers, and whether these are all that it ever had.
    ///
    /// # Errors
    /// When there is no such replica.
    pub fn removals(&self, pg: PgId) -> Result<(&[RemovedChunks], Coverage)> {
        let group = self.group(pg)?;
        let forgotten = group.removed_floor > LogPosition::ZERO;
        Ok((&group.removed, if forgotten { Coverage::RemovalsForgotten } else { Coverage::Complete }))
    }

    fn changed(&self, pg: PgId, wanted: impl Fn(LogPosition) -> bool) -> Result<Vec<ChunkId>> {
        let group = self.group(pg)?;
        Ok(group
            .existing_in(ChunkId::FIRST..=ChunkId::LAST)
            .filter(|chunk| wanted(group.summary(*chunk).version))
            .collect())
    }

    /// What changed behind a position (design 5.7).
    ///
    /// # Errors
    /// When there is no such replica.
    pub fn chunks_changed_since(&self, pg: PgId, since: LogPosition) -> Result<Changes> {
        let mut changes = self.removed_since(pg, since)?;
        changes.chunks.extend(self.changed(pg, |version| version > since)?);
        // Nobody knows when these changed.
        changes.chunks.extend(
            self.damage().lost_of(pg).map(|(chunk, _)| chunk).filter(|chunk| self.chunk_info(pg, *chunk).is_some()),
        );
        changes.chunks.sort_unstable();
        changes.chunks.dedup();
        Ok(changes)
    }

    /// Whether hashes of the chunk were found to be lost, so that its version proves nothing.
    #[must_use]
    pub fn has_lost_hashes(&self, pg: PgId, chunk: ChunkId) -> bool {
        self.damage().is_noted(pg, chunk)
    }

    /// The part of [`Self::chunks_changed_since`] that comes from removals. It walks over no chunks.
    ///
    /// # Errors
    /// When there is no such replica.
    pub fn removed_since(&self, pg: PgId, since: LogPosition) -> Result<Changes> {
        let group = self.group(pg)?;
        let behind = group.removed.iter().filter(|r| r.position > since).copied();
        // One alone is told by its name: whoever hears of a run compares all that lies behind its first.
        let (alone, removed): (Vec<_>, Vec<_>) = behind.partition(|r| r.first == r.last);
        let forgotten = since < group.removed_floor;
        let coverage = if forgotten { Coverage::RemovalsForgotten } else { Coverage::Complete };
        let mut chunks: Vec<_> = alone.into_iter().map(|r| ChunkId { object: r.object, index: r.first }).collect();
        chunks.sort_unstable();
        chunks.dedup();
        Ok(Changes { chunks, removed, coverage })
    }

    /// Whether blocks of some chunk are unknown, because its hashes were lost. May wait for the disk, but only then.
    ///
    /// # Errors
    /// When there is no such replica.
    pub fn is_damaged(&self, pg: PgId) -> Result<bool> {
        let group = self.group(pg)?;
        Ok(self.damage().lost_of(pg).any(|(chunk, _)| self.judge_damage(group, chunk)))
    }

    /// Whether a chunk that was noted as lost still is.
    pub(super) fn judge_damage(&self, group: &Group, chunk: ChunkId) -> bool {
        let (pg, summary, whole) =
            (group.pg, group.summary(chunk), BlockRange::new(BlockIndex(0), group.chunk_size.blocks()));
        // One that cannot be read is no better.
        let is_damaged =
            summary.exists && self.blocks_found(pg, chunk, whole).map_or(true, |found| found.contains(&Found::Unknown));
        if is_damaged {
            self.damage().judge(pg, chunk, Verdict::Damaged(summary.version));
        } else if group.overlay.contains_key(&chunk) || group.cuts.is_among_dead(chunk) {
            // What the journal says of it may still be cut.
            self.damage().judge(pg, chunk, Verdict::Mended);
        } else {
            self.damage().found_again(pg, chunk);
        }
        is_damaged
    }

    /// Attributes of a chunk; `None` when it does not exist.
    #[must_use]
    pub fn chunk_info(&self, pg: PgId, chunk: ChunkId) -> Option<ChunkInfo> {
        let summary = self.groups.get(&pg)?.summary(chunk);
        summary.exists.then_some(ChunkInfo {
            version: summary.version,
            generation: summary.generation,
            end_bytes: summary.end_bytes,
        })
    }

    /// The end of the highest chunk of an object that has one.
    #[must_use]
    pub fn object_end(&self, pg: PgId, object: ObjectId) -> Option<ObjectEnd> {
        let chunk = self.groups.get(&pg)?.last_with_end(object)?;
        self.chunk_info(pg, chunk).map(|ChunkInfo { end_bytes, generation, .. }| ObjectEnd {
            chunk: chunk.index,
            end_bytes,
            generation,
        })
    }

    /// The latest truncate generation that the group knows of an object; `None` when it holds no chunk of it. Asked once
    /// per write, so it looks at one chunk only: a truncation reaches every chunk that exists and later writes carry its
    /// generation, so all of them agree.
    #[must_use]
    pub fn object_generation(&self, pg: PgId, object: ObjectId) -> Option<TruncateGeneration> {
        let (group, all) = (self.groups.get(&pg)?, span_of(object, 0..=u32::MAX));
        let stored = group.stored_in(all.clone()).next().map(|chunk| group.summary(chunk));
        let journalled = || group.overlay.range(all).map(|(_, overlay)| overlay.summary).find(|summary| summary.exists);
        stored.or_else(journalled).map(|summary| summary.generation)
    }

    /// What the stored chunks of a replica hold, as of the last checkpoint.
    ///
    /// # Errors
    /// When there is no such replica.
    pub fn bytes_in_files(&self, pg: PgId) -> Result<u64> {
        Ok(self.group(pg)?.totals.all.blocks * BLOCK_SIZE as u64)
    }

    /// What the stored chunks of all replicas would hold if none were sparse. Walks over no chunks.
    pub fn most_bytes_in_files(&self) -> u64 {
        self.groups.values().map(|group| group.chunks.len() as u64 * u64::from(group.chunk_size.bytes())).sum()
    }
}

impl<D: Disk> Part<D> {
    /// Takes the next block into this part if it continues it.
    fn extend(&mut self, next: &Source<D>) -> bool {
        let count = usize::from(self.range.count);
        let continues = match (&mut self.source, next) {
            (Source::Absent, Source::Absent)
            | (Source::File, Source::File)
            | (Source::Zeros, Source::Zeros)
            | (Source::FileOrZeros, Source::FileOrZeros) => true,
            (
                Source::Journal { lap, offset, hashes, .. },
                Source::Journal { lap: next_lap, offset: next_offset, hashes: next_hashes, .. },
            ) if lap == next_lap && *offset as usize + count * BLOCK_SIZE == *next_offset as usize => {
                hashes.extend_from_slice(next_hashes);
                true
            }
            _ => false,
        };
        if continues {
            self.range.count += 1;
        }
        continues
    }
}

/// A read verifies every block.
fn trust() -> Trust {
    match () {
        () if planted(Mutant::UnverifiedRead) => Trust::Everything,
        () if planted(Mutant::DamagedIsAbsent) => Trust::Holes,
        () => Trust::Nothing,
    }
}
