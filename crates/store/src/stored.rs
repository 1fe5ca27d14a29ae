//! A stored chunk as a job on any thread sees it, whether it has a file of its own or a slot.
//!
//! Guarantees: the pages, the slot and the file that it names are not reused while it exists. Must not know: the journal's files, the store.

use crate::chunk_entry::{Found, Home};
use crate::config::Geometry;
use crate::disk::{Disk, OpenMode, Waiting};
use crate::error::{IoContext, Result};
use crate::files::chunk_file::{ChunkCache, Trailer, chunk_path};
use crate::layout::{ChunkKey, HASHES_FILE, PAGE_BYTES, page_offset};
use crate::overlay::{ChunkOverlay, Whereabouts};
use crate::region::Region;
use crate::slots::{Blocks, PagedHashes, SlotFiles};
use serde::Serialize;
use std::sync::Arc;
use weft_types::{BlockIndex, BlockRange};

/// The store makes a new one with each commit of its index, and so knows when the jobs from before have ended.
pub(crate) struct ChunkReader<D: Disk> {
    pub files: Arc<ChunkCache<D>>,
    pub slots: Option<Arc<SlotFiles<D>>>,
}

/// A byte range of a file in a disk's directory.
#[derive(Clone, PartialEq, Eq, Serialize, Debug)]
pub struct FileRange {
    pub path: String,
    pub offset_bytes: u64,
    pub length_bytes: u64,
}

/// Where the last checkpoint has stored a chunk.
#[derive(Clone, PartialEq, Eq, Serialize, Debug)]
pub struct ChunkLocation {
    pub blocks: FileRange,
    /// Its pages of hashes, or its two trailer slots.
    pub hashes: Vec<FileRange>,
}

impl ChunkLocation {
    pub(crate) fn of(ChunkKey { pg, chunk, size }: ChunkKey, home: &Home, geometry: Option<Geometry>) -> Self {
        let range =
            |path: &str, offset_bytes, length_bytes| FileRange { path: path.to_owned(), offset_bytes, length_bytes };
        let place = geometry.zip(home.slot()).map(|(geometry, slot)| geometry.place(pg.volume, size, slot));
        let (path, offset_bytes) =
            place.map_or_else(|| (chunk_path(pg, chunk), 0), |place| (place.file.path(), place.offset_bytes));
        let hashes = match home {
            Home::File(_) => {
                [0, 1].map(|serial| range(&path, Trailer::slot_offset(size, serial), Trailer::slot_bytes(size))).into()
            }
            _ => home
                .stored_pages()
                .map(|page| range(HASHES_FILE, page_offset(page.number), PAGE_BYTES as u64))
                .collect(),
        };
        Self { blocks: range(&path, offset_bytes, size.bytes().into()), hashes }
    }
}

pub(crate) struct StoredChunk<D: Disk> {
    pub key: ChunkKey,
    pub home: Home,
    pub reader: Arc<ChunkReader<D>>,
}

pub(crate) enum Hashes {
    Trailer(Arc<Trailer>),
    Pages(PagedHashes),
    /// With the chunk's file.
    Gone,
}

impl Hashes {
    pub(crate) fn found(&self, block: u16) -> Found {
        match self {
            Self::Trailer(trailer) => trailer.found(block),
            Self::Pages(pages) => pages.found(block),
            Self::Gone => Found::Unknown,
        }
    }
}

pub(crate) struct Opened<F> {
    pub hashes: Hashes,
    /// `None`: they are lost, and no hash names any.
    pub blocks: Option<Region<F>>,
}

impl<D: Disk> StoredChunk<D> {
    /// `None` for a chunk with a trailer.
    pub(crate) fn slots(&self) -> Option<&SlotFiles<D>> {
        self.reader.slots.as_deref().filter(|_| !matches!(self.home, Home::File(_)))
    }

    pub(crate) fn whole(&self) -> BlockRange {
        BlockRange::new(BlockIndex(0), self.key.size.blocks())
    }

    /// For the blocks of `range`. `None` only when waiting is refused.
    pub(crate) fn open(&self, range: BlockRange, waiting: Waiting) -> Result<Option<Opened<D::File>>> {
        let Some(slots) = self.slots() else { return self.open_with_trailer(waiting) };
        let blocks = match slots.blocks(self.key, &self.home, waiting)? {
            Blocks::Open(blocks) => Some(blocks),
            Blocks::Lost if waiting != Waiting::Refused => None,
            Blocks::Lost | Blocks::WouldBlock => return Ok(None),
        };
        let Some(mut hashes) = slots.hashes(self.key, &self.home, range.first.0.into()..range.end(), waiting)? else {
            return Ok(None);
        };
        hashes.has_lost_blocks = blocks.is_none();
        Ok(Some(Opened { hashes: Hashes::Pages(hashes), blocks }))
    }

    fn open_with_trailer(&self, waiting: Waiting) -> Result<Option<Opened<D::File>>> {
        let (ChunkKey { pg, chunk, size }, files, known) = (self.key, &self.reader.files, self.home.mark());
        let open = match waiting {
            Waiting::Refused => files.try_open(pg, chunk, known),
            Waiting::Allowed => files.open(pg, chunk, size, known)?,
            Waiting::Once => files.open_uncached(pg, chunk, size, known)?,
            Waiting::ForScrub => files.open_for_scrub(pg, chunk, size, known)?,
        };
        let gone = (waiting != Waiting::Refused).then_some(Opened { hashes: Hashes::Gone, blocks: None });
        Ok(open
            .map(|open| Opened { hashes: Hashes::Trailer(open.trailer()), blocks: Some(open.file.clone()) })
            .or(gone))
    }

    /// May wait for the disk.
    pub(crate) fn hashes(&self, range: BlockRange, waiting: Waiting) -> Result<Hashes> {
        Ok(self.open(range, waiting)?.map_or(Hashes::Gone, |opened| opened.hashes))
    }

    /// Of the whole chunk.
    pub(crate) fn hashes_in_memory(&self) -> Option<Hashes> {
        if self.slots().is_none() {
            return self
                .reader
                .files
                .trailer_in_memory(self.key.pg, self.key.chunk, self.home.mark())
                .map(Hashes::Trailer);
        }
        let hashes = self.open(self.whole(), Waiting::Refused).ok()??.hashes;
        matches!(&hashes, Hashes::Pages(pages) if pages.is_read()).then_some(hashes)
    }

    /// Whether the index alone tells that the block is absent.
    pub(crate) fn surely_lacks(&self, block: u16) -> bool {
        self.slots().is_some_and(|slots| {
            let paging = slots.geometry.paging(self.key.size);
            self.home.page(usize::from(block) / paging.page_blocks).regions & paging.region_bit(block.into()) == 0
        })
    }

    /// As [`Self::hashes_in_memory`], but of a chunk file only while it is open.
    pub(crate) fn warm_hashes(&self) -> Option<Hashes> {
        (self.slots().is_some() || self.reader.files.has(self.key.pg, self.key.chunk))
            .then(|| self.hashes_in_memory())?
    }

    /// `None`: the blocks are lost.
    pub(crate) fn open_for_writing(&self) -> Result<Option<Region<D::File>>> {
        match self.slots() {
            Some(slots) => slots.open_by_name(self.key, &self.home, OpenMode::Existing).during("opening a chunk"),
            None => self.reader.files.open_blocks(self.key.pg, self.key.chunk).during("opening a chunk"),
        }
    }

    /// Drops the blocks from the kernel's cache, and notices a file that was deleted or truncated while it was open.
    pub(crate) fn uncache(&self) {
        match self.slots() {
            Some(slots) => slots.uncache(self.key, &self.home),
            None => self.reader.files.uncache_for_scrub(self.key.pg, self.key.chunk, self.key.size),
        }
    }

    pub(crate) fn location(&self) -> ChunkLocation {
        ChunkLocation::of(self.key, &self.home, self.slots().map(|slots| slots.geometry))
    }
}

/// What is known of each block of a range. May wait for the disk.
pub(crate) fn found_in<D: Disk>(
    stored: Option<&StoredChunk<D>>,
    overlay: Option<&ChunkOverlay>,
    range: BlockRange,
    waiting: Waiting,
) -> Result<Vec<Found>> {
    let hashes = stored.map(|stored| stored.hashes(range, waiting)).transpose()?;
    Ok(found_with(hashes.as_ref(), overlay, range))
}

pub(crate) fn found_with(hashes: Option<&Hashes>, overlay: Option<&ChunkOverlay>, range: BlockRange) -> Vec<Found> {
    let in_file = |block: u16| hashes.map_or(Found::Nothing, |hashes| hashes.found(block));
    let found = range.blocks().map(|block| match overlay.map_or(Whereabouts::File, |o| o.find(block.0)) {
        Whereabouts::Journal(found) => Found::Content(found.hash),
        Whereabouts::Absent => Found::Nothing,
        Whereabouts::Zero => Found::Zeros,
        Whereabouts::Hole => Found::Hole,
        Whereabouts::FileOrZero if matches!(in_file(block.0), Found::Nothing | Found::Hole) => Found::Zeros,
        Whereabouts::FileOrZero | Whereabouts::File => in_file(block.0),
    });
    found.collect()
}
