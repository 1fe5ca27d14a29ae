//! Spare disks with enough free space: for the replica of a dead member, and for a rebuild that has stopped short of a full disk (design 5.12).
//!
//! Must not know: when a dead member is due to be replaced.

use super::events::Facts;
use super::nodes::NodeLeases;
use super::proposals::{Proposer, Topic};
use crate::command::Command;
use crate::groups::{Liveness, in_the_way};
use crate::mutants::{Mutant, planted};
use crate::placement;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use weft_types::fullness::{rebuild_headroom_bytes, resume_at_bytes};
use weft_types::map::{DiskRecord, Member, MemberState, PgRecord};
use weft_types::{BootTime, DiskId, PgId};

/// A replica that only catches up after a reboot is in sync sooner, and stays where it is.
const REDIRECT_AFTER: Duration = Duration::from_secs(60);

/// Disks whose free space is less than their headroom.
pub(super) fn short_disks(facts: &Facts, nodes: &NodeLeases) -> BTreeSet<DiskId> {
    disks_below(facts, nodes, |headroom| headroom)
}

/// `needed_bytes` gives the free space that a disk needs, from its headroom.
fn disks_below(facts: &Facts, nodes: &NodeLeases, needed_bytes: fn(u64) -> u64) -> BTreeSet<DiskId> {
    let is_short = |disk: &&DiskRecord| {
        let needed = needed_bytes(rebuild_headroom_bytes(disk.capacity_bytes));
        nodes.free_bytes(disk.node, disk.id).is_some_and(|free| free < needed)
    };
    facts.map.disks.iter().filter(is_short).map(|disk| disk.id).collect()
}

/// A disk for the replica of a dead member. A group below its minimum takes a short disk if there is no other.
pub(super) fn for_dead(
    facts: &Facts,
    live: &Liveness,
    pg: &PgRecord,
    dead: &Member,
    short: &BTreeSet<DiskId>,
) -> Option<DiskId> {
    let others = in_the_way(pg, dead, live, facts.features);
    let leaving = facts.wishes.leaving.get(&pg.pg);
    let staying = pg.members.iter().filter(|m| live.is_live(m) && Some(&m.disk) != leaving);
    let staying: Vec<DiskId> = staying.map(|m| m.disk).collect();
    let choose = |admits: &dyn Fn(DiskId) -> bool| {
        placement::choose_spare(&facts.map, &facts.wishes, pg, &others, &staying, admits)
    };
    let is_below_minimum = pg.boxes_with(|m| m.is_level() && live.is_live(m)) < usize::from(pg.min_in_sync);
    match choose(&|disk: DiskId| !short.contains(&disk) || planted(Mutant::SpareWithoutSpace)) {
        None if is_below_minimum && !planted(Mutant::NoShortSpareBelowMinimum) => choose(&|_: DiskId| true),
        spare => spare,
    }
}

/// Moves a rebuild that has stopped to a disk with free space, such as one that the operator has added for it.
#[derive(Debug, Default)]
pub(super) struct StoppedRebuilds {
    /// Since when the replica has been syncing on a disk where a stopped resync would not begin again.
    since: BTreeMap<(PgId, DiskId), BootTime>,
}

impl StoppedRebuilds {
    /// The stopped replica leaves as in any move. A group has one move at a time, so this cannot repeat itself.
    pub fn redirect(
        &mut self,
        facts: &Facts,
        live: &Liveness,
        nodes: &NodeLeases,
        now: BootTime,
        propose: &mut Proposer<'_>,
    ) {
        let short = disks_below(facts, nodes, resume_at_bytes);
        let before = std::mem::take(&mut self.since);
        if short.is_empty() {
            return;
        }
        // A disk takes one replica at a time, so that its free space is known before the next one comes.
        let mut unfit = disks_below(facts, nodes, |headroom| 2 * headroom);
        let members = facts.map.pgs.iter().flat_map(|pg| &pg.members);
        unfit.extend(members.filter(|m| !m.is_in_sync() && !planted(Mutant::RedirectAllAtOnce)).map(|m| m.disk));
        for pg in facts.map.pgs.iter().filter(|pg| !facts.wishes.leaving.contains_key(&pg.pg)) {
            let is_stopped = |m: &&Member| m.state == MemberState::Syncing && short.contains(&m.disk);
            let Some(stopped) = pg.members.iter().find(is_stopped).map(|m| m.disk) else { continue };
            let since = before.get(&(pg.pg, stopped)).copied().unwrap_or(now);
            self.since.insert((pg.pg, stopped), since);
            if now.since(since) < REDIRECT_AFTER || planted(Mutant::LeaveRebuildStopped) {
                continue;
            }
            let others: Vec<&Member> = pg.members.iter().filter(|m| m.disk != stopped).collect();
            let staying: Vec<DiskId> = others.iter().filter(|m| live.is_live(m)).map(|m| m.disk).collect();
            let admits = |disk: DiskId| !unfit.contains(&disk);
            if let Some(to) = placement::choose_spare(&facts.map, &facts.wishes, pg, &others, &staying, admits) {
                unfit.insert(to);
                let (pg, set_version) = (pg.pg, pg.set_version);
                let command = Command::Relocate { pg, set_version, from: Some(stopped), to: Some(to) };
                propose.propose(Topic::Relocate(pg, set_version), command);
            }
        }
    }
}
