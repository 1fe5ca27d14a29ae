//! Where a disk keeps its checkpointed chunks, and the reader that jobs get for them.
//!
//! Guarantees: slots and pages that a checkpoint has replaced are freed only after the last job with an older reader has ended. Must not know: the journal.

use crate::disk::Disk;
use crate::files::chunk_file::ChunkCache;
use crate::files::inventory::Inventory;
use crate::files::trim::Sweep;
use crate::shared_syncs::SharedDisk;
use crate::slots::{Retired, Slots};
use crate::stored::ChunkReader;
use std::cell::Cell;
use std::sync::Arc;

/// How checkpoints store chunks.
pub(super) enum Layout<D: Disk> {
    /// Disk formats 1 to 4.
    Files {
        inventory: Arc<Inventory<SharedDisk<D>>>,
        sweep: Sweep,
        can_convert: bool,
    },
    Slots(Slots<D>),
}

pub(super) struct ChunkStorage<D: Disk> {
    layout: Layout<D>,
    cache: Arc<ChunkCache<D>>,
    reader: Arc<ChunkReader<D>>,
    /// Since the scrub of the index last caught up.
    scrubbed_chunks: Cell<usize>,
}

impl<D: Disk> ChunkStorage<D> {
    /// Its reader knows slots only after the first [`Self::retire`].
    pub fn new(layout: Layout<D>, cache: Arc<ChunkCache<D>>) -> Self {
        let reader = Arc::new(ChunkReader { files: Arc::clone(&cache), slots: None });
        Self { layout, cache, reader, scrubbed_chunks: Cell::new(0) }
    }

    pub const fn layout(&self) -> &Layout<D> {
        &self.layout
    }

    pub const fn slots(&self) -> Option<&Slots<D>> {
        if let Layout::Slots(slots) = &self.layout { Some(slots) } else { None }
    }

    pub const fn cache(&self) -> &Arc<ChunkCache<D>> {
        &self.cache
    }

    pub fn reader(&self) -> Arc<ChunkReader<D>> {
        Arc::clone(&self.reader)
    }

    /// Later jobs get another reader, and `retired` is freed when the last job with the old one has ended.
    pub fn retire(&mut self, retired: Retired) {
        let Layout::Slots(slots) = &self.layout else { return };
        let next = Arc::new(ChunkReader { files: Arc::clone(&self.cache), slots: Some(Arc::clone(&slots.files)) });
        let before = Arc::downgrade(&std::mem::replace(&mut self.reader, next));
        slots.allocation().retire(before, retired);
    }

    pub fn switch_to(&mut self, slots: Slots<D>) {
        self.layout = Layout::Slots(slots);
    }

    /// The file system cannot hold slots.
    pub const fn stay_with_files(&mut self) {
        if let Layout::Files { can_convert, .. } = &mut self.layout {
            *can_convert = false;
        }
    }

    pub const fn note_swept(&mut self, reached: Sweep) {
        if let Layout::Files { sweep, .. } = &mut self.layout {
            *sweep = reached;
        }
    }

    pub fn note_scrubbed(&self) {
        self.scrubbed_chunks.update(|chunks| chunks + 1);
    }

    /// Lets the verification of the index advance by the share of `stored_chunks` that the scrub has read.
    pub fn follow_scrub(&self, stored_chunks: impl FnOnce() -> usize) {
        let scrubbed = self.scrubbed_chunks.get();
        let follows = |slots: &Slots<D>| slots.allocation().index.follow_scrub(scrubbed, stored_chunks());
        if scrubbed > 0 && self.slots().is_some_and(follows) {
            self.scrubbed_chunks.set(0);
        }
    }
}
