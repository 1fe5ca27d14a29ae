//! What checkpoints and trim jobs keep between their runs: free pages, the index's frames, and the space that waits to be freed.
//!
//! Guarantees: what a commit has replaced is reused only when no reader from before that commit is left; overwrites find their pages and frames
//! without free space. Nothing of this is stored: an opening derives it from the index.

use super::index::Index;
use super::page_pool::PagePool;
use super::punch_queue::PunchQueue;
use super::reading::SlotFiles;
use crate::chunk_entry::{Home, PageNumber};
use crate::config::{Geometry, StoreConfig};
use crate::disk::{Disk, DiskFile};
use crate::layout::{DataFileId, PAGE_BYTES, SlotPlace};
use crate::mutants::{Mutant, planted};
use crate::region::Region;
use std::any::Any;
use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::Weak;
use weft_types::{ChunkId, ChunkSize, PgId};

/// A generous estimate of an index record: this, and that for each of its pages.
const RECORD_BYTES: u64 = 48;
const RECORD_BYTES_PER_PAGE: u64 = 14;

/// What entries take besides their blocks.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Footprint {
    pub pages: u64,
    pub index_bytes: u64,
}

impl Footprint {
    pub(super) fn new(geometry: Geometry, size: ChunkSize, pages: usize) -> Self {
        Self {
            pages: pages as u64,
            index_bytes: RECORD_BYTES + RECORD_BYTES_PER_PAGE * geometry.paging(size).pages as u64,
        }
    }

    pub(super) fn of(geometry: Geometry, size: ChunkSize, home: Option<&Home>) -> Self {
        home.map_or_else(Self::default, |home| Self::new(geometry, size, home.stored_pages().count()))
    }

    pub(super) const fn replace(self, old: Self, new: Self) -> Self {
        Self {
            pages: self.pages + new.pages - old.pages,
            index_bytes: self.index_bytes + new.index_bytes - old.index_bytes,
        }
    }
}

/// What the durable index no longer reaches.
#[derive(Default)]
pub(crate) struct Retired {
    pub(super) pages: Vec<PageNumber>,
    pub slots: Vec<SlotPlace>,
}

/// The search for space that an earlier process did not free.
#[derive(Default)]
pub(super) struct Sweep {
    /// Data files that take more space than their chunks.
    pub files: BTreeSet<DataFileId>,
    /// Slots of those files that have yet to be punched if they are free.
    pub slots: Vec<(DataFileId, ChunkSize, Range<u32>)>,
    pub last_chunk: Option<(PgId, ChunkId)>,
    /// Data files that take less space than their chunks.
    pub hollow_files: BTreeSet<DataFileId>,
    pub last_hollow_chunk: Option<(PgId, ChunkId)>,
}

pub(crate) struct Allocation {
    pub(super) pool: PagePool,
    pub index: Index,
    pub(super) footprint: Footprint,
    spare_pages: u64,
    /// Oldest first, each with what the readers from before its commit hold.
    retired: VecDeque<(Weak<dyn Any + Send + Sync>, Retired)>,
    pub(super) punches: PunchQueue,
    /// Whole extents of pages, or whole data files, may have become unused.
    pub(super) may_have_surplus: bool,
    pub(super) sweep: Sweep,
}

impl Allocation {
    pub(super) fn new(pool: PagePool, index: Index, geometry: Geometry, config: &StoreConfig) -> Self {
        Self {
            pool,
            index,
            footprint: Footprint::default(),
            spare_pages: spare_pages(geometry, config),
            retired: VecDeque::new(),
            punches: PunchQueue::default(),
            may_have_surplus: true,
            sweep: Sweep::default(),
        }
    }

    /// Takes note of an entry that the index has. False when another one names one of its pages too.
    pub(super) fn add_entry(&mut self, geometry: Geometry, size: ChunkSize, home: &Home) -> bool {
        self.footprint = self.footprint.replace(Footprint::default(), Footprint::of(geometry, size, Some(home)));
        home.stored_pages().all(|page| self.pool.mark_used(page.number))
    }

    pub(super) fn pages_for(&self, footprint: Footprint) -> u64 {
        footprint.pages + if planted(Mutant::NoSparePages) { 0 } else { footprint.pages / 8 + self.spare_pages }
    }

    /// Takes the space for these entries, and for any overwrites of their blocks.
    pub(super) fn reserve<F: DiskFile>(
        &mut self,
        hashes: &[Region<F>],
        index: &[Region<F>],
        footprint: Footprint,
    ) -> io::Result<()> {
        self.pool.allocate(hashes, self.pages_for(footprint))?;
        self.index.pool.allocate(index, self.index.pages_for(footprint.index_bytes))
    }

    /// `readers` is alive while a job may use entries from before the commit.
    pub(crate) fn retire(&mut self, readers: Weak<dyn Any + Send + Sync>, retired: Retired) {
        self.retired.push_back((readers, retired));
    }

    pub(super) fn can_release(&self) -> bool {
        self.retired
            .front()
            .is_some_and(|(readers, _)| readers.strong_count() == 0 || planted(Mutant::ReuseUnderReader))
    }

    /// Frees the retired pages that no reader knows, and queues such slots.
    pub(super) fn release<D: Disk>(&mut self, files: &SlotFiles<D>) {
        while self.can_release()
            && let Some((_, retired)) = self.retired.pop_front()
        {
            self.free(files, retired);
        }
    }

    pub(super) fn free<D: Disk>(&mut self, files: &SlotFiles<D>, unused: Retired) {
        for page in unused.pages {
            files.pages.forget(page);
            self.pool.give_back(page);
        }
        unused.slots.into_iter().for_each(|place| self.punches.add_slot(place));
        self.may_have_surplus = true;
    }

    pub(crate) fn has_unpunched_slots(&self) -> bool {
        self.punches.slots() > 0 || self.retired.iter().any(|(_, retired)| !retired.slots.is_empty())
    }

    pub(crate) const fn needs_commit(&self) -> bool {
        self.index.is_incomplete
    }
}

/// It follows the ballast, which is smaller on a small disk: 32 MiB by default.
fn spare_pages(geometry: Geometry, config: &StoreConfig) -> u64 {
    (config.ballast_bytes / 8 / PAGE_BYTES as u64).max(geometry.extent_pages.into())
}

/// The free space that hashes and index take at most on a disk with so many chunks of each size.
pub(crate) fn bytes_besides_blocks(config: &StoreConfig, chunks: impl Iterator<Item = (ChunkSize, usize)>) -> u64 {
    let (geometry, mut pages, mut index_bytes) = (config.geometry, 0, 0);
    for (size, count) in chunks {
        let one = Footprint::new(geometry, size, geometry.paging(size).pages);
        (pages, index_bytes) = (pages + one.pages * count as u64, index_bytes + one.index_bytes * count as u64);
    }
    let index_pages = Index::empty(geometry).pages_for(index_bytes);
    let files = [pages + pages / 8 + spare_pages(geometry, config), index_pages, index_pages];
    files.into_iter().map(|pages| pages.next_multiple_of(geometry.extent_pages.into()) * PAGE_BYTES as u64).sum()
}
