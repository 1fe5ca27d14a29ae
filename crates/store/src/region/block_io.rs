//! Reads and writes whole blocks of slots past the page cache, many at once (design 6.10).
//!
//! Guarantees: all have completed when a call returns, in any order, and a write is durable only after a sync. A file without direct I/O goes
//! through the page cache. Must not know: what the blocks mean.

use super::Region;
use crate::aio::{self, Request};
use crate::disk::DiskFile;
use std::io;
use std::os::fd::BorrowedFd;
use weft_types::aligned;

pub(crate) struct BlockWrite<'w, F> {
    pub slot: &'w Region<F>,
    pub offset: u64,
    /// `write_all` copies these bytes first unless they are aligned in memory.
    pub bytes: &'w [u8],
}

pub(crate) struct BlockRead<'r, F> {
    pub slot: &'r Region<F>,
    pub offset: u64,
    /// Aligned.
    pub buffer: &'r mut [u8],
}

/// Returns a result for each write, in their order. No two may overlap.
pub(crate) fn write_all<F: DiskFile>(writes: &[BlockWrite<'_, F>]) -> Vec<io::Result<()>> {
    let mut results: Vec<io::Result<()>> = writes.iter().map(|_| Ok(())).collect();
    let (mut direct, mut others) = (Vec::new(), Vec::new());
    for (at, write) in writes.iter().enumerate() {
        match (write.slot.offset_of_change(write.offset, write.bytes.len() as u64), write.slot.direct_descriptor()) {
            (Err(error), _) => results[at] = Err(error),
            (Ok(offset), None) => others.push((write.slot.file().completion_rank(offset), at, offset)),
            (Ok(offset), Some(file)) => {
                let copy = (!aligned::is_aligned(write.bytes)).then(|| aligned::copy_of(write.bytes));
                direct.push((at, file, offset, copy));
            }
        }
    }
    let direct = direct
        .iter()
        .map(|(at, file, offset, copy)| (*at, *file, copy.as_deref().unwrap_or(writes[*at].bytes), *offset));
    let requests = direct.clone().map(|(_, file, bytes, offset)| Request::write(file, bytes, offset)).collect();
    for ((at, file, bytes, offset), done) in direct.zip(aio::run(requests)) {
        results[at] = done.and_then(|done| write_rest(file, &bytes[done..], offset + done as u64));
    }
    others.sort_unstable();
    for (_, at, offset) in others {
        results[at] = writes[at].slot.file().write_at(writes[at].bytes, offset);
    }
    results
}

/// After a short write, only a further one tells the error.
fn write_rest(file: BorrowedFd<'_>, mut bytes: &[u8], mut offset: u64) -> io::Result<()> {
    while !bytes.is_empty() {
        match rustix::io::retry_on_intr(|| rustix::io::pwrite(file, bytes, offset))? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            written => (bytes, offset) = (&bytes[written..], offset + written as u64),
        }
    }
    Ok(())
}

/// Returns whether every read has filled its buffer. The caller finds out otherwise which blocks are unreadable.
pub(crate) fn read_all<F: DiskFile>(reads: &mut [BlockRead<'_, F>]) -> bool {
    crate::owner_thread::check_blocking_read();
    let (mut requests, mut lengths) = (Vec::new(), Vec::new());
    for BlockRead { slot, offset, buffer } in &mut *reads {
        match slot.direct_descriptor() {
            Some(file) => {
                lengths.push(buffer.len());
                requests.push(Request::read(file, buffer, slot.offset_in_file(*offset)));
            }
            None if slot.read_direct_at(buffer, *offset).is_ok_and(|got| got == buffer.len()) => {}
            None => return false,
        }
    }
    let results = aio::run(requests);
    reads.iter().for_each(|read| read.slot.file().note_used());
    results.into_iter().zip(lengths).all(|(got, wanted)| got.is_ok_and(|got| got == wanted))
}
