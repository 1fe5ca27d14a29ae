//! What only the Raft leader knows: who answered when, who acknowledged what, what is to be proposed next.
//!
//! Responsible for: design 4.1 to 4.4 as far as they are about time: leases of nodes, sessions that lapse, pending moves
//! and fences that complete, the wait for a lossless member, repair, background deletion. All of it is volatile; a new
//! leader begins anew and waits a whole TTL before it calls anybody dead, and so does one that had no majority for a while.
//! Guarantees: pure. An answer to a heartbeat leaves only after a quorum round that began after the heartbeat came; nobody
//! is called dead before TTL + margin after the last heartbeat that was answered, and nobody who was called dead is
//! answered again.
//! Must not know: Raft, sockets, wall clocks.
//!
//! The shell calls [`Leader::step`] on one thread, with CLOCK_BOOTTIME, at least every `HEARTBEAT_INTERVAL` with `Tick`.
//! It gives new facts after each applied command with `map_changed` before it answers that command's client, and may
//! gather several with `work_changed` alone.

mod events;
mod features;
mod graces;
mod groups;
mod holders;
mod layers;
mod nodes;
mod patience;
mod primaries;
mod proposals;
mod relocations;
mod rounds;
mod sessions;
mod sickness;
mod spares;
mod trash;
mod work;

pub use events::{
    Debt, DebtKind, Facts, LayerFacts, LeaderAction, LeaderEvent, LeaderStatus, Reclaimed, RoundId, SessionFact,
    SpaceWanted, Ticket, TrashFact, Unnamed,
};
pub use patience::Patience;

use crate::balance::DiskSpace;
use crate::groups::Liveness;
use crate::mutants::{Mutant, planted};
use features::Knowledge;
use groups::GroupWatch;
use holders::Holders;
use nodes::NodeLeases;
use proposals::{Proposals, Proposer};
use relocations::Relocations;
use rounds::{Majority, Rounds, Waiting, Who};
use sessions::SessionLeases;
use sickness::Sickness;
use std::collections::BTreeSet;
use weft_proto::admin::PendingRebuild;
use weft_proto::sickness::SicknessReport;
use weft_types::limits::LEADER_STALL;
use weft_types::{BootTime, ErrorKind, SessionId};
use work::Work;

/// The leader's volatile state; idle while this node does not lead.
#[derive(Debug, Default)]
pub struct Leader {
    reign: Option<Reign>,
    /// Counts over all reigns, so that a late answer to an old round is recognised.
    last_round: u64,
}

/// One term of leading.
#[derive(Debug)]
struct Reign {
    facts: Facts,
    live: Liveness,
    nodes: NodeLeases,
    sessions: SessionLeases,
    holders: Holders,
    groups: GroupWatch,
    relocations: Relocations,
    sickness: Sickness,
    work: Work,
    trash: trash::TrashWatch,
    knowledge: Knowledge,
    rounds: Rounds,
    proposals: Proposals,
    last_step: BootTime,
    /// After a stall of its own the leader judges nobody until then.
    hears_until: BootTime,
    patience: Patience,
}

impl Leader {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    #[must_use]
    pub const fn is_leading(&self) -> bool {
        self.reign.is_some()
    }

    #[must_use]
    pub fn status(&self, now: BootTime) -> LeaderStatus {
        let status = |r: &Reign| LeaderStatus { silent_sessions: r.sessions.silent(now), ..r.nodes.status(now) };
        self.reign.as_ref().map(status).unwrap_or_default()
    }

    /// What moves of replicas are planned with.
    #[must_use]
    pub fn disk_space(&self, now: BootTime) -> DiskSpace {
        let space = |reign: &Reign| DiskSpace {
            free_bytes: reign.nodes.status(now).free_bytes.into_iter().collect(),
            volume_bytes: reign.relocations.volume_bytes.clone(),
        };
        self.reign.as_ref().map(space).unwrap_or_default()
    }

    /// Whether a node or a session is silent, so that a failover may soon wait for a tick.
    #[must_use]
    pub fn misses_somebody(&self, now: BootTime) -> bool {
        self.reign.as_ref().is_some_and(|r| r.nodes.misses_one(now) || !r.sessions.silent(now).is_empty())
    }

    /// The sessions whose release keeps the cluster from using more features.
    #[must_use]
    pub fn earlier_mounts(&self, now: BootTime) -> BTreeSet<SessionId> {
        self.reign.iter().flat_map(|r| r.knowledge.earlier_mounts(&r.facts, &r.sessions, now).into_keys()).collect()
    }

    /// The replicas on dead nodes and disks whose rebuild has yet to begin.
    #[must_use]
    pub fn pending_rebuilds(&self, now: BootTime) -> Vec<PendingRebuild> {
        self.reign.iter().flat_map(|r| r.groups.pending_rebuilds(&r.facts, &r.live, &r.nodes, now)).collect()
    }

    /// `now_seconds` is the wall clock, by which the records of the state have their times.
    #[must_use]
    pub fn sickness(&self, now: BootTime, now_seconds: i64) -> SicknessReport {
        let report = self.reign.as_ref().map(|r| r.sickness.report(&r.facts, now));
        SicknessReport { now_seconds, ..report.unwrap_or_default() }
    }

    /// Whether a write to the volume that found no free space is to wait, because a trash is being purged for it.
    #[must_use]
    pub fn frees_space(&self, volume: weft_types::VolumeId, now: BootTime) -> bool {
        self.reign.as_ref().is_some_and(|r| r.trash.frees_space(volume, &r.facts, &r.nodes, now))
    }

    /// Holds until the next call, or the end of the term.
    pub const fn set_patience(&mut self, patience: Patience) {
        if let Some(reign) = &mut self.reign {
            reign.patience = patience;
        }
    }

    /// Forgets everything but the last round's number.
    fn abdicate(&mut self) {
        if let Some(reign) = self.reign.take() {
            self.last_round = reign.rounds.last();
        }
    }

    /// One event in, what is to be done out, in order.
    pub fn step(&mut self, event: LeaderEvent, now: BootTime) -> Vec<LeaderAction> {
        let mut out = Vec::new();
        match event {
            LeaderEvent::BecameLeader { facts } => {
                self.abdicate();
                let mut reign = Reign::begin(facts, now, self.last_round);
                reign.evaluate(now, &mut out);
                self.reign = Some(reign);
            }
            LeaderEvent::LostLeadership => self.abdicate(),
            event => match self.reign.as_mut() {
                Some(reign) => reign.step(event, now, &mut out),
                None => decline(event, &mut out),
            },
        }
        out
    }

    /// As [`Self::step`] for each of them, but heartbeats among them share one round.
    pub fn step_together(&mut self, events: Vec<LeaderEvent>, now: BootTime) -> Vec<LeaderAction> {
        if let Some(reign) = &mut self.reign {
            reign.rounds.begin_gathering();
        }
        let mut out = events.into_iter().flat_map(|event| self.step(event, now)).collect();
        if let Some(reign) = &mut self.reign {
            reign.rounds.end_gathering(&mut out);
        }
        out
    }
}

/// Not the leader: nothing is promised, whoever waits is told.
fn decline(event: LeaderEvent, out: &mut Vec<LeaderAction>) {
    match event {
        LeaderEvent::HeartbeatReceived { ticket, .. }
        | LeaderEvent::SessionHeartbeat { ticket, .. }
        | LeaderEvent::HolderAsked { ticket, .. }
        | LeaderEvent::SetChangeRequested { ticket, .. } => {
            let why = ErrorKind::Unavailable("this node does not lead the metadata group".to_owned());
            out.push(LeaderAction::Refuse { ticket, why });
        }
        _ => {}
    }
}

impl Reign {
    fn begin(facts: Facts, now: BootTime, last_round: u64) -> Self {
        let mut reign = Self {
            live: Liveness::of_map(&facts.map),
            nodes: NodeLeases::begin(&facts, now),
            sessions: SessionLeases::begin(&facts, now),
            holders: Holders::default(),
            groups: GroupWatch::default(),
            relocations: Relocations::default(),
            sickness: Sickness::default(),
            work: Work::default(),
            trash: trash::TrashWatch::default(),
            knowledge: Knowledge::default(),
            rounds: Rounds::new(last_round),
            proposals: Proposals::default(),
            last_step: now,
            hears_until: now,
            patience: Patience::default(),
            facts,
        };
        reign.work.sync(&reign.facts, now);
        reign
    }

    /// Time in which this leader could not hear nodes and sessions does not count against them.
    fn discount_silence(&mut self, now: BootTime, passed: std::time::Duration) {
        if self.rounds.in_doubt(now) && !planted(Mutant::JudgeWithoutMajority) {
            // Nobody can be answered, however alive. What is proposed now would be committed when the majority is back, and call
            // those dead who never stopped: none of this time counts as their silence.
            self.nodes.wait_anew(now);
            self.sessions.was_deaf(now, passed);
        } else if passed >= LEADER_STALL && !planted(Mutant::BlameOwnStall) {
            // Nodes and mounts may have stood still with this machine, and have to connect again.
            self.nodes.discount(now, passed);
            self.sessions.was_deaf(now, passed);
        }
    }

    fn step(&mut self, event: LeaderEvent, now: BootTime, out: &mut Vec<LeaderAction>) {
        if now.since(self.last_step) >= LEADER_STALL {
            self.hears_until = now + LEADER_STALL;
        }
        let passed = now.since(std::mem::replace(&mut self.last_step, now));
        self.discount_silence(now, passed);
        if passed >= LEADER_STALL && !planted(Mutant::StallEndsWaits) {
            self.groups.discount(passed);
        }
        match event {
            LeaderEvent::HeartbeatReceived { ticket, heartbeat } => {
                match self.nodes.receive(&self.facts, &heartbeat, now) {
                    Ok(()) => {
                        let who = Who::Node { node: heartbeat.node, incarnation: heartbeat.incarnation };
                        self.rounds.wait(Waiting { ticket, who, received_at: now }, out);
                    }
                    Err(nodes::NoAnswer::Silence) => out.push(LeaderAction::Drop { ticket }),
                    Err(nodes::NoAnswer::Refusal(why)) => out.push(LeaderAction::Refuse { ticket, why }),
                }
                self.complete_acknowledged(now, out);
            }
            LeaderEvent::NodeKnows { node, incarnation, features } => self.knowledge.hear(node, incarnation, features),
            LeaderEvent::VitalsReceived { node, incarnation, vitals } => {
                if self.live.incarnation(node) == Some(incarnation) {
                    self.sickness.hear(&self.live, node, &vitals, now);
                }
            }
            LeaderEvent::SessionRelayed { session, nodes } => self.sickness.hear_session(session, nodes, now),
            LeaderEvent::SessionKnows { session, features } => {
                self.knowledge.hear_session(&self.facts, session, features)
            }
            LeaderEvent::SessionHeartbeat { ticket, session } => {
                self.hear(session, now, out);
                match self.sessions.receive(session) {
                    Ok(()) => {
                        self.rounds.wait(Waiting { ticket, who: Who::Session { session }, received_at: now }, out);
                    }
                    Err(sessions::NoAnswer::Silence) => out.push(LeaderAction::Drop { ticket }),
                    Err(sessions::NoAnswer::Fenced) => {
                        out.push(LeaderAction::Refuse { ticket, why: ErrorKind::Fenced });
                    }
                }
            }
            LeaderEvent::SessionHeard { session } => self.hear(session, now, out),
            LeaderEvent::QuorumRoundDone { round } => {
                for waiting in self.rounds.ended(round, Majority::Yes, now, out) {
                    self.answer(&waiting, now, out);
                }
            }
            LeaderEvent::QuorumRoundFailed { round } => {
                for waiting in self.rounds.ended(round, Majority::No, now, out) {
                    out.push(LeaderAction::Drop { ticket: waiting.ticket });
                }
            }
            LeaderEvent::Applied { facts } => {
                self.live = Liveness::of_map(&facts.map);
                self.nodes.sync(&facts, now);
                self.sickness.sync(&self.facts, &facts);
                self.sessions.sync(&facts, now);
                self.work.sync(&facts, now);
                self.facts = facts;
                self.evaluate(now, out);
            }
            LeaderEvent::SetChangeRequested { ticket, request } => {
                let command = groups::judge(request, &self.facts, &self.live, &self.nodes, now);
                out.push(match self.sickness.objection(&command, &self.facts, &self.live, &self.nodes, now) {
                    Some(why) => LeaderAction::Refuse { ticket, why: ErrorKind::Refused(why.to_owned()) },
                    None => LeaderAction::ProposeFor { ticket, command },
                });
            }
            LeaderEvent::SessionWanted { session } => {
                self.sessions.want(session);
                self.evaluate(now, out);
            }
            LeaderEvent::SessionSpared { session, time } => self.sessions.spare(session, now + time),
            LeaderEvent::VolumesMeasured { bytes } => self.relocations.volume_bytes = bytes,
            LeaderEvent::TrashWanted { volume } => {
                self.trash.want_space(volume, &self.facts, &self.nodes, now);
                self.evaluate(now, out);
            }
            LeaderEvent::RoomWanted { volume } => {
                self.sessions.want_room(volume, now);
                self.trash.want_space(volume, &self.facts, &self.nodes, now);
                self.evaluate(now, out);
            }
            LeaderEvent::HolderAsked { ticket, session } => {
                self.sessions.want(session);
                let presence = self.sessions.presence(session, now);
                self.holders.ask((ticket, session), presence, self.facts.map.version, now, out);
                self.evaluate(now, out);
            }
            LeaderEvent::EvictSession { session } => {
                self.sessions.evict(session);
                self.evaluate(now, out);
            }
            LeaderEvent::ReclaimFinished { volume, object, generation, outcome } => {
                self.work.reclaimed((volume, object, generation), outcome, now);
                self.evaluate(now, out);
            }
            LeaderEvent::SizeCollected { recovery, end_bytes } => {
                self.work.collected(recovery, end_bytes, now);
                self.evaluate(now, out);
            }
            LeaderEvent::Tick => {
                self.proposals.forget_old(now);
                let mut propose = Proposer { proposals: &mut self.proposals, now, out };
                self.sickness.judge(&self.facts, &self.live, &mut propose);
                self.evaluate(now, out);
            }
            // Handled by `Leader::step`.
            LeaderEvent::BecameLeader { .. } | LeaderEvent::LostLeadership => {}
        }
    }

    /// A session gave a sign of life.
    fn hear(&mut self, session: SessionId, now: BootTime, out: &mut Vec<LeaderAction>) {
        if self.sessions.hear(session, now) {
            self.holders.heard(session, self.facts.map.version, out);
        }
    }

    /// After its quorum round. What was decided in between counts: nobody who is condemned is answered.
    fn answer(&mut self, waiting: &Waiting, now: BootTime, out: &mut Vec<LeaderAction>) {
        let map_version = self.facts.map.version;
        let ticket = waiting.ticket;
        let answered = match waiting.who {
            Who::Node { node, incarnation } => self
                .nodes
                .answer(node, incarnation, waiting.received_at, now)
                .then_some(LeaderAction::AnswerHeartbeat { ticket, node, map_version }),
            Who::Session { session } => self
                .sessions
                .answer(session, waiting.received_at)
                .then_some(LeaderAction::AnswerSession { ticket, session, map_version }),
        };
        out.push(answered.unwrap_or(LeaderAction::Drop { ticket }));
    }

    /// What a heartbeat may have been the last acknowledgement for.
    fn complete_acknowledged(&mut self, now: BootTime, out: &mut Vec<LeaderAction>) {
        let mut propose = Proposer { proposals: &mut self.proposals, now, out };
        self.sessions.complete_fences(&self.facts, &self.nodes, &mut propose);
        self.groups.complete_moves(&self.facts, &self.nodes, &mut propose);
    }

    /// Everything that is due.
    fn evaluate(&mut self, now: BootTime, out: &mut Vec<LeaderAction>) {
        let mut propose = Proposer { proposals: &mut self.proposals, now, out };
        if now >= self.hears_until {
            self.nodes.bury(now, self.patience, &mut propose);
            self.sessions.strike(now, self.patience, &mut propose);
        }
        // Who is back is read from the map.
        if !self.nodes.buries() {
            self.groups.elect_lossy(&self.facts, &self.live, now, &mut propose);
        }
        self.groups.repair(&self.facts, &self.live, &self.nodes, now, &mut propose);
        self.sickness.enforce(&self.facts, &self.live, &self.nodes, &mut propose);
        self.relocations.run(&self.facts, &self.live, &self.nodes, now, &mut propose);
        if let Some(volume) = self.relocations.lacks_space.take() {
            self.trash.want_space(volume, &self.facts, &self.nodes, now);
        }
        self.work.run(&self.facts, &self.nodes, now, &mut propose);
        self.trash.run(&self.facts, &self.nodes, now, &mut propose);
        self.knowledge.spread(&self.facts, &self.sessions, &mut propose);
        self.holders.look(|session| self.sessions.is_gone(session), now, out);
        self.complete_acknowledged(now, out);
    }
}
