//! A stored chunk as a job on any thread sees it.
//!
//! Guarantees: the pages and the slot that it names are not reused while it exists. Must not know: the journal's files, the store.

use crate::chunk_entry::{Found, Home};
use crate::config::Geometry;
use crate::disk::{Disk, OpenMode, Waiting};
use crate::error::{IoContext, Result};
use crate::layout::{ChunkKey, HASHES_FILE, PAGE_BYTES, page_offset};
use crate::overlay::{ChunkOverlay, Whereabouts};
use crate::region::Region;
use crate::slots::{Blocks, PagedHashes, SlotFiles};
use serde::Serialize;
use std::sync::Arc;
use weft_types::{BlockIndex, BlockRange};

/// The store makes a new one with each commit of its index, and so knows when the jobs from before have ended.
pub(crate) struct ChunkReader<D: Disk> {
    pub files: Arc<SlotFiles<D>>,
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
    /// Its pages of hashes.
    pub hashes: Vec<FileRange>,
}

impl ChunkLocation {
    pub(crate) fn of(ChunkKey { pg, size, .. }: ChunkKey, home: &Home, geometry: Geometry) -> Self {
        let place = geometry.place(pg.volume, size, home.slot);
        Self {
            blocks: FileRange {
                path: place.file.path(),
                offset_bytes: place.offset_bytes,
                length_bytes: size.bytes().into(),
            },
            hashes: Self::pages_of(home),
        }
    }

    pub(crate) fn pages_of(home: &Home) -> Vec<FileRange> {
        let at =
            |offset_bytes| FileRange { path: HASHES_FILE.to_owned(), offset_bytes, length_bytes: PAGE_BYTES as u64 };
        home.stored_pages().map(|page| at(page_offset(page.number))).collect()
    }
}

pub(crate) struct StoredChunk<D: Disk> {
    pub key: ChunkKey,
    pub home: Home,
    pub reader: Arc<ChunkReader<D>>,
}

pub(crate) enum Hashes {
    Pages(PagedHashes),
    Unreadable,
}

impl Hashes {
    pub(crate) fn found(&self, block: u16) -> Found {
        match self {
            Self::Pages(pages) => pages.found(block),
            Self::Unreadable => Found::Unknown,
        }
    }
}

pub(crate) struct Opened<F> {
    pub hashes: Hashes,
    /// `None`: they are lost, and no hash names any.
    pub blocks: Option<Region<F>>,
}

impl<D: Disk> StoredChunk<D> {
    pub(crate) fn slots(&self) -> &SlotFiles<D> {
        &self.reader.files
    }

    pub(crate) fn whole(&self) -> BlockRange {
        BlockRange::new(BlockIndex(0), self.key.size.blocks())
    }

    /// For the blocks of `range`. `None` only when waiting is refused.
    pub(crate) fn open(&self, range: BlockRange, waiting: Waiting) -> Result<Option<Opened<D::File>>> {
        let slots = self.slots();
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

    /// May wait for the disk.
    pub(crate) fn hashes(&self, range: BlockRange, waiting: Waiting) -> Result<Hashes> {
        Ok(self.open(range, waiting)?.map_or(Hashes::Unreadable, |opened| opened.hashes))
    }

    /// Of the whole chunk.
    pub(crate) fn hashes_in_memory(&self) -> Option<Hashes> {
        let hashes = self.open(self.whole(), Waiting::Refused).ok()??.hashes;
        matches!(&hashes, Hashes::Pages(pages) if pages.is_read()).then_some(hashes)
    }

    /// Whether the index alone tells that the block is absent.
    pub(crate) fn surely_lacks(&self, block: u16) -> bool {
        let paging = self.slots().geometry.paging(self.key.size);
        self.home.page(usize::from(block) / paging.page_blocks).regions & paging.region_bit(block.into()) == 0
    }

    /// `None`: the blocks are lost.
    pub(crate) fn open_for_writing(&self) -> Result<Option<Region<D::File>>> {
        self.slots().open_by_name(self.key, &self.home, OpenMode::Existing).during("opening a chunk")
    }

    /// Drops the blocks from the kernel's cache, and notices a file that was deleted or truncated while it was open.
    pub(crate) fn uncache(&self) {
        self.slots().uncache(self.key, &self.home);
    }

    pub(crate) fn location(&self) -> ChunkLocation {
        ChunkLocation::of(self.key, &self.home, self.slots().geometry)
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
