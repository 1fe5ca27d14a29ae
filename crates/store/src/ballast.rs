//! Whether a disk has its ballast: the preallocated file that is given up on a full disk, so that recovery and deletion work (design 6).

use crate::config::StoreConfig;
use crate::disk::Disk;
use crate::error::Result;
use crate::superblock;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Clones are the same one.
#[derive(Clone)]
pub(crate) struct Ballast {
    is_missing: Arc<AtomicBool>,
}

impl Ballast {
    pub(crate) fn find(disk: &impl Disk, config: &StoreConfig) -> Result<Self> {
        Ok(Self { is_missing: Arc::new(superblock::ballast_missing(disk, config.ballast_bytes)?.into()) })
    }

    pub(crate) fn is_missing(&self) -> bool {
        self.is_missing.load(Ordering::Acquire)
    }

    pub(crate) fn note_released(&self, was_released: bool) {
        self.is_missing.fetch_or(was_released, Ordering::AcqRel);
    }

    /// Makes a small write, with space of the ballast if the disk is full.
    pub(crate) fn lend_to(
        &mut self,
        disk: &impl Disk,
        config: &StoreConfig,
        write: impl Fn() -> Result<()>,
    ) -> Result<()> {
        superblock::with_ballast(disk, config, write).map(|was_released| self.note_released(was_released))
    }

    /// Takes the ballast again once twice its size is free.
    pub(crate) fn restore(&self, disk: &impl Disk, config: &StoreConfig) {
        let has_space = || disk.usage().is_ok_and(|usage| usage.free_bytes > config.ballast_bytes.saturating_mul(2));
        if self.is_missing() && has_space() {
            // First, so that a release on another thread meanwhile is not forgotten.
            self.is_missing.store(false, Ordering::Release);
            if let Err(error) = superblock::create_ballast(disk, config.ballast_bytes) {
                tracing::warn!(%error, "the ballast could not be restored yet");
                self.note_released(true);
            }
        }
    }
}
