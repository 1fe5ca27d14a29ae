//! A checkpoint as a job for any thread: it syncs the journal, and then applies the plan to the slots (design 6).
//!
//! Guarantees: nothing is applied before its entry, and the record that commits it, are durable. Must not know: the store's memory.

use crate::backlog::Due;
use crate::disk::Disk;
use crate::error::{IoContext, StoreError};
use crate::journal::SyncScope;
use crate::mutants::{Mutant, planted};
use crate::plan::Plan;
use crate::removal_archive::RemovalArchive;
use crate::repaired_blocks::RepairWrites;
use crate::segment::Tag;
use crate::slots::{Committed, SlotCheckpoint};
use crate::state::JournalPosition;
use std::collections::BTreeMap;
use weft_types::{LogPosition, PgId};

/// Work for any thread. Made by `begin_checkpoint`.
pub struct CheckpointJob<D: Disk> {
    pub(crate) deferred: Due<D::File>,
    pub(crate) sync: Option<SyncScope<D>>,
    pub(crate) plan: Plan<D>,
    pub(crate) writer: SlotCheckpoint<D>,
    pub(crate) repairs: RepairWrites<D>,
    pub(crate) archive: Option<RemovalArchive>,
}

/// How a checkpoint ended. Goes back to `finish_checkpoint`.
pub struct CheckpointOutcome {
    pub(crate) result: Result<Box<Applied>, CheckpointFailure>,
    pub(crate) synced: Option<JournalPosition>,
    pub(crate) ballast_released: bool,
}

pub(crate) struct Applied {
    /// The birth of each replica, and how far its plan went.
    pub groups: BTreeMap<PgId, (u64, LogPosition)>,
    pub first_live: u64,
    /// Incoming slots that no entry needs any more.
    pub spent: Vec<Tag>,
    pub removed_replicas: usize,
    /// The state file counts on a new archive of removals.
    pub has_archived: bool,
    pub stored: Committed,
}

pub(crate) enum CheckpointFailure {
    /// Nothing is known about what reached the disk: the store is poisoned.
    Fatal(&'static str, StoreError),
    /// Tried again later.
    NoSpace,
    /// Blocks are not where its plan has them. It has done nothing, and the next one may follow at once.
    Unwritten,
}

impl<D: Disk> CheckpointJob<D> {
    /// Applies, syncs, and writes the state file. Blocking.
    #[must_use]
    pub fn run(self) -> CheckpointOutcome {
        let mut ballast_released = false;
        let (synced, result) = match self.sync_journal() {
            Ok(synced) => (synced, self.apply(&mut ballast_released)),
            Err(failure) => (None, Err(failure)),
        };
        CheckpointOutcome { result, synced, ballast_released }
    }

    fn sync_journal(&self) -> Result<Option<JournalPosition>, CheckpointFailure> {
        if self.deferred.write().is_err() && !planted(Mutant::ApplyUnwritten) {
            return Err(CheckpointFailure::Unwritten);
        }
        let Some(scope) = self.sync.as_ref().filter(|_| !planted(Mutant::ApplyBeforeSync)) else { return Ok(None) };
        scope.run_for_job().during("journal sync failed").map_err(|error| CheckpointFailure::Fatal("", error))?;
        Ok(Some(scope.to))
    }

    fn apply(&self, ballast_released: &mut bool) -> Result<Box<Applied>, CheckpointFailure> {
        let plan = &self.plan;
        // The repairs come first, because the entries may write the same blocks.
        let prepared = self.repairs.write().and_then(|()| self.archive.iter().try_for_each(|it| it.write(&plan.disk)));
        match prepared.and_then(|()| self.writer.run(plan, ballast_released)) {
            Ok(stored) => Ok(Box::new(Applied {
                groups: plan.groups.iter().map(|group| (group.pg, (group.birth, group.applied))).collect(),
                first_live: plan.state.first_live,
                spent: plan.incoming.iter().filter(|(_, offered)| offered.is_spent).map(|(tag, _)| *tag).collect(),
                removed_replicas: plan.removals.replicas.len(),
                has_archived: self.archive.is_some(),
                stored,
            })),
            Err(error) if error.is_no_space() => Err(CheckpointFailure::NoSpace),
            Err(error) => Err(CheckpointFailure::Fatal("checkpoint failed: ", error)),
        }
    }
}
