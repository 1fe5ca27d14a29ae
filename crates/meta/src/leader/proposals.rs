//! Keeps the leader from proposing the same thing again while its first proposal may still be committed.

use super::events::LeaderAction;
use crate::command::Command;
use std::collections::BTreeMap;
use std::time::Duration;
use weft_proto::sickness::{QuarantineStage, Suspect};
use weft_types::limits::PROPOSE_RETRY;
use weft_types::{
    BootTime, Epoch, FeatureLevel, HoldId, Incarnation, InodeNumber, NodeId, ObjectId, PgId, SessionId, SetVersion,
    TruncateGeneration, VolumeId,
};

/// What a proposal is about: it is made again only when it has had no effect for `PROPOSE_RETRY`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Topic {
    Dead(NodeId, Incarnation),
    Strike(SessionId),
    Fence(SessionId),
    Move(PgId, Epoch),
    Elect(PgId, Epoch),
    Replace(PgId, SetVersion),
    HandOver(PgId, Epoch),
    Relocate(PgId, SetVersion),
    Purge(VolumeId),
    Grace(u64),
    Features(FeatureLevel),
    Reclaimed(VolumeId, ObjectId, TruncateGeneration),
    Size(VolumeId, InodeNumber, TruncateGeneration),
    Hold(HoldId),
    Forget(VolumeId),
    PruneAgain,
    KeepLeaver(PgId),
    CountQuota(VolumeId),
    Quarantine(Suspect, Option<QuarantineStage>),
    Exclude(PgId, SetVersion),
    ExcuseLapses(NodeId),
}

#[derive(Debug, Default)]
pub(super) struct Proposals {
    made: BTreeMap<Topic, BootTime>,
}

impl Proposals {
    pub fn forget_old(&mut self, now: BootTime) {
        self.made.retain(|_, at| now.since(*at) < PROPOSE_RETRY);
    }
}

pub(super) struct Proposer<'r> {
    pub proposals: &'r mut Proposals,
    pub now: BootTime,
    pub out: &'r mut Vec<LeaderAction>,
}

impl Proposer<'_> {
    pub fn propose(&mut self, topic: Topic, command: Command) {
        self.propose_every(PROPOSE_RETRY, topic, command);
    }

    pub fn propose_every(&mut self, pause: Duration, topic: Topic, command: Command) {
        let recent = self.proposals.made.get(&topic).is_some_and(|at| self.now.since(*at) < pause);
        if !recent {
            self.proposals.made.insert(topic, self.now);
            self.out.push(LeaderAction::Propose(command));
        }
    }

    pub fn act(&mut self, action: LeaderAction) {
        self.out.push(action);
    }
}
