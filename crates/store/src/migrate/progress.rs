//! Logs how far a step of the migration is, once for each percent.

use super::Migration;
use crate::disk::Disk;

/// A step over fewer chunks ends within seconds, and logs only each hundredth chunk.
const LEAST_CHUNKS_PER_LINE: usize = 100;

pub(super) struct Progress {
    disk: String,
    step: &'static str,
    done: usize,
    all: usize,
}

impl<D: Disk> Migration<'_, D> {
    pub(super) fn progress(&self, step: &'static str, chunks: usize) -> Progress {
        Progress { disk: self.disk.describe(), step, done: 0, all: chunks }
    }
}

impl Progress {
    pub(super) fn advance(&mut self, chunks: usize) {
        let (Self { disk, step, done, all }, per_line) = (&*self, (self.all / 100).max(LEAST_CHUNKS_PER_LINE));
        let now = done + chunks;
        if now / per_line > done / per_line {
            tracing::info!(disk, "migrating to disk format 5: {step}, {now} of {all} ({} %)", now * 100 / all);
        }
        self.done = now;
    }
}
