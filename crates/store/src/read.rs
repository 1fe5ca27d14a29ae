//! Reading blocks: from the journal where they are not applied yet, from stored chunks otherwise; every block verified.
//!
//! Responsible for: [`ReadJob`]. Guarantees: a block is returned only if it has the hash that belongs to its address;
//! others are listed. Nothing blocks the journal or the checkpoint: a job that lost a race against one of them notices
//! and says [`ReadOutcome::Retry`]. Must not know: replication, repair.

use crate::chunk_entry::{Found, PageRef};
use crate::disk::{Disk, DiskFile, Waiting};
use crate::error::{Result, is_device_failure};
use crate::layer_maps::{LayerMap, NO_LAYER};
use crate::layout::{HASH_BYTES, PAGE_BYTES, page_offset};
use crate::mutants::{Mutant, planted};
use crate::planned_read::{BadBlock, Contents, PlannedRead, ReadOutcome, Run, Trust};
use crate::region::Region;
use crate::segment::Segment;
use crate::stored::{ChunkReader, Hashes, Opened, StoredChunk};
use bytes::{Bytes, BytesMut};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use weft_types::aligned;
use weft_types::io_route::IoRoute;
use weft_types::{BLOCK_SIZE, BlockHash, BlockIndex, BlockRange, ChunkId, ChunkSize, ObjectId, PgId, block_hash};

/// A prepared read. Cheap to make, may run on any thread, may run more than once.
pub struct ReadJob<D: Disk> {
    pub(crate) pg: PgId,
    pub(crate) chunk: ChunkId,
    pub(crate) range: BlockRange,
    pub(crate) size: ChunkSize,
    pub(crate) stored: Option<StoredChunk<D>>,
    pub(crate) parts: Vec<Part<D>>,
    pub(crate) reader: Arc<ChunkReader<D>>,
    /// Of the slots, when the job was prepared.
    pub(crate) epoch: u64,
    pub(crate) trust: Trust,
    pub(crate) route: IoRoute,
    /// The same read of the layers below, the nearest first, each with the bytes of its chunk that show.
    pub(crate) below: Vec<(Self, u32)>,
    /// A map that the hashes of `below` complete, with the place of each of them in the lineage.
    pub(crate) to_map: Option<(Arc<LayerMap>, Vec<u8>)>,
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

enum Step {
    Continue,
    Retry,
    WouldBlock,
}

/// What a read does for a block of a stored chunk.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    Read,
    /// Read it together with the page that tells whether it is there.
    Guess(PageRef),
    Zeros,
    LookBelow,
    Unknown,
}

/// When the blocks of a read are fetched.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fetch {
    /// By whoever gets the [`PlannedRead`].
    Planned(IoRoute),
    /// One run after the other, which tells bad blocks from races.
    Now(IoRoute),
}

/// What a read has not got so far.
struct Lacks<D: Disk> {
    fetch: Fetch,
    /// No layer so far has these runs.
    clear: Vec<BlockRange>,
    bad: Vec<BadBlock>,
    /// The device failed a read of the last run.
    unreadable: bool,
    /// See [`PlannedRead`].
    unread: Vec<Run<D>>,
    hidden: Vec<Range<usize>>,
    /// Of the blocks and of the pages behind them.
    planned_bytes: usize,
}

impl<D: Disk> Lacks<D> {
    /// The hashes are lost. That ends the search: what lies below may be old, and would verify.
    fn unknown(&mut self, object: ObjectId, run: BlockRange) {
        self.bad.extend(run.blocks().map(|block| BadBlock { object, block, expected: None }));
    }
}

impl<D: Disk> ReadJob<D> {
    /// Sets the route of the read, which is the page cache by default.
    #[must_use]
    pub fn by_route(self, route: IoRoute) -> Self {
        Self { route, ..self }
    }

    /// Reads without waiting for the disk. `None`: it would have to; call [`ReadJob::run`] on a thread that may wait.
    pub fn try_now(&self) -> Option<Result<ReadOutcome>> {
        self.plan()?.read_cached().map(Ok)
    }

    /// Finds where the blocks lie, and reads none. `None` as for [`ReadJob::try_now`].
    #[must_use]
    pub fn plan(&self) -> Option<PlannedRead<D>> {
        self.execute(Waiting::Refused, Fetch::Planned(self.route)).ok()?
    }

    /// Reads, waiting for the disk.
    ///
    /// # Errors
    /// When a file cannot be opened. Blocks that cannot be read are no error but listed as bad.
    pub fn run(&self) -> Result<ReadOutcome> {
        self.read(Waiting::Allowed, self.route)
    }

    fn read(&self, waiting: Waiting, route: IoRoute) -> Result<ReadOutcome> {
        if route == IoRoute::Direct
            && let Some(outcome) = self.execute(waiting, Fetch::Planned(route))?.and_then(PlannedRead::read_direct)
        {
            return Ok(outcome);
        }
        Ok(self.execute(waiting, Fetch::Now(route))?.and_then(PlannedRead::verify).unwrap_or(ReadOutcome::Retry))
    }

    /// As [`ReadJob::run`], for a scrub that reads a chunk from its first block to its last. The blocks come from the device, and the
    /// page cache gains none.
    ///
    /// # Errors
    /// As [`ReadJob::run`].
    pub fn run_from_device(&self) -> Result<ReadOutcome> {
        if let Some(stored) = self.stored.as_ref().filter(|_| self.range.first.0 == 0) {
            stored.uncache();
            stored.slots().scrub_pages(&stored.home)?;
        }
        let outcome = self.read(Waiting::Once, IoRoute::Direct)?;
        if self.range.end() == u32::from(self.size.blocks()) {
            self.stored.iter().for_each(StoredChunk::uncache);
        }
        Ok(outcome)
    }

    /// `None` when it lost a race, or would have to wait.
    fn execute(&self, waiting: Waiting, fetch: Fetch) -> Result<Option<PlannedRead<D>>> {
        if self.complete_map(waiting).is_none() && waiting == Waiting::Refused && self.is_map_worth_a_thread() {
            return Ok(None);
        }
        let (Fetch::Planned(route) | Fetch::Now(route)) = fetch;
        let zeroed = if route == IoRoute::Direct { aligned::zeroed } else { BytesMut::zeroed };
        let mut bytes = zeroed(self.range.byte_len());
        let (clear, bad, unread, hidden) = Default::default();
        let mut lacks = Lacks { fetch, clear, bad, unreadable: false, unread, hidden, planned_bytes: bytes.len() };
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
        if lacks.planned_bytes > bytes.len() {
            // A short read fetches pages of hashes behind its blocks, and growing the buffer in place would lose its alignment.
            let blocks = std::mem::replace(&mut bytes, zeroed(lacks.planned_bytes));
            bytes[..blocks.len()].copy_from_slice(&blocks);
        }
        Ok(matches!(step, Step::Continue).then(|| PlannedRead {
            volume: self.pg.volume,
            route,
            bytes,
            runs: lacks.unread,
            hidden: lacks.hidden,
            bad: lacks.bad,
            trust: self.trust,
            layered: (!self.below.is_empty()).then_some(self.epoch),
            length_bytes: self.range.byte_len(),
            reader: Arc::clone(&self.reader),
        }))
    }

    /// A planned read fetches only the pages that it needs. Those of all layers pay for a chunk that is read again and again.
    fn is_map_worth_a_thread(&self) -> bool {
        self.to_map.as_ref().is_some_and(|(map, _)| map.note_miss())
    }

    /// Gives up where hashes are lost or not at hand. A later read tries again.
    fn complete_map(&self, waiting: Waiting) -> Option<()> {
        let (map, places) = self.to_map.as_ref().filter(|(map, _)| map.nearest.get().is_none())?;
        let hashes_of = |(lower, _): &(Self, u32)| {
            let stored = lower.stored.as_ref()?;
            match stored.hashes_in_memory() {
                None if waiting == Waiting::Allowed => stored.hashes(stored.whole(), waiting).ok(),
                in_memory => in_memory,
            }
        };
        let layers = self.below.iter().map(hashes_of).collect::<Option<Vec<_>>>()?;
        let mut nearest = vec![NO_LAYER; usize::from(self.size.blocks())];
        for ((hashes, (_, reach_bytes)), place) in layers.iter().zip(&self.below).zip(places).rev() {
            for (nearest, block) in nearest.iter_mut().zip(0..).take(reach_bytes.div_ceil(BLOCK_SIZE as u32) as usize) {
                match hashes.found(block) {
                    Found::Unknown => return None,
                    Found::Nothing => {}
                    _ => *nearest = *place,
                }
            }
        }
        map.nearest.set(nearest.into()).ok()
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
                    // An incoming slot may have become the chunk's slot, which checkpoints write to.
                    let is_incoming = u32::try_from(*lap).is_ok_and(crate::segment::is_tag);
                    let moved = || {
                        segment.lap.load(Ordering::Acquire) != *lap
                            || is_incoming && self.reader.files.epoch() != self.epoch
                    };
                    let hash = |at: usize| hashes.get(skipped + at).copied();
                    let step = self.read_verified(&segment.file, run, offset, buffer, &hash, &moved, lacks);
                    if lacks.unreadable {
                        segment.note_unreadable();
                    }
                    step
                }
                Source::File | Source::FileOrZeros => {
                    if let (None, Some(stored)) = (&open, &self.stored) {
                        open = stored.open(self.range, waiting)?;
                    }
                    match &open {
                        None => Step::WouldBlock,
                        Some(Opened { blocks: None, .. }) if self.reader.files.epoch() != self.epoch => Step::Retry,
                        Some(open) => self.read_stored(open, run, buffer, lacks),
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

    fn read_stored(
        &self,
        Opened { hashes, blocks }: &Opened<D::File>,
        range: BlockRange,
        buffer: &mut [u8],
        lacks: &mut Lacks<D>,
    ) -> Step {
        let moved = || self.reader.files.epoch() != self.epoch;
        let unread_page =
            |block: u32| if let Hashes::Pages(pages) = hashes { pages.unread_page(block as u16) } else { None };
        let need_of = |block: u32| match hashes.found(block as u16) {
            Found::Content(_) => Need::Read,
            Found::Hole | Found::Zeros => Need::Zeros,
            Found::Nothing => Need::LookBelow,
            Found::Unknown if self.trust == Trust::Holes => Need::LookBelow,
            Found::Unknown => unread_page(block).map_or(Need::Unknown, |(page, _)| Need::Guess(page)),
        };
        let mut at = u32::from(range.first.0);
        while at < range.end() {
            let need = need_of(at);
            let end = (at + 1..range.end()).find(|block| need_of(*block) != need).unwrap_or(range.end());
            let (run, offset) =
                (BlockRange::new(BlockIndex(at as u16), (end - at) as u16), u64::from(at) * BLOCK_SIZE as u64);
            match (need, blocks) {
                (Need::Read, Some(blocks)) => {
                    let from = (at - u32::from(range.first.0)) as usize * BLOCK_SIZE;
                    let buffer = &mut buffer[from..from + run.byte_len()];
                    let hash = |i: usize| {
                        if let Found::Content(hash) = hashes.found((at as usize + i) as u16) {
                            Some(hash)
                        } else {
                            None
                        }
                    };
                    let step = self.read_verified(blocks, run, offset, buffer, &hash, &moved, lacks);
                    if !matches!(step, Step::Continue) {
                        return step;
                    }
                }
                (Need::Guess(_), Some(blocks)) => {
                    let Some(hashes_at) = unread_page(at).and_then(|hash| self.plan_page(hash, lacks)) else {
                        return Step::WouldBlock;
                    };
                    let contents = Contents::Guess { chunk: self.chunk, blocks: run, hashes_at };
                    lacks.unread.push(Run { source: blocks.clone(), offset, place: self.place_of(run), contents });
                }
                (Need::Zeros, _) => {}
                (Need::LookBelow, _) => lacks.clear.push(run),
                (Need::Unknown, _) | (_, None) => lacks.unknown(self.chunk.object, run),
            }
            at = end;
        }
        Step::Continue
    }

    /// Adds a page to the planned read. Returns where its hash with this index will lie.
    fn plan_page(&self, (page, index): (PageRef, usize), lacks: &mut Lacks<D>) -> Option<usize> {
        let planned = lacks.unread.iter().find(|run| matches!(run.contents, Contents::Page(known) if known == page));
        let start = planned.map_or(lacks.planned_bytes, |run| run.place.start);
        if planned.is_none() {
            let source = self.reader.files.pages.file.clone();
            lacks.planned_bytes += PAGE_BYTES;
            lacks.unread.push(Run {
                source,
                offset: page_offset(page.number),
                place: start..lacks.planned_bytes,
                contents: Contents::Page(page),
            });
        }
        Some(start + index * HASH_BYTES)
    }

    /// Reads a run of blocks and checks each of them.
    #[expect(clippy::too_many_arguments, reason = "one private loop, three callers' worth of context")]
    fn read_verified(
        &self,
        file: &Region<D::File>,
        range: BlockRange,
        offset: u64,
        buffer: &mut [u8],
        hash: &dyn Fn(usize) -> Option<BlockHash>,
        moved: &dyn Fn() -> bool,
        lacks: &mut Lacks<D>,
    ) -> Step {
        lacks.unreadable = false;
        let Fetch::Now(route) = lacks.fetch else {
            let (place, hashes) = (self.place_of(range), (0..usize::from(range.count)).map(hash).collect());
            lacks.unread.push(Run {
                source: file.clone(),
                offset,
                place,
                contents: Contents::Blocks { chunk: self.chunk, blocks: range, hashes },
            });
            return Step::Continue;
        };
        let read = if route == IoRoute::Direct { Region::read_direct_at } else { Region::read_at };
        let whole_run_failed = match read(file, buffer, offset) {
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
            let offset = offset + (at * BLOCK_SIZE) as u64;
            let readable = !whole_run_failed || read_block(file, bytes, offset).is_ok();
            let expected = hash(at);
            let verifies = |bytes: &[u8]| expected == Some(block_hash(self.pg.volume, self.chunk, block, bytes));
            if readable && (self.trust == Trust::Everything || verifies(bytes)) {
                continue;
            }
            if moved() {
                return Step::Retry;
            }
            // A buffered read that has raced with a direct write can leave a stale page behind.
            let may_be_stale = readable && route == IoRoute::PageCache && file.is_direct();
            if may_be_stale
                && !planted(Mutant::StalePageIsDamage)
                && read_block(file, bytes, offset).is_ok()
                && verifies(bytes)
            {
                file.drop_cached_pages();
                continue;
            }
            bytes.fill(0);
            lacks.bad.push(BadBlock { object: self.chunk.object, block, expected });
        }
        Step::Continue
    }
}

fn read_block<F: DiskFile>(file: &Region<F>, bytes: &mut [u8], offset: u64) -> io::Result<()> {
    let got = file.read_direct_at(bytes, offset)?;
    bytes[got..].fill(0);
    Ok(())
}
