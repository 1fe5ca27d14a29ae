//! Disks and nodes that are alive and do not work in time: the leader puts them in quarantine, and releases them (decision 0064).
//!
//! | file | subject |
//! |---|---|
//! | `window` | sums over the last slices of time |
//! | `disks`, `links`, `lapses` | who is sick, compared with its peers |
//! | `exclusion` | what a quarantine does to the placement groups |
//!
//! Guarantees: a suspect is released only on evidence that it has been well for its whole wait. Must not know: how nodes measure.

mod disks;
mod exclusion;
mod lapses;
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
use exclusion::{Stages, Standing};
use links::LinkWatch;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use weft_proto::control::SetChange;
use weft_proto::sickness::{Quarantine, QuarantineStage, SicknessReport, Suspect, Symptom, Vitals};
use weft_types::limits::{MAX_NODES, REPLACE_AFTER, SESSION_SILENT_AFTER};
use weft_types::map::{DiskState, NodeState};
use weft_types::{BootTime, NodeId, SessionId};

/// A suspect that is still sick so long after its primaries began to move leaves the write path.
const EXCLUDED_AFTER: Duration = Duration::from_secs(5);
/// Comparing all links costs more than a tick should.
const LINKS_JUDGED_EVERY: Duration = Duration::from_secs(1);
/// A node's restart erases what was measured of its links, and with it the evidence of an overload.
const OVERLOAD_REMEMBERED: Duration = Duration::from_secs(30);
/// A node in quarantine that has been well for so long returns to its in-sync sets.
const PROBATION_AFTER: Duration = Duration::from_secs(3);
/// The same after late probes, which light packet loss causes only now and then.
const PROBATION_AFTER_LOSS: Duration = Duration::from_secs(10);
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
    condition: Condition,
    /// As `well_since`, and none of its replicas has left a set since.
    reliable_since: Option<BootTime>,
}

#[derive(Debug, Default)]
pub(super) struct Sickness {
    /// When the first measurements came. Until then the cluster may be of a release that knows no quarantine.
    measured_since: Option<BootTime>,
    disks: DiskWatch,
    links: LinkWatch,
    links_judged: BootTime,
    /// When all links were last found late.
    overloaded: Option<BootTime>,
    followed: BTreeMap<Suspect, Followed>,
    relayed: BTreeMap<SessionId, (BootTime, Vec<NodeId>)>,
}

fn in_force(facts: &Facts) -> impl Iterator<Item = &Quarantine> {
    facts.quarantines.iter().filter(|record| record.stage.is_some())
}

fn sick_nodes(facts: &Facts) -> BTreeSet<NodeId> {
    in_force(facts).filter_map(|record| record.suspect.node()).collect()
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
        for (suspect, followed) in &mut self.followed {
            let replicas_out = |facts: &Facts| {
                let members = facts.map.pgs.iter().flat_map(|pg| &pg.members);
                members.filter(|member| Some(member.node) == suspect.node() && member.state.is_out()).count()
            };
            if replicas_out(after) > replicas_out(before) {
                followed.reliable_since = None;
            }
        }
    }

    /// At every tick: begins quarantines, takes them further, and ends them.
    pub fn judge(&mut self, facts: &Facts, live: &Liveness, propose: &mut Proposer<'_>) {
        if self.measured_since.is_none() || !facts.is_quarantine_on {
            return;
        }
        let (now, sick) = (propose.now, sick_nodes(facts));
        self.blame_nodes(facts, &sick, propose);
        self.blame_disks(facts, propose);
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

    fn is_overloaded(&self, now: BootTime) -> bool {
        self.overloaded.is_some_and(|at| now.since(at) < OVERLOAD_REMEMBERED)
    }

    fn blame_nodes(&mut self, facts: &Facts, sick: &BTreeSet<NodeId>, propose: &mut Proposer<'_>) {
        let now = propose.now;
        if now.since(self.links_judged) >= LINKS_JUDGED_EVERY {
            self.links_judged = now;
            if self.links.are_all_late(now) && !planted(Mutant::BlameUnderOverload) {
                self.overloaded = Some(now);
            }
            if !self.is_overloaded(now)
                && let Some((node, symptom)) = self.links.culprit(sick, self.overloaded, now)
            {
                impose(Suspect::Node(node), symptom, first_stage(symptom), propose);
            }
        }
        for outages in facts.outages.iter().filter(|outages| !outages.lapsed_at_seconds.is_empty()) {
            let node = outages.node;
            if self.is_overloaded(now) {
                propose.propose(Topic::ExcuseLapses(node), Command::ExcuseLapses { node });
            } else if outages.awaits_quarantine && lapses::stands_out(facts, outages) {
                impose(Suspect::Node(node), Symptom::Flapping, QuarantineStage::Excluded, propose);
            }
        }
    }

    fn blame_disks(&self, facts: &Facts, propose: &mut Proposer<'_>) {
        let now = propose.now;
        for disk in
            self.disks.known().filter(|disk| !in_force(facts).any(|record| record.suspect == Suspect::Disk(*disk)))
        {
            // A node without processor time measures its own delays as those of its disks.
            let is_credible = !self.is_overloaded(now) || self.disks.has_failed(disk) == Some(true);
            if is_credible
                && let Condition::Sick(symptom) = self.disks.condition(&facts.wishes.policies, disk, false, now)
            {
                impose(Suspect::Disk(disk), symptom, first_stage(symptom), propose);
            }
        }
    }

    fn follow(&mut self, facts: &Facts, record: &Quarantine, condition: Condition, propose: &mut Proposer<'_>) {
        let (now, suspect) = (propose.now, record.suspect);
        let followed = self.followed.entry(suspect).or_insert(Followed {
            since: now,
            well_since: None,
            condition,
            reliable_since: None,
        });
        let is_well =
            condition == Condition::Well || (condition == Condition::Unknown && planted(Mutant::ReleaseWithoutProbe));
        followed.well_since = is_well.then(|| followed.well_since.unwrap_or(now));
        followed.reliable_since = is_well.then(|| followed.reliable_since.unwrap_or(now));
        followed.condition = condition;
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

    fn standing(&self, record: &Quarantine, now: BootTime) -> Standing {
        let followed = self.followed.get(&record.suspect);
        let wait = if record.symptom == Symptom::Flapping { PROBATION_AFTER } else { PROBATION_AFTER_LOSS };
        let is_reliable = followed.and_then(|of| of.reliable_since).is_some_and(|since| now.since(since) >= wait);
        match record.suspect {
            _ if record.stage == Some(QuarantineStage::Demoted) => Standing::Demoted,
            // A disk gets no probation: without load, a slow one looks well.
            Suspect::Disk(disk) => match self.disks.has_failed(disk) {
                Some(true) => Standing::Unusable,
                Some(false) => Standing::Sick,
                None => Standing::Unproven,
            },
            Suspect::Node(_) if is_reliable && !planted(Mutant::NoProbation) => Standing::Demoted,
            Suspect::Node(_) if followed.is_some_and(|of| matches!(of.condition, Condition::Sick(_))) => Standing::Sick,
            Suspect::Node(_) => Standing::Unproven,
        }
    }

    fn stages<'f>(&self, facts: &'f Facts, live: &'f Liveness, nodes: &'f NodeLeases, now: BootTime) -> Stages<'f> {
        Stages::of(in_force(facts).map(|record| (record.suspect, self.standing(record, now))), facts, live, nodes, now)
    }

    pub fn enforce(&self, facts: &Facts, live: &Liveness, nodes: &NodeLeases, propose: &mut Proposer<'_>) {
        let now = propose.now;
        let is_given_up =
            |suspect| self.followed.get(&suspect).is_some_and(|followed| now.since(followed.since) >= REPLACE_AFTER);
        if self.measured_since.is_some() {
            self.stages(facts, live, nodes, now).enforce(is_given_up, propose);
        }
    }

    /// Why a primary's request is refused for now, if it is.
    pub fn objection(
        &self,
        command: &Command,
        facts: &Facts,
        live: &Liveness,
        nodes: &NodeLeases,
        now: BootTime,
    ) -> Option<&'static str> {
        let (Command::ChangeSet(request), Some(_)) = (command, self.measured_since) else { return None };
        let pg = facts.map.pgs.iter().find(|pg| pg.pg == request.pg)?;
        let stages = self.stages(facts, live, nodes, now);
        match request.change {
            SetChange::BeginSync { disk }
                if stages.keeps_out(pg, pg.member(disk)?) && !planted(Mutant::ResyncIntoQuarantine) =>
            {
                Some("the replica is in quarantine or maintenance")
            }
            SetChange::Remove { disk } if stages.may_be_needed(pg, pg.member(disk)?) => {
                Some("the node of another replica sends no heartbeats")
            }
            _ => None,
        }
    }

    pub fn report(&self, facts: &Facts, now: BootTime) -> SicknessReport {
        let relayed = self.relayed.iter().filter(|(_, (at, _))| now.since(*at) < SESSION_SILENT_AFTER);
        let in_effect = |record: &Quarantine| {
            let is_demoted = self.standing(record, now) == Standing::Demoted;
            let stage = record.stage.map(|stage| if is_demoted { QuarantineStage::Demoted } else { stage });
            Quarantine { stage, ..record.clone() }
        };
        SicknessReport {
            quarantines: facts.quarantines.iter().map(in_effect).collect(),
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
