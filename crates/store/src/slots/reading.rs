//! Finding the hashes and the blocks of a chunk, on any thread.
//!
//! Guarantees: a block whose page or file is lost is unknown, never absent, and the loss is noted. Must not know: the journal.

use super::data_files::{Blocks, DataFiles};
use super::hash_pages::{HashPages, Lookup, state_in};
use super::seek_window::SeekWindow;
use crate::chunk_entry::{Catalog, Found, Home, PageRef, chunks_after};
use crate::config::{Geometry, StoreConfig};
use crate::damage::Damage;
use crate::disk::{Disk, OpenMode, Waiting};
use crate::error::{IoContext, Result};
use crate::layout::{ChunkKey, HASHES_FILE, Paging, SlotPlace};
use crate::mutants::{Mutant, planted};
use crate::region::Region;
use crate::shared_syncs::SharedDisk;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use weft_types::BlockState;

/// A read of more blocks may be part of a stream.
const MOST_SMALL_READ_BLOCKS: usize = 16;

pub(crate) struct SlotFiles<D: Disk> {
    pub disk: SharedDisk<D>,
    pub geometry: Geometry,
    pub data: DataFiles<D>,
    pub pages: HashPages<D::File>,
    pub damage: Arc<Damage>,
    epoch: AtomicU64,
    seek_window: Mutex<SeekWindow>,
}

/// The hashes of a range of blocks.
pub(crate) struct PagedHashes {
    paging: Paging,
    first_page: usize,
    /// Without the regions that lie outside the range.
    pages: Vec<(PageRef, Lookup)>,
    pub has_lost_blocks: bool,
}

impl PagedHashes {
    /// The page that has to tell of this block. `None`: the index says that the block is absent.
    fn page_of(&self, block: u16) -> Option<&(PageRef, Lookup)> {
        let page = self.pages.get(usize::from(block) / self.paging.page_blocks - self.first_page)?;
        (page.0.regions & self.paging.region_bit(block.into()) != 0).then_some(page)
    }

    pub(crate) fn found(&self, block: u16) -> Found {
        match self.page_of(block) {
            None => Found::Nothing,
            Some((_, Lookup::Bad | Lookup::Unread)) => Found::Unknown,
            Some((_, Lookup::Good(page))) => match state_in(&page[..], usize::from(block) % self.paging.page_blocks) {
                BlockState::Data(_) if self.has_lost_blocks => Found::Unknown,
                state => state.into(),
            },
        }
    }

    /// The page that has yet to be read for this block, and which of its hashes is the block's.
    pub(crate) fn unread_page(&self, block: u16) -> Option<(PageRef, usize)> {
        let (page, _) = self.page_of(block).filter(|(_, found)| matches!(found, Lookup::Unread))?;
        Some((*page, usize::from(block) % self.paging.page_blocks))
    }

    fn unread(&self) -> impl Iterator<Item = PageRef> {
        self.pages
            .iter()
            .filter(|(page, found)| page.is_stored() && matches!(found, Lookup::Unread))
            .map(|(page, _)| *page)
    }

    pub(crate) fn is_read(&self) -> bool {
        self.unread().next().is_none()
    }
}

impl<D: Disk> SlotFiles<D> {
    pub(crate) fn seek_window(&self) -> MutexGuard<'_, SeekWindow> {
        self.seek_window.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn open(
        disk: SharedDisk<D>,
        mode: OpenMode,
        geometry: Geometry,
        config: &StoreConfig,
        damage: Arc<Damage>,
    ) -> Result<Self> {
        let pages = HashPages::open(&disk, mode, config).during(HASHES_FILE)?;
        Ok(Self {
            data: DataFiles::new(disk.clone(), geometry, config),
            disk,
            geometry,
            pages,
            damage,
            epoch: AtomicU64::new(0),
            seek_window: Mutex::new(SeekWindow::new(config.device_speed)),
        })
    }

    /// Stored chunks do not change between two equal answers, except in blocks that the overlay hides.
    pub(crate) fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::SeqCst)
    }

    /// When a checkpoint begins or ends, and when a replica is removed.
    pub(crate) fn bump_epoch(&self) {
        self.epoch.fetch_add(1, Ordering::SeqCst);
    }

    pub(crate) fn place_of(&self, key: ChunkKey, home: &Home) -> SlotPlace {
        self.geometry.place(key.pg.volume, key.size, home.slot)
    }

    /// Where waiting is refused, a small range may have unread pages. A large one is then `None`, so that a thread reads ahead for it.
    pub(crate) fn hashes(
        &self,
        key: ChunkKey,
        home: &Home,
        blocks: Range<u32>,
        waiting: Waiting,
    ) -> Result<Option<PagedHashes>> {
        let paging = self.geometry.paging(key.size);
        let look_up = |index: usize| {
            let own = paging.blocks_of(index);
            let first = paging.region_bit(own.start.max(blocks.start as usize));
            let last = paging.region_bit(own.end.min(blocks.end as usize) - 1);
            let page = home.page(index);
            let page = PageRef { regions: page.regions & (last | (last - first)), ..page };
            (page, if page.is_stored() { self.pages.in_memory(page) } else { Lookup::Unread })
        };
        let indexes = paging.pages_of(blocks.clone());
        let mut hashes = PagedHashes {
            paging,
            first_page: indexes.start,
            pages: indexes.map(look_up).collect(),
            has_lost_blocks: false,
        };
        if let Some(page) = hashes.unread().next().filter(|_| blocks.len() > MOST_SMALL_READ_BLOCKS) {
            match waiting {
                Waiting::Refused => return Ok(None),
                Waiting::Allowed => self.pages.read_ahead_if_sequential(page),
                Waiting::Once => {}
            }
            // A stream needs the chunk's later pages next, and would seek away from its blocks for each.
            self.pages.prefetch(home.pages().iter().copied().skip(hashes.first_page));
        }
        for (page, found) in hashes.pages.iter_mut().filter(|(page, _)| page.is_stored()) {
            if matches!(found, Lookup::Unread) && waiting != Waiting::Refused {
                *found = self.pages.get(*page, waiting).during(HASHES_FILE)?;
            }
            if matches!(found, Lookup::Bad) {
                self.damage.note_lost(key.pg, key.chunk);
            }
        }
        Ok(Some(hashes))
    }

    pub(crate) fn blocks(&self, key: ChunkKey, home: &Home, waiting: Waiting) -> Result<Blocks<D::File>> {
        let place = self.place_of(key, home);
        let blocks = self.data.for_reading(place, waiting).during_with(|| place.file.path())?;
        if matches!(blocks, Blocks::Lost) {
            self.damage.note_lost(key.pg, key.chunk);
        }
        Ok(blocks)
    }

    /// The chunk's blocks through a new descriptor. `None`: they are lost.
    pub(crate) fn open_by_name(
        &self,
        key: ChunkKey,
        home: &Home,
        mode: OpenMode,
    ) -> io::Result<Option<Region<D::File>>> {
        let place = self.place_of(key, home);
        let file = self.data.open(place.file, place.size, mode)?.filter(|_| !self.data.is_lost(place));
        Ok(file.map(|file| file.at(place.offset_bytes, key.size.bytes().into())))
    }

    /// Drops a chunk's blocks from the kernel's cache, unless direct reads bypass that anyway. The open descriptor would hide that its file was deleted or truncated.
    pub(crate) fn uncache(&self, key: ChunkKey, home: &Home) {
        if !planted(Mutant::ScrubTrustsOpenFile)
            && let Ok(Some(blocks)) = self.open_by_name(key, home, OpenMode::ReadOnly)
            && blocks.direct_descriptor().is_none()
        {
            blocks.drop_cached_pages();
        }
    }

    pub(crate) fn scrub_pages(&self, home: &Home) -> Result<()> {
        self.pages.scrub(home.pages()).during(HASHES_FILE)
    }

    /// After a data file was found missing or short: notes all chunks that had their blocks there.
    pub(super) fn note_lost_slots(&self, catalog: &Catalog) {
        if !self.data.take_new_loss() {
            return;
        }
        for (pg, size, chunk, base) in chunks_after(catalog, None).filter(|(.., base)| base.present > 0) {
            if self.data.is_lost(self.place_of(ChunkKey { pg, chunk, size }, &base.home)) {
                self.damage.note_lost(pg, chunk);
            }
        }
    }
}
