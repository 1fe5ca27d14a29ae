//! Leaving writes to another thread, and making good one that failed there (design 6.2).
//!
//! Guarantees: only entries, marks and commit points are deferred; the backlog is bounded, and empty while the store does not defer; an
//! incoming slot that cannot be written costs no entry and no disk. Must not know: when deferring pays, and threads.

use crate::backlog::{Due, Write};
use crate::disk::Disk;
use crate::error::{Result, StoreError};
use crate::journal::NewRecord;
use crate::mutants::{Mutant, planted};
use crate::record::Kind;
use crate::store::{JournalMark, Store, encode};
use std::sync::Arc;
use weft_types::{BLOCK_SIZE, Entry, LogPosition, PgId};

/// Makes deferred writes, on any thread.
pub struct WriteJob<D: Disk>(Due<D::File>);

impl<D: Disk> WriteJob<D> {
    /// Blocking. [`Store::finish_write`] tells how it ended.
    pub fn run(self) {
        let _ = self.0.write();
    }
}

impl<D: Disk> Store<D> {
    /// Whether writes go to the backlog from here on. They go on doing so while it holds any.
    ///
    /// # Errors
    /// When what was staged before cannot be written.
    pub fn defer_writes(&mut self, wanted: bool) -> Result<()> {
        let wanted = wanted && self.config.backlog_bytes > 0;
        if wanted != self.is_deferring() {
            // Whoever staged those entries has not looked at the marks.
            self.write_staged()?;
            self.journal.is_deferring = wanted || self.journal.backlog.written_to().is_some();
        }
        Ok(())
    }

    pub const fn is_deferring(&self) -> bool {
        self.journal.is_deferring
    }

    /// Whether an entry has so much data that it is worth waking another thread.
    pub fn is_worth_deferring(&self, entry: &Entry) -> bool {
        entry.data.len() >= usize::from(self.config.deferred_blocks) * BLOCK_SIZE
    }

    /// Covers all that was staged so far.
    pub const fn staged_mark(&self) -> JournalMark {
        JournalMark(self.journal.head())
    }

    /// Everything up to this mark outlives the process, unless the disk has failed.
    pub fn written_mark(&self) -> JournalMark {
        JournalMark(self.journal.backlog.written_to().unwrap_or_else(|| self.journal.flushed()))
    }

    /// Whether this entry is in the journal and would not outlive the process.
    pub fn is_unwritten(&self, pg: PgId, position: LogPosition) -> bool {
        let written = self.written_mark().0;
        let entry = self.groups.get(&pg).and_then(|group| group.entries.iter().rfind(|e| e.position == position));
        entry.is_some_and(|entry| (u64::from(entry.lap), entry.offset) >= (written.lap, written.offset))
    }

    /// `None`: nothing waits. Any number of jobs may run.
    pub fn begin_write(&self) -> Option<WriteJob<D>> {
        self.journal.backlog.written_to().map(|_| WriteJob(self.journal.backlog.due()))
    }

    /// After a job. Blocks if a write has failed.
    ///
    /// # Errors
    /// When the journal could not be written: the disk accepts nothing more then.
    pub fn finish_write(&mut self) -> Result<()> {
        if self.journal.backlog.has_failed() { self.stop_deferring() } else { Ok(()) }
    }

    /// Writes the backlog here, and waits for the file system if it has to.
    ///
    /// # Errors
    /// As [`Self::finish_write`].
    pub fn stop_deferring(&mut self) -> Result<()> {
        if !self.is_deferring() {
            return Ok(());
        }
        self.check()?;
        self.write_staged()?;
        let mut failed = Vec::new();
        while self.journal.backlog.due().write().is_err()
            && let Some((write, error)) = self.journal.backlog.take_failed()
        {
            if write.entry.is_none() {
                return Err(self.fail("", &StoreError::Io { what: "writing the journal".to_owned(), source: error }));
            }
            self.pause_direct_writes(&error);
            failed.push(write);
        }
        self.journal.is_deferring = false;
        if failed.is_empty() { Ok(()) } else { self.rescue(&failed) }
    }

    /// Whether staging more would write the backlog here first. The size of an append does not count, or small ones would starve large ones.
    pub fn is_backlog_full(&self) -> bool {
        // An append fits the journal with all its data and leaves a segment free, so a rescue always has room.
        let most_bytes = self.config.backlog_bytes.min(self.journal.segment_bytes() as usize / 2);
        self.is_deferring() && self.journal.backlog.bytes() + self.journal.staged_bytes() >= most_bytes
    }

    /// Before entries are staged.
    pub(crate) fn bound_backlog(&mut self) -> Result<()> {
        if self.is_backlog_full() { self.stop_deferring() } else { Ok(()) }
    }

    /// Journals the blocks that their incoming slots did not take. A replay ends at the first record of such an entry unless a mark covers it,
    /// so nothing behind that record counts before the mark is durable.
    fn rescue(&mut self, failed: &[Arc<Write<D::File>>]) -> Result<()> {
        for write in failed {
            let Some((pg, header)) = &write.entry else { continue };
            let new = NewRecord { kind: Kind::EntryAgain, pg: *pg, body: &encode(header)?, data: &write.bytes };
            let at = self.journal.put(&new).map_err(|error| self.fail("", &error))?;
            self.group_mut(*pg)?.relocate(header.position, at);
        }
        self.written(Ok(self.journal.head()))?;
        self.sync_beside_jobs()?;
        if !planted(Mutant::RescueWithoutMark) {
            self.journal.want_all_synced();
            self.sync_beside_jobs()?;
        }
        for group in self.groups.values_mut() {
            group.durable = group.end;
        }
        Ok(())
    }
}
