//! Where a byte range of a file lies in its file system, so that a discard can be limited to what was freed (design 6.11).

use std::ops::Range;
use std::os::fd::{AsRawFd, BorrowedFd};

/// Of linux/fiemap.h.
const FS_IOC_FIEMAP: u32 = 0xc020_660b;
const FIEMAP_EXTENT_UNKNOWN: u32 = 2;
const EXTENTS_PER_CALL: usize = 32;

#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Extent {
    logical: u64,
    physical: u64,
    length: u64,
    reserved64: [u64; 2],
    flags: u32,
    reserved: [u32; 3],
}

#[repr(C)]
#[derive(Default)]
struct Fiemap {
    start: u64,
    length: u64,
    flags: u32,
    mapped_extents: u32,
    extent_count: u32,
    reserved: u32,
    extents: [Extent; EXTENTS_PER_CALL],
}

/// In bytes from the start of the file system. Empty where the file system does not tell. Blocking.
pub(crate) fn physical_ranges(file: BorrowedFd<'_>, mut range: Range<u64>) -> Vec<Range<u64>> {
    let mut found = Vec::new();
    while !range.is_empty() {
        let (start, length) = (range.start, range.end - range.start);
        let mut map = Fiemap { start, length, extent_count: EXTENTS_PER_CALL as u32, ..Fiemap::default() };
        // SAFETY: the kernel writes the header and at most `extent_count` extents.
        let has_failed = unsafe { libc::ioctl(file.as_raw_fd(), FS_IOC_FIEMAP as libc::Ioctl, &raw mut map) } != 0;
        let extents = &map.extents[..if has_failed { 0 } else { map.mapped_extents as usize }];
        let Some(last) = extents.last() else { break };
        for extent in extents.iter().filter(|extent| extent.flags & FIEMAP_EXTENT_UNKNOWN == 0) {
            let physical = |at: u64| extent.physical + at.saturating_sub(extent.logical).min(extent.length);
            found.push(physical(range.start)..physical(range.end));
        }
        range.start = last.logical + last.length;
    }
    found
}
