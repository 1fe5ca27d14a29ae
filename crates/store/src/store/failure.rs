//! The end of a store whose disk has failed.
//!
//! Guarantees: after a write or sync with an unknown outcome, the store accepts nothing more. The disk is marked as failed unless it only lacked space.

use super::Store;
use crate::disk::Disk;
use crate::error::{Result, StoreError};
use crate::mutants::{Mutant, planted};
use crate::superblock;

pub(super) struct Failure {
    reason: String,
    /// The first error was a lack of space.
    is_for_space: bool,
}

impl<D: Disk> Store<D> {
    /// Why the disk accepts nothing any more, if it does not.
    pub fn failure(&self) -> Option<&str> {
        self.failure.as_ref().map(|failure| &*failure.reason)
    }

    pub(crate) fn check(&self) -> Result<()> {
        self.failure().map_or(Ok(()), |reason| Err(StoreError::Poisoned { reason: reason.to_owned() }))
    }

    /// Whether only a lack of space has stopped this store. The disk is not marked as failed then, and may be opened again, but what no sync
    /// has covered is as uncertain as after a loss of power.
    pub const fn has_failed_for_space(&self) -> bool {
        matches!(self.failure, Some(Failure { is_for_space: true, .. }))
    }

    /// After a write or a sync whose outcome is unknown. `context` goes before the error's text.
    pub(crate) fn fail(&mut self, context: &str, error: &StoreError) -> StoreError {
        let reason = format!("{context}{error}");
        let is_pool_full = self.disk.pool().is_some_and(|pool| pool.explains_errors());
        if !is_pool_full && (!error.is_no_space() || self.failure.is_some() || planted(Mutant::FullDiskFails)) {
            return self.poison(reason);
        }
        tracing::error!(disk = %self.disk.describe(), reason, "a disk is out of space, and has to be opened again");
        // After a failed writeback the cache shows pages that the device does not have.
        self.journal.drop_cached_pages();
        self.incoming.slots.values().for_each(|held| held.segment.file.drop_cached_pages());
        self.failure = Some(Failure { reason: reason.clone(), is_for_space: true });
        StoreError::Poisoned { reason }
    }

    pub(crate) fn poison(&mut self, reason: String) -> StoreError {
        tracing::error!(disk = %self.disk.describe(), reason, "disk failed");
        superblock::mark_failed(&self.disk, &reason);
        self.failure = Some(Failure { reason: reason.clone(), is_for_space: self.has_failed_for_space() });
        StoreError::Poisoned { reason }
    }
}
