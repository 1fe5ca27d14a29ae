//! The index on the disk: a log of chunk entries, in two equal files.
//!
//! Each frame names its predecessor with a CRC, and the state file names the newest. So a reader knows which bytes each frame must have, and takes
//! them from whichever copy has them. Guarantees: no frame that the state file reaches is overwritten with other bytes. Must not know: what an
//! entry means.

pub(super) mod salvage;

use super::hash_pages::Page;
use super::page_pool::{PagePool, PageQueue, runs_of};
use crate::chunk_entry::{Catalog, ChunkBase, Chunks, Home, PageNumber, chunks_after};
use crate::config::Geometry;
use crate::disk::{Disk, DiskFile, OpenMode, unless_gone};
use crate::error::{IoContext, Result, StoreError};
use crate::layout::{INDEX_FILES, PAGE_BYTES, page_offset};
use crate::mutants::{Mutant, planted};
use crate::record::{le16, le32};
use crate::region::Region;
use crate::state::{FrameRef, IndexState, Rewrite, SlotState};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use weft_types::{ChunkId, PgId};

/// The predecessor's number and CRC, and the number of records.
const HEADER_BYTES: usize = 10;
/// An opening reads so many pages at once.
const WINDOW_PAGES: u32 = 1024;
/// One trim job verifies so many frames.
const SCRUBBED_FRAMES: usize = 256;

#[derive(Serialize, Deserialize)]
pub(super) enum Record<Entry> {
    /// `None` removes the chunk.
    Chunk(PgId, ChunkId, Option<Entry>),
    GroupRemoved(PgId),
}

pub(crate) struct Index {
    pub(super) pool: PagePool,
    /// Oldest first.
    frames: VecDeque<FrameRef>,
    rewrite: Option<Rewrite>,
    /// Below this a rewrite does not pay.
    least_frames: u64,
    /// The frames do not have all entries, so the next commit has to append them all.
    pub(super) is_incomplete: bool,
    uncommitted: Uncommitted,
    /// The next frame to verify, and how many are due.
    scrub: (usize, usize),
}

#[derive(Default)]
struct Uncommitted {
    frames: Vec<FrameRef>,
    rewrite: Option<Rewrite>,
    /// So many of the oldest frames are no longer needed.
    dropped: u32,
}

/// A copy that is gone is created, and the scrub fills it.
pub(super) fn open_copies<D: Disk>(disk: &D) -> io::Result<[Region<D::File>; 2]> {
    let [first, second] = INDEX_FILES.map(|path| disk.open(path, OpenMode::Create).map(Region::whole));
    Ok([first?, second?])
}

/// `None` when this copy does not have it.
fn read_frame(file: &impl DiskFile, frame: FrameRef) -> Option<Page> {
    let mut page = [0; PAGE_BYTES];
    (file.read_at(&mut page, page_offset(frame.number)).is_ok() && verifies(frame, &page)).then_some(page)
}

fn verifies(frame: FrameRef, page: &Page) -> bool {
    crc32c::crc32c(page) == frame.crc || planted(Mutant::TrustIndex)
}

impl Index {
    pub(super) fn empty(geometry: Geometry) -> Self {
        Self {
            pool: PagePool::new(0, 0, geometry.extent_pages),
            frames: VecDeque::new(),
            rewrite: None,
            least_frames: u64::from(geometry.extent_pages.div_ceil(2)),
            is_incomplete: true,
            uncommitted: Uncommitted::default(),
            scrub: (0, 0),
        }
    }

    /// Reads all entries, whose homes are stored as `H`. Writes nothing.
    pub(crate) fn load<D: Disk, H: DeserializeOwned>(
        disk: &D,
        SlotState { geometry, index: state, .. }: SlotState,
        mut home_of: impl FnMut(PgId, ChunkId, H) -> Home,
    ) -> Result<(Self, BTreeMap<PgId, Chunks>)> {
        let corrupt = |what: String| StoreError::Corrupt { file: "the index".to_owned(), what };
        let mut reader = FrameReader::open(disk).during("opening the index")?;
        let file_bytes =
            reader.copies.iter().map(|copy| copy.as_ref().and_then(|file| file.len().ok()).unwrap_or(0)).min();
        let pool = PagePool::new(state.allocated_pages, file_bytes.unwrap_or(0), geometry.extent_pages);
        // Only one copy is read now.
        let scrub = (0, state.frames as usize);
        let mut index = Self { pool, rewrite: state.rewrite, is_incomplete: false, scrub, ..Self::empty(geometry) };
        let (mut groups, mut frame) = (BTreeMap::<PgId, Loading<H>>::new(), state.newest);
        for _ in 0..state.frames {
            let number = frame.number.0;
            let page = reader.read(frame).ok_or_else(|| corrupt(format!("page {number} is damaged in both copies")))?;
            let records = decode(&page).filter(|_| index.pool.mark_used(frame.number));
            for record in records.ok_or_else(|| corrupt(format!("page {number} cannot be decoded")))?.into_iter().rev()
            {
                match record {
                    Record::Chunk(pg, chunk, base) => groups.entry(pg).or_default().push(chunk, base),
                    Record::GroupRemoved(pg) => groups.entry(pg).or_default().was_removed = true,
                }
            }
            index.frames.push_front(frame);
            frame = FrameRef { number: PageNumber(le32(&page, 0)), crc: le32(&page, 4) };
        }
        reader.copies.iter().flatten().for_each(DiskFile::drop_cached_pages);
        Ok((index, groups.into_iter().map(|(pg, group)| (pg, group.finish(pg, &mut home_of))).collect()))
    }

    /// Enough for the log at its longest. A rewrite begins at two to three times the live entries, appends them all, and ends within one and a half times as
    /// many changes.
    pub(super) const fn pages_for(&self, live_bytes: u64) -> u64 {
        6 * live_bytes.div_ceil(PAGE_BYTES as u64) + 3 * self.least_frames
    }

    /// Writes frames that count after [`Self::commit`]. `catalog` has the entries after `removals` and before `changes`.
    pub(super) fn append<'e, F: DiskFile>(
        &mut self,
        copies: &[Region<F>],
        (catalog, live_bytes): (&'e Catalog, u64),
        removals: impl Iterator<Item = Record<&'e ChunkBase>>,
        changes: impl ExactSizeIterator<Item = Record<&'e ChunkBase>>,
    ) -> io::Result<()> {
        let older_frames = self.frames.len() as u32;
        let is_long = u64::from(older_frames) >= 2 * live_bytes.div_ceil(PAGE_BYTES as u64) + self.least_frames;
        let begun = (is_long || self.is_incomplete).then_some(Rewrite { older_frames, last_copied: None });
        let mut rewrite = self.rewrite.filter(|_| !self.is_incomplete).or(begun);
        let entries: usize = catalog.values().map(|(_, chunks)| chunks.len()).sum();
        // Each commit takes at least a frame, so a rewrite has to end within a bounded number of them.
        let share = (2 * changes.len()).max(entries.div_ceil(self.least_frames as usize));
        let share = if self.is_incomplete { entries } else { share };
        let mut left = rewrite.into_iter().flat_map(|rewrite| chunks_after(catalog, rewrite.last_copied));
        let copied = left.by_ref().take(share).map(|(pg, _, chunk, base)| {
            rewrite.iter_mut().for_each(|rewrite| rewrite.last_copied = Some((pg, chunk)));
            Record::Chunk(pg, chunk, Some(base))
        });
        self.write_frames(copies, removals.chain(copied).chain(changes))?;
        let ended = rewrite.take_if(|_| left.next().is_none() || planted(Mutant::DropIndexEarly));
        (self.uncommitted.rewrite, self.uncommitted.dropped) = (rewrite, ended.map_or(0, |ended| ended.older_frames));
        if rewrite.is_none() {
            self.pool.shrink_to(self.pages_for(live_bytes) + u64::from(self.state().frames));
        }
        Ok(())
    }

    /// As [`Self::append`], for a caller that does not have all entries.
    pub(super) fn append_without_rewrite<E: Serialize, F: DiskFile>(
        &mut self,
        copies: &[Region<F>],
        records: impl Iterator<Item = Record<E>>,
    ) -> io::Result<()> {
        self.uncommitted.rewrite = self.rewrite;
        self.write_frames(copies, records)
    }

    fn write_frames<E: Serialize, F: DiskFile>(
        &mut self,
        copies: &[Region<F>],
        records: impl Iterator<Item = Record<E>>,
    ) -> io::Result<()> {
        let (mut records, mut queue) = (records.peekable(), PageQueue::default());
        while records.peek().is_some() {
            let (mut page, mut end, mut count) = ([0; PAGE_BYTES], HEADER_BYTES, 0u16);
            while let Some(Ok(encoded)) =
                records.peek().map(|record| postcard::to_slice(record, &mut page[end..]).map(|it| it.len()))
            {
                (end, count) = (end + encoded, count + 1);
                records.next();
            }
            if count == 0 {
                return Err(io::Error::other("an entry is longer than a frame"));
            }
            let before = self.state().newest;
            page[0..4].copy_from_slice(&before.number.0.to_le_bytes());
            page[4..8].copy_from_slice(&before.crc.to_le_bytes());
            page[8..10].copy_from_slice(&count.to_le_bytes());
            page[end..].fill(0);
            let frame = FrameRef { number: self.pool.take(copies)?, crc: crc32c::crc32c(&page) };
            self.uncommitted.frames.push(frame);
            queue.push(frame.number, Arc::new(page));
            if queue.is_full() || records.peek().is_none() {
                queue.write(&copies[..if planted(Mutant::OneIndexCopy) { 1 } else { 2 }], |_| Ok(()))?;
            }
        }
        Ok(())
    }

    pub(super) const fn has_appended(&self) -> bool {
        !self.uncommitted.frames.is_empty()
    }

    /// For the state file that commits what was appended.
    pub(super) fn state(&self) -> IndexState {
        let Uncommitted { frames, rewrite, dropped } = &self.uncommitted;
        IndexState {
            allocated_pages: self.pool.allocated(),
            newest: frames.last().or(self.frames.back()).copied().unwrap_or_default(),
            frames: (self.frames.len() + frames.len()) as u32 - dropped,
            rewrite: *rewrite,
        }
    }

    pub(super) fn commit(&mut self) {
        let Uncommitted { frames, rewrite, dropped } = std::mem::take(&mut self.uncommitted);
        self.frames.drain(..dropped as usize).for_each(|frame| self.pool.give_back(frame.number));
        self.frames.extend(frames);
        self.scrub.0 = self.scrub.0.saturating_sub(dropped as usize);
        (self.rewrite, self.is_incomplete) = (rewrite, false);
    }

    pub(super) fn abort(&mut self) {
        std::mem::take(&mut self.uncommitted).frames.into_iter().for_each(|frame| self.pool.give_back(frame.number));
    }

    /// The scrub has verified `scrubbed` of `all` chunks. Says whether that is enough for a job on the same share of the frames.
    pub(crate) fn follow_scrub(&mut self, scrubbed: usize, all: usize) -> bool {
        let due = (self.frames.len() * scrubbed).div_ceil(all.max(1));
        let is_enough = due >= SCRUBBED_FRAMES.min(self.frames.len() / 4);
        self.scrub.1 = (self.scrub.1 + if is_enough { due } else { 0 }).min(self.frames.len());
        is_enough
    }

    pub(super) const fn is_scrub_due(&self) -> bool {
        self.scrub.1 > 0
    }

    /// Reads the next frames of both copies from the device, and rewrites a bad one from the other.
    pub(super) fn scrub<D: Disk>(&mut self, disk: &D) -> io::Result<()> {
        let (next, due) = self.scrub;
        let first = if next < self.frames.len() { next } else { 0 };
        let frames: Vec<FrameRef> = self.frames.range(first..).take(due.min(SCRUBBED_FRAMES)).copied().collect();
        self.scrub = (first + frames.len(), due.saturating_sub(frames.len().max(1)));
        let copies = open_copies(disk)?;
        for file in copies.iter().map(Region::file) {
            file.expect_random_access()?;
            file.drop_cached_pages();
            runs_of(frames.iter().map(|frame| frame.number).collect())
                .into_iter()
                .for_each(|(at, bytes)| file.prefetch(at, bytes));
        }
        let mut repaired_pages = 0;
        for frame in frames {
            let (good, bad_copy) = match copies.each_ref().map(|copy| read_frame(copy.file(), frame)) {
                [Some(_), Some(_)] => continue,
                [Some(good), None] => (good, &copies[1]),
                [None, Some(good)] => (good, &copies[0]),
                [None, None] => {
                    tracing::error!(
                        disk = disk.describe(),
                        "both copies of the index are damaged; it is rewritten from memory"
                    );
                    self.is_incomplete = true;
                    break;
                }
            };
            bad_copy.write_at(&good, page_offset(frame.number))?;
            repaired_pages += 1;
        }
        if repaired_pages == 0 {
            return Ok(());
        }
        tracing::warn!(disk = disk.describe(), repaired_pages, "one copy of the index was repaired from the other");
        copies.iter().try_for_each(Region::sync).and_then(|()| disk.sync_dir(""))
    }
}

fn decode<H: DeserializeOwned>(page: &Page) -> Option<Vec<Record<ChunkBase<H>>>> {
    let mut records = postcard::Deserializer::from_bytes(&page[HEADER_BYTES..]);
    (0..le16(page, 8)).map(|_| Record::deserialize(&mut records).ok()).collect()
}

/// Reads frames from the newest to the oldest.
struct FrameReader<F> {
    copies: [Option<F>; 2],
    /// Pages of the first copy.
    window: Vec<Page>,
    window_start: u32,
}

impl<F: DiskFile> FrameReader<F> {
    fn open(disk: &impl Disk<File = F>) -> io::Result<Self> {
        let copies = match INDEX_FILES.map(|path| unless_gone(disk.open(path, OpenMode::ReadOnly))) {
            [Err(error), Err(_)] => return Err(error),
            copies => copies.map(|copy| copy.ok().flatten()),
        };
        copies.iter().flatten().try_for_each(DiskFile::expect_random_access)?;
        Ok(Self { copies, window: Vec::new(), window_start: 0 })
    }

    fn read(&mut self, frame: FrameRef) -> Option<Page> {
        let number = frame.number.0;
        if number.checked_sub(self.window_start).is_none_or(|at| at as usize >= self.window.len()) {
            self.window_start = number.saturating_sub(WINDOW_PAGES - 1);
            self.window.resize((number - self.window_start) as usize + 1, [0; PAGE_BYTES]);
            if let Some(file) = &self.copies[0] {
                // After an error the pages do not verify, and are read one by one.
                let _ = file.read_at(self.window.as_flattened_mut(), page_offset(PageNumber(self.window_start)));
            }
        }
        let in_window = Some(self.window[(number - self.window_start) as usize]).filter(|page| verifies(frame, page));
        in_window.or_else(|| self.copies.iter().rev().flatten().find_map(|file| read_frame(file, frame)))
    }
}

/// The records of one group, the newest first.
struct Loading<H> {
    records: Vec<(ChunkId, Option<ChunkBase<H>>)>,
    /// The records that follow are those of an earlier replica.
    was_removed: bool,
}

impl<H> Default for Loading<H> {
    fn default() -> Self {
        Self { records: Vec::new(), was_removed: false }
    }
}

impl<H> Loading<H> {
    fn push(&mut self, chunk: ChunkId, base: Option<ChunkBase<H>>) {
        if self.was_removed {
            return;
        }
        // The log may have each chunk several times, and memory should follow the chunks.
        if self.records.len() == self.records.capacity() {
            self.keep_newest();
            self.records.reserve_exact(self.records.len() / 2 + 64);
        }
        self.records.push((chunk, base));
    }

    fn keep_newest(&mut self) {
        self.records.sort_by_key(|(chunk, _)| *chunk);
        self.records.dedup_by_key(|(chunk, _)| *chunk);
    }

    fn finish(mut self, pg: PgId, mut home_of: impl FnMut(PgId, ChunkId, H) -> Home) -> Chunks {
        self.keep_newest();
        self.records
            .into_iter()
            .filter_map(|(chunk, base)| Some((chunk, base?.map_home(|home| home_of(pg, chunk, home)))))
            .collect()
    }
}
