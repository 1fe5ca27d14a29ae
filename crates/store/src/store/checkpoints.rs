//! Checkpoints, begun and finished on the owner's thread.
//!
//! Responsible for: what a checkpoint covers, and what memory may forget afterwards. Guarantees: segments, pages and slots are freed only after
//! what replaces them is on the disk. Must not know: threads, and how chunks are written.

use super::checkpoint_extent::{Extent, apply_to};
use super::checkpoint_state::Job;
use super::{Store, Streams, encode};
use crate::checkpoint::{Applied, CheckpointFailure, CheckpointJob, CheckpointOutcome};
use crate::damage::Verdict;
use crate::disk::Disk;
use crate::error::{IoContext, Result};
use crate::group::Group;
use crate::journal::NewRecord;
use crate::mutants::{Mutant, planted};
use crate::plan::{ChunkResult, GroupPlan, Plan, PlannedEntry};
use crate::record::Kind;
use crate::removal_archive::{Archived, RemovalArchive};
use crate::segment::Tag;
use crate::slots::{Committed, SlotCheckpoint, SlotTask};
use crate::state::{DiskState, GroupSnapshot, JournalPosition};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use weft_types::{LogPosition, PgId, invariant};

/// Of one load.
const MOST_RELOCATED_ENTRIES: usize = 1024;

/// The birth of each replica in a plan, and how far the plan went.
type Planned = BTreeMap<PgId, (u64, LogPosition)>;

impl<D: Disk> Store<D> {
    /// Begins a checkpoint. `None`: nothing to apply or to free, or one is running.
    ///
    /// # Errors
    /// When the disk has failed.
    pub fn begin_checkpoint(&mut self) -> Result<Option<CheckpointJob<D>>> {
        self.begin_checkpoint_beside(Streams::Apply)
    }

    /// Begins a checkpoint that may leave the chunks of running streams to a later one. `None`: nothing to apply or to free, or one is running.
    ///
    /// # Errors
    /// When the disk has failed.
    pub fn begin_checkpoint_beside(&mut self, streams: Streams) -> Result<Option<CheckpointJob<D>>> {
        self.check()?;
        if self.checkpoints.is_busy() {
            return Ok(None);
        }
        self.checkpoints.attempt_begins();
        self.leave_unreadable_segment()?;
        self.relocate_pinned()?;
        if !planted(Mutant::KeepEmptyChunks) {
            for group in self.groups.values_mut() {
                let left = group.leave_empty().into_iter();
                self.removals.emptied.extend(left.map(|(chunk, base)| ((group.pg, chunk), (group.chunk_size, base))));
            }
        }
        let to_apply = self.groups.values().any(|g| apply_to(g) > g.applied || g.cuts.has_dead_chunks(g.applied));
        let to_free = self.wanted_first_live(|g| g.applied) > self.journal.first_live();
        let to_repair = self.slots().allocation().needs_commit() || self.repaired.is_waiting();
        if !to_apply && !to_free && !to_repair && self.removals.is_empty() && self.incoming.is_empty() {
            self.checkpoints.had_space();
            return Ok(None);
        }
        // What is applied can never be cut again, so that it is committed has to be durable first: the job syncs it.
        self.journal_committed()?;
        self.job(streams).map(Some)
    }

    /// Whether a checkpoint should remove more dead chunks. It waits for the space of the last ones to be returned, which paces it.
    #[must_use]
    pub fn is_removal_due(&self) -> bool {
        !self.checkpoints.is_busy()
            && self.groups.values().any(|group| group.cuts.has_dead_chunks(group.applied))
            && !self.slots().allocation().has_unpunched_slots()
    }

    /// The chunks of truncated and deleted objects that checkpoints have yet to remove.
    #[must_use]
    pub fn dead_chunks(&self) -> u64 {
        self.groups.values().map(Group::dead_chunks).sum()
    }

    fn job(&mut self, streams: Streams) -> Result<CheckpointJob<D>> {
        let task = if self.checkpoints.lacked_space() { SlotTask::ApplyOnFullDisk } else { SlotTask::Apply };
        let writer = SlotCheckpoint { slots: self.slots().clone(), catalog: self.groups.catalog(), task };
        let extent = &self.checkpoint_extent(streams);
        let sync = self.sync_scope()?;
        let as_of = sync.as_ref().map_or(self.journal.synced(), |scope| scope.to);
        let may_archive = !self.checkpoints.lacked_space();
        let archive = may_archive.then(|| self.groups.begin_archive(self.config.recent_removals)).flatten();
        let repairs = self.repaired.to_write(|pg, chunk| self.stored(self.groups.get(&pg)?, chunk));
        self.repaired.checkpoint_began();
        let plan = Plan {
            disk: self.disk.clone(),
            config: self.config.clone(),
            taken: self.ledger.reset_taken(),
            groups: self.groups.values().map(|group| self.plan_group(group, extent.end_of(group))).collect(),
            incoming: self.incoming.offer(&self.incoming_applied(extent), &self.incoming_still_needed(extent)),
            removals: self.removals.clone(),
            state: self.disk_state(as_of, extent, archive.as_ref()),
            first_live_before: self.journal.first_live(),
        };
        for group in self.groups.values_mut() {
            group.checkpointing = group.end;
        }
        self.checkpoints.job_begins(Job::Checkpoint);
        self.slots().files.bump_epoch();
        Ok(CheckpointJob { deferred: self.journal.backlog.due(), sync, plan, writer, repairs, archive })
    }

    /// The incoming slots that hold blocks of an entry which the next checkpoint applies.
    fn incoming_applied(&self, extent: &Extent) -> BTreeSet<Tag> {
        let applied = self
            .groups
            .values()
            .flat_map(|g| g.entries.range(g.first_after(g.applied)..g.first_after(extent.end_of(g))));
        applied.filter_map(|entry| entry.incoming).collect()
    }

    /// By entries that the next checkpoint does not apply.
    fn incoming_still_needed(&self, extent: &Extent) -> BTreeSet<Tag> {
        let left = self.groups.values().flat_map(|g| g.entries.range(g.first_after(extent.end_of(g))..));
        left.filter_map(|entry| entry.incoming).collect()
    }

    fn plan_group(&self, group: &Group, applied: LogPosition) -> GroupPlan<D> {
        let entries = group.entries.range(group.first_after(group.applied)..group.first_after(applied)).map(|entry| {
            PlannedEntry {
                entry: *entry,
                long_effect: group.long_effects.of(entry),
                segment: Arc::clone(self.journal.segment(u64::from(entry.lap))),
            }
        });
        GroupPlan {
            pg: group.pg,
            birth: group.birth,
            size: group.chunk_size,
            applied_before: group.applied,
            applied,
            entries: entries.collect(),
            chunks: Arc::clone(&group.chunks),
            cuts: group.cuts.lists().clone(),
        }
    }

    /// The state file's contents once the planned entries are applied.
    fn disk_state(&self, as_of: JournalPosition, extent: &Extent, archive: Option<&RemovalArchive>) -> DiskState {
        let groups = self.groups.values().map(|g| {
            let archived = archive.map(|archive| Archived {
                to: archive.groups.get(&g.pg).map(|archived| archived.to).unwrap_or_default(),
                late: Vec::new(),
            });
            let snapshot = GroupSnapshot { applied: extent.end_of(g), ..g.snapshot(archived.as_ref()) };
            (g.pg, snapshot)
        });
        DiskState {
            life: self.journal.life(),
            first_live: self.wanted_first_live(|g| extent.end_of(g)),
            as_of,
            volumes: self.volumes().collect(),
            groups: groups.collect(),
            slots: None,
            cuts: self.groups.cuts(),
        }
    }

    /// The first lap that is still needed when `applied` is in the data files.
    pub(crate) fn wanted_first_live(&self, applied: impl Fn(&Group) -> LogPosition) -> u64 {
        let head = self.journal.head().lap;
        let pinned = self.groups.values().filter_map(|g| g.pinned_lap(applied(g))).min().unwrap_or(head);
        let kept = head.saturating_sub(u64::from(self.config.retained_segments));
        // A segment with an unreadable sector is not kept for replicas that catch up.
        let kept = self.journal.last_unreadable_lap().map_or(kept, |bad| kept.max(bad + 1).min(head));
        let relocated = self.journal.relocated_lap().unwrap_or(u64::MAX);
        pinned.min(kept).min(relocated).max(self.journal.first_live())
    }

    /// Copies uncommitted entries out of the oldest segments when the ring runs short, so that one group that cannot
    /// commit does not stop all the others.
    pub(super) fn relocate_pinned(&mut self) -> Result<()> {
        self.journal.end_synced_relocation();
        let goes_on = std::mem::take(&mut self.loads.get_mut().are_for_relocation);
        if self.journal.relocated_lap().is_some() && !goes_on || self.journal.room() * 2 > self.journal.total_bytes() {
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
            // Entries that memory lacks are copied when they are loaded.
            let Some(copied) = self.read_entry(&entry, self.owner_waiting())? else {
                self.want_entries(pg, entry.position, MOST_RELOCATED_ENTRIES, self.segment_bytes() as usize / 8);
                self.loads.get_mut().are_for_relocation = true;
                break;
            };
            let body = encode(&copied.header)?;
            let new = NewRecord { kind: Kind::EntryAgain, pg, body: &body, data: &copied.data };
            // Room stays for the records without which nothing could be committed and freed.
            let control = u64::from(self.journal.segment_bytes() / 4);
            if !self.journal.fits([new.bytes(), control].into_iter(), 0) {
                break;
            }
            let at = match self.journal.put(&new) {
                Ok(at) => at,
                Err(error) => return Err(self.fail("", &error)),
            };
            self.group_mut(pg)?.relocate(entry.position, at);
        }
        let head = self.journal.head();
        self.written(Ok(head))?;
        self.journal.note_relocated(oldest);
        Ok(())
    }

    /// Takes a checkpoint's outcome: what it applied leaves the overlay, and its segments are free.
    ///
    /// # Errors
    /// When it failed. Out of space is not final; everything else is.
    pub fn finish_checkpoint(&mut self, outcome: CheckpointOutcome) -> Result<()> {
        self.checkpoints.job_ended();
        self.repaired.checkpoint_ended();
        self.ledger.reset_taken();
        self.ballast.note_released(outcome.ballast_released);
        self.slots().files.bump_epoch();
        self.check()?;
        if let Some(to) = outcome.synced {
            for group in self.groups.values_mut() {
                group.durable = group.durable.max(group.checkpointing.min(group.end));
            }
            self.note_synced(to)?;
        }
        match outcome.result {
            Ok(applied) => self.take_applied(*applied),
            Err(CheckpointFailure::Fatal(context, error)) => return Err(self.fail(context, &error)),
            Err(CheckpointFailure::Unwritten) => return self.finish_write(),
            Err(CheckpointFailure::NoSpace) => {
                self.checkpoints.ran_out_of_space();
                if self.checkpoints.is_unfinished() {
                    return Ok(());
                }
                return Err(std::io::ErrorKind::StorageFull.into()).during("checkpoint");
            }
        }
        self.debug_check_invariants();
        if !self.checkpoints.lacked_space() && (outcome.ballast_released || !planted(Mutant::ForgetBallast)) {
            self.restore_ballast();
        }
        self.refresh_space()
    }

    /// The last checkpoint ran out of space, and the next one will get further. It should follow at once.
    pub const fn is_checkpoint_unfinished(&self) -> bool {
        self.checkpoints.is_unfinished()
    }

    fn take_applied(&mut self, applied: Applied) {
        let Applied { groups, first_live, spent, removed_replicas, has_archived, stored } = applied;
        let Committed { chunks, mut retired, adopted, is_whole } = stored;
        if has_archived {
            self.groups.finish_archive();
        }
        self.removals.finish(removed_replicas);
        chunks.into_iter().for_each(|result| self.take_chunk(&groups, result));
        if !is_whole {
            self.chunks.retire(retired);
            return self.checkpoints.applied_a_part();
        }
        self.forget_applied(&groups);
        let unused = self.incoming.forget(&spent).into_iter();
        retired.slots.extend(unused.filter(|slot| !adopted.contains(slot) || planted(Mutant::ReuseSlotEarly)));
        self.chunks.retire(retired);
        self.journal.recycle_before(first_live);
        self.after_recycling();
    }

    fn take_chunk(&mut self, planned: &Planned, ChunkResult { pg, chunk, base }: ChunkResult) {
        if base.as_ref().is_some_and(|base| base.is_damaged) {
            self.damage().note_lost(pg, chunk);
        }
        let Some(&(birth, _)) = planned.get(&pg) else { return };
        if let Some(group) = self.groups.get_mut(&pg).filter(|group| group.birth == birth) {
            if base.as_ref().is_some_and(|base| !base.is_damaged) {
                self.chunks.slots().files.damage.judge(pg, chunk, Verdict::Mended);
            }
            match base {
                Some(base) => group.put_chunk(chunk, base),
                None => group.drop_chunk(chunk),
            }
        } else if let Some(chunks) =
            self.removals.chunks_mut(birth).filter(|_| !planted(Mutant::FreeOldEntriesOfRemoved))
        {
            chunks.remove(&chunk);
            chunks.extend(base.map(|base| (chunk, base)));
        }
    }

    fn forget_applied(&mut self, planned: &Planned) {
        self.checkpoints.had_space();
        for (pg, (birth, position)) in planned {
            let Some(group) = self.groups.get_mut(pg).filter(|group| group.birth == *birth) else { continue };
            invariant!(
                *position <= group.committed.max(group.applied),
                "{pg}: {position} is applied, and not committed"
            );
            group.applied = group.applied.max(*position);
            group.forget_applied_overlay();
            if !self.incoming.is_empty() {
                group.drop_applied_direct();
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

    /// Checkpoints inline, for tools and tests. It also frees what that has left.
    ///
    /// # Errors
    /// As [`Store::finish_checkpoint`].
    pub fn checkpoint_now(&mut self) -> Result<()> {
        self.stop_deferring()?;
        while let Some(job) = self.begin_checkpoint()? {
            self.finish_checkpoint(job.run())?;
            let has_work = |group: &Group| {
                group.cuts.has_dead_chunks(group.applied) || self.has_slow_seeks() && apply_to(group) > group.applied
            };
            if !self.checkpoints.is_unfinished() && !self.groups.values().any(has_work) {
                break;
            }
        }
        self.trim_now(super::TrimWork::Queued)?;
        let Some(job) = self.begin_reserving().filter(|_| self.config.owner_never_waits) else { return Ok(()) };
        job.run();
        self.refresh_space()
    }
}
