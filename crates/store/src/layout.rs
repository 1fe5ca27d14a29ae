//! Where the slots, hashes and pages of disk format 5 lie (`docs/internals/ON-DISK.md`). Arithmetic and names only.

use crate::chunk_entry::{PageNumber, Slot};
use crate::config::Geometry;
use crate::mutants::{Mutant, planted};
use std::ops::Range;
use weft_types::{BLOCK_SIZE, ChunkId, ChunkSize, PgId, VolumeId};

pub(crate) const DATA_DIR: &str = "data";
pub(crate) const HASHES_FILE: &str = "hashes";
pub(crate) const INDEX_FILES: [&str; 2] = ["index.a", "index.b"];
pub(crate) const PAGE_BYTES: usize = 4096;
pub(crate) const HASH_BYTES: usize = 8;

pub(crate) const fn page_offset(number: PageNumber) -> u64 {
    number.0 as u64 * PAGE_BYTES as u64
}

pub(crate) const fn bytes_of_blocks(blocks: u32) -> u64 {
    blocks as u64 * BLOCK_SIZE as u64
}

/// A chunk of a replica, with the size that its volume gives it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChunkKey {
    pub pg: PgId,
    pub chunk: ChunkId,
    pub size: ChunkSize,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct DataFileId {
    pub volume: VolumeId,
    pub number: u32,
}

impl DataFileId {
    pub(crate) fn path(self) -> String {
        let volume = if planted(Mutant::MixVolumes) { 0 } else { self.volume.0 };
        format!("{DATA_DIR}/{volume}.{}", self.number)
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (volume, number) = name.split_once('.')?;
        let (volume, number): (u32, u32) = (volume.parse().ok()?, number.parse().ok()?);
        (name == format!("{volume}.{number}")).then_some(Self { volume: VolumeId(volume), number })
    }
}

/// A slot, and where it lies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SlotPlace {
    pub slot: Slot,
    pub size: ChunkSize,
    pub file: DataFileId,
    pub offset_bytes: u64,
}

impl SlotPlace {
    pub(crate) const fn end_bytes(self) -> u64 {
        self.offset_bytes + self.size.bytes() as u64
    }
}

impl Geometry {
    pub(crate) fn slots_per_file(self, size: ChunkSize) -> u32 {
        (self.data_file_bytes / u64::from(size.bytes())).max(1) as u32
    }

    pub(crate) fn file_bytes(self, size: ChunkSize) -> u64 {
        self.data_file_bytes.max(size.bytes().into())
    }

    /// Empty for a number that no slot can have.
    pub(crate) fn slots_of(self, file: DataFileId, size: ChunkSize) -> Range<u32> {
        let first = file.number.saturating_mul(self.slots_per_file(size));
        first..first.saturating_add(self.slots_per_file(size))
    }

    pub(crate) fn place(self, volume: VolumeId, size: ChunkSize, slot: Slot) -> SlotPlace {
        let per_file = self.slots_per_file(size);
        let offset_bytes = u64::from(slot.0 % per_file) * u64::from(size.bytes());
        SlotPlace { slot, size, file: DataFileId { volume, number: slot.0 / per_file }, offset_bytes }
    }

    pub(crate) fn paging(self, size: ChunkSize) -> Paging {
        let blocks = usize::from(size.blocks());
        let page_blocks = (blocks / usize::from(self.least_pages_per_chunk)).min(PAGE_BYTES / HASH_BYTES);
        Paging { page_blocks, pages: blocks / page_blocks }
    }
}

/// How the hashes of a chunk are divided into pages.
#[derive(Clone, Copy)]
pub(crate) struct Paging {
    pub page_blocks: usize,
    pub pages: usize,
}

impl Paging {
    pub(crate) const fn pages_of(self, blocks: Range<u32>) -> Range<usize> {
        if blocks.start >= blocks.end {
            return 0..0;
        }
        blocks.start as usize / self.page_blocks..(blocks.end as usize).div_ceil(self.page_blocks)
    }

    pub(crate) const fn blocks_of(self, page: usize) -> Range<usize> {
        page * self.page_blocks..(page + 1) * self.page_blocks
    }

    /// The blocks that share a bit of [`crate::chunk_entry::PageRef::regions`].
    pub(crate) const fn region_blocks(self) -> usize {
        self.page_blocks.div_ceil(u32::BITS as usize)
    }

    pub(crate) const fn region_bit(self, block: usize) -> u32 {
        1 << (block % self.page_blocks / self.region_blocks())
    }
}
