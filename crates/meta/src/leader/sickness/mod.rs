//! Disks and nodes that are alive and do not work in time: the leader puts them in quarantine, and releases them (decision 0064).
//!
//! | file | subject |
//! |---|---|
//! | `window` | sums over the last slices of time |
//! | `disks`, `links` | who is sick, compared with its peers |
//! | `exclusion` | what a quarantine does to the placement groups |
//!
//! Guarantees: a suspect is released only on evidence that it has been well for its whole wait. Must not know: how nodes measure.

mod disks;
mod exclusion;
mod links;
mod window;

use super::events::Facts;
use super::nodes::NodeLeases;
use super::proposals::{Proposer, Topic};
use crate::command::Command;
use crate::groups::Liveness;
use crate::mutants::{Mutant, planted};
use crate::quarantine::wait_of;
use disks::DiskWatch;
use exclusion::Stages;
use links::LinkWatch;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use weft_proto::control::{ChangeSetRequest, SetChange};
use weft_proto::sickness::{Quarantine, QuarantineStage, SicknessReport, Suspect, Symptom, Vitals};
use weft_types::limits::{MAX_NODES, REPLACE_AFTER, SESSION_SILENT_AFTER};
use weft_types::map::{DiskState, NodeState};
use weft_types::{BootTime, NodeId, SessionId};

/// A suspect that is still sick so long after its primaries began to move leaves the write path.
const EXCLUDED_AFTER: Duration = Duration::from_secs(5);
/// Comparing all links costs more than a tick should.
const LINKS_JUDGED_EVERY: Duration = Duration::from_secs(1);
const REPORTED_SECONDS: u64 = 60;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Condition {
    Sick(Symptom),
    Well,
    Unknown,
}

/// Times of a quarantine, as far as this leader has seen it.
#[derive(Clone, Copy, Debug)]
struct Followed {
    since: BootTime,
    well_since: Option<BootTime>,
}

#[derive(Debug, Default)]
pub(super) struct Sickness {
    /// When the first measurements came. Until then the cluster may be of a release that knows no quarantine.
    measured_since: Option<BootTime>,
    disks: DiskWatch,
    links: LinkWatch,
    links_judged: BootTime,
    followed: BTreeMap<Suspect, Followed>,
    relayed: BTreeMap<SessionId, (BootTime, Vec<NodeId>)>,
}

fn in_force(facts: &Facts) -> impl Iterator<Item = &Quarantine> {
    facts.quarantines.iter().filter(|record| record.stage.is_some())
}

fn sick_nodes(facts: &Facts) -> BTreeSet<NodeId> {
    in_force(facts)
        .filter_map(|record| if let Suspect::Node(node) = record.suspect { Some(node) } else { None })
        .collect()
}

fn impose(suspect: Suspect, symptom: Symptom, stage: QuarantineStage, propose: &mut Proposer<'_>) {
    propose.propose(Topic::Quarantine(suspect, Some(stage)), Command::Quarantine { suspect, symptom, stage });
}

const fn first_stage(symptom: Symptom) -> QuarantineStage {
    match symptom {
        Symptom::HungDisk | Symptom::Flapping => QuarantineStage::Excluded,
        Symptom::SlowDisk | Symptom::LateProbes => QuarantineStage::Demoted,
    }
}

impl Sickness {
    /// Of the node's present incarnation.
    pub fn hear(&mut self, live: &Liveness, node: NodeId, vitals: &Vitals, now: BootTime) {
        self.measured_since.get_or_insert(now);
        for disk in vitals.disks.iter().filter(|disk| live.node_of(disk.disk) == Some(node)) {
            self.disks.hear(node, *disk, now);
        }
        for (peer, counts) in vitals.links.iter().filter(|(peer, _)| *peer != node && live.incarnation(*peer).is_some())
        {
            self.links.hear(node, *peer, *counts, now);
        }
    }

    pub fn hear_session(&mut self, session: SessionId, mut nodes: Vec<NodeId>, now: BootTime) {
        nodes.truncate(MAX_NODES);
        self.relayed.retain(|_, (at, _)| now.since(*at) < SESSION_SILENT_AFTER);
        self.relayed.insert(session, (now, nodes));
    }

    /// Forgets the measurements of runs that have ended, and of suspects that were released.
    pub fn sync(&mut self, before: &Facts, after: &Facts) {
        let (was, is) = (Liveness::of_map(&before.map), Liveness::of_map(&after.map));
        let is_released = |suspect| {
            let has = |facts| in_force(facts).any(|record| record.suspect == suspect);
            has(before) && !has(after)
        };
        let has_ended = |node| was.incarnation(node) != is.incarnation(node);
        self.disks.retain(|disk, node| {
            !has_ended(node) && is.node_of(disk) == Some(node) && !is_released(Suspect::Disk(disk))
        });
        for node in was.live_nodes().filter(|node| has_ended(*node) || is_released(Suspect::Node(*node))) {
            self.links.forget(node);
        }
        self.followed.retain(|suspect, _| in_force(after).any(|record| record.suspect == *suspect));
    }

    /// At every tick: begins quarantines, takes them further, and ends them.
    pub fn judge(&mut self, facts: &Facts, live: &Liveness, propose: &mut Proposer<'_>) {
        if self.measured_since.is_none() {
            return;
        }
        let (now, sick) = (propose.now, sick_nodes(facts));
        for disk in
            self.disks.known().filter(|disk| !in_force(facts).any(|record| record.suspect == Suspect::Disk(*disk)))
        {
            if let Condition::Sick(symptom) = self.disks.condition(&facts.wishes.policies, disk, false, now) {
                impose(Suspect::Disk(disk), symptom, first_stage(symptom), propose);
            }
        }
        if now.since(self.links_judged) >= LINKS_JUDGED_EVERY {
            self.links_judged = now;
            if let Some((node, symptom)) = self.links.culprit(&sick, now) {
                impose(Suspect::Node(node), symptom, first_stage(symptom), propose);
            }
        }
        for outages in facts.outages.iter().filter(|outages| outages.awaits_quarantine) {
            impose(Suspect::Node(outages.node), Symptom::Flapping, QuarantineStage::Excluded, propose);
        }
        for record in in_force(facts) {
            let condition = match record.suspect {
                Suspect::Disk(disk) => self.disks.condition(&facts.wishes.policies, disk, true, now),
                Suspect::Node(node) if live.incarnation(node).is_none() => Condition::Unknown,
                // It has no link to probe.
                Suspect::Node(_) if live.live_nodes().count() == 1 => Condition::Well,
                Suspect::Node(node) => self.links.condition(node, &sick, now),
            };
            self.follow(facts, record, condition, propose);
        }
    }

    fn follow(&mut self, facts: &Facts, record: &Quarantine, condition: Condition, propose: &mut Proposer<'_>) {
        let (now, suspect) = (propose.now, record.suspect);
        let followed = self.followed.entry(suspect).or_insert(Followed { since: now, well_since: None });
        let is_well =
            condition == Condition::Well || (condition == Condition::Unknown && planted(Mutant::ReleaseWithoutProbe));
        followed.well_since = is_well.then(|| followed.well_since.unwrap_or(now));
        let is_gone = match suspect {
            Suspect::Disk(id) => !facts
                .map
                .disks
                .iter()
                .any(|disk| disk.id == id && matches!(disk.state, DiskState::Active | DiskState::Missing)),
            Suspect::Node(id) => !facts.map.nodes.iter().any(|node| node.id == id && node.state != NodeState::Removed),
        };
        if is_gone || followed.well_since.is_some_and(|since| now.since(since) >= wait_of(record)) {
            propose.propose(Topic::Quarantine(suspect, None), Command::Release { suspect });
        } else if let (Condition::Sick(symptom), Some(QuarantineStage::Demoted)) = (condition, record.stage)
            && (symptom == Symptom::HungDisk || now.since(followed.since) >= EXCLUDED_AFTER)
        {
            impose(suspect, symptom, QuarantineStage::Excluded, propose);
        }
    }

    pub fn enforce(&self, facts: &Facts, live: &Liveness, nodes: &NodeLeases, propose: &mut Proposer<'_>) {
        let now = propose.now;
        let is_given_up =
            |suspect| self.followed.get(&suspect).is_some_and(|followed| now.since(followed.since) >= REPLACE_AFTER);
        if self.measured_since.is_some() {
            Stages::of(facts, live).enforce(nodes, is_given_up, propose);
        }
    }

    /// Whether the request would bring a replica back that is to stay out.
    pub fn forbids(&self, request: &ChangeSetRequest, facts: &Facts, live: &Liveness) -> bool {
        let SetChange::BeginSync { disk } = request.change else { return false };
        let Some(pg) = facts.map.pgs.iter().find(|pg| pg.pg == request.pg) else { return false };
        self.measured_since.is_some()
            && pg.member(disk).is_some_and(|member| Stages::of(facts, live).keeps_out(pg, member))
            && !planted(Mutant::ResyncIntoQuarantine)
    }

    pub fn report(&self, facts: &Facts, now: BootTime) -> SicknessReport {
        let relayed = self.relayed.iter().filter(|(_, (at, _))| now.since(*at) < SESSION_SILENT_AFTER);
        SicknessReport {
            quarantines: facts.quarantines.clone(),
            outages: facts.outages.clone(),
            now_seconds: 0,
            disks: self.disks.last_minute(now),
            window_seconds: self.measured_since.map_or(0, |since| now.since(since).as_secs().min(REPORTED_SECONDS)),
            nodes: self.links.last_minute(&sick_nodes(facts), now),
            cut_pairs: self.links.cut_pairs(now),
            relayed: relayed.map(|(session, (_, nodes))| (*session, nodes.clone())).collect(),
        }
    }
}
