//! Waits until a part of a file is in the page cache, without holding the file's lock as a read does on XFS (design 6.6).
//!
//! Guarantees: it is only a hint. The read that follows meets any error again.

use rustix::fs::{Advice, fadvise};
use std::num::NonZeroU64;
use std::os::fd::{AsRawFd, BorrowedFd};

/// The kernel cuts a longer hint down to the device's read-ahead, which is 128 KiB by default.
const HINT_BYTES: u64 = 128 << 10;

pub(crate) fn load(file: BorrowedFd<'_>, offset: u64, length: usize) {
    let start = offset - offset % rustix::param::page_size() as u64;
    let end = offset + length as u64;
    for at in (start..end).step_by(HINT_BYTES as usize) {
        let _ = fadvise(file, at, NonZeroU64::new(HINT_BYTES.min(end - at)), Advice::WillNeed);
    }
    let (Ok(start), length) = (libc::off_t::try_from(start), (end - start) as usize) else { return };
    // SAFETY: the mapping is new, nothing reads through it, and it ends here. A page that cannot be read makes `madvise` fail, without a signal.
    unsafe {
        let pages =
            libc::mmap(std::ptr::null_mut(), length, libc::PROT_READ, libc::MAP_SHARED, file.as_raw_fd(), start);
        if pages != libc::MAP_FAILED {
            libc::madvise(pages, length, libc::MADV_RANDOM);
            libc::madvise(pages, length, libc::MADV_POPULATE_READ);
            libc::munmap(pages, length);
        }
    }
}
