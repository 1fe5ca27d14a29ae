//! Syncs of the journal, begun and finished on the owner's thread.
//!
//! Responsible for: what a sync covers. Guarantees: durable positions rise only after a sync returned. Must not know: threads; jobs run
//! wherever the owner likes.

use crate::backlog::{Due, Unwritten};
use crate::disk::Disk;
use crate::error::{IoContext as _, Result, StoreError};
use crate::journal::{NewRecord, SyncScope, mark_body};
use crate::mutants::{Mutant, planted};
use crate::record::Kind;
use crate::state::JournalPosition;
use crate::store::{JournalMark, Store, encode};
use weft_types::{LogPosition, PgId};

/// Syncs the journal on any thread.
pub struct SyncJob<D: Disk> {
    deferred: Option<Due<D::File>>,
    scope: SyncScope<D>,
}

/// How a sync ended. Goes back to `finish_sync`.
#[derive(Debug)]
pub struct SyncOutcome {
    to: JournalPosition,
    result: std::result::Result<std::io::Result<()>, Unwritten>,
}

impl<D: Disk> SyncJob<D> {
    /// One fdatasync per segment with unsynced records. Blocking.
    #[must_use]
    pub fn run(self) -> SyncOutcome {
        let written = self.deferred.iter().try_for_each(Due::write);
        let result = written.map(|()| self.scope.run_for_job());
        SyncOutcome { to: self.scope.to, result }
    }
}

impl<D: Disk> Store<D> {
    pub const fn sync_running(&self) -> bool {
        self.journal.is_syncing()
    }

    pub const fn has_staged_records(&self) -> bool {
        self.journal.has_staged()
    }

    /// Everything appended up to this mark is durable.
    pub fn synced_mark(&self) -> JournalMark {
        JournalMark(self.journal.synced())
    }

    pub(super) fn journal_committed(&mut self) -> Result<()> {
        self.stage_commit_points()?;
        self.write_staged()
    }

    /// Stages the commit points that the next sync would write, so that one write takes them and the staged entries.
    ///
    /// # Errors
    /// When the disk has failed, or the journal is full.
    pub fn stage_commit_points(&mut self) -> Result<()> {
        self.check()?;
        let changed: Vec<(PgId, LogPosition)> = self
            .groups
            .values()
            .filter(|g| g.committed > g.committed_journalled)
            .map(|g| (g.pg, g.committed))
            .collect();
        for (pg, committed) in changed {
            match self.journal.put(&NewRecord { kind: Kind::Committed, pg, body: &encode(&committed)?, data: &[] }) {
                Ok(_) => self.journal.note_staged(),
                Err(full @ StoreError::JournalFull { .. }) => return Err(full),
                Err(error) => return Err(self.fail("", &error)),
            }
            self.group_mut(pg)?.committed_journalled = committed;
        }
        Ok(())
    }

    pub(super) fn sync_scope(&mut self) -> Result<Option<SyncScope<D>>> {
        self.write_staged()?;
        let incoming = self.incoming.scope(self.journal.synced());
        Ok(self.journal.sync_scope().map(|scope| SyncScope { incoming, ..scope }))
    }

    /// Begins a sync of all that was appended so far. `None`: nothing to do, or one is running.
    ///
    /// # Errors
    /// When the disk has failed.
    pub fn begin_sync(&mut self) -> Result<Option<SyncJob<D>>> {
        self.check()?;
        if self.sync_running() || self.journal.sync_scope().is_none() {
            return Ok(None);
        }
        self.journal_committed()?;
        let Some(scope) = self.sync_scope()? else { return Ok(None) };
        if planted(Mutant::MarkBeforeFsync) {
            self.put_mark(scope.to)?;
        }
        for group in self.groups.values_mut() {
            group.syncing = group.end;
        }
        self.journal.sync_begins();
        let deferred = (!planted(Mutant::SyncPastBacklog)).then(|| self.journal.backlog.due());
        Ok(Some(SyncJob { deferred, scope }))
    }

    /// Takes a sync's outcome: raises the durable positions and appends the mark.
    ///
    /// # Errors
    /// When the sync failed: the disk is then marked as failed and accepts nothing more.
    pub fn finish_sync(&mut self, outcome: SyncOutcome) -> Result<()> {
        self.journal.sync_ended();
        self.check()?;
        // A rescue syncs all that this job was to sync.
        let Ok(result) = outcome.result else { return self.finish_write() };
        if let Err(error) = result.during("journal sync failed") {
            if planted(Mutant::RetryFsync) {
                return Ok(());
            }
            return Err(self.fail("", &error));
        }
        for group in self.groups.values_mut() {
            group.durable = group.durable.max(group.syncing.min(group.end));
        }
        self.note_synced(outcome.to)?;
        self.debug_check_invariants();
        if self.ledger.unmeasured_bytes() > self.config.unmeasured_bytes {
            self.refresh_space()?;
        }
        Ok(())
    }

    pub(super) fn note_synced(&mut self, to: JournalPosition) -> Result<()> {
        // Design 6: only now, after the sync returned.
        if self.journal.note_synced(to) && !planted(Mutant::MarkBeforeFsync) {
            self.put_mark(to)?;
        }
        Ok(())
    }

    fn put_mark(&mut self, to: JournalPosition) -> Result<()> {
        match self.journal_record(Kind::SyncMark, PgId::default(), &mark_body(to)) {
            // A mark is knowledge, not data: without room for it the log is only a little less well known.
            Ok(_) | Err(StoreError::JournalFull { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Gives the next sync something to write, so that it measures the device.
    ///
    /// # Errors
    /// When the disk has failed.
    pub fn want_probing_sync(&mut self) -> Result<()> {
        self.put_mark(self.journal.synced())?;
        self.journal.want_all_synced();
        Ok(())
    }

    /// Syncs here, whatever jobs run. The store does not defer.
    pub(crate) fn sync_beside_jobs(&mut self) -> Result<()> {
        let Some(scope) = self.sync_scope()? else { return Ok(()) };
        scope.run().during("journal sync failed").map_err(|error| self.fail("", &error))?;
        self.note_synced(scope.to)
    }

    /// Syncs inline, for tools and tests.
    ///
    /// # Errors
    /// As [`Store::finish_sync`].
    pub fn sync_now(&mut self) -> Result<()> {
        self.stop_deferring()?;
        match self.begin_sync()? {
            Some(job) => self.finish_sync(job.run()),
            None => Ok(()),
        }
    }

    /// Replaces a small file beside the store's own, which the opener of the disk keeps there: durable when this returns, the old
    /// one or the new one after a loss of power. On a full disk it gets the room that the ballast keeps for openings, as the
    /// state file does: a disk that cannot be begun to be used can have nothing deleted from it.
    ///
    /// # Errors
    /// When it cannot be written or synced.
    pub fn replace_beside(&mut self, path: &str, bytes: &[u8]) -> Result<()> {
        let disk = &self.disk;
        let replace = || crate::disk::replace_file(disk, path, bytes).during(path);
        self.ballast.lend_to(disk, &self.config, replace)
    }
}
