//! The space that a disk sets aside: taking it at an opening, and later on another thread if it was not to be had (design 6.8).
//!
//! Guarantees: a lack of space here fails neither an opening nor the disk. Must not know: threads, clocks.

use super::Store;
use crate::ballast::Ballast;
use crate::config::StoreConfig;
use crate::disk::Disk;
use crate::error::{IoContext, Result};
use crate::journal_home::JournalHome;
use crate::layout::{HASHES_FILE, INDEX_FILES, PAGE_BYTES};
use crate::mutants::{Mutant, planted};
use crate::preallocation::{Holes, Reserved};
use crate::state::SlotState;
use crate::superblock::Superblock;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The files that lack their space. A running job holds a clone.
pub(super) type Lacking<D> = Arc<Mutex<Vec<Reserved<D>>>>;

fn files_of<D>(lacking: &Lacking<D>) -> MutexGuard<'_, Vec<Reserved<D>>> {
    lacking.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Work for any thread. Made by [`Store::begin_reserving`].
pub struct ReserveJob<D: Disk> {
    lacking: Lacking<D>,
    ballast: Option<(Ballast, D, StoreConfig)>,
}

impl<D: Disk> ReserveJob<D> {
    /// Blocking. What it does not get is left for the next one.
    pub fn run(self) {
        let files = files_of(&self.lacking).clone();
        let left = files.into_iter().filter(|file| !file.restore().unwrap_or(false)).collect();
        *files_of(&self.lacking) = left;
        if let Some((ballast, disk, config)) = &self.ballast {
            ballast.restore(disk, config);
        }
    }
}

/// At an opening, before anything is appended. The journal comes first, because only its writes cannot wait for space.
pub(super) fn restore_preallocation<D: Disk>(
    disk: &D,
    (home, superblock): (&JournalHome<D>, &Superblock),
    slots: SlotState,
) -> Result<Lacking<D>> {
    let journal = (0..superblock.segments).map(|index| Reserved {
        device: home.device.clone(),
        path: home.segment_path(index),
        bytes: superblock.segment_bytes.into(),
        holes: Holes::WriteZeros,
    });
    let index = INDEX_FILES.map(|path| (path, slots.index.allocated_pages));
    let pages = index.into_iter().chain([(HASHES_FILE, slots.allocated_pages)]).map(|(path, pages)| Reserved {
        device: disk.clone(),
        path: path.to_owned(),
        bytes: u64::from(pages) * PAGE_BYTES as u64,
        holes: Holes::Allocate,
    });
    let mut lacking = Vec::new();
    for file in journal.chain(pages) {
        if !file.restore().during(&file.path)? {
            lacking.push(Reserved { holes: Holes::Allocate, ..file });
        }
    }
    Ok(Arc::new(lacking.into()))
}

impl<D: Disk> Store<D> {
    /// Whether the journal, the hashes or the index lack space that was set aside for them.
    #[must_use]
    pub fn lacks_preallocation(&self) -> bool {
        !files_of(&self.lacking).is_empty()
    }

    /// `None`: nothing is lacking, or a job runs.
    #[must_use]
    pub fn begin_reserving(&self) -> Option<ReserveJob<D>> {
        let has_space = self.space().free_bytes > self.config.ballast_bytes.saturating_mul(2);
        let wants_ballast = self.ballast.is_missing()
            && has_space
            && !self.checkpoints.lacked_space()
            && !planted(Mutant::ForgetBallast);
        let is_due = (wants_ballast || self.lacks_preallocation()) && Arc::strong_count(&self.lacking) == 1;
        (is_due && self.failure.is_none()).then(|| ReserveJob {
            lacking: Arc::clone(&self.lacking),
            ballast: wants_ballast.then(|| (self.ballast.clone(), self.disk.plain().clone(), self.config.clone())),
        })
    }

    /// After a job that may have freed space. An owner that never waits leaves this to [`Self::begin_reserving`].
    pub(super) fn restore_ballast(&self) {
        if !self.config.owner_never_waits {
            self.ballast.restore(&self.disk, &self.config);
        }
    }
}
