//! Reading blocks: from the journal where they are not applied yet, from chunk files otherwise; every block verified.
//!
//! Responsible for: [`ReadJob`]. Guarantees: a block is returned only if it has the hash that belongs to its address;
//! others are listed. Nothing blocks the journal or the checkpoint: a job that lost a race against one of them notices
//! and says [`ReadOutcome::Retry`]. Must not know: replication, repair.

use crate::chunk_file::{ChunkCache, OpenChunk};
use crate::disk::{Disk, DiskFile};
use crate::error::{IoContext, Result, StoreError, is_device_failure};
use crate::inventory::TrailerMark;
use crate::journal::Segment;
use crate::layer_maps::{LayerMap, NO_LAYER};
use crate::planned_read::{Holder, PlannedRead, Run};
use bytes::Bytes;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use weft_types::{BLOCK_SIZE, BlockHash, BlockIndex, BlockRange, ChunkId, ChunkSize, ObjectId, PgId, block_hash};

/// A prepared read. Cheap to make, may run on any thread, may run more than once.
pub struct ReadJob<D: Disk> {
    pub(crate) pg: PgId,
    pub(crate) chunk: ChunkId,
    pub(crate) range: BlockRange,
    pub(crate) size: ChunkSize,
    /// The trailer that the chunk's file had last.
    pub(crate) known: TrailerMark,
    pub(crate) parts: Vec<Part<D>>,
    pub(crate) cache: Arc<ChunkCache<D>>,
    /// Of the cache, when the job was prepared.
    pub(crate) epoch: u64,
    pub(crate) trust: Trust,
    /// The same read of the layers below, the nearest first, each with the bytes of its chunk that show.
    pub(crate) below: Vec<(Self, u32)>,
    /// A map that the trailers of `below` complete, with the place of each of them in the lineage.
    pub(crate) to_map: Option<(Arc<LayerMap>, Vec<u8>)>,
}

/// What is believed without proof: more than nothing only with a planted bug.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trust {
    Nothing,
    /// A block that no trailer names is absent.
    Holes,
    /// A block is what was written there.
    Everything,
}

/// A run of blocks with one kind of source.
pub(crate) struct Part<D: Disk> {
    pub range: BlockRange,
    pub source: Source<D>,
}

pub(crate) enum Source<D: Disk> {
    Absent,
    /// A hole, or zeros that are in no file yet.
    Zeros,
    File,
    /// As `File`, with zeros where that has nothing.
    FileOrZeros,
    Journal {
        segment: Arc<Segment<D::File>>,
        lap: u64,
        offset: u32,
        hashes: Vec<BlockHash>,
    },
    /// One block that is on its way to its file.
    Backlog {
        bytes: Bytes,
        hash: BlockHash,
    },
}

/// What a read found.
#[derive(Clone, Debug)]
pub enum ReadOutcome {
    /// The blocks, zeros where absent and where bad.
    Done { bytes: Bytes, bad: Vec<BadBlock> },
    /// The checkpoint moved the blocks meanwhile: prepare the read again.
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

#[derive(Clone, Copy, PartialEq, Eq)]
enum Waiting {
    Allowed,
    /// Runs are listed, and read later.
    Refused,
    /// As `Allowed`, and the file is not kept open.
    ForScrub,
}

enum Step {
    Continue,
    Retry,
    WouldBlock,
}

/// What a read has not got so far.
struct Lacks<D: Disk> {
    /// No layer so far has these runs.
    clear: Vec<BlockRange>,
    bad: Vec<BadBlock>,
    /// The device failed a read of the last run.
    unreadable: bool,
    /// See [`PlannedRead`].
    unread: Vec<Run<D>>,
    hidden: Vec<Range<usize>>,
}

impl<D: Disk> Lacks<D> {
    /// The trailer is lost. That ends the search: what lies below may be old, and would verify.
    fn unknown(&mut self, object: ObjectId, run: BlockRange) {
        self.bad.extend(run.blocks().map(|block| BadBlock { object, block, expected: None }));
    }
}

impl<D: Disk> ReadJob<D> {
    /// Reads without waiting for the disk. `None`: it would have to; call [`ReadJob::run`] on a thread that may wait.
    pub fn try_now(&self) -> Option<Result<ReadOutcome>> {
        self.plan()?.read_cached().map(Ok)
    }

    /// Finds where the blocks lie, and reads none. `None` as for [`ReadJob::try_now`].
    #[must_use]
    pub fn plan(&self) -> Option<PlannedRead<D>> {
        self.execute(Waiting::Refused).ok()?
    }

    /// Reads, waiting for the disk.
    ///
    /// # Errors
    /// When a file cannot be opened. Blocks that cannot be read are no error but listed as bad.
    pub fn run(&self) -> Result<ReadOutcome> {
        Ok(self.execute(Waiting::Allowed)?.and_then(PlannedRead::verify).unwrap_or(ReadOutcome::Retry))
    }

    /// As [`ReadJob::run`], for a scrub that reads a chunk from its first block to its last. The blocks come from the device, and stay
    /// in no cache.
    ///
    /// # Errors
    /// As [`ReadJob::run`].
    pub fn run_from_device(&self) -> Result<ReadOutcome> {
        if self.range.first.0 == 0 {
            self.cache.uncache_for_scrub(self.pg, self.chunk, self.size);
        }
        let read = self.execute(Waiting::ForScrub)?;
        if self.range.end() == u32::from(self.size.blocks()) {
            self.cache.uncache_for_scrub(self.pg, self.chunk, self.size);
        }
        Ok(read.and_then(PlannedRead::verify).unwrap_or(ReadOutcome::Retry))
    }

    /// `None` when it lost a race, or would have to wait.
    fn execute(&self, waiting: Waiting) -> Result<Option<PlannedRead<D>>> {
        self.complete_map(waiting);
        let mut bytes = vec![0u8; self.range.byte_len()];
        let (clear, bad, unread, hidden) = Default::default();
        let mut lacks = Lacks { clear, bad, unreadable: false, unread, hidden };
        let mut step = self.read_layer(&[self.range], &mut bytes, waiting, &mut lacks)?;
        for (lower, reach_bytes) in &self.below {
            if !matches!(step, Step::Continue) || lacks.clear.is_empty() {
                break;
            }
            let shown = BlockRange::covering(&(0..*reach_bytes));
            let wanted: Vec<_> = lacks.clear.drain(..).filter_map(|run| run.within(shown)).collect();
            step = lower.read_layer(&wanted, &mut bytes, waiting, &mut lacks)?;
            if let Some(last) = wanted.last().filter(|last| last.end() == shown.end()) {
                let end = self.place_of(*last).end;
                lacks.hidden.push(end - (shown.byte_len() - *reach_bytes as usize)..end);
            }
        }
        Ok(matches!(step, Step::Continue).then(|| PlannedRead {
            volume: self.pg.volume,
            bytes,
            runs: lacks.unread,
            hidden: lacks.hidden,
            bad: lacks.bad,
            trust: self.trust,
            layered: (!self.below.is_empty()).then(|| (Arc::clone(&self.cache), self.epoch)),
        }))
    }

    /// Gives up where a trailer is lost or not at hand. A later read tries again.
    fn complete_map(&self, waiting: Waiting) -> Option<()> {
        let (map, places) = self.to_map.as_ref().filter(|(map, _)| map.0.get().is_none())?;
        let trailer_of = |(lower, _): &(Self, u32)| {
            let trailer = match self.cache.trailer_in_memory(self.pg, lower.chunk, lower.known) {
                None if waiting == Waiting::Allowed => {
                    self.cache.open(self.pg, lower.chunk, self.size, lower.known).ok()??.trailer()
                }
                in_memory => in_memory?,
            };
            (!trailer.damaged).then_some(trailer)
        };
        let trailers = self.below.iter().map(trailer_of).collect::<Option<Vec<_>>>()?;
        let mut nearest = vec![NO_LAYER; usize::from(self.size.blocks())];
        for ((trailer, (_, reach_bytes)), place) in trailers.iter().zip(&self.below).zip(places).rev() {
            let shown = nearest.iter_mut().zip(&trailer.hashes).take(reach_bytes.div_ceil(BLOCK_SIZE as u32) as usize);
            shown.filter(|(_, hash)| hash.is_some()).for_each(|(nearest, _)| *nearest = *place);
        }
        map.0.set(nearest.into()).ok()
    }

    /// Where a run lies in the bytes of the whole read.
    fn place_of(&self, run: BlockRange) -> Range<usize> {
        let start = usize::from(run.first.0 - self.range.first.0) * BLOCK_SIZE;
        start..start + run.byte_len()
    }

    /// Reads what this job's own chunk has of some runs, which come in rising order.
    fn read_layer(
        &self,
        wanted: &[BlockRange],
        bytes: &mut [u8],
        waiting: Waiting,
        lacks: &mut Lacks<D>,
    ) -> Result<Step> {
        let mut open = None;
        let runs = self
            .parts
            .iter()
            .flat_map(|part| wanted.iter().filter_map(move |run| Some((part, run.within(part.range)?))));
        for (part, run) in runs {
            let buffer = &mut bytes[self.place_of(run)];
            let clear_before = lacks.clear.len();
            let step = match &part.source {
                Source::Absent => {
                    lacks.clear.push(run);
                    Step::Continue
                }
                Source::Zeros => Step::Continue,
                Source::Backlog { bytes, hash } => {
                    if block_hash(self.pg.volume, self.chunk, run.first, bytes) == *hash {
                        buffer.copy_from_slice(bytes);
                    } else {
                        lacks.bad.push(BadBlock { object: self.chunk.object, block: run.first, expected: Some(*hash) });
                    }
                    Step::Continue
                }
                Source::Journal { segment, lap, offset, hashes } => {
                    let skipped = usize::from(run.first.0 - part.range.first.0);
                    let offset = u64::from(*offset) + (skipped * BLOCK_SIZE) as u64;
                    // An incoming file may have become the chunk's file, which checkpoints write to.
                    let is_incoming = u32::try_from(*lap).is_ok_and(crate::incoming::is_tag);
                    let moved = || {
                        segment.lap.load(Ordering::Acquire) != *lap || is_incoming && self.cache.epoch() != self.epoch
                    };
                    let hash = |at: usize| hashes.get(skipped + at).copied();
                    let file = Holder::Segment(Arc::clone(segment));
                    let step = self.read_verified(file, run, offset, buffer, waiting, &hash, &moved, lacks);
                    if lacks.unreadable {
                        segment.note_unreadable();
                    }
                    step
                }
                Source::File | Source::FileOrZeros => {
                    if open.is_none() {
                        open = match waiting {
                            Waiting::Refused => self.cache.try_open(self.pg, self.chunk, self.known),
                            Waiting::ForScrub => {
                                self.cache.open_for_scrub(self.pg, self.chunk, self.size, self.known)?
                            }
                            Waiting::Allowed => self.cache.open(self.pg, self.chunk, self.size, self.known)?,
                        };
                    }
                    match (&open, waiting) {
                        (Some(open), _) => self.read_file(open, run, buffer, waiting, lacks),
                        (None, Waiting::Refused) => Step::WouldBlock,
                        (None, _) if self.cache.epoch() != self.epoch => Step::Retry,
                        (None, _) => {
                            lacks.unknown(self.chunk.object, run);
                            Step::Continue
                        }
                    }
                }
            };
            if matches!(part.source, Source::FileOrZeros) {
                lacks.clear.truncate(clear_before);
            }
            if !matches!(step, Step::Continue) {
                return Ok(step);
            }
        }
        Ok(Step::Continue)
    }

    fn read_file(
        &self,
        open: &Arc<OpenChunk<D>>,
        range: BlockRange,
        buffer: &mut [u8],
        waiting: Waiting,
        lacks: &mut Lacks<D>,
    ) -> Step {
        let trailer = open.trailer();
        let moved = || self.cache.epoch() != self.epoch;
        let hash_of = |block: BlockIndex| trailer.hashes.get(usize::from(block.0)).copied().flatten();
        let has_data = |block: BlockIndex| hash_of(block).map(|hash| hash != BlockHash::HOLE);
        let mut at = u32::from(range.first.0);
        while at < range.end() {
            let first = BlockIndex(at as u16);
            let present = has_data(first);
            let mut count = 1;
            while at + count < range.end() && has_data(BlockIndex((at + count) as u16)) == present {
                count += 1;
            }
            let run = BlockRange::new(first, count as u16);
            if present == Some(true) {
                let from = (at - u32::from(range.first.0)) as usize * BLOCK_SIZE;
                let buffer = &mut buffer[from..from + run.byte_len()];
                let hash = |i: usize| hash_of(BlockIndex((at as usize + i) as u16));
                let offset = u64::from(at) * BLOCK_SIZE as u64;
                let step = self.read_verified(
                    Holder::Chunk(Arc::clone(open)),
                    run,
                    offset,
                    buffer,
                    waiting,
                    &hash,
                    &moved,
                    lacks,
                );
                if !matches!(step, Step::Continue) {
                    return step;
                }
            } else if present.is_none() && trailer.damaged && self.trust != Trust::Holes {
                lacks.unknown(self.chunk.object, run);
            } else if present.is_none() {
                lacks.clear.push(run);
            }
            at += count;
        }
        Step::Continue
    }

    /// Reads a run of blocks and checks each of them.
    #[expect(clippy::too_many_arguments, reason = "one private loop, three callers' worth of context")]
    fn read_verified(
        &self,
        holder: Holder<D>,
        range: BlockRange,
        offset: u64,
        buffer: &mut [u8],
        waiting: Waiting,
        hash: &dyn Fn(usize) -> Option<BlockHash>,
        moved: &dyn Fn() -> bool,
        lacks: &mut Lacks<D>,
    ) -> Step {
        lacks.unreadable = false;
        if waiting == Waiting::Refused {
            let (place, hashes) = (self.place_of(range), (0..usize::from(range.count)).map(hash).collect());
            lacks.unread.push(Run { holder, offset, chunk: self.chunk, blocks: range, place, hashes });
            return Step::Continue;
        }
        let file = holder.file();
        let whole_run_failed = match file.read_at(buffer, offset) {
            Ok(got) => {
                buffer[got..].fill(0);
                false
            }
            Err(error) => {
                tracing::warn!(%error, pg = %self.pg, chunk = %self.chunk, "a read failed; trying block by block");
                lacks.unreadable = is_device_failure(&error);
                true
            }
        };
        for (at, block) in range.blocks().enumerate() {
            let bytes = &mut buffer[at * BLOCK_SIZE..(at + 1) * BLOCK_SIZE];
            let readable = !whole_run_failed || read_block(file, bytes, offset + (at * BLOCK_SIZE) as u64).is_ok();
            let expected = hash(at);
            let verified = || expected == Some(block_hash(self.pg.volume, self.chunk, block, bytes));
            if readable && (self.trust == Trust::Everything || verified()) {
                continue;
            }
            if moved() {
                return Step::Retry;
            }
            bytes.fill(0);
            lacks.bad.push(BadBlock { object: self.chunk.object, block, expected });
        }
        Step::Continue
    }
}

fn read_block<F: DiskFile>(file: &F, bytes: &mut [u8], offset: u64) -> io::Result<()> {
    let got = file.read_at(bytes, offset)?;
    bytes[got..].fill(0);
    Ok(())
}

/// Reads a record's header and body, or its data, from a segment.
pub(crate) fn read_segment<F: DiskFile>(segment: &Segment<F>, offset: u32, length: usize) -> Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    let read = segment.file.read_exact_at(&mut bytes, u64::from(offset)).during("reading the journal");
    if read.as_ref().is_err_and(StoreError::is_device_failure) {
        segment.note_unreadable();
    }
    read.map(|()| bytes)
}
