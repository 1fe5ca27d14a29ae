//! One chunk in a file of the local node, and whether its blocks are in the page cache.
//!
//! Even a read with `RWF_NOWAIT` starts I/O for a missing page, and can then wait for a hung device. So `mincore` is asked first.

use rustix::fs::{Advice, fadvise};
use rustix::io::{ReadWriteFlags, preadv2};
use std::fs::File;
use std::io::{self, IoSliceMut};
use std::num::NonZeroU64;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicU32, Ordering};
use weft_types::limits::MAX_IO_BYTES;
use weft_types::{BLOCK_SIZE, BlockRange};

/// A request that is not aligned touches one block more.
const MOST_BLOCKS: usize = MAX_IO_BYTES / BLOCK_SIZE + 1;
const READ_AHEAD_BLOCKS: u32 = 64;

pub struct SlotFile {
    file: File,
    start_bytes: u64,
    /// The address of a mapping of the chunk. Nothing is ever read through it.
    mapping: usize,
    length_bytes: usize,
    /// The block at which a sequential reader misses the cache next.
    next_block: AtomicU32,
}

impl SlotFile {
    pub fn new(file: OwnedFd, start_bytes: u64, length_bytes: u64) -> io::Result<Self> {
        let file = File::from(file);
        let (length_bytes, start) = (length_bytes as usize, start_bytes.try_into().map_err(io::Error::other)?);
        // SAFETY: the kernel chooses a free address, and the mapping allows no access.
        let mapping = unsafe {
            libc::mmap(std::ptr::null_mut(), length_bytes, libc::PROT_NONE, libc::MAP_SHARED, file.as_raw_fd(), start)
        };
        if mapping == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        Ok(Self { file, start_bytes, mapping: mapping as usize, length_bytes, next_block: AtomicU32::new(u32::MAX) })
    }

    pub fn offset_of(&self, run: BlockRange) -> u64 {
        self.start_bytes + run.byte_range().start
    }

    pub const fn blocks(&self) -> u16 {
        (self.length_bytes / BLOCK_SIZE) as u16
    }

    pub fn is_cached(&self, run: BlockRange) -> bool {
        let (bytes, mut pages) = (run.byte_range(), [0u8; MOST_BLOCKS]);
        let Some(pages) = pages.get_mut(..run.count.into()).filter(|_| bytes.end <= self.length_bytes as u64) else {
            return false;
        };
        let start = (self.mapping + bytes.start as usize) as *mut libc::c_void;
        // SAFETY: the range is within the mapping. The kernel writes a byte for each page, and no page is smaller than a block.
        let is_known = unsafe { libc::mincore(start, run.byte_len(), pages.as_mut_ptr()) } == 0;
        is_known && pages.iter().all(|page| page & 1 == 1)
    }

    pub fn read_without_waiting(&self, run: BlockRange, buffer: &mut [u8]) -> Option<()> {
        let read_bytes =
            preadv2(&self.file, &mut [IoSliceMut::new(buffer)], self.offset_of(run), ReadWriteFlags::NOWAIT);
        (read_bytes == Ok(run.byte_len())).then_some(())
    }

    /// Starts to bring the blocks into the page cache. May wait for the disk.
    pub fn prefetch(&self, run: BlockRange) {
        self.advise(run.first.0.into(), run.count.into());
    }

    /// Before a read that misses the cache. May wait for the disk.
    pub fn read_ahead_if_sequential(&self, run: BlockRange) {
        if self.next_block.swap(run.end(), Ordering::Relaxed) == u32::from(run.first.0) {
            self.advise(run.first.0.into(), u32::from(run.count) + READ_AHEAD_BLOCKS);
            self.next_block.store(run.end() + READ_AHEAD_BLOCKS, Ordering::Relaxed);
        }
    }

    /// Waits for the disk.
    pub fn read(&self, run: BlockRange, buffer: &mut [u8]) -> io::Result<()> {
        self.read_ahead_if_sequential(run);
        self.file.read_exact_at(buffer, self.offset_of(run))
    }

    /// Reads past the page cache into an aligned buffer. A mount that may not open the node's file by itself reads through the cache.
    pub fn read_direct(&self, run: BlockRange, buffer: &mut [u8]) -> io::Result<()> {
        match weft_local::direct_io::reopen(self.file.as_fd()) {
            Ok(direct) => File::from(direct).read_exact_at(buffer, self.offset_of(run)),
            Err(_) => self.read(run, buffer),
        }
    }

    pub fn descriptor(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }

    fn advise(&self, first_block: u32, blocks: u32) {
        let [offset, length] = [first_block, blocks].map(|blocks| u64::from(blocks) * BLOCK_SIZE as u64);
        // The next slot may be any other chunk's, and a length of zero would mean the whole file.
        let length = length.min((self.length_bytes as u64).saturating_sub(offset)).max(1);
        // The read itself reports an error.
        let _ = fadvise(&self.file, self.start_bytes + offset, NonZeroU64::new(length), Advice::WillNeed);
    }
}

impl Drop for SlotFile {
    fn drop(&mut self) {
        // SAFETY: this is the mapping that `new` made, and nothing refers to its memory.
        unsafe { libc::munmap(self.mapping as *mut libc::c_void, self.length_bytes) };
    }
}
