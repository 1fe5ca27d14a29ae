//! When the leader purges a trash: regularly for age and quota, and step by step while a disk is short of free space (design 17.2).
//!
//! Nodes free space in the background, so each step waits for the effect of the one before. Must not know: wall clocks, or the files.

use super::events::{Facts, LeaderAction, SpaceWanted, TrashFact};
use super::nodes::NodeLeases;
use super::proposals::Proposer;
use crate::command::Command;
use crate::mutants::{Mutant, planted};
use crate::namespace::trash::Shortage;
use std::collections::BTreeMap;
use std::time::Duration;
use weft_types::fullness::{Fullness, used_percent};
use weft_types::map::DiskRecord;
use weft_types::{BootTime, DiskId, VolumeId};

const LONGEST_LOOK_SECONDS: u64 = 30;
/// Longer than the pause between two checkpoints.
const STEP_PAUSE: Duration = Duration::from_secs(15);
/// While writers wait. They repeat their request more often than this.
const URGENT_PAUSE: Duration = Duration::from_secs(3);
/// Free space also rises for other reasons, and a writer must get its error in the end.
const LONGEST_STEP: Duration = Duration::from_secs(600);
const LEAST_RISE_BYTES: u64 = 1 << 20;
/// A step frees one part in so many of the disk.
const STEP_PARTS: u64 = 100;
/// In an acute shortage it goes on until one part in so many is free.
const FREE_PARTS: u64 = 10;

#[derive(Clone, Copy, Debug)]
struct Step {
    disk: DiskId,
    began: BootTime,
    /// When the disk last gained free space.
    progressed: BootTime,
    free_bytes: u64,
    shortage: Shortage,
}

#[derive(Default, Debug)]
pub(super) struct TrashWatch {
    /// When each trash was last purged, and how it was then.
    looked: BTreeMap<VolumeId, (BootTime, TrashFact)>,
    /// When a write last found each disk full.
    wanted: BTreeMap<DiskId, BootTime>,
    step: Option<Step>,
}

fn has_replica(facts: &Facts, volume: VolumeId, disk: DiskId) -> bool {
    facts.map.pgs.iter().any(|pg| pg.pg.volume == volume && pg.members.iter().any(|member| member.disk == disk))
}

fn oldest_on(facts: &Facts, disk: DiskId) -> Option<&TrashFact> {
    let on_disk = facts.trashes.iter().filter(|trash| has_replica(facts, trash.volume, disk));
    on_disk.min_by_key(|trash| trash.oldest_seconds)
}

/// Each with its free bytes.
fn reporting<'f>(facts: &'f Facts, nodes: &NodeLeases) -> impl Iterator<Item = (&'f DiskRecord, u64)> {
    facts.map.disks.iter().filter_map(|disk| Some((disk, nodes.free_bytes(disk.node, disk.id)?)))
}

fn fullest(volume: VolumeId, facts: &Facts, nodes: &NodeLeases) -> Option<DiskId> {
    let of_volume = reporting(facts, nodes).filter(|(disk, _)| has_replica(facts, volume, disk.id));
    of_volume.min_by_key(|(_, free_bytes)| *free_bytes).map(|(disk, _)| disk.id)
}

impl TrashWatch {
    pub fn want_space(&mut self, volume: VolumeId, facts: &Facts, nodes: &NodeLeases, now: BootTime) {
        self.wanted.extend(fullest(volume, facts, nodes).map(|disk| (disk, now)));
    }

    pub fn frees_space(&self, volume: VolumeId, facts: &Facts, nodes: &NodeLeases, now: BootTime) -> bool {
        // A new leader has no reports yet.
        let has_trash =
            fullest(volume, facts, nodes).map_or(!facts.trashes.is_empty(), |disk| oldest_on(facts, disk).is_some());
        let is_under_way =
            |step: Step| now.since(step.progressed) < 2 * STEP_PAUSE && has_replica(facts, volume, step.disk);
        has_trash || self.step.is_some_and(is_under_way) && !planted(Mutant::FailBeforeFreed)
    }

    pub fn run(&mut self, facts: &Facts, nodes: &NodeLeases, now: BootTime, propose: &mut Proposer<'_>) {
        self.looked.retain(|volume, _| facts.trashes.iter().any(|trash| trash.volume == *volume));
        for trash in &facts.trashes {
            let pause = Duration::from_secs((trash.keep_seconds / 10).clamp(1, LONGEST_LOOK_SECONDS));
            if self.looked.get(&trash.volume).is_none_or(|(at, seen)| seen != trash || now.since(*at) >= pause) {
                self.looked.insert(trash.volume, (now, *trash));
                let purge = Command::PurgeTrash { volume: trash.volume, oldest: trash.oldest, wanted_bytes: 0 };
                propose.act(LeaderAction::Propose(purge));
            }
        }
        self.follow_step(facts, nodes, now);
        let is_wanted = |disk: &DiskRecord| self.wanted.get(&disk.id).is_some_and(|at| now.since(*at) < URGENT_PAUSE);
        let shortage = |disk: &DiskRecord, free_bytes| {
            let is_nearly_full = Fullness::of(used_percent(disk.capacity_bytes, free_bytes)) > Fullness::Filling;
            if is_nearly_full || is_wanted(disk) { Shortage::Acute } else { Shortage::Filling }
        };
        let is_due = |(disk, free_bytes): &(&DiskRecord, u64)| {
            // The last step may have spared everything.
            if self.step.is_some_and(|step| step.shortage < shortage(disk, *free_bytes)) {
                return true;
            }
            let is_wanted = is_wanted(disk);
            let pause = if is_wanted { URGENT_PAUSE } else { STEP_PAUSE };
            Fullness::of(used_percent(disk.capacity_bytes, *free_bytes)) > Fullness::Ample
                && self
                    .step
                    .is_none_or(|step| now.since(step.progressed) >= pause || planted(Mutant::PurgeWithoutPause))
                || is_wanted && self.step.is_none_or(|step| now.since(step.progressed) >= STEP_PAUSE)
        };
        let due = reporting(facts, nodes)
            .filter(is_due)
            .filter_map(|(disk, free)| Some((disk, free, oldest_on(facts, disk.id)?)));
        if let Some((disk, free_bytes, trash)) = due.min_by_key(|(_, free_bytes, _)| *free_bytes) {
            let (shortage, least_bytes) = (shortage(disk, free_bytes), (disk.capacity_bytes / STEP_PARTS).max(1));
            self.step = Some(Step { disk: disk.id, began: now, progressed: now, free_bytes, shortage });
            let lacking_bytes = (disk.capacity_bytes / FREE_PARTS).saturating_sub(free_bytes);
            let bytes = if shortage == Shortage::Acute { least_bytes.max(lacking_bytes) } else { least_bytes };
            let wanted = SpaceWanted { volume: trash.volume, disk: disk.id, bytes, shortage };
            propose.act(LeaderAction::FreeSpace(wanted));
        }
    }

    fn follow_step(&mut self, facts: &Facts, nodes: &NodeLeases, now: BootTime) {
        self.step.take_if(|step| now.since(step.began) >= LONGEST_STEP || now.since(step.progressed) >= 2 * STEP_PAUSE);
        let Some(step) = &mut self.step else { return };
        if let Some((_, free_bytes)) = reporting(facts, nodes).find(|(disk, _)| disk.id == step.disk)
            && free_bytes >= std::mem::replace(&mut step.free_bytes, free_bytes).saturating_add(LEAST_RISE_BYTES)
        {
            step.progressed = now;
        }
    }
}
