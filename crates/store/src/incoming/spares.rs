//! Empty incoming files that a sync makes in advance, so that the owner's thread need not wait for the directory.
//!
//! Guarantees: no more are held than were asked for, and each is handed out once. Nothing counts on their names being durable: a spare that is
//! taken is synced like any new file. Those of an earlier process are left over. Must not know: what goes into them.

use super::path_of;
use crate::disk::{Disk, DiskFile, OpenMode};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// With its number.
type Spare<D> = (u64, <D as Disk>::File);

pub(crate) struct Spares<D: Disk>(Arc<Mutex<Vec<Spare<D>>>>);

impl<D: Disk> Spares<D> {
    pub(crate) fn new() -> Self {
        Self(Arc::default())
    }

    pub(crate) fn order(&self, disk: D, numbers: Vec<u64>, file_bytes: u64) -> SpareOrder<D> {
        SpareOrder { disk, numbers, file_bytes, spares: Self(Arc::clone(&self.0)) }
    }

    pub(crate) fn take(&self) -> Option<Spare<D>> {
        self.lock().pop()
    }

    pub(crate) fn count(&self) -> usize {
        self.lock().len()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Spare<D>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An incoming file has its final length from the start. XFS preallocates behind a file that grows by writes, and keeps that space for good
/// once the trailer is allocated.
pub(crate) fn create<D: Disk>(disk: &D, number: u64, file_bytes: u64) -> io::Result<D::File> {
    let file = disk.open(&path_of(number), OpenMode::Truncate)?;
    file.expect_length(file_bytes)?;
    Ok(file)
}

/// Spares that are to be made, on any thread.
pub(crate) struct SpareOrder<D: Disk> {
    disk: D,
    numbers: Vec<u64>,
    file_bytes: u64,
    spares: Spares<D>,
}

impl<D: Disk> SpareOrder<D> {
    /// Blocking. An error only ends it: a write that finds no spare goes to the journal, or makes its own file.
    pub(crate) fn run(self) {
        for number in self.numbers {
            let Ok(file) = create(&self.disk, number, self.file_bytes) else { return };
            self.spares.lock().push((number, file));
        }
    }
}
