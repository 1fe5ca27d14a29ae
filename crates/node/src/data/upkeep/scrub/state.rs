//! What the scrub knows of each replica. Its tasks share it with the ticks that start them.

use super::super::budget::Paces;
use super::votes::Trust;
use crate::data::group_key::GroupKey;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use weft_proto::scrub::Obstacle;
use weft_store::scrub::ReplicaProgress;
use weft_types::{BootTime, DiskId, PgId};

pub(super) type Shared = Rc<RefCell<State>>;

#[derive(Default)]
pub(super) struct State {
    pub(super) disks: BTreeMap<DiskId, DiskScrub>,
    /// What the budget allows.
    pub(super) paces: Paces,
    /// One group is compared at a time.
    pub(super) compares: bool,
    /// A task has ended, or an administrator has asked: the next tick looks for work.
    pub(super) has_news: bool,
}

#[derive(Default)]
pub(super) struct DiskScrub {
    pub(super) replicas: BTreeMap<PgId, Replica>,
    /// The replica whose task runs.
    pub(super) running: Option<PgId>,
    /// The replica that is to be verified now, and its pace. The task of any other ends after its chunk.
    pub(super) chosen: Option<PgId>,
    pub(super) bytes_per_second: u64,
    pub(super) serial: u64,
    pub(super) saved: BootTime,
    pub(super) is_unsaved: bool,
}

#[derive(Default)]
pub(super) struct Replica {
    pub(super) progress: ReplicaProgress,
    /// An administrator waits for these.
    pub(super) verify_now: bool,
    pub(super) compare_now: bool,
    pub(super) was_cancelled: bool,
    /// When somebody last waited for the comparison.
    pub(super) compare_wanted: BootTime,
    /// Whose replica is right where they differ, until the comparison has ended.
    pub(super) trust: Option<Trust>,
    /// Why the last comparison left its undecided chunks, unless it found no majority.
    pub(super) obstacle: Option<Obstacle>,
    /// Counts the administrator's requests, so that a task that began earlier does not answer a later one.
    pub(super) asked: u64,
    /// A verification or comparison that could not end waits until then, and twice as long the next time.
    pub(super) verify_after: BootTime,
    pub(super) compare_after: BootTime,
    pub(super) compare_pause: Duration,
    /// It has unrepairable blocks, and is verified again when its store knows of no more damage.
    pub(super) awaits_repair: bool,
    /// Its store knows of damage that it would forget with the process.
    pub(super) has_suspects: bool,
    pub(super) repaired_blocks: u64,
    pub(super) outvoted_chunks: u64,
}

impl Replica {
    /// Damage that the last process left is looked for at once: nobody remembers where it is.
    pub(super) fn from_saved(progress: ReplicaProgress) -> Self {
        if progress.unrepairable_blocks == 0 {
            return Self { progress, ..Self::default() };
        }
        let progress = ReplicaProgress { resume: None, unrepairable_so_far: 0, ..progress };
        Self { progress, verify_now: true, ..Self::default() }
    }

    /// Any damage that is known counts as unrepairable, so that it stays in health across a restart.
    pub(super) fn to_save(&self) -> ReplicaProgress {
        let unrepairable_blocks = self.progress.unrepairable_blocks.max(self.has_suspects.into());
        ReplicaProgress { unrepairable_blocks, ..self.progress }
    }
}

impl DiskScrub {
    pub(super) fn follow_suspects(&mut self, has_suspects: impl Fn(PgId) -> bool) {
        for (pg, replica) in &mut self.replicas {
            let now = has_suspects(*pg);
            self.is_unsaved |= std::mem::replace(&mut replica.has_suspects, now) != now;
        }
    }
}

impl State {
    pub(super) fn replica(&mut self, key: GroupKey) -> Option<&mut Replica> {
        self.disks.get_mut(&key.disk)?.replicas.get_mut(&key.pg)
    }

    /// For a change that has to be saved.
    pub(super) fn change(&mut self, key: GroupKey) -> Option<&mut Replica> {
        self.disks.get_mut(&key.disk)?.is_unsaved = true;
        self.replica(key)
    }
}
