//! Trim jobs, begun and finished on the owner's thread. They give unused space back to the file system.
//!
//! Guarantees: none runs beside a checkpoint or another one. Must not know: threads, clocks.

use super::Store;
use super::checkpoint_state::Job;
use crate::disk::Disk;
use crate::error::{IoContext, Result};
use crate::mutants::{Mutant, planted};
use crate::pool::PoolUse;
use crate::slots::{Reach, SlotTrim};
use std::io;

/// What a trim job is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TrimWork {
    /// What checkpoints have left.
    Queued,
    /// The next files of the sweep, or the next frames of the index.
    Sweep,
}

/// Work for any thread. Made by [`Store::begin_trim`].
pub struct TrimJob<D: Disk>(SlotTrim<D>);

/// Goes back to [`Store::finish_trim`].
pub struct TrimOutcome(io::Result<()>);

impl<D: Disk> TrimJob<D> {
    /// Blocking. It makes some progress in any case, and stops as soon as `has_time` says no.
    #[must_use]
    pub fn run(self, has_time: &mut dyn FnMut() -> bool) -> TrimOutcome {
        TrimOutcome(self.0.run(has_time))
    }
}

impl<D: Disk> Store<D> {
    /// `None`: there is no such work, or a checkpoint or another trim job runs. No checkpoint begins until it is finished.
    ///
    /// # Errors
    /// When the disk has failed.
    pub fn begin_trim(&mut self, work: TrimWork) -> Result<Option<TrimJob<D>>> {
        self.check()?;
        let is_pool_full = self.disk.pool().is_some_and(|pool| !pool.allows(PoolUse::Release));
        if self.checkpoints.is_busy() || is_pool_full || work == TrimWork::Sweep && self.config.swept_chunks == 0 {
            return Ok(None);
        }
        let job = self.plan_trim(work);
        if job.is_some() {
            self.checkpoints.job_begins(Job::Trim);
        }
        Ok(job.map(TrimJob))
    }

    fn plan_trim(&self, work: TrimWork) -> Option<SlotTrim<D>> {
        self.chunks.follow_scrub(|| self.groups.stored_chunks());
        let slots = self.slots();
        let has_work = match work {
            TrimWork::Queued => slots.has_queued_trims(),
            TrimWork::Sweep => slots.has_sweep_work(),
        };
        let swept_chunks = (work == TrimWork::Sweep).then_some(self.config.swept_chunks);
        has_work.then(|| SlotTrim {
            slots: slots.clone(),
            catalog: self.groups.catalog(),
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
        !self.has_fast_seeks()
            && !self.checkpoints.lacked_space()
            && space.free_bytes > space.total_bytes / 10 + self.config.reserve_bytes
    }

    /// Whether the trim job that was just finished has dirtied more of the file system's metadata, on what may be a hard disk.
    #[must_use]
    pub fn trim_needs_pause(&self) -> bool {
        !self.checkpoints.is_busy() && self.paces_trims() && self.slots().has_trimmed_new_zone()
    }

    /// The scrub reads one more chunk. Trim jobs verify its share of the index.
    pub fn note_scrubbed(&self) {
        self.chunks.note_scrubbed();
    }

    /// # Errors
    /// When the job failed: the disk is then marked as failed.
    pub fn finish_trim(&mut self, outcome: TrimOutcome) -> Result<()> {
        self.checkpoints.job_ended();
        self.check()?;
        outcome.0.during("freeing unused space failed").map_err(|error| self.fail("", &error))?;
        // The space of a deletion comes back only now, and no checkpoint may follow.
        if !self.checkpoints.lacked_space() && !planted(Mutant::ForgetBallast) {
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
