//! A byte range of an open file: a slot of a data file, or a whole file such as a journal segment.
//!
//! Guarantees: the regions of one descriptor share its failed syncs. Must not know: what the bytes mean.

pub(crate) mod block_io;

use crate::disk::{DiskFile, WriteBack};
use crate::shared_syncs::Syncs;
use block_io::BlockWrite;
use std::io;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use weft_types::io_route::IoRoute;

struct OpenFile<F> {
    file: F,
    syncs: Syncs,
}

/// Offsets count from its start. Clones share the descriptor.
pub(crate) struct Region<F> {
    open: Arc<OpenFile<F>>,
    start_bytes: u64,
    /// `None` for the whole file.
    length_bytes: Option<u64>,
    /// The route of `write_at` and `read_direct_at`. Only slots can be direct, because the records of a journal are not aligned.
    route: IoRoute,
}

impl<F> Clone for Region<F> {
    fn clone(&self) -> Self {
        Self { open: Arc::clone(&self.open), ..*self }
    }
}

impl<F> Region<F> {
    pub(crate) fn whole(file: F) -> Self {
        Self {
            open: Arc::new(OpenFile { file, syncs: Syncs::default() }),
            start_bytes: 0,
            length_bytes: None,
            route: IoRoute::PageCache,
        }
    }

    /// Another region of the same file. `start_bytes` counts from the file's start.
    pub(crate) fn at(&self, start_bytes: u64, length_bytes: u64) -> Self {
        Self { open: Arc::clone(&self.open), start_bytes, length_bytes: Some(length_bytes), route: IoRoute::Direct }
    }

    pub(crate) fn by_route(self, route: IoRoute) -> Self {
        Self { route, ..self }
    }

    pub(crate) fn file(&self) -> &F {
        &self.open.file
    }

    pub(crate) const fn offset_in_file(&self, offset: u64) -> u64 {
        self.start_bytes + offset
    }

    pub(crate) fn is_direct(&self) -> bool {
        self.route == IoRoute::Direct
    }

    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.shares_descriptor(other) && self.start_bytes == other.start_bytes
    }

    pub(crate) fn shares_descriptor(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.open, &other.open)
    }
}

impl<F: DiskFile> Region<F> {
    pub(crate) fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file().read_at(buffer, self.offset_in_file(offset))
    }

    pub(crate) fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file().read_exact_at(buffer, self.offset_in_file(offset))
    }

    pub(crate) fn direct_descriptor(&self) -> Option<BorrowedFd<'_>> {
        self.is_direct().then(|| self.file().direct_descriptor()).flatten()
    }

    /// Reads from the device, unless the region is written through the page cache.
    pub(crate) fn read_direct_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        if self.is_direct() {
            self.file().read_direct_at(buffer, self.offset_in_file(offset))
        } else {
            self.read_at(buffer, offset)
        }
    }

    pub(crate) fn read_direct_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let got = self.read_direct_at(buffer, offset)?;
        if got == buffer.len() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }

    /// A slot takes only whole blocks.
    pub(crate) fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        if self.is_direct() {
            return block_io::write_all(&[BlockWrite { slot: self, offset, bytes }]).into_iter().collect();
        }
        self.file().write_at(bytes, self.offset_of_change(offset, bytes.len() as u64)?)
    }

    pub(crate) fn zero(&self, offset: u64, length: u64) -> io::Result<()> {
        self.file().zero(self.offset_of_change(offset, length)?, length)
    }

    pub(crate) fn punch(&self, offset: u64, length: u64) -> io::Result<()> {
        self.file().punch(self.offset_of_change(offset, length)?, length)
    }

    /// The bytes behind a slot are another chunk's.
    fn offset_of_change(&self, offset: u64, length: u64) -> io::Result<u64> {
        match self.length_bytes {
            Some(end) if offset + length > end => Err(io::Error::other("a write reaches past the end of its slot")),
            _ => Ok(self.offset_in_file(offset)),
        }
    }

    /// Syncs the whole file.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.open.syncs.run(|| self.file().sync_data())
    }

    /// Writes back the whole file.
    pub(crate) fn write_back(&self, how: WriteBack) -> io::Result<()> {
        self.open.syncs.run(|| self.file().write_back(how))
    }

    pub(crate) fn drop_cached_pages(&self) {
        match self.length_bytes {
            Some(length_bytes) => self.file().drop_cached_range(self.start_bytes, length_bytes),
            None => self.file().drop_cached_pages(),
        }
    }
}
