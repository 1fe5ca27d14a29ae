//! The pace of resync: the node's is shared by the groups that have one running.
//!
//! Beside guests a few groups at a time get all of it: each is whole the sooner, and fewer copies meet a guest at once. Must not know:
//! what is copied, and when a member is complete (design 5.7): that is the machine's.

use super::background_work::{BackgroundWork, Occasion};
use super::budget::Paces;
use crate::data::group_key::GroupKey;
use crate::data::settings::NodeSettings;
use crate::data::tasks::{Access, Rooms};
use weft_proto::admin::{HealProgress, WorkPace, WorkProgress, WorkUnit};
use weft_replication::{Event, Replica};

/// Ticks between two looks at every group.
const TICKS_PER_LOOK: u64 = 5;
const GROUPS_BESIDE_GUESTS: usize = 2;

#[derive(Default)]
pub(crate) struct Resync {
    ticks: u64,
    /// Until the budget says otherwise.
    pub(super) paces: Paces,
    running: usize,
}

impl Resync {
    /// Whether any group copies to a member.
    pub(super) const fn copies(&self) -> bool {
        self.running > 0
    }
}

impl<N: Access> BackgroundWork<N> for Resync {
    fn name(&self) -> &'static str {
        "resync"
    }

    fn state(&self, rooms: &Rooms<'_, N::Host>) -> (String, Option<WorkProgress>) {
        let clock = rooms.machines.clock();
        let groups = rooms.machines.groups.groups.values();
        let running: Vec<HealProgress> = groups.filter_map(|group| group.replica.heal_progress(clock)).collect();
        if running.is_empty() {
            return ("idle".to_owned(), None);
        }
        let sum = |part: fn(&HealProgress) -> u64| running.iter().map(part).sum();
        let progress =
            WorkProgress { done: sum(|p| p.chunks_done), total: sum(|p| p.chunks_total), unit: WorkUnit::Chunks };
        (format!("replicas being brought up to date: {}", running.len()), Some(progress))
    }

    fn pace(&self, _: &NodeSettings) -> WorkPace {
        WorkPace::BytesPerSecond(self.paces.resync)
    }

    fn step(&mut self, occasion: Occasion, rooms: &mut Rooms<'_, N::Host>, _: &N) {
        if occasion != Occasion::Tick {
            return;
        }
        self.ticks += 1;
        if self.ticks % TICKS_PER_LOOK != 1 {
            return;
        }
        let machines = &mut rooms.machines;
        let clock = machines.clock();
        let only_looks = |replica: &Replica| {
            let progress = replica.heal_progress(clock);
            if replica.is_rewriting() { Some(false) } else { progress.map(|it| it.chunks_done >= it.chunks_total) }
        };
        let groups = machines.groups.groups.iter();
        let mut running: Vec<(GroupKey, bool)> =
            groups.filter_map(|(key, group)| Some((*key, only_looks(&group.replica)?))).collect();
        self.running = running.len();
        let mut at_a_time = usize::MAX;
        if self.paces.yields {
            at_a_time = GROUPS_BESIDE_GUESTS;
            // Those that still look what is missing need no pace yet.
            running.sort_by_key(|(_, only_looks)| *only_looks);
        }
        let share = self.paces.resync / running.len().clamp(1, at_a_time) as u64;
        for (at, (key, _)) in running.into_iter().enumerate() {
            let bytes_per_second = if at < at_a_time { share } else { 0 };
            machines.step(key, Event::ResyncRate { bytes_per_second, yields: self.paces.yields });
        }
    }
}
