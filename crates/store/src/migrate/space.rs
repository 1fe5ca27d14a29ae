//! The free space that a migration needs.
//!
//! Each moved chunk frees its trailers, which take more than its hashes and its entry. So the need hardly grows with the disk. Guarantees: a refusal
//! changes nothing, and says how much is lacking.

use super::Migration;
use super::chunk_file::Trailer;
use crate::disk::{Disk, DiskFile, OpenMode, unless_gone};
use crate::error::{IoContext, Result, StoreError};
use crate::layout::PAGE_BYTES;
use crate::mutants::{Mutant, planted};
use crate::slots::bytes_besides_blocks;
use crate::superblock::{self, BALLAST_FILE, kept_for_opening};
use std::collections::BTreeMap;
use weft_types::ChunkSize;

/// A generous estimate of an entry of the first index, in both copies.
const FIRST_INDEX_BYTES_PER_CHUNK: u64 = 128;
/// The hashes and both copies of the index may each grow by an extent at any chunk. One more is for the small files.
const SPARE_EXTENTS: u64 = 4;
/// The inodes for the hashes, the index, the first data files and the small files.
const INODES: u64 = 16;

#[derive(Clone, Copy)]
pub(super) struct Need {
    bytes: u64,
}

impl<D: Disk> Migration<'_, D> {
    pub(super) fn need_to_move(&self, size: ChunkSize) -> Need {
        let extent_bytes = u64::from(self.config.geometry.extent_pages) * PAGE_BYTES as u64;
        Need { bytes: u64::from(size.bytes()) + SPARE_EXTENTS * extent_bytes }
    }

    /// `chunks` has the size of each chunk file.
    pub(super) fn need_to_begin(&self, chunks: impl Iterator<Item = ChunkSize>, incoming_bytes: u64) -> Need {
        let mut counts = BTreeMap::<u32, (ChunkSize, usize)>::new();
        chunks.for_each(|size| counts.entry(size.bytes()).or_insert((size, 0)).1 += 1);
        let sum =
            |of: fn(ChunkSize) -> u64| counts.values().map(|(size, count)| of(*size) * *count as u64).sum::<u64>();
        let at_the_end = bytes_besides_blocks(self.config, counts.values().copied());
        let at_the_start = bytes_besides_blocks(self.config, std::iter::empty());
        let at_most = at_the_start.max(at_the_end.saturating_sub(sum(|size| 2 * Trailer::bytes(size))));
        let largest = counts.values().next_back().map_or(ChunkSize::DEFAULT, |(size, _)| *size);
        // The list of patches to the journal has each block's hash twice.
        let incoming_bytes = incoming_bytes + incoming_bytes / 128;
        Need {
            bytes: at_most + sum(|_| FIRST_INDEX_BYTES_PER_CHUNK) + incoming_bytes + self.need_to_move(largest).bytes,
        }
    }

    pub(super) fn free_bytes(&self) -> Result<u64> {
        Ok(self.disk.usage().during("asking for free space")?.free_bytes)
    }

    /// Releases a part of the ballast if the need can only be met with it.
    pub(super) fn provide(&self, need: Need) -> Result<()> {
        let ballast = unless_gone(self.disk.open(BALLAST_FILE, OpenMode::ReadOnly)).during(BALLAST_FILE)?;
        let ballast_bytes = ballast.map_or(Ok(None), |file| file.allocated_bytes()).during(BALLAST_FILE)?;
        let spare_bytes = ballast_bytes.unwrap_or(0).saturating_sub(kept_for_opening(self.config.ballast_bytes));
        let with_ballast = Need { bytes: need.bytes.saturating_sub(spare_bytes) };
        if let Some(lacking) = self.lacking(with_ballast).filter(|_| !planted(Mutant::MigrateWithoutSpace)) {
            return Err(StoreError::TooFullToMigrate { disk: self.disk.describe(), lacking });
        }
        if self.free_bytes()? < need.bytes { self.release_ballast() } else { Ok(()) }
    }

    /// Its sync also returns the space of the files that were just deleted.
    pub(super) fn release_ballast(&self) -> Result<()> {
        superblock::release_ballast(self.disk, kept_for_opening(self.config.ballast_bytes))
    }

    /// The error for a write that found no space. A quota may refuse a write although the file system has enough.
    pub(super) fn too_full(&self, need: Need) -> StoreError {
        let lacking = self.lacking(need).unwrap_or_else(|| describe(need.bytes));
        StoreError::TooFullToMigrate { disk: self.disk.describe(), lacking }
    }

    fn lacking(&self, need: Need) -> Option<String> {
        let usage = self.disk.usage().ok()?;
        match (need.bytes.saturating_sub(usage.free_bytes), usage.inodes.map_or(0, |it| INODES.saturating_sub(it.free)))
        {
            (0, 0) => None,
            (0, inodes) => Some(format!("{inodes} free inodes")),
            (bytes, _) => Some(describe(bytes)),
        }
    }
}

fn describe(bytes: u64) -> String {
    format!("{} MiB of free space", bytes.div_ceil(1 << 20))
}
