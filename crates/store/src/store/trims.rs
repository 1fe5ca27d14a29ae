//! Trim jobs, begun and finished on the owner's thread. They give unused space back to the file system.
//!
//! Guarantees: none runs beside a checkpoint or another one. Must not know: threads, clocks.

use super::checkpoint_state::Job;
use super::{Layout, Store};
use crate::disk::Disk;
use crate::error::{IoContext, Result};
use crate::files::trim::{FileTrim, Sweep};
use crate::mutants::{Mutant, planted};
use crate::slots::{Reach, SlotTrim, Slots};
use std::io;
use std::sync::Arc;
use weft_types::{ChunkId, PgId};

/// What a trim job is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TrimWork {
    /// What checkpoints have left.
    Queued,
    /// The next files of the sweep, or the next frames of the index.
    Sweep,
}

/// Work for any thread. Made by [`Store::begin_trim`].
pub struct TrimJob<D: Disk>(Trim<D>);

enum Trim<D: Disk> {
    Files(FileTrim<D>),
    Slots(SlotTrim<D>),
}

/// Goes back to [`Store::finish_trim`].
pub struct TrimOutcome {
    /// Of chunk files.
    sweep: Sweep,
    result: io::Result<()>,
}

impl<D: Disk> TrimJob<D> {
    /// Blocking. It makes some progress in any case, and stops as soon as `has_time` says no.
    #[must_use]
    pub fn run(self, has_time: &mut dyn FnMut() -> bool) -> TrimOutcome {
        let (sweep, result) = match self.0 {
            Trim::Files(job) => job.run(has_time),
            Trim::Slots(job) => (Sweep::Done, job.run(has_time)),
        };
        TrimOutcome { sweep, result }
    }
}

impl<D: Disk> Store<D> {
    /// `None`: there is no such work, or a checkpoint or another trim job runs. No checkpoint begins until it is finished.
    ///
    /// # Errors
    /// When the disk has failed.
    pub fn begin_trim(&mut self, work: TrimWork) -> Result<Option<TrimJob<D>>> {
        self.check()?;
        if self.checkpoints.is_busy() || work == TrimWork::Sweep && self.config.swept_chunks == 0 {
            return Ok(None);
        }
        let job = match self.chunks.layout() {
            Layout::Files { sweep, .. } => self.trim_files(work, *sweep).map(Trim::Files),
            Layout::Slots(slots) => self.trim_slots(work, slots).map(Trim::Slots),
        };
        if job.is_some() {
            self.checkpoints.job_begins(Job::Trim);
        }
        Ok(job.map(TrimJob))
    }

    fn trim_files(&self, work: TrimWork, sweep: Sweep) -> Option<FileTrim<D>> {
        let (disk, cache) = (self.disk.plain().clone(), Arc::clone(self.chunks.cache()));
        match work {
            TrimWork::Queued => {
                (!cache.trims.is_empty()).then(|| FileTrim::queued(disk, cache, &self.groups.catalog(), sweep))
            }
            TrimWork::Sweep => (sweep != Sweep::Done)
                .then(|| FileTrim::sweep(disk, cache, &self.groups.catalog(), sweep, self.config.swept_chunks)),
        }
    }

    fn trim_slots(&self, work: TrimWork, slots: &Slots<D>) -> Option<SlotTrim<D>> {
        self.chunks.follow_scrub(|| self.groups.stored_chunks());
        // A crash may bring back a replica whose removal no checkpoint has committed.
        let is_converted = || self.groups.chunk_files() == 0 && !self.removals.has_files();
        let has_work = match work {
            TrimWork::Queued => slots.has_queued_trims(is_converted),
            TrimWork::Sweep => slots.has_sweep_work(),
        };
        let swept_chunks = (work == TrimWork::Sweep).then_some(self.config.swept_chunks);
        has_work.then(|| SlotTrim {
            slots: slots.clone(),
            catalog: self.groups.catalog(),
            is_converted: is_converted(),
            swept_chunks,
            reserve_bytes: self.config.reserve_bytes,
            reach: if self.paces_trims() && !planted(Mutant::PunchEverywhere) {
                Reach::OneZone
            } else {
                Reach::AllZones
            },
        })
    }

    /// Writers that wait for the space come first.
    fn paces_trims(&self) -> bool {
        let space = self.space();
        self.slots().is_some_and(|slots| !slots.files.seek_window().is_fast())
            && !self.checkpoints.lacked_space()
            && space.free_bytes > space.total_bytes / 10 + self.config.reserve_bytes
    }

    /// Whether the trim job that was just finished has dirtied more of the file system's metadata, on what may be a hard disk.
    #[must_use]
    pub fn trim_needs_pause(&self) -> bool {
        !self.checkpoints.is_busy() && self.paces_trims() && self.slots().is_some_and(Slots::has_trimmed_new_zone)
    }

    /// The scrub reads this chunk. Trim jobs verify what its reads do not touch: its share of the index, or the trailer of an open file.
    pub fn note_scrubbed(&self, pg: PgId, chunk: ChunkId) {
        match self.chunks.layout() {
            Layout::Slots(_) => self.chunks.note_scrubbed(),
            Layout::Files { .. } if self.config.swept_chunks > 0 && self.chunks.cache().has(pg, chunk) => {
                self.chunks.cache().trims.add(pg, chunk, 0..0)
            }
            Layout::Files { .. } => {}
        }
    }

    /// # Errors
    /// When the job failed: the disk is then marked as failed.
    pub fn finish_trim(&mut self, outcome: TrimOutcome) -> Result<()> {
        self.checkpoints.job_ended();
        self.check()?;
        outcome.result.during("freeing unused space failed").map_err(|error| self.fail("", &error))?;
        self.chunks.note_swept(outcome.sweep);
        // The space of a deletion comes back only now, and no checkpoint may follow.
        if self.has_slots() && !self.checkpoints.lacked_space() {
            self.restore_ballast();
        }
        self.refresh_space()
    }

    /// Does all such work inline, for tools and tests.
    ///
    /// # Errors
    /// As [`Store::finish_trim`].
    pub fn trim_now(&mut self, work: TrimWork) -> Result<()> {
        while let Some(job) = self.begin_trim(work)? {
            self.finish_trim(job.run(&mut || true))?;
        }
        Ok(())
    }
}
