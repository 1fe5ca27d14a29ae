//! Settings of one disk.

use serde::{Deserialize, Serialize};

/// At scattered writes. Tests that must be repeatable fix it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DeviceSpeed {
    Measured,
    Fast,
    Slow,
}

/// The sizes of disk format 5. A disk keeps those that it got that format with.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Geometry {
    /// A power of two. A file has at least one slot.
    pub data_file_bytes: u64,
    /// 1, 2, 4, 8 or 16. Tests give their small chunks several pages with it.
    pub least_pages_per_chunk: u16,
    /// The hashes and the index take and return space in steps of so many pages.
    pub extent_pages: u32,
}

impl Geometry {
    /// Less than any chunk.
    const FILE_PER_SLOT_BYTES: u64 = 4096;

    /// The geometry for a file system that cannot punch holes. Truncating a data file then returns the space of its one slot.
    #[must_use]
    pub(crate) const fn with_file_per_slot(self) -> Self {
        Self { data_file_bytes: Self::FILE_PER_SLOT_BYTES, ..self }
    }

    pub(crate) const fn has_file_per_slot(self) -> bool {
        self.data_file_bytes == Self::FILE_PER_SLOT_BYTES
    }

    pub(crate) const fn is_possible(self) -> bool {
        self.data_file_bytes.is_power_of_two()
            && self.data_file_bytes <= 1 << 40
            && matches!(self.least_pages_per_chunk, 1 | 2 | 4 | 8 | 16)
            && matches!(self.extent_pages, 1..=65_536)
    }
}

/// Sizes and bounds. Production uses the defaults; tests use small ones.
#[derive(Clone, Debug)]
pub struct StoreConfig {
    /// Bytes of one journal segment. Has to hold the longest entry ([`crate::MAX_ENTRY_BYTES`]) in production.
    pub segment_bytes: u32,
    /// Segments of the journal's ring. Fixed when the disk is formatted, as `segment_bytes` is.
    pub segments: u32,
    /// Share of the ring, in segments, that keeps applied entries for levelling.
    pub retained_segments: u32,
    /// Preallocated bytes that are given up when the disk is full, so that recovery and deletion work.
    pub ballast_bytes: u64,
    /// Free bytes below which nothing more is admitted.
    pub reserve_bytes: u64,
    /// Twice as many pages of hashes are cached, and half as many data files are open, each with up to two descriptors.
    pub open_chunks: usize,
    /// Memory for more pages of hashes.
    pub hash_cache_bytes: usize,
    /// Entries the journal may index before the checkpoint is due whatever their size (80 bytes of memory each).
    pub max_entries: usize,
    /// With an external journal, one checkpoint applies about so many entries: 14 s of random writes on a disk of 150 IOPS.
    pub entries_per_slow_checkpoint: usize,
    pub device_speed: DeviceSpeed,
    /// An opening verifies all pages of hashes of a disk with at most so many chunks.
    pub checked_chunks: usize,
    /// So much of what is staged may wait for the end of the turn.
    pub staged_bytes: usize,
    /// So much may wait for another thread to write it (design 6.2). Zero: the owner's thread makes all writes.
    pub backlog_bytes: usize,
    /// A write of so many blocks is worth that other thread.
    pub deferred_blocks: u16,
    /// Questions about present blocks leave hashes that are not in memory to another thread.
    pub reads_hashes_elsewhere: bool,
    /// So do all other questions, and the owner waits for no checkpoint (design 6.6).
    pub owner_never_waits: bool,
    /// A truncation or deletion changes the entry of each chunk only if the replica has at most so many of the object (design 6.5).
    pub cuts_above_chunks: usize,
    /// One checkpoint removes at most so many dead chunks.
    pub dead_chunks_per_checkpoint: usize,
    /// The journal fills each page of this size that it begins, so that the kernel need not read the page first.
    pub page_bytes: u32,
    /// Writes of so many blocks may go past the journal (design 6.1).
    pub direct_blocks: u16,
    /// A sync of incoming slots pays when it covers so much.
    pub direct_sync_bytes: u64,
    /// A sync asks for free space again when more than this was appended since the last time. Until then those bytes count as taken.
    pub unmeasured_bytes: u64,
    /// One job of the sweep for excess space queues so many chunks. Zero: there is no sweep.
    pub swept_chunks: usize,
    /// Whether a build with debug assertions checks the invariants of each replica.
    pub checks_invariants: bool,
    /// The geometry that a disk gets when it is formatted or migrated.
    pub geometry: Geometry,
    /// The state file has about so many removals at most. The older ones are in an archive (design 6.9).
    pub recent_removals: usize,
}

impl Default for StoreConfig {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            segments: 8,
            retained_segments: 2,
            ballast_bytes: 256 << 20,
            reserve_bytes: 512 << 20,
            open_chunks: 1024,
            hash_cache_bytes: 0,
            max_entries: 262_144,
            entries_per_slow_checkpoint: 1024,
            device_speed: DeviceSpeed::Measured,
            checked_chunks: 4096,
            staged_bytes: 256 << 10,
            backlog_bytes: 16 << 20,
            deferred_blocks: 16,
            reads_hashes_elsewhere: true,
            owner_never_waits: true,
            cuts_above_chunks: 8,
            dead_chunks_per_checkpoint: 4096,
            page_bytes: 4096,
            direct_blocks: 16,
            direct_sync_bytes: 2 << 20,
            unmeasured_bytes: 256 << 10,
            swept_chunks: 1024,
            geometry: Geometry { data_file_bytes: 4 << 30, least_pages_per_chunk: 1, extent_pages: 512 },
            recent_removals: 1024,
            checks_invariants: true,
        }
    }
}

impl StoreConfig {
    /// Small sizes for tests and simulations.
    #[must_use]
    pub fn small() -> Self {
        Self {
            segment_bytes: 64 << 10,
            segments: 8,
            retained_segments: 2,
            ballast_bytes: 64 << 10,
            reserve_bytes: 256 << 10,
            open_chunks: 16,
            hash_cache_bytes: 16 << 10,
            max_entries: 4096,
            entries_per_slow_checkpoint: 8,
            device_speed: DeviceSpeed::Fast,
            checked_chunks: 4096,
            staged_bytes: 0,
            backlog_bytes: 0,
            deferred_blocks: 1,
            reads_hashes_elsewhere: false,
            owner_never_waits: false,
            cuts_above_chunks: 1,
            dead_chunks_per_checkpoint: 1,
            page_bytes: 1,
            direct_blocks: 1,
            direct_sync_bytes: 0,
            unmeasured_bytes: 0,
            swept_chunks: 0,
            geometry: Geometry { data_file_bytes: 256 << 10, least_pages_per_chunk: 2, extent_pages: 4 },
            recent_removals: 8,
            checks_invariants: true,
        }
    }
}
