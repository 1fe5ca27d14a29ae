//! Opens a second descriptor of a file, for direct I/O in whole blocks.

use rustix::fs::{self, AtFlags, Mode, OFlags, StatxFlags};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use weft_types::BLOCK_SIZE;

/// The new descriptor has the access mode of `file`.
///
/// # Errors
/// `Unsupported` unless `statx` promises direct I/O with an alignment of a block or less, which it can since Linux 6.1.
pub fn reopen(file: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    let stat = fs::statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN)?;
    let alignments = [stat.stx_dio_mem_align, stat.stx_dio_offset_align];
    if !alignments.iter().all(|bytes| (1..=BLOCK_SIZE as u32).contains(bytes)) {
        return Err(io::ErrorKind::Unsupported.into());
    }
    let flags = (fs::fcntl_getfl(file)? & (OFlags::RWMODE | OFlags::NOATIME)) | OFlags::DIRECT | OFlags::CLOEXEC;
    Ok(fs::open(format!("/proc/self/fd/{}", file.as_raw_fd()), flags, Mode::empty())?)
}
