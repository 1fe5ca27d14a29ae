//! The free space of a disk between two measurements (design 5.10).
//!
//! Guarantees: bytes may count as taken twice, but never not at all. Must not know: what is admitted by these figures.

use crate::disk::{Disk, Usage};
use crate::error::{IoContext, Result};
use crate::inodes::Inodes;
use crate::mutants::{Mutant, planted};
use crate::replicas::Replicas;
use serde::Serialize;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Space on the disk.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Debug)]
pub struct Space {
    pub total_bytes: u64,
    pub free_bytes: u64,
    /// Kept free, and blocks, journalled or filled with zeros, that the data files have yet to take. Also the bytes for which inodes are lacking.
    pub reserved_bytes: u64,
}

impl Space {
    /// Room for data that nobody has written yet.
    #[must_use]
    pub const fn writable_bytes(&self) -> u64 {
        self.free_bytes.saturating_sub(self.reserved_bytes)
    }
}

pub(crate) struct SpaceLedger {
    usage: Usage,
    /// Appended since `usage` was measured.
    unmeasured_bytes: u64,
    /// What fills have yet to take in the data files: exact when `usage` was measured, and with what was appended since.
    fills_owed_bytes: u64,
    /// What the running checkpoint has taken for fills so far: in use, and owed no more.
    fills_taken_bytes: Arc<AtomicU64>,
    /// At or before the first lap with an entry that is not applied. Each report to a primary needs it, and a walk through all replicas would
    /// cost more than the report.
    pinned_lap: Option<u64>,
}

fn usage_of(disk: &impl Disk) -> Result<Usage> {
    disk.usage().during("asking for free space")
}

impl SpaceLedger {
    pub(crate) fn new(disk: &impl Disk) -> Result<Self> {
        let usage = usage_of(disk)?;
        Ok(Self {
            usage,
            unmeasured_bytes: 0,
            fills_owed_bytes: 0,
            fills_taken_bytes: Arc::default(),
            pinned_lap: None,
        })
    }

    /// Counts again what the journal holds for the data files.
    pub(crate) fn count_unapplied(&mut self, replicas: &Replicas) {
        self.pinned_lap = replicas.pinned_lap();
        self.fills_owed_bytes =
            replicas.fills_owed_bytes().saturating_sub(self.fills_taken_bytes.load(Ordering::Acquire));
    }

    pub(crate) fn measure(&mut self, disk: &impl Disk, replicas: &Replicas) -> Result<()> {
        // In this order, what a checkpoint takes in between counts twice.
        self.count_unapplied(replicas);
        (self.usage, self.unmeasured_bytes) = (usage_of(disk)?, 0);
        Ok(())
    }

    pub(crate) fn note_entry(&mut self, lap: u64, fill_bytes: u64) {
        self.pinned_lap.get_or_insert(lap);
        self.fills_owed_bytes += fill_bytes;
    }

    pub(crate) const fn note_written(&mut self, bytes: u64) {
        self.unmeasured_bytes += bytes;
    }

    /// When a checkpoint begins or ends. Returns the counter of the bytes that it takes for fills.
    pub(crate) fn reset_fills_taken(&self) -> Arc<AtomicU64> {
        self.fills_taken_bytes.store(0, Ordering::Release);
        Arc::clone(&self.fills_taken_bytes)
    }

    pub(crate) const fn unmeasured_bytes(&self) -> u64 {
        self.unmeasured_bytes
    }

    pub(crate) const fn pinned_lap(&self) -> Option<u64> {
        self.pinned_lap
    }

    pub(crate) const fn total_bytes(&self) -> u64 {
        self.usage.total_bytes
    }

    pub(crate) fn inodes(&self) -> Option<Inodes> {
        self.usage.inodes.filter(|_| !planted(Mutant::IgnoreInodes)).map(Inodes::without_reserve)
    }

    /// `reserved_bytes`: without the fills.
    pub(crate) fn space(&self, reserved_bytes: u64, usable_bytes: u64) -> Space {
        // A fill owns its space from the moment it is in the journal.
        let fills = if planted(Mutant::FillOwesNothing) { 0 } else { self.fills_owed_bytes };
        let Usage { total_bytes, free_bytes, .. } = self.usage;
        let limit_bytes = self.inodes().and_then(|inodes| inodes.limit_bytes(usable_bytes));
        let without_inodes = limit_bytes.map_or(0, |limit| free_bytes.saturating_sub(limit));
        Space { total_bytes, free_bytes, reserved_bytes: without_inodes.max(reserved_bytes + fills) }
    }
}
