//! Giving a disk format 5 while it serves (design 6.4).
//!
//! The first step commits an index of the chunk files, and no earlier release opens the disk from then on. Each later one moves some chunks into
//! slots. Guarantees: a step is a checkpoint that applies no entry, and takes no space that was promised to writers. Must not know: when the
//! cluster allows it, and the pace.

use super::checkpoint_extent::Extent;
use super::{Layout, Store, TrimWork};
use crate::checkpoint::{CheckpointJob, Writer};
use crate::disk::{Disk, OpenMode};
use crate::error::Result;
use crate::incoming::Format;
use crate::mutants::{Mutant, planted};
use crate::slots::{Allocation, Retired, SlotFiles, SlotTask, Slots, bytes_to_convert};
use crate::superblock::{STATE, VERSION_WITH_EXTERNAL_JOURNAL, VERSION_WITH_INCOMING, VERSION_WITH_SLOTS};
use std::sync::Arc;

/// How far a disk is from having all its chunks in slots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Conversion {
    /// The disk has format 5.
    pub has_begun: bool,
    pub chunks: u64,
    pub chunks_left: u64,
    /// The next step needs so much more free space.
    pub lacking_bytes: u64,
}

impl<D: Disk> Store<D> {
    /// `None` when it is done, or the file system cannot hold slots. Walks over no chunks.
    pub fn conversion(&self) -> Option<Conversion> {
        let (has_begun, chunks_left) = (self.has_slots(), self.groups.chunk_files() as u64);
        if has_begun && chunks_left == 0 || matches!(self.chunks.layout(), Layout::Files { can_convert: false, .. }) {
            return None;
        }
        let sizes = self.groups.values().map(|group| (group.chunk_size, group.chunks.len() - group.in_slots));
        let chunk_bytes = sizes.clone().filter(|(_, files)| *files > 0).map(|(size, _)| u64::from(size.bytes())).max();
        // Twice as much, so that a conversion never leaves guests without free space.
        let needed_bytes = 2 * if has_begun { chunk_bytes.unwrap_or(0) } else { bytes_to_convert(&self.config, sizes) };
        let lacking_bytes = needed_bytes.saturating_sub(self.spare_bytes());
        Some(Conversion { has_begun, chunks: self.groups.stored_chunks() as u64, chunks_left, lacking_bytes })
    }

    /// Whether the disk has format 5. Some chunks may still have files of their own.
    pub const fn has_slots(&self) -> bool {
        self.slots().is_some()
    }

    /// The oldest format that has what the disk uses now.
    pub fn format_version(&self) -> u32 {
        match () {
            () if self.has_slots() => VERSION_WITH_SLOTS,
            () if self.has_external_journal() => VERSION_WITH_EXTERNAL_JOURNAL,
            () if self.incoming.format == Format::Raised => VERSION_WITH_INCOMING,
            () => STATE.version,
        }
    }

    fn spare_bytes(&self) -> u64 {
        self.ledger.spare_bytes(self.config.reserve_bytes + self.unapplied_bytes())
    }

    /// Begins the next step, which copies about `budget_bytes`. Its outcome goes to [`Store::finish_checkpoint`]. `None`: there is none, or
    /// checkpoints and trim jobs have to run first.
    ///
    /// # Errors
    /// When the disk has failed.
    pub fn begin_conversion(&mut self, budget_bytes: u64) -> Result<Option<CheckpointJob<D>>> {
        self.check()?;
        if self.checkpoints.is_busy() {
            return Ok(None);
        }
        let can_go_on = self.conversion().is_some_and(|conversion| conversion.lacking_bytes == 0)
            && !self.checkpoints.lacked_space();
        self.incoming.is_draining = can_go_on && !self.has_slots();
        if !can_go_on {
            return Ok(None);
        }
        let writer = match self.chunks.layout() {
            Layout::Slots(slots) if slots.allocation().has_unused_chunk_files() => return Ok(None),
            Layout::Slots(slots) => {
                self.slot_writer(slots, SlotTask::Move { budget_bytes: budget_bytes.min(self.spare_bytes() / 2) })
            }
            Layout::Files { .. } if self.is_old_writer_done() => {
                Writer::FirstIndex(self.groups.catalog(), self.superblock, self.chunks.cache().clone())
            }
            Layout::Files { .. } => return Ok(None),
        };
        self.journal_committed()?;
        let job = self.job(writer, &Extent::nothing(self.groups.values()))?;
        Ok(Some(CheckpointJob { is_conversion: true, ..job }))
    }

    /// No step follows soon, so large writes need not stay out of incoming files.
    pub const fn pause_conversion(&mut self) {
        self.incoming.is_draining = false;
    }

    /// Whether nothing is left that only a checkpoint into chunk files can finish, and no sync job writes the superblock.
    fn is_old_writer_done(&self) -> bool {
        let is_raising = self.incoming.format == Format::ToBeRaised && self.sync_running();
        (self.incoming.is_empty() || planted(Mutant::ConvertWithIncomingFiles))
            && !self.removals.has_files()
            && !is_raising
    }

    pub(super) fn take_first_index(&mut self, allocation: Option<Box<Allocation>>) -> Result<()> {
        self.incoming.is_draining = false;
        let Some(allocation) = allocation else {
            tracing::warn!(
                disk = self.disk.describe(),
                "the file system cannot punch holes, so the disk keeps a file for each chunk"
            );
            self.chunks.stay_with_files();
            return Ok(());
        };
        let (disk, unconverted) = (self.disk.clone(), Arc::clone(self.chunks.cache()));
        let files = SlotFiles::open(disk, OpenMode::Existing, self.config.geometry, &self.config, unconverted);
        // A checkpoint into chunk files would now undo the conversion.
        let files = files.map_err(|error| self.poison(error.to_string()))?;
        self.chunks.switch_to(Slots::new(files, *allocation));
        self.begin_with_slots();
        tracing::info!(
            disk = self.disk.describe(),
            chunks_to_move = self.groups.chunk_files(),
            "the conversion to format 5 has begun"
        );
        Ok(())
    }

    pub(super) fn begin_with_slots(&mut self) {
        self.ledger.has_slots = true;
        self.incoming.switch_to_slots();
        self.chunks.retire(Retired::default());
    }

    /// Converts inline as far as it can, for tools and tests.
    ///
    /// # Errors
    /// As [`Store::finish_checkpoint`].
    pub fn convert_now(&mut self) -> Result<()> {
        const STEP_BYTES: u64 = 256 << 20;
        self.checkpoint_now()?;
        while let Some(job) = self.begin_conversion(STEP_BYTES)? {
            self.finish_checkpoint(job.run())?;
            self.trim_now(TrimWork::Queued)?;
        }
        Ok(())
    }
}
