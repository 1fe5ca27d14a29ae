//! Whether a disk has its ballast: the preallocated file that is given up on a full disk, so that recovery and deletion work (design 6).

use crate::config::StoreConfig;
use crate::disk::Disk;
use crate::error::Result;
use crate::superblock;

pub(crate) struct Ballast {
    is_missing: bool,
}

impl Ballast {
    pub(crate) fn find(disk: &impl Disk, config: &StoreConfig) -> Result<Self> {
        Ok(Self { is_missing: superblock::ballast_missing(disk, config.ballast_bytes)? })
    }

    pub(crate) const fn is_missing(&self) -> bool {
        self.is_missing
    }

    pub(crate) const fn note_released(&mut self, was_released: bool) {
        self.is_missing |= was_released;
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

    /// Takes the ballast again once twice its size is free. Until then each checkpoint and each opening tries.
    pub(crate) fn restore(&mut self, disk: &impl Disk, config: &StoreConfig) {
        if self.is_missing && disk.usage().is_ok_and(|usage| usage.free_bytes > config.ballast_bytes.saturating_mul(2))
        {
            match superblock::create_ballast(disk, config.ballast_bytes) {
                Ok(()) => self.is_missing = false,
                Err(error) => tracing::warn!(%error, "the ballast could not be restored yet"),
            }
        }
    }
}
