//! A checkpoint as a job for any thread: it syncs the journal, and then has the disk's format apply the plan (design 6).
//!
//! Guarantees: nothing is applied before its entry, and the record that commits it, are durable. Must not know: the store's memory.

use crate::backlog::Due;
use crate::chunk_entry::Catalog;
use crate::disk::Disk;
use crate::error::{IoContext, StoreError};
use crate::files::checkpoint::{FileCheckpoint, FileResult};
use crate::journal::SyncScope;
use crate::mutants::{Mutant, planted};
use crate::plan::Plan;
use crate::removal_archive::RemovalArchive;
use crate::removals::Removed;
use crate::repaired_blocks::RepairWrites;
use crate::segment::Tag;
use crate::slots::{self, Allocation, Committed, SlotCheckpoint};
use crate::state::JournalPosition;
use crate::superblock::Superblock;
use crate::unconverted::Unconverted;
use std::collections::BTreeMap;
use std::sync::Arc;
use weft_types::{LogPosition, PgId};

/// Work for any thread. Made by `begin_checkpoint` or `begin_conversion`.
pub struct CheckpointJob<D: Disk> {
    pub(crate) deferred: Due<D::File>,
    pub(crate) sync: Option<SyncScope<D>>,
    pub(crate) plan: Plan<D>,
    pub(crate) writer: Writer<D>,
    pub(crate) repairs: RepairWrites<D>,
    pub(crate) archive: Option<RemovalArchive>,
    pub(crate) is_conversion: bool,
}

pub(crate) enum Writer<D: Disk> {
    Files(FileCheckpoint<D>),
    Slots(SlotCheckpoint<D>),
    FirstIndex(Catalog, Superblock, Arc<dyn Unconverted>),
}

/// How a checkpoint ended. Goes back to `finish_checkpoint`.
pub struct CheckpointOutcome {
    pub(crate) result: Result<Box<Applied>, CheckpointFailure>,
    pub(crate) synced: Option<JournalPosition>,
    pub(crate) ballast_released: bool,
    pub(crate) is_conversion: bool,
    /// Chunks whose files are gone, also when the checkpoint did not succeed.
    pub(crate) removed: Removed,
}

pub(crate) struct Applied {
    /// The birth of each replica, and how far its plan went.
    pub groups: BTreeMap<PgId, (u64, LogPosition)>,
    pub first_live: u64,
    /// Incoming slots or files that no entry needs any more.
    pub spent: Vec<Tag>,
    pub removed_replicas: usize,
    /// The state file counts on a new archive of removals.
    pub has_archived: bool,
    pub stored: Stored,
}

pub(crate) enum Stored {
    Files(Vec<FileResult>),
    Slots(Committed),
    /// `None`: the file system cannot hold slots.
    FirstIndex(Option<Box<Allocation>>),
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
        let (mut ballast_released, mut removed) = (false, Removed::new());
        let (synced, result) = match self.sync_journal() {
            Ok(synced) => (synced, self.apply(&mut removed, &mut ballast_released)),
            Err(failure) => (None, Err(failure)),
        };
        CheckpointOutcome { result, synced, ballast_released, is_conversion: self.is_conversion, removed }
    }

    fn sync_journal(&self) -> Result<Option<JournalPosition>, CheckpointFailure> {
        if self.deferred.write().is_err() && !planted(Mutant::ApplyUnwritten) {
            return Err(CheckpointFailure::Unwritten);
        }
        let Some(scope) = self.sync.as_ref().filter(|_| !planted(Mutant::ApplyBeforeSync)) else { return Ok(None) };
        scope.run_for_job().during("journal sync failed").map_err(|error| CheckpointFailure::Fatal("", error))?;
        Ok(Some(scope.to))
    }

    fn apply(&self, removed: &mut Removed, ballast_released: &mut bool) -> Result<Box<Applied>, CheckpointFailure> {
        let plan = &self.plan;
        // The repairs come first, because the entries may write the same blocks.
        let prepared = self.repairs.write().and_then(|()| self.archive.iter().try_for_each(|it| it.write(&plan.disk)));
        let stored = prepared.and_then(|()| match &self.writer {
            Writer::Files(files) => files.run(plan, removed, ballast_released).map(Stored::Files),
            Writer::Slots(slots) => slots.run(plan, ballast_released).map(Stored::Slots),
            Writer::FirstIndex(catalog, superblock, unconverted) => {
                let made = slots::convert(plan, catalog, (superblock, Arc::clone(unconverted)), ballast_released);
                made.map(|made| Stored::FirstIndex(made.map(Box::new)))
            }
        });
        match stored {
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
