//! The file of hashes: the layout of a page, reading and verifying it, and a bounded cache.
//!
//! Guarantees: a page is given out only if it has the CRC that the index names. Must not know: chunks, and which pages are free.

use super::lock;
use super::page_pool::runs_of;
use crate::chunk_entry::{PageNumber, PageRef};
use crate::config::StoreConfig;
use crate::disk::{Disk, DiskFile, OpenMode, Waiting};
use crate::error::is_device_failure;
use crate::layout::{HASH_BYTES, HASHES_FILE, PAGE_BYTES, Paging, page_offset};
use crate::mutants::{Mutant, planted};
use crate::record::le64;
use crate::region::Region;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};
use weft_types::{BlockHash, BlockState};

pub(crate) type Page = [u8; PAGE_BYTES];

/// A sequential reader gets so many pages with one seek.
const READ_AHEAD_PAGES: u32 = 256;
const STREAMS: usize = 8;

pub(crate) fn state_in(page: &[u8], index: usize) -> BlockState {
    BlockState::decode(Some(BlockHash(le64(page, index * HASH_BYTES))).filter(|hash| hash.0 != 0))
}

/// The page of these hashes, and a reference that lacks only its number.
pub(super) fn encode(hashes: &[BlockState], paging: Paging) -> (PageRef, Arc<Page>) {
    let mut page = [0; PAGE_BYTES];
    for (bytes, hash) in page.as_chunks_mut::<HASH_BYTES>().0.iter_mut().zip(hashes) {
        // A block whose hash happens to be zero must not become absent.
        let state = if *hash == BlockState::Data(BlockHash(0)) { BlockState::Unknown } else { *hash };
        *bytes = state.encode().map_or(0, |encoded| encoded.0).to_le_bytes();
    }
    let occupied =
        hashes.chunks(paging.region_blocks()).map(|region| region.iter().any(|state| *state != BlockState::Absent));
    let regions = occupied.rev().fold(0, |regions, is_occupied| regions << 1 | u32::from(is_occupied));
    (PageRef { number: PageNumber::default(), crc: crc32c::crc32c(&page), regions }, Arc::new(page))
}

/// What is known of a page.
pub(super) enum Lookup {
    Good(Arc<Page>),
    Bad,
    Unread,
}

pub(crate) struct HashPages<F> {
    pub file: Region<F>,
    disk_name: String,
    cache: Mutex<Cache>,
}

/// Evicts by the clock algorithm.
#[derive(Default)]
struct Cache {
    /// With whether the page was used since the hand passed it.
    pages: BTreeMap<PageNumber, (Arc<Page>, bool)>,
    hand: PageNumber,
    most_pages: usize,
    /// Remembered because a device takes seconds for each attempt on a bad sector.
    bad: BTreeSet<PageNumber>,
    /// The most recent first.
    streams: [Stream; STREAMS],
}

#[derive(Clone, Copy, Default)]
struct Stream {
    last: u32,
    steps: u32,
    read_to: u32,
}

impl Cache {
    fn keep(&mut self, number: PageNumber, page: Arc<Page>) {
        while self.pages.len() >= self.most_pages {
            let Some((&at, (_, was_used))) = self.pages.range_mut(self.hand..).next() else {
                self.hand = PageNumber::default();
                continue;
            };
            self.hand = PageNumber(at.0.wrapping_add(1));
            if !std::mem::take(was_used) {
                self.pages.remove(&at);
            }
        }
        self.pages.insert(number, (page, true));
    }

    /// Whether this miss is at least the third in a row of nearby pages, and lies behind what was read ahead.
    fn wants_read_ahead(&mut self, PageNumber(number): PageNumber) -> bool {
        let found = self.streams.iter().position(|stream| stream.last.abs_diff(number) <= READ_AHEAD_PAGES);
        self.streams[..=found.unwrap_or(STREAMS - 1)].rotate_right(1);
        let stream = &mut self.streams[0];
        let before = found.map_or_else(Stream::default, |_| *stream);
        *stream = Stream { last: number, steps: before.steps.saturating_add(1), ..before };
        let is_wanted = stream.steps >= 3 && number >= stream.read_to;
        if is_wanted {
            stream.read_to = number.saturating_add(READ_AHEAD_PAGES);
        }
        is_wanted
    }
}

impl<F: DiskFile> HashPages<F> {
    pub(super) fn open(disk: &impl Disk<File = F>, mode: OpenMode, config: &StoreConfig) -> io::Result<Self> {
        let file = disk.open(HASHES_FILE, mode)?;
        file.expect_random_access()?;
        let most_pages = (2 * config.open_chunks + config.hash_cache_bytes / PAGE_BYTES).max(1);
        Ok(Self {
            file: Region::whole(file),
            disk_name: disk.describe(),
            cache: Mutex::new(Cache { most_pages, ..Cache::default() }),
        })
    }

    /// `Unread` only when waiting is refused.
    pub(super) fn get(&self, page: PageRef, waiting: Waiting) -> io::Result<Lookup> {
        match self.in_memory(page) {
            Lookup::Unread if waiting != Waiting::Refused => {}
            known => return Ok(known),
        }
        let Some(read) = self.read(page)? else {
            lock(&self.cache).bad.insert(page.number);
            return Ok(Lookup::Bad);
        };
        if waiting == Waiting::Allowed {
            lock(&self.cache).keep(page.number, Arc::clone(&read));
        }
        Ok(Lookup::Good(read))
    }

    pub(super) fn in_memory(&self, page: PageRef) -> Lookup {
        let cache = &mut *lock(&self.cache);
        match cache.pages.get_mut(&page.number) {
            Some((cached, was_used)) => {
                *was_used = true;
                Lookup::Good(Arc::clone(cached))
            }
            None if cache.bad.contains(&page.number) => Lookup::Bad,
            None => Lookup::Unread,
        }
    }

    /// `None`: the page is unreadable, or is another one.
    fn read(&self, page: PageRef) -> io::Result<Option<Arc<Page>>> {
        let mut bytes = [0; PAGE_BYTES];
        match self.file.read_at(&mut bytes, page_offset(page.number)) {
            Ok(_) if verifies(page, &bytes) => return Ok(Some(Arc::new(bytes))),
            Ok(_) => tracing::error!(
                disk = self.disk_name,
                page = page.number.0,
                "a page of hashes does not match the index"
            ),
            Err(error) if is_device_failure(&error) => {
                tracing::error!(%error, disk = self.disk_name, page = page.number.0, "a page of hashes is unreadable")
            }
            Err(error) => return Err(error),
        }
        Ok(None)
    }

    /// Caches a page that the caller has read, if it verifies.
    pub(crate) fn accept(&self, page: PageRef, bytes: &Page) -> bool {
        verifies(page, bytes).then(|| lock(&self.cache).keep(page.number, Arc::new(*bytes))).is_some()
    }

    /// Starts to read those that memory does not have.
    pub(super) fn prefetch(&self, pages: impl Iterator<Item = PageRef>) {
        let unread = pages.filter(|page| page.is_stored() && matches!(self.in_memory(*page), Lookup::Unread));
        for (offset, length) in runs_of(unread.map(|page| page.number).collect()) {
            self.file.file().prefetch(offset, length);
        }
    }

    /// Before a large read misses this page. The pages of a file that was written in sequence lie close together.
    pub(super) fn read_ahead_if_sequential(&self, page: PageRef) {
        if lock(&self.cache).wants_read_ahead(page.number) {
            // The kernel cuts a longer hint down to the device's read-ahead, which is 128 KiB by default.
            const STEP_PAGES: usize = 32;
            for ahead in (0..READ_AHEAD_PAGES as usize).step_by(STEP_PAGES) {
                self.file
                    .file()
                    .prefetch(page_offset(page.number) + (ahead * PAGE_BYTES) as u64, (STEP_PAGES * PAGE_BYTES) as u64);
            }
        }
    }

    /// Reads pages from the device. A bad one is rewritten if memory still has it, and otherwise counts as bad from now on.
    pub(super) fn scrub(&self, pages: &[PageRef]) -> io::Result<()> {
        let stored =
            || pages.iter().copied().filter(|page| page.is_stored() && !planted(Mutant::ScrubTrustsCachedPage));
        for (offset, length) in runs_of(stored().map(|page| page.number).collect()) {
            self.file.file().drop_cached_range(offset, length);
            self.file.file().prefetch(offset, length);
        }
        for page in stored() {
            match (self.read(page)?, self.in_memory(page)) {
                (Some(_), _) => drop(lock(&self.cache).bad.remove(&page.number)),
                (None, Lookup::Good(good)) => self.file.write_at(&good[..], page_offset(page.number))?,
                (None, _) => drop(lock(&self.cache).bad.insert(page.number)),
            }
        }
        Ok(())
    }

    /// A checkpoint has written the successor of a page. It is cached if that one is.
    pub(super) fn succeed(&self, old: PageRef, new: PageNumber, page: &Arc<Page>) {
        let mut cache = lock(&self.cache);
        if old.is_stored() && cache.pages.contains_key(&old.number) {
            cache.keep(new, Arc::clone(page));
        }
    }

    /// Before its number is used again. No reader knows it any more.
    pub(super) fn forget(&self, number: PageNumber) {
        let mut cache = lock(&self.cache);
        cache.pages.remove(&number);
        cache.bad.remove(&number);
    }
}

fn verifies(page: PageRef, bytes: &Page) -> bool {
    crc32c::crc32c(bytes) == page.crc || planted(Mutant::TrustPage)
}
