//! Asks the voters for their votes and their slowness, with a message that does not pass through openraft, which stands still during a sync
//! (design 3.5).
//!
//! Guarantees: a leader is confirmed only if no later one was elected before the survey began. A voter promises nothing by its answer, so a survey
//! gives no read lease. Must not know: what the confirmation is used for.

use crate::group::Timing;
use crate::guard::Guard;
use crate::log::RaftLog;
use crate::mutants::{Mutant, planted};
use crate::network::{Answer, Message};
use crate::slowness::Slowness;
use crate::status::{GroupRole, GroupStatus};
use crate::types::{LogId, Vote};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use weft_types::NodeId;

/// A quorum round or an election on quick disks has ended by then, so it causes no survey.
const SURVEY_AFTER: Duration = Duration::from_millis(150);
/// A leader whose sync is this many election timeouts old (3.6 s) falls silent, so that it is replaced.
const TIMEOUTS_UNTIL_HUNG: u32 = 12;

/// What a voter answers.
#[derive(Clone, Copy, Serialize, Deserialize, Debug)]
pub(crate) struct VoterState {
    /// It may not be durable yet. The voter has granted no later one.
    vote: Option<Vote>,
    last: Option<LogId>,
    slowness_ms: u32,
}

impl VoterState {
    fn of(log: &RaftLog) -> Self {
        Self { vote: log.newest_vote(), last: log.last(), slowness_ms: millis(log.slowness.read(Slowness::own)) }
    }
}

fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

/// On the voter. A quick follower learns from its leader that no majority is quick, so that an election would not help.
pub(crate) fn answer(log: &RaftLog, sender: Vote, majority_slowness_ms: u32) -> VoterState {
    let state = VoterState::of(log);
    // A node that has just started has an older vote until the first append, which waits for the leader's syncs.
    if sender.committed && state.vote <= Some(sender) {
        log.slowness.record(|known, now| {
            known.leader_sent(now);
            known.surveyed(Duration::from_millis(majority_slowness_ms.into()), now);
        });
    }
    state
}

/// One survey and its answers. Pure.
struct Survey {
    /// Of the node that asks.
    vote: Vote,
    membership: Option<LogId>,
    /// Two sets of voters during a change.
    configs: Vec<BTreeSet<u64>>,
    /// The entry that each voter must have, as known before it was asked.
    floors: BTreeMap<u64, Option<LogId>>,
    /// That of the asking node too.
    answers: BTreeMap<u64, VoterState>,
}

impl Survey {
    fn is_quorum(&self, counts: impl Fn(u64, &VoterState) -> bool) -> bool {
        let has_majority = |voters: &BTreeSet<u64>| {
            let counted = self.answers.iter().filter(|(id, state)| voters.contains(*id) && counts(**id, state));
            counted.count() * 2 > voters.len()
        };
        let needed = if planted(Mutant::SurveyOneConfig) { 1 } else { self.configs.len() };
        !self.configs.is_empty() && self.configs.iter().take(needed).all(has_majority)
    }

    /// `None` when no majority has answered.
    fn slowness_of_majority(&self) -> Option<Duration> {
        let reported = self.answers.values().map(|state| state.slowness_ms);
        let suffices = |most_ms: &u32| {
            planted(Mutant::QuickVoterIgnoresMajority) || self.is_quorum(|_, state| state.slowness_ms <= *most_ms)
        };
        reported.filter(suffices).min().map(|ms| Duration::from_millis(ms.into()))
    }

    /// `newest_membership` is that of the leader's log. Openraft reports a membership only after its sync.
    fn confirms(&self, newest_membership: Option<LogId>) -> bool {
        let follows = |state: &VoterState| state.vote == Some(self.vote) || planted(Mutant::SurveyAnyVote);
        self.vote.committed
            && self.answers.get(&self.vote.leader_id.node_id).is_some_and(follows)
            && (newest_membership <= self.membership || planted(Mutant::SurveyOldMembership))
            && self.is_quorum(|id, state| follows(state) && self.has_its_log(id, state))
    }

    fn has_its_log(&self, id: u64, state: &VoterState) -> bool {
        self.floors.get(&id).is_some_and(|floor| state.last >= *floor) || planted(Mutant::SurveyRevertedVoter)
    }
}

/// Takes the surveys of one node.
#[derive(Clone)]
pub(crate) struct Surveyor {
    pub(crate) node: NodeId,
    pub(crate) timing: Timing,
    pub(crate) guard: Arc<Guard>,
    pub(crate) log: RaftLog,
}

impl Surveyor {
    /// `None` when this node neither leads nor stands for election.
    fn begin(&self) -> Option<Survey> {
        let (vote, stored) = self.guard.of_raft(|raft| Some((raft.vote, Arc::clone(&raft.membership_config))))?;
        if vote.leader_id.node_id != self.node.0 {
            return None;
        }
        let is_verified = |id: &u64| *id == self.node.0 || self.guard.known().is_verified(NodeId(*id), vote);
        let verified = stored.membership().voter_ids().filter(is_verified);
        let floors = verified.map(|id| (id, self.guard.floor(NodeId(id), vote))).collect();
        let configs = stored.membership().get_joint_config().clone();
        Some(Survey { vote, membership: *stored.log_id(), configs, floors, answers: BTreeMap::new() })
    }

    /// A voter of an earlier release refuses the message, and counts as silent.
    async fn survey(&self) -> Option<Survey> {
        let mut survey = self.begin()?;
        let majority_slowness_ms = millis(self.log.slowness.read(Slowness::of_majority));
        let (vote, deadline) = (survey.vote, Duration::from_millis(self.timing.heartbeat_ms));
        let others: BTreeSet<u64> = survey.configs.iter().flatten().copied().filter(|id| *id != self.node.0).collect();
        let mut asked = JoinSet::new();
        for id in others {
            let guard = Arc::clone(&self.guard);
            asked.spawn(async move {
                let to = (NodeId(id), guard.address_of(NodeId(id)));
                let message = Message::Survey { vote, majority_slowness_ms };
                match guard.ask(to, &message, deadline).await {
                    Ok(Answer::Survey(state)) => Some((id, state)),
                    _ => None,
                }
            });
        }
        while let Some(answered) = asked.join_next().await {
            survey.answers.extend(answered.ok().flatten());
        }
        survey.answers.insert(self.node.0, VoterState::of(&self.log));
        if let Some(slowness) = survey.slowness_of_majority() {
            self.log.slowness.record(|known, now| known.surveyed(slowness, now));
        }
        Some(survey)
    }

    fn is_hung(&self) -> bool {
        let longest = self.timing.promise() * TIMEOUTS_UNTIL_HUNG;
        self.log.slowness.read(Slowness::syncing_for) > Some(longest) && !planted(Mutant::SurveyWhileHung)
    }

    /// Ends when a survey that began after this call has confirmed that this node leads in `term`, which may be never.
    pub(crate) async fn until_confirmed(&self, term: u64) {
        loop {
            tokio::time::sleep(SURVEY_AFTER).await;
            if self.is_hung() || self.guard.is_outdated() || planted(Mutant::HeartbeatsAwaitSyncs) {
                continue;
            }
            let survey = self.survey().await.filter(|survey| survey.vote.leader_id.term == term);
            if survey.is_some_and(|survey| survey.confirms(self.log.newest_membership())) {
                return;
            }
        }
    }

    /// A candidate with a quick disk has to learn that the votes it needs are slow. Runs until Raft has ended.
    pub(crate) async fn while_candidate(self, mut status: watch::Receiver<GroupStatus>) {
        let is_candidate = |status: &GroupStatus| status.role == GroupRole::Candidate;
        loop {
            if status.wait_for(is_candidate).await.is_err() || status.has_changed().is_err() {
                return;
            }
            tokio::time::sleep(SURVEY_AFTER).await;
            let still_stands = is_candidate(&status.borrow());
            if still_stands {
                self.survey().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::plant;
    use openraft::CommittedLeaderId;

    fn entry(index: u64) -> Option<LogId> {
        Some(LogId::new(CommittedLeaderId::new(1, 1), index))
    }

    /// Node 1 leads three voters, and only node 2 has answered it.
    fn answered_by_one() -> Survey {
        let vote = Vote::new_committed(1, 1);
        let state = VoterState { vote: Some(vote), last: entry(9), slowness_ms: 0 };
        Survey {
            vote,
            membership: entry(3),
            configs: vec![BTreeSet::from([1, 2, 3])],
            floors: (1..=5).map(|id| (id, entry(9))).collect(),
            answers: BTreeMap::from([(1, state), (2, state)]),
        }
    }

    fn with_answer(id: u64, change: impl FnOnce(&mut VoterState)) -> Survey {
        let mut survey = answered_by_one();
        let mut state = survey.answers[&1];
        change(&mut state);
        survey.answers.insert(id, state);
        survey
    }

    #[test]
    fn a_survey_confirms_only_with_a_majority_of_the_newest_membership_that_follows_and_has_its_log() {
        assert!(answered_by_one().confirms(entry(3)));
        let votes_for_another = |state: &mut VoterState| state.vote = Some(Vote::new(2, 3));
        let mut leader_has_voted = with_answer(1, votes_for_another);
        leader_has_voted.answers.insert(3, answered_by_one().answers[&2]);
        let configs = vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 4, 5])];
        for (mutant, survey) in [
            (Mutant::SurveyAnyVote, with_answer(2, votes_for_another)),
            (Mutant::SurveyAnyVote, leader_has_voted),
            (Mutant::SurveyRevertedVoter, with_answer(2, |state| state.last = entry(8))),
            (Mutant::SurveyOldMembership, Survey { membership: entry(2), ..answered_by_one() }),
            (Mutant::SurveyOneConfig, Survey { configs, ..answered_by_one() }),
        ] {
            plant(None);
            assert!(!survey.confirms(entry(3)), "{mutant:?}");
            plant(Some(mutant));
            assert!(survey.confirms(entry(3)), "{mutant:?} went unnoticed");
        }
    }

    #[test]
    fn a_slow_voter_delays_the_others_only_if_no_majority_does_without_it() {
        let slow = |state: &mut VoterState| state.slowness_ms = 900;
        assert_eq!(with_answer(3, slow).slowness_of_majority(), Some(Duration::ZERO));
        assert_eq!(with_answer(2, slow).slowness_of_majority(), Some(Duration::from_millis(900)));
        plant(Some(Mutant::QuickVoterIgnoresMajority));
        assert_eq!(with_answer(2, slow).slowness_of_majority(), Some(Duration::ZERO), "the planted bug went unnoticed");
    }
}
