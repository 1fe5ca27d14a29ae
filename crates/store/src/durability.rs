//! The store's slow work: syncs and checkpoints, begun and finished on the owner's thread.
//!
//! Responsible for: what a sync or a checkpoint covers, and what memory may forget afterwards. Guarantees: durable
//! positions rise only after a sync returned; segments are freed only after what replaces them is on the disk. Must not
//! know: threads; jobs run wherever the owner likes.

use crate::backlog::{Due, Unwritten};
use crate::checkpoint::{CheckpointFailure, CheckpointJob, CheckpointOutcome, GroupPlan, PlannedEntry, Removed};
use crate::checkpoint_extent::Extent;
use crate::disk::Disk;
use crate::entry_ref::EffectKind;
use crate::error::{IoContext as _, Result, StoreError};
use crate::group::Group;
use crate::incoming::{FormatRaise, SpareOrder, Tag};
use crate::journal::{NewRecord, SyncScope, mark_body};
use crate::mutants::{Mutant, planted};
use crate::record::Kind;
use crate::removals::PlannedRemovals;
use crate::state::{DiskState, GroupSnapshot, JournalPosition};
use crate::store::{JournalMark, Store, encode};
use crate::trim::Frees;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use weft_types::{ChunkId, LogPosition, PgId};

/// Syncs the journal on any thread.
pub struct SyncJob<D: Disk> {
    deferred: Option<Due<D::File>>,
    scope: SyncScope<D>,
    format: Option<Box<FormatRaise<D>>>,
    spares: Option<SpareOrder<D>>,
    skip: bool,
}

/// How a sync ended. Goes back to `finish_sync`.
#[derive(Debug)]
pub struct SyncOutcome {
    to: JournalPosition,
    format_raised: Option<Result<()>>,
    result: std::result::Result<std::io::Result<()>, Unwritten>,
}

impl<D: Disk> SyncJob<D> {
    /// One fdatasync per segment with unsynced records. Blocking.
    #[must_use]
    pub fn run(self) -> SyncOutcome {
        let format_raised = self.format.as_deref().map(FormatRaise::run);
        self.spares.into_iter().for_each(SpareOrder::run);
        let written = self.deferred.iter().try_for_each(Due::write);
        let result = written.map(|()| if self.skip { Ok(()) } else { self.scope.run() });
        SyncOutcome { to: self.scope.to, format_raised, result }
    }
}

impl<D: Disk> Store<D> {
    pub const fn sync_running(&self) -> bool {
        self.sync_running
    }

    /// Everything appended up to this mark is durable.
    pub fn synced_mark(&self) -> JournalMark {
        JournalMark(self.journal.synced())
    }

    fn journal_committed(&mut self) -> Result<()> {
        let changed: Vec<(PgId, LogPosition)> = self
            .groups
            .values()
            .filter(|g| g.committed > g.committed_journalled)
            .map(|g| (g.pg, g.committed))
            .collect();
        for (pg, committed) in changed {
            self.journal_value(Kind::Committed, pg, &committed)?;
            self.group_mut(pg)?.committed_journalled = committed;
        }
        Ok(())
    }

    fn sync_scope(&mut self) -> Result<Option<SyncScope<D>>> {
        self.write_staged()?;
        let incoming = self.incoming.scope(&self.disk, self.journal.synced());
        Ok(self.journal.sync_scope().map(|scope| SyncScope { incoming, ..scope }))
    }

    /// Begins a sync of all that was appended so far. `None`: nothing to do, or one is running.
    ///
    /// # Errors
    /// When the disk has failed.
    pub fn begin_sync(&mut self) -> Result<Option<SyncJob<D>>> {
        self.check()?;
        if self.sync_running || self.journal.sync_scope().is_none() {
            return Ok(None);
        }
        self.journal_committed()?;
        let Some(scope) = self.sync_scope()? else { return Ok(None) };
        self.pace_direct_writes();
        if planted(Mutant::MarkBeforeFsync) {
            self.put_mark(scope.to)?;
        }
        for group in self.groups.values_mut() {
            group.syncing = group.end;
        }
        self.sync_running = true;
        let deferred = (!planted(Mutant::SyncPastBacklog)).then(|| self.journal.backlog.due());
        let (format, spares) = (self.order_format_raise().map(Box::new), self.order_spares());
        Ok(Some(SyncJob { deferred, scope, format, spares, skip: planted(Mutant::SkipFsync) }))
    }

    /// Takes a sync's outcome: raises the durable positions and appends the mark.
    ///
    /// # Errors
    /// When the sync failed: the disk is then marked as failed and accepts nothing more.
    pub fn finish_sync(&mut self, outcome: SyncOutcome) -> Result<()> {
        self.sync_running = false;
        self.check()?;
        outcome.format_raised.map_or(Ok(()), |raised| self.finish_format_raise(raised))?;
        // A rescue syncs all that this job was to sync.
        let Ok(result) = outcome.result else { return self.finish_write() };
        if let Err(error) = result {
            if planted(Mutant::RetryFsync) {
                return Ok(());
            }
            return Err(self.poison(format!("journal sync failed: {error}")));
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

    fn note_synced(&mut self, to: JournalPosition) -> Result<()> {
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
        scope.run().map_err(|error| self.poison(format!("journal sync failed: {error}")))?;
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

    // ---- checkpoint ----

    /// Begins a checkpoint. `None`: nothing to apply or to free, or one is running.
    ///
    /// # Errors
    /// When the disk has failed.
    pub fn begin_checkpoint(&mut self) -> Result<Option<CheckpointJob<D>>> {
        self.check()?;
        if self.checkpoint_running {
            return Ok(None);
        }
        self.leave_unreadable_segment()?;
        self.relocate_pinned()?;
        if !planted(Mutant::KeepEmptyFiles) {
            for group in self.groups.values_mut() {
                let left = group.leave_empty();
                self.removals.add_emptied(left.into_iter().map(|chunk| (group.pg, chunk)));
            }
        }
        let to_apply = self.groups.values().any(|g| apply_to(g) > g.applied);
        let to_free = self.wanted_first_live(|g| g.applied) > self.journal.first_live();
        if !to_apply && !to_free && !self.removals.has_files() && self.incoming.is_empty() {
            return Ok(None);
        }
        // What is applied can never be cut again, so that it is committed has to be durable first: the job syncs it.
        self.journal_committed()?;
        // This checkpoint may remove the chunk file that proves to a replay that those entries were synced.
        let may_adopt = self.incoming.may_be_adopted() && !planted(Mutant::AdoptWithoutMark);
        // Trailers and the inventory identify a checkpoint by `as_of`. The partial ones of an external journal need no new entry between them.
        let may_repeat_position = self.has_external_journal() && !planted(Mutant::CheckpointsSharePosition);
        if may_adopt || may_repeat_position {
            self.journal_record(Kind::SyncMark, PgId::default(), &mark_body(self.journal.synced()))?;
            self.journal.want_all_synced();
        }
        let sync = self.sync_scope()?;
        let as_of = sync.as_ref().map_or(self.journal.synced(), |scope| scope.to);
        let extent = self.checkpoint_extent();
        let groups = self.plan_groups(&extent);
        let state = self.disk_state(as_of, &extent);
        let incoming = self.incoming.offer(&self.incoming_still_needed(&extent));
        for group in self.groups.values_mut() {
            group.checkpointing = group.end;
        }
        self.checkpoint_running = true;
        let PlannedRemovals { replicas: removals, unnoted, emptied } = self.removals.begin();
        self.cache.bump_epoch();
        Ok(Some(CheckpointJob {
            disk: self.disk.clone(),
            cache: Arc::clone(&self.cache),
            inventory: Arc::clone(&self.inventory),
            fills_taken: self.ledger.reset_fills_taken(),
            config: self.config.clone(),
            deferred: self.journal.backlog.due(),
            sync,
            groups,
            incoming,
            left_over: self.incoming.left_over(),
            removals,
            unnoted,
            emptied,
            state,
            prunes_directories: self.inodes().is_some_and(|inodes| inodes.free < inodes.total / 2),
            sums_up: self.is_large(),
            frees: Frees::new(self.config.frees_per_checkpoint),
        }))
    }

    /// By entries that the next checkpoint does not apply.
    fn incoming_still_needed(&self, extent: &Extent) -> BTreeSet<Tag> {
        let left = self.groups.values().flat_map(|g| g.entries.range(g.first_after(extent.end_of(g))..));
        left.filter_map(|entry| entry.incoming).collect()
    }

    fn plan_groups(&self, extent: &Extent) -> Vec<GroupPlan<D>> {
        let mut plans = Vec::new();
        for group in self.groups.values() {
            let applied = extent.end_of(group);
            let range = group.first_after(group.applied)..group.first_after(applied);
            let mut existing = BTreeMap::new();
            let mut touched: Vec<ChunkId> = Vec::new();
            for entry in group.entries.range(range.clone()) {
                if matches!(entry.kind, EffectKind::Truncate | EffectKind::DeleteObject) {
                    let chunks = existing.entry(entry.object).or_insert_with(|| group.chunks_in_files(entry.object));
                    touched.extend(&*chunks);
                } else if touched.last() != Some(&entry.chunk()) {
                    touched.push(entry.chunk());
                }
            }
            // Cheaper than a look for each entry: there may be very many, and guests wait for this thread.
            touched.sort_unstable();
            touched.dedup();
            let mark_of = |chunk: ChunkId| Some((chunk, group.chunks.get(&chunk)?.mark));
            let marks = touched.into_iter().filter_map(mark_of).collect();
            let entries = group.entries.range(range).map(|entry| PlannedEntry {
                entry: *entry,
                long_effect: group.long_effects.of(entry),
                segment: Arc::clone(self.journal.segment(u64::from(entry.lap))),
            });
            plans.push(GroupPlan {
                pg: group.pg,
                birth: group.birth,
                size: group.chunk_size,
                applied,
                entries: entries.collect(),
                existing,
                marks,
            });
        }
        plans
    }

    /// The state file's contents once the planned entries are applied.
    fn disk_state(&self, as_of: JournalPosition, extent: &Extent) -> DiskState {
        let groups = self.groups.values().map(|g| {
            let snapshot = GroupSnapshot { applied: extent.end_of(g), ..g.snapshot() };
            (g.pg, snapshot)
        });
        DiskState {
            life: self.life,
            first_live: self.wanted_first_live(|g| extent.end_of(g)),
            as_of,
            volumes: self.volumes().collect(),
            groups: groups.collect(),
        }
    }

    /// The first lap that is still needed when `applied` is in chunk files.
    pub(crate) fn wanted_first_live(&self, applied: impl Fn(&Group) -> LogPosition) -> u64 {
        let head = self.journal.head().lap;
        let pinned = self.groups.values().filter_map(|g| g.pinned_lap(applied(g))).min().unwrap_or(head);
        let kept = head.saturating_sub(u64::from(self.config.retained_segments));
        // A segment with an unreadable sector is not kept for replicas that catch up.
        let kept = self.journal.last_unreadable_lap().map_or(kept, |bad| kept.max(bad + 1).min(head));
        let relocated = self.relocated.map_or(u64::MAX, |(lap, _)| lap);
        pinned.min(kept).min(relocated).max(self.journal.first_live())
    }

    /// Copies uncommitted entries out of the oldest segments when the ring runs short, so that one group that cannot
    /// commit does not stop all the others.
    fn relocate_pinned(&mut self) -> Result<()> {
        if self.relocated.is_some_and(|(_, to)| to <= self.journal.synced()) {
            self.relocated = None;
        }
        if self.relocated.is_some() || self.journal.room() * 2 > self.journal.total_bytes() {
            return Ok(());
        }
        let head = self.journal.head().lap;
        let limit = head.saturating_sub(u64::from(self.config.retained_segments));
        let mut moves = Vec::new();
        for group in self.groups.values() {
            let first = group.first_after(apply_to(group));
            for entry in group.entries.range(first..).filter(|e| u64::from(e.lap) < limit) {
                moves.push((group.pg, *entry));
            }
        }
        // Oldest first: when there is no room for all, at least the oldest segments are freed.
        moves.sort_by_key(|(_, entry)| entry.lap);
        let Some(oldest) = moves.first().map(|(_, entry)| u64::from(entry.lap)) else { return Ok(()) };
        if self.is_deferring() {
            // The copies may take the room that a rescue needs, and a rescue moves entries itself.
            self.stop_deferring()?;
            return self.relocate_pinned();
        }
        for (pg, entry) in moves {
            let copied = self.read_entry(&entry)?;
            let body = encode(&copied.header)?;
            let new = NewRecord { kind: Kind::EntryAgain, pg, body: &body, data: &copied.data };
            // Room stays for the records without which nothing could be committed and freed.
            let control = u64::from(self.journal.segment_bytes() / 4);
            if !self.journal.fits([new.bytes(), control].into_iter(), 0) {
                break;
            }
            let at = match self.journal.put(&new) {
                Ok(at) => at,
                Err(error) => return Err(self.poison(error.to_string())),
            };
            self.group_mut(pg)?.relocate(entry.position, at);
        }
        let head = self.journal.head();
        self.written(Ok(head))?;
        self.relocated = Some((oldest, head));
        Ok(())
    }

    /// Takes a checkpoint's outcome: what it applied leaves the overlay, and its segments are free.
    ///
    /// # Errors
    /// When it failed. Out of space is not final; everything else is.
    pub fn finish_checkpoint(&mut self, outcome: CheckpointOutcome) -> Result<()> {
        self.checkpoint_running = false;
        self.ledger.reset_fills_taken();
        self.ballast.note_released(outcome.ballast_released);
        self.cache.bump_epoch();
        self.check()?;
        if let Some(to) = outcome.synced {
            for group in self.groups.values_mut() {
                group.durable = group.durable.max(group.checkpointing.min(group.end));
            }
            self.note_synced(to)?;
        }
        self.lacked_space = matches!(outcome.result, Err(CheckpointFailure::NoSpace));
        let applied = match outcome.result {
            Ok(applied) => applied,
            Err(CheckpointFailure::Fatal(reason)) => return Err(self.poison(reason)),
            Err(CheckpointFailure::Unwritten) => {
                self.removals.retry(outcome.removals);
                return self.finish_write();
            }
            Err(CheckpointFailure::NoSpace) => {
                self.removals.retry(outcome.removals);
                self.forget_files(&outcome.removed);
                if !planted(Mutant::KeepRemovedChunk) {
                    self.removals.add_unnoted(outcome.removed);
                }
                let source = std::io::ErrorKind::StorageFull.into();
                return Err(StoreError::Io { what: "checkpoint".to_owned(), source });
            }
        };
        for (pg, birth, position) in &applied.groups {
            if let Some(group) = self.groups.get_mut(pg).filter(|g| g.birth == *birth) {
                group.applied = group.applied.max(*position);
            }
        }
        for (pg, chunk) in self.removals.finish() {
            // A read that was prepared before may have opened it again.
            self.cache.forget(pg, chunk);
        }
        let births: BTreeMap<PgId, u64> = applied.groups.iter().map(|(pg, birth, _)| (*pg, *birth)).collect();
        for result in applied.chunks {
            match (self.cache.get(result.pg, result.chunk), result.trailer) {
                (Some(open), Some(trailer)) => open.set_trailer(trailer),
                _ if planted(Mutant::KeepOldTrailer) => {}
                _ => self.cache.forget(result.pg, result.chunk),
            }
            let Some(group) = self.groups.get_mut(&result.pg).filter(|g| births.get(&g.pg) == Some(&g.birth)) else {
                continue;
            };
            match result.file {
                Some(file) => group.put_chunk(result.chunk, file),
                None => group.drop_chunk(result.chunk),
            }
        }
        for group in self.groups.values_mut().filter(|g| births.get(&g.pg) == Some(&g.birth)) {
            group.forget_applied_overlay();
            if !self.incoming.is_empty() {
                group.drop_applied_direct();
            }
        }
        self.incoming.forget(&applied.spent);
        self.journal.recycle_before(applied.first_live);
        self.after_recycling();
        self.debug_check_invariants();
        if outcome.ballast_released || !planted(Mutant::ForgetBallast) {
            self.ballast.restore(&self.disk, &self.config);
        }
        self.refresh_space()
    }

    /// Forgets chunk files that a checkpoint removed before it ended early, as recovery would not find them. The entries that
    /// remove the chunks are not applied yet, so the overlay goes on hiding what was in them; the checkpoint that applies
    /// them finds no file to remove, and would take it for lost.
    fn forget_files(&mut self, removed: &Removed) {
        for (pg, chunk) in removed {
            self.cache.forget(*pg, *chunk);
            // A replica that was created anew meanwhile has no chunk files yet.
            if let Some(group) = self.groups.get_mut(pg) {
                group.drop_chunk(*chunk);
            }
        }
    }

    pub(crate) fn after_recycling(&mut self) {
        let first_live = self.journal.first_live();
        let mut entries: usize = self.groups.values().map(|g| g.entries.len()).sum();
        for group in self.groups.values_mut() {
            group.drop_before_lap(first_live);
            // Entries kept for levelling only give way when the index grows too long.
            while entries > self.config.max_entries && group.drop_applied_front() {
                entries -= 1;
            }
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

    /// Checkpoints inline, for tools and tests.
    ///
    /// # Errors
    /// As [`Store::finish_checkpoint`].
    pub fn checkpoint_now(&mut self) -> Result<()> {
        self.stop_deferring()?;
        match self.begin_checkpoint()? {
            Some(job) => self.finish_checkpoint(job.run()),
            None => Ok(()),
        }
    }
}

/// How far a group may be applied.
pub(crate) fn apply_to(group: &Group) -> LogPosition {
    if planted(Mutant::ApplyUncommitted) { group.end } else { group.committed.max(group.applied) }
}
