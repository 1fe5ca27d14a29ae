//! A local read whose blocks are in the page cache, on whichever thread carries it out.

use super::slot_file::SlotFile;
use crate::core::{Event, LocalRead};
use bytes::Bytes;
use std::sync::Arc;

/// `None` unless all files are open and all blocks are in the page cache. `files` has one for each run.
pub(super) fn read_cached<F: AsRef<SlotFile>>(
    read: &LocalRead,
    files: impl Iterator<Item = Option<F>>,
) -> Option<Bytes> {
    let mut bytes = Vec::new();
    for (&(run, _), file) in read.runs.iter().zip(files) {
        let file = file.filter(|file| file.as_ref().is_cached(run))?;
        bytes.resize(read.blocks.byte_len(), 0);
        file.as_ref().read_without_waiting(run, &mut bytes[read.place_of(run)])?;
    }
    bytes.resize(read.blocks.byte_len(), 0);
    Some(bytes.into())
}

pub(super) fn hashed(read: &LocalRead, bytes: Bytes) -> Event {
    Event::HashedLocalRead { ticket: read.ticket, hashes: read.hashes_of(&bytes), bytes }
}

/// For a copy thread. It comes back with its files, because the last close of one may wait for the disk.
pub struct CachedRead {
    pub(super) read: LocalRead,
    pub(super) files: Vec<Arc<SlotFile>>,
    pub(super) ended: Option<Event>,
}

impl CachedRead {
    #[must_use]
    pub fn carry_out(mut self) -> Self {
        self.ended = read_cached(&self.read, self.files.iter().map(Some)).map(|bytes| hashed(&self.read, bytes));
        self
    }
}
