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

/// The bytes that the running checkpoint has put into the data files so far. The file system counts them, so they need no reservation.
#[derive(Default)]
pub(crate) struct TakenBytes {
    filled: AtomicU64,
    copied: AtomicU64,
}

impl TakenBytes {
    /// `copied_bytes` came from the journal or from incoming slots.
    pub(crate) fn add(&self, filled_bytes: u64, copied_bytes: u64) {
        self.filled.fetch_add(filled_bytes, Ordering::AcqRel);
        self.copied.fetch_add(copied_bytes, Ordering::AcqRel);
    }
}

pub(crate) struct SpaceLedger {
    usage: Usage,
    /// Appended since `usage` was measured.
    unmeasured_bytes: u64,
    /// What fills have yet to take in the data files: exact when `usage` was measured, and with what was appended since.
    fills_owed_bytes: u64,
    taken: Arc<TakenBytes>,
    /// The bytes that the running checkpoint had copied when `usage` was measured.
    copied_bytes: u64,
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
            taken: Arc::default(),
            copied_bytes: 0,
            pinned_lap: None,
        })
    }

    /// Counts again what the journal holds for the data files.
    pub(crate) fn count_unapplied(&mut self, replicas: &Replicas) {
        self.pinned_lap = replicas.pinned_lap();
        self.fills_owed_bytes = replicas.fills_owed_bytes().saturating_sub(self.taken.filled.load(Ordering::Acquire));
    }

    pub(crate) fn measure(&mut self, disk: &impl Disk, replicas: &Replicas) -> Result<()> {
        // In this order, what a checkpoint takes in between counts twice.
        self.count_unapplied(replicas);
        let copied_bytes = self.taken.copied.load(Ordering::Acquire);
        (self.usage, self.unmeasured_bytes, self.copied_bytes) = (usage_of(disk)?, 0, copied_bytes);
        Ok(())
    }

    pub(crate) fn note_entry(&mut self, lap: u64, fill_bytes: u64) {
        self.pinned_lap.get_or_insert(lap);
        self.fills_owed_bytes += fill_bytes;
    }

    pub(crate) const fn note_written(&mut self, bytes: u64) {
        self.unmeasured_bytes += bytes;
    }

    /// When a checkpoint begins or ends. Returns the counters of the bytes that it takes.
    pub(crate) fn reset_taken(&mut self) -> Arc<TakenBytes> {
        (self.taken, self.copied_bytes) = (Arc::default(), 0);
        Arc::clone(&self.taken)
    }

    pub(crate) const fn copied_bytes(&self) -> u64 {
        self.copied_bytes
    }

    pub(crate) const fn fills_owed_bytes(&self) -> u64 {
        self.fills_owed_bytes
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
