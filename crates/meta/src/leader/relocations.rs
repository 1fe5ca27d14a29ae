//! Replicas that are to be elsewhere: when the next ones move, and how primaries hand over that are to leave or to rest, or lead more than their share
//! (decision 0044).
//!
//! Must not know: what moves where (`crate::balance`).

use super::events::Facts;
use super::groups::gone_for_good;
use super::nodes::NodeLeases;
use super::primaries;
use super::proposals::{Proposer, Topic};
use crate::balance::{self, DiskSpace, Plan, Wishes};
use crate::command::Command;
use crate::groups::Liveness;
use crate::mutants::{Mutant, planted};
use crate::placement::PrimaryLoad;
use crate::records::Balancing;
use std::collections::BTreeMap;
use weft_types::limits::{BALANCE_AFTER, RELOCATION_LOOK, RELOCATION_PAUSE};
use weft_types::map::{Member, NodeState, PgRecord};
use weft_types::{BootTime, DiskId, NodeId, VolumeId};

#[derive(Debug, Default)]
pub(super) struct Relocations {
    /// When it is looked again.
    next_look: Option<BootTime>,
    /// Who was there at the last look, and since when it has been the same ones.
    there: Option<(Vec<(NodeId, NodeState)>, BootTime)>,
    /// As the nodes have last reported them.
    pub volume_bytes: BTreeMap<VolumeId, u64>,
    /// A volume whose replicas have to move, and wait for nothing but free space.
    pub lacks_space: Option<VolumeId>,
}

impl Relocations {
    pub fn run(
        &mut self,
        facts: &Facts,
        live: &Liveness,
        nodes: &NodeLeases,
        now: BootTime,
        propose: &mut Proposer<'_>,
    ) {
        hand_over(facts, live, propose);
        if self.next_look.is_some_and(|at| now < at) {
            return;
        }
        keep_needed_leavers(facts, propose);
        lead_from_ssds(facts, live, propose);
        // Boxes that join one after the other are waited for, so that nothing moves twice.
        let settled = now.since(self.there_since(facts, now)) >= BALANCE_AFTER;
        let balancing = if settled { facts.wishes.balancing } else { Balancing::Off };
        let reported = facts.map.disks.iter().filter_map(|disk| Some((disk.id, nodes.free_bytes(disk.node, disk.id)?)));
        let space = DiskSpace { free_bytes: reported.collect(), volume_bytes: self.volume_bytes.clone() };
        let wishes = Wishes { balancing, space, ..facts.wishes.clone() };
        let Plan { moves, without_space, .. } = balance::plan(&facts.map, &wishes);
        self.lacks_space =
            without_space.first().map(|pg| pg.volume).filter(|_| moves.is_empty() && wishes.leaving.is_empty());
        // The next replicas of a disk wait for the last one.
        let pause = if moves.is_empty() && wishes.leaving.is_empty() { RELOCATION_LOOK } else { RELOCATION_PAUSE };
        self.next_look = Some(now + pause);
        if moves.is_empty() && wishes.leaving.is_empty() && balancing == Balancing::Automatic {
            for command in primaries::moves(facts, live) {
                if let Command::MovePrimary { pg, epoch, .. } = command {
                    propose.propose(Topic::HandOver(pg, epoch), command);
                }
            }
        }
        for next in moves {
            let balance::Move { pg, set_version, from, to } = next;
            propose.propose(Topic::Relocate(pg, set_version), Command::Relocate { pg, set_version, from, to });
        }
    }

    fn there_since(&mut self, facts: &Facts, now: BootTime) -> BootTime {
        let present = facts.map.nodes.iter().map(|node| (node.id, node.state)).collect();
        match &self.there {
            Some((same, since)) if *same == present => *since,
            _ => {
                self.there = Some((present, now));
                now
            }
        }
    }
}

/// Ends a move that no replica will complete: the volume got more replicas meanwhile, or the target's disk or node is gone for good.
/// Otherwise the replica that is to leave would wait for ever, and the group could make no other move.
fn keep_needed_leavers(facts: &Facts, propose: &mut Proposer<'_>) {
    for pg in facts.map.pgs.iter().filter(|pg| facts.wishes.leaving.contains_key(&pg.pg)) {
        let leaving = facts.wishes.leaving.get(&pg.pg).copied();
        let never_comes = |member: &Member| {
            let is_out = !member.is_in_sync() && Some(member.disk) != leaving;
            is_out && gone_for_good(facts, member) && !planted(Mutant::AwaitGoneReplacement)
        };
        let nobody_comes =
            !is_replaced(pg, leaving) && pg.members.iter().all(|member| member.is_level() || never_comes(member));
        if nobody_comes && !planted(Mutant::LeaveForEver) {
            propose.propose(Topic::KeepLeaver(pg.pg), Command::KeepLeaver { pg: pg.pg, set_version: pg.set_version });
        }
    }
}

/// After a failover or a move, an SSD takes the lead back from a hard disk.
fn lead_from_ssds(facts: &Facts, live: &Liveness, propose: &mut Proposer<'_>) {
    let wishes = &facts.wishes;
    for pg in facts.map.pgs.iter().filter(|pg| pg.pending_move.is_none() && pg.levelled_epoch == pg.epoch) {
        let may_lead = |disk: DiskId| wishes.policies.may_lead(pg.pg.volume, disk);
        if pg.primary.is_none_or(may_lead) {
            continue;
        }
        let stays = |m: &Member| {
            wishes.leaving.get(&pg.pg) != Some(&m.disk)
                && !wishes.in_maintenance.contains(&m.node)
                && !wishes.quarantined.contains(&m.disk)
        };
        if let Some(to) = pg.members.iter().find(|m| may_lead(m.disk) && m.is_level() && live.is_live(m) && stays(m)) {
            let (pg, epoch, set_version, to) = (pg.pg, pg.epoch, pg.set_version, to.disk);
            propose.propose(Topic::HandOver(pg, epoch), Command::MovePrimary { pg, epoch, set_version, to });
        }
    }
}

/// A primary that is to leave its group, or whose node is about to rest, gives way to a member that is level. So nobody waits for a lease when it
/// goes.
fn hand_over(facts: &Facts, live: &Liveness, propose: &mut Proposer<'_>) {
    let wishes = &facts.wishes;
    if wishes.leaving.is_empty() && wishes.in_maintenance.is_empty() {
        return;
    }
    let mut load = None;
    for pg in &facts.map.pgs {
        let Some(primary) = pg.primary_member().filter(|_| pg.pending_move.is_none() && pg.levelled_epoch == pg.epoch)
        else {
            continue;
        };
        let leaving = wishes.leaving.get(&pg.pg).copied();
        let rests = |member: &Member| wishes.in_maintenance.contains(&member.node);
        let able = |m: &&Member| {
            m.is_level()
                && live.is_live(m)
                && Some(m.disk) != leaving
                && !rests(m)
                && !wishes.quarantined.contains(&m.disk)
        };
        let others: Vec<(DiskId, NodeId)> =
            pg.members.iter().filter(able).filter(|m| m.disk != primary.disk).map(|m| (m.disk, m.node)).collect();
        let gives_way = if leaving == Some(primary.disk) { is_replaced(pg, leaving) } else { rests(primary) };
        if !gives_way || others.is_empty() {
            continue;
        }
        let load = load.get_or_insert_with(|| PrimaryLoad::of(facts.map.pgs.iter()));
        if let Some(to) = load.take(pg.pg, &others) {
            let (pg, epoch, set_version) = (pg.pg, pg.epoch, pg.set_version);
            propose.propose(Topic::HandOver(pg, epoch), Command::MovePrimary { pg, epoch, set_version, to });
        }
    }
}

/// Whether a group has all its replicas without the one that is to leave.
fn is_replaced(pg: &PgRecord, leaving: Option<DiskId>) -> bool {
    pg.boxes_with(|member| member.is_level() && Some(member.disk) != leaving) >= usize::from(pg.replicas)
}
