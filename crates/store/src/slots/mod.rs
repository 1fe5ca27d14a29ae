//! Disk format 5: a chunk is a slot in a large sparse file, its hashes are in copy-on-write pages, and one index names both (design 6.3).
//!
//! Any thread reads through [`SlotFiles`] (`data_files`, `hash_pages`). Only the running checkpoint or trim job uses the [`Allocation`]
//! (`page_pool`, `index`). `checkpoint` has the order of a commit, `transaction` its bookkeeping, and `apply` changes single chunks. `intake` adds chunks to a disk that is not open.
//! Must not know: the journal's records, the store.

mod allocation;
mod apply;
mod bit_set;
mod checkpoint;
mod data_files;
#[cfg(any(test, feature = "simulated-disks"))]
mod forgery;
mod hash_pages;
mod hollow;
mod index;
mod intake;
mod opening;
mod page_pool;
mod punch_queue;
mod reading;
mod seek_window;
mod transaction;
mod trim;
mod written;

pub(crate) use allocation::{Retired, bytes_besides_blocks};
pub(crate) use checkpoint::{SlotCheckpoint, SlotTask, format};
pub(crate) use data_files::Blocks;
#[cfg(any(test, feature = "simulated-disks"))]
pub(crate) use forgery::forge_block;
pub(crate) use hash_pages::{Page, state_in};
pub(crate) use index::Index;
pub(crate) use index::salvage::Chains;
pub(crate) use intake::Intake;
pub(crate) use punch_queue::Reach;
pub(crate) use reading::{PagedHashes, SlotFiles};
pub(crate) use transaction::Committed;
pub(crate) use trim::SlotTrim;

use crate::disk::Disk;
use allocation::Allocation;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The slots of one disk. Clones share them.
#[derive(Clone)]
pub(crate) struct Slots<D: Disk> {
    pub files: Arc<SlotFiles<D>>,
    allocation: Arc<Mutex<Allocation>>,
}

impl<D: Disk> Slots<D> {
    fn new(files: SlotFiles<D>, allocation: Allocation) -> Self {
        Self { files: Arc::new(files), allocation: Arc::new(Mutex::new(allocation)) }
    }

    /// A job holds it while it runs, so the store's owner asks for it only between jobs.
    pub(crate) fn allocation(&self) -> MutexGuard<'_, Allocation> {
        lock(&self.allocation)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
impl<D: Disk> Slots<D> {
    /// On a disk at rest, each page and slot is either free or named by exactly one entry.
    pub(crate) fn assert_no_leaks(&self, catalog: &crate::chunk_entry::Catalog) {
        let entries = || crate::chunk_entry::chunks_after(catalog, None);
        let mut pages: Vec<_> =
            entries().flat_map(|(.., base)| base.home.stored_pages()).map(|page| page.number).collect();
        let mut slots: Vec<_> = entries().map(|(pg, .., base)| (pg.volume, base.home.slot)).collect();
        pages.sort_unstable();
        slots.sort_unstable();
        let allocation = self.allocation();
        assert_eq!(allocation.footprint.pages, pages.len() as u64);
        assert_eq!(allocation.pool.used_pages(), pages);
        assert_eq!(allocation.index.pool.used_pages().len(), allocation.index.state().frames as usize);
        assert_eq!(self.files.data.used_slots(), slots);
    }
}
