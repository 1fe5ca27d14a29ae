//! Takes replicas that are in quarantine or maintenance out of the write path: first as primaries, then out of the in-sync set.
//!
//! Guarantees: a group keeps its minimum of live, up-to-date replicas, and two as long as two work at all. It gets a sick one back when it
//! has fewer.
//! Must not know: why a disk or node is in quarantine.

use crate::command::Command;
use crate::groups::Liveness;
use crate::leader::events::Facts;
use crate::leader::nodes::NodeLeases;
use crate::leader::proposals::{Proposer, Topic};
use crate::leader::spares;
use crate::mutants::{Mutant, planted};
use crate::placement::PrimaryLoad;
use std::collections::BTreeMap;
use weft_proto::control::{ChangeSetRequest, SetChange};
use weft_proto::sickness::Suspect;
use weft_types::limits::REDUNDANT_REPLICAS;
use weft_types::map::{Member, PgRecord};
use weft_types::{BootTime, DiskId, NodeId};

/// What becomes of the replicas of a disk or node. None of them stays a primary.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Standing {
    /// They are in their sets, or return.
    Demoted,
    /// They neither leave, nor return to groups that are redundant without them.
    Unproven,
    /// They leave the groups that are redundant without them.
    Sick,
    /// They leave the groups that keep their minimum without them.
    Unusable,
}

/// The standing of every disk and node that has one.
pub(super) struct Stages<'f> {
    stages: BTreeMap<Suspect, Standing>,
    facts: &'f Facts,
    live: &'f Liveness,
    nodes: &'f NodeLeases,
    now: BootTime,
}

impl<'f> Stages<'f> {
    pub fn of(
        sick: impl Iterator<Item = (Suspect, Standing)>,
        facts: &'f Facts,
        live: &'f Liveness,
        nodes: &'f NodeLeases,
        now: BootTime,
    ) -> Self {
        let resting = facts.wishes.in_maintenance.iter().filter(|_| !planted(Mutant::MaintenanceStaysInSet));
        let resting = resting.map(|node| (Suspect::Node(*node), Standing::Unusable));
        Self { stages: sick.chain(resting).collect(), facts, live, nodes, now }
    }

    fn stage(&self, member: &Member) -> Option<Standing> {
        let of = |suspect| self.stages.get(&suspect).copied();
        of(Suspect::Disk(member.disk)).max(of(Suspect::Node(member.node)))
    }

    fn is_excluded(&self, member: &Member) -> bool {
        self.stage(member) > Some(Standing::Demoted)
    }

    fn is_up(&self, member: &Member) -> bool {
        member.is_level() && self.live.is_live(member)
    }

    /// Whether the replica is to be out of the set, and the group can do without it.
    pub fn keeps_out(&self, pg: &PgRecord, member: &Member) -> bool {
        // Of two replicas that are to be out, one may have to stay: a node in maintenance is at least well.
        let rank = |of: &Member| {
            (self.facts.wishes.quarantined.contains(&of.disk), self.stage(of) == Some(Standing::Unusable), of.disk)
        };
        let stays = |other: &Member| !self.is_excluded(other) || rank(other) < rank(member);
        let left = pg.boxes_with(|other| other.disk != member.disk && self.is_up(other) && stays(other));
        let works = self.stage(member) != Some(Standing::Unusable) && !planted(Mutant::ExcludeLastRedundancy);
        let needed = usize::from(pg.min_in_sync).max(if works { REDUNDANT_REPLICAS } else { 1 });
        self.is_excluded(member) && (left >= needed || planted(Mutant::ExcludeBelowMinimum))
    }

    /// Whether the group can do without the replica only by counting one whose node may have died. A lease's time will tell.
    pub fn may_be_needed(&self, pg: &PgRecord, member: &Member) -> bool {
        let is_other = |other: &Member| other.disk != member.disk && self.is_up(other);
        let is_heard = |of: &Member| self.nodes.is_heard(of.node, self.now) || planted(Mutant::CountSilentReplica);
        let needed = usize::from(pg.min_in_sync).max(REDUNDANT_REPLICAS).min(pg.boxes_with(is_other));
        is_heard(member) && pg.boxes_with(|other| is_other(other) && is_heard(other)) < needed
    }

    /// `is_given_up` says which suspects have been in quarantine for so long that their replicas are rebuilt elsewhere.
    pub fn enforce(&self, is_given_up: impl Fn(Suspect) -> bool, propose: &mut Proposer<'_>) {
        if self.stages.is_empty() {
            return;
        }
        let (mut load, short) =
            (PrimaryLoad::of(self.facts.map.pgs.iter()), spares::short_disks(self.facts, self.nodes));
        for pg in self.facts.map.pgs.iter().filter(|pg| pg.pending_move.is_none()) {
            let Some(primary) = pg.primary_member() else { continue };
            let (epoch, set_version) = (pg.epoch, pg.set_version);
            // A slow replica serves better than one that hangs.
            let hangs = self.stages.get(&Suspect::Disk(primary.disk)) == Some(&Standing::Unusable);
            let best =
                pg.members.iter().filter(|member| self.is_up(member)).map(|member| self.stage(member)).min().flatten();
            let best = best.filter(|best| hangs && *best < Standing::Unusable);
            let is_better = |member: &&Member| self.is_up(member) && self.stage(member) == best;
            let better: Vec<(DiskId, NodeId)> = pg.members.iter().filter(is_better).map(|m| (m.disk, m.node)).collect();
            if self.stage(primary).is_some() && !better.is_empty() && !planted(Mutant::SickPrimaryStays) {
                if let Some(to) = load.take(pg.pg, &better) {
                    propose.propose(
                        Topic::HandOver(pg.pg, epoch),
                        Command::MovePrimary { pg: pg.pg, epoch, set_version, to },
                    );
                }
                continue;
            }
            let unwanted =
                pg.members.iter().filter(|m| m.disk != primary.disk && self.live.is_live(m) && self.is_excluded(m));
            for member in unwanted {
                let is_spare = self.keeps_out(pg, member);
                if is_spare && !member.state.is_out() {
                    if self.stage(member) < Some(Standing::Sick) || self.may_be_needed(pg, member) {
                        continue;
                    }
                    // In the primary's name, so that the same compare-and-set and the same minimum apply.
                    let (requester, incarnation, change) =
                        (primary.disk, primary.incarnation, SetChange::Remove { disk: member.disk });
                    let request = ChangeSetRequest { pg: pg.pg, epoch, set_version, requester, incarnation, change };
                    propose.propose(Topic::Exclude(pg.pg, set_version), Command::ChangeSet(request));
                } else if (is_given_up(Suspect::Disk(member.disk))
                    || is_given_up(Suspect::Node(member.node))
                    || self.facts.wishes.drained.contains(&member.disk) && !planted(Mutant::DrainAwaitsSickDisk))
                    && (is_spare || pg.members.iter().all(|other| self.is_up(other)))
                    && !self.facts.wishes.in_maintenance.contains(&member.node)
                    && !self.facts.wishes.leaving.contains_key(&pg.pg)
                    && let Some(spare) = spares::for_dead(self.facts, self.live, pg, member, &short)
                {
                    let command =
                        Command::Relocate { pg: pg.pg, set_version, from: Some(member.disk), to: Some(spare) };
                    propose.propose(Topic::Relocate(pg.pg, set_version), command);
                }
            }
        }
    }
}
