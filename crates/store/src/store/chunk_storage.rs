//! Where a disk keeps its checkpointed chunks, and the reader that jobs get for them.
//!
//! Guarantees: slots and pages that a checkpoint has replaced are freed only after the last job with an older reader has ended. Must not know: the journal.

use crate::disk::Disk;
use crate::slots::{Retired, Slots};
use crate::stored::ChunkReader;
use std::cell::Cell;
use std::sync::Arc;

pub(super) struct ChunkStorage<D: Disk> {
    slots: Slots<D>,
    reader: Arc<ChunkReader<D>>,
    /// Since the scrub of the index last caught up.
    scrubbed_chunks: Cell<usize>,
}

impl<D: Disk> ChunkStorage<D> {
    pub fn new(slots: Slots<D>) -> Self {
        let reader = Arc::new(ChunkReader { files: Arc::clone(&slots.files) });
        Self { slots, reader, scrubbed_chunks: Cell::new(0) }
    }

    pub const fn slots(&self) -> &Slots<D> {
        &self.slots
    }

    pub fn reader(&self) -> Arc<ChunkReader<D>> {
        Arc::clone(&self.reader)
    }

    /// Later jobs get another reader, and `retired` is freed when the last job with the old one has ended.
    pub fn retire(&mut self, retired: Retired) {
        let next = Arc::new(ChunkReader { files: Arc::clone(&self.slots.files) });
        let before = Arc::downgrade(&std::mem::replace(&mut self.reader, next));
        self.slots.allocation().retire(before, retired);
    }

    pub fn note_scrubbed(&self) {
        self.scrubbed_chunks.update(|chunks| chunks + 1);
    }

    /// Lets the verification of the index advance by the share of `stored_chunks` that the scrub has read.
    pub fn follow_scrub(&self, stored_chunks: impl FnOnce() -> usize) {
        let scrubbed = self.scrubbed_chunks.get();
        if scrubbed > 0 && self.slots.allocation().index.follow_scrub(scrubbed, stored_chunks()) {
            self.scrubbed_chunks.set(0);
        }
    }
}
