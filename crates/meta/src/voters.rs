//! How many voters the metadata group should have, and which (design 3, decision 0039): what its leader does next to bring
//! Raft's membership to what the map asks for.
//!
//! Guarantees: one step at a time, each of which leaves a majority that is live; a node votes only when it has nearly the
//! whole log and is known to have learnt its incarnation; what an earlier leader began is finished before anything else.
//! Must not know: Raft's calls, clocks.

mod spread;

use mutants::{Mutant, planted};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use weft_types::limits::REPLACE_AFTER;
use weft_types::map::{NodeRecord, NodeState};
use weft_types::{BootTime, NodeId};

/// A voter that is dead for so long is replaced, as its data are. It costs next to nothing to replace one, and no less to have
/// waited: two of three voters go on, and a reboot, an update or a new power supply takes less.
pub const VOTER_REPLACED_AFTER: Duration = REPLACE_AFTER;

/// 1 voter with one or two nodes, 3 with three or four, 5 from five up.
#[must_use]
pub const fn wanted_count(nodes: usize) -> usize {
    match nodes {
        0..=2 => 1,
        3..=4 => 3,
        _ => 5,
    }
}

/// The voters to have. Present ones stay unless removed; live nodes fill up, lowest id first. Nodes that are down are
/// not made voters, so the group never grows into losing its quorum.
#[must_use]
pub fn wanted(nodes: &[NodeRecord]) -> BTreeSet<NodeId> {
    let known = nodes.iter().filter(|n| n.state != NodeState::Removed);
    let count = wanted_count_of(nodes);
    let mut voters: BTreeSet<NodeId> = known.clone().filter(|n| n.voter).map(|n| n.id).collect();
    let mut live: Vec<NodeId> = known.filter(|n| !n.voter && n.state == NodeState::Live).map(|n| n.id).collect();
    live.sort_unstable();
    for id in live {
        if voters.len() < count {
            voters.insert(id);
        }
    }
    // An even number of voters tolerates no more failures than one less.
    while voters.len() > 1 && voters.len().is_multiple_of(2) {
        let newcomer = nodes.iter().filter(|n| !n.voter && voters.contains(&n.id)).map(|n| n.id).max();
        match newcomer {
            Some(id) => voters.remove(&id),
            None => break,
        };
    }
    voters
}

/// Nodes that count towards the size of the group: one that joined and never registered does not yet.
fn counted(nodes: &[NodeRecord]) -> impl Iterator<Item = &NodeRecord> {
    let known = nodes.iter().filter(|n| n.state != NodeState::Removed);
    known.filter(|n| n.voter || n.state != NodeState::Joined)
}

/// As [`wanted_count`], unless the failure domains of these nodes call for three voters instead of five.
fn wanted_count_of(nodes: &[NodeRecord]) -> usize {
    if spread::suits_only_three(counted(nodes)) { 3 } else { wanted_count(counted(nodes).count()) }
}

/// The same once the voters in `given_up` are known not to come back soon. A live node that learns takes the place of one;
/// where there is none, the dead ones stop counting as soon as that makes the majority smaller.
fn wanted_without(nodes: &[NodeRecord], given_up: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let mut voters = wanted(nodes);
    if nodes.iter().any(|n| n.voter != voters.contains(&n.id)) {
        // It grows or shrinks already: one thing at a time.
        return voters;
    }
    let mut dead: Vec<NodeId> = voters.intersection(given_up).copied().collect();
    let may_vote = |n: &&NodeRecord| n.state == NodeState::Live || planted(Mutant::PromoteTheDead);
    let mut spares: Vec<NodeId> = nodes.iter().filter(|n| !n.voter).filter(may_vote).map(|n| n.id).collect();
    spares.sort_unstable();
    let at_a_time = if planted(Mutant::ReplaceAllAtOnce) { usize::MAX } else { 1 };
    if !spares.is_empty() {
        for (dead, spare) in dead.into_iter().zip(spares).take(at_a_time) {
            voters.remove(&dead);
            voters.insert(spare);
        }
        return voters;
    }
    // Of four, and of five, three have to agree; of three two. One dead voter of five is best left alone.
    let superfluous = match voters.len() {
        0..=3 => 0,
        even if even.is_multiple_of(2) => 1,
        _ => 2,
    };
    if dead.len() >= superfluous {
        dead.truncate(superfluous);
        voters.retain(|id| !dead.contains(id));
    }
    voters
}

/// The voters after a drained one has handed its vote to a live node that stays. The operator stops a drained node next, and a stopped voter
/// leaves three voters without redundancy.
fn after_hand_over(group: &Group<'_>) -> Option<BTreeSet<NodeId>> {
    let goes = &drained_voter(group)?;
    let stays = |n: &&NodeRecord| !group.drained.contains(&n.id) || planted(Mutant::HandOverToDrained);
    let live = group.nodes.iter().filter(|n| !n.voter && n.state == NodeState::Live && group.ready.contains(&n.id));
    let with = |comes: NodeId| group.voters.iter().copied().filter(|id| id != goes).chain([comes]).collect();
    let survives = |voters: &BTreeSet<NodeId>| spread::survives_any_domain(group.nodes, voters);
    let best = live.filter(stays).min_by_key(|n| (!survives(&with(n.id)), n.id)).map(|n| with(n.id))?;
    // A node without disks votes as well as any other.
    (survives(&best) || !survives(group.voters) || planted(Mutant::HandOverAcrossDomains)).then_some(best)
}

/// Openraft does not support a leader that is no voter. Its successor replaces it.
fn drained_voter(group: &Group<'_>) -> Option<NodeId> {
    let may_go = |id: &NodeId| Some(*id) != group.leader || planted(Mutant::LeaderVotesItselfOut);
    group.voters.intersection(&group.drained).copied().find(may_go)
}

/// Since when voters are down, as this leader knows it: a new one begins anew.
#[derive(Debug, Default)]
pub struct Absences {
    since: BTreeMap<NodeId, BootTime>,
}

impl Absences {
    /// Those that have been down for `patience` or longer.
    pub fn given_up(&mut self, nodes: &[NodeRecord], now: BootTime, patience: Duration) -> BTreeSet<NodeId> {
        let down = nodes.iter().filter(|n| n.voter && n.state == NodeState::Down);
        self.since = down.map(|n| (n.id, self.since.get(&n.id).copied().unwrap_or(now))).collect();
        let patience = if planted(Mutant::ReplaceAtOnce) { Duration::ZERO } else { patience };
        self.since.iter().filter(|(_, since)| now.since(**since) >= patience).map(|(id, _)| *id).collect()
    }
}

/// The group as its leader sees it.
#[derive(Clone, Debug)]
pub struct Group<'g> {
    /// The map's nodes.
    pub nodes: &'g [NodeRecord],
    /// All that get Raft's log, voters among them.
    pub members: BTreeSet<NodeId>,
    pub voters: &'g BTreeSet<NodeId>,
    /// Whom an earlier change was to make voters that is half-way: both the old voters and these have to agree to everything.
    pub unfinished: Option<&'g BTreeSet<NodeId>>,
    /// Members that have nearly the whole log, and of which it is known that they have learnt their incarnation: who votes must
    /// not come back without any.
    pub ready: BTreeSet<NodeId>,
    /// Voters that are not waited for any more.
    pub given_up: BTreeSet<NodeId>,
    /// Nodes that have disks, all of which are drained.
    pub drained: BTreeSet<NodeId>,
    pub leader: Option<NodeId>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Everything is as it should be, or has to wait for this node.
    Rest {
        behind: Option<NodeId>,
    },
    /// Commit the second half of a change that somebody began. It does not end by itself, and until then no other is taken.
    Finish(BTreeSet<NodeId>),
    AddLearner(NodeId),
    /// Tell the map who votes.
    Record(BTreeSet<NodeId>),
    SetVoters(BTreeSet<NodeId>),
    RemoveLearner(NodeId),
}

/// What the leader does next.
#[must_use]
pub fn next_step(group: &Group<'_>) -> Step {
    if let Some(voters) = group.unfinished {
        return if planted(Mutant::WaitForTheUnfinished) {
            Step::Rest { behind: None }
        } else {
            Step::Finish(voters.clone())
        };
    }
    let is_removed = |id: &NodeId| group.nodes.iter().any(|n| n.id == *id && n.state == NodeState::Removed);
    let mut present = group.nodes.iter().filter(|n| n.state != NodeState::Removed);
    if let Some(missing) = present.find(|n| !group.members.contains(&n.id)) {
        return Step::AddLearner(missing.id);
    }
    // The record follows what Raft has committed, and the wish follows the record.
    let recorded: BTreeSet<NodeId> = group.nodes.iter().filter(|n| n.voter).map(|n| n.id).collect();
    let voting: BTreeSet<NodeId> = group.voters.iter().copied().filter(|id| !is_removed(id)).collect();
    if recorded != voting {
        return Step::Record(voting);
    }
    let wanted = wanted_without(group.nodes, &group.given_up);
    if wanted != *group.voters && !wanted.is_empty() {
        let behind = wanted.iter().find(|id| !group.voters.contains(id) && !group.ready.contains(id));
        if let Some(id) = behind.filter(|_| !planted(Mutant::VoteBeforeReady)) {
            return Step::Rest { behind: Some(*id) };
        }
        return Step::SetVoters(wanted);
    }
    if let Some(voters) = after_hand_over(group).or_else(|| spread::next_voters(group, wanted_count_of(group.nodes))) {
        return Step::SetVoters(voters);
    }
    group.members.iter().find(|id| is_removed(id)).map_or(Step::Rest { behind: None }, |id| Step::RemoveLearner(*id))
}

/// Apart from the crate's other planted bugs, because the simulator keeps no Raft membership.
#[allow(dead_code)]
mod mutants {
    weft_types::planted_bugs! {
        /// A change that is half-way is taken for one that ends by itself.
        WaitForTheUnfinished,
        /// A voter that restarts is replaced.
        ReplaceAtOnce,
        /// Several voters are replaced in one step.
        ReplaceAllAtOnce,
        /// A dead node takes a dead voter's place.
        PromoteTheDead,
        /// A node votes that has yet to get the log.
        VoteBeforeReady,
        /// A drained leader hands its own vote over.
        LeaderVotesItselfOut,
        /// A drained node takes over the vote of another one.
        HandOverToDrained,
        /// A drained voter hands its vote to a failure domain that then has the majority.
        HandOverAcrossDomains,
        /// The voters stay in the failure domains of the nodes that joined first.
        VotersIgnoreDomains,
        /// The leader gives up its own vote to spread the voters.
        SpreadOustsLeader,
        /// A node that is down, drained or without the log gets a vote for the sake of its failure domain.
        SpreadToAnyNode,
        /// Five nodes vote although three of them share a failure domain.
        FiveVotersInAnyDomains,
        /// A live voter gives up its vote while another one is down.
        ShrinkBesideDeadVoter,
    }
}

#[cfg(test)]
mod tests {
    use super::mutants::plant;
    use super::*;
    use weft_types::Incarnation;

    fn node(id: u64, state: NodeState, voter: bool) -> NodeRecord {
        NodeRecord {
            id: NodeId(id),
            name: format!("n{id}"),
            incarnation: Incarnation(1),
            state,
            control_address: ([127, 0, 0, 1], 1).into(),
            data_address: ([127, 0, 0, 1], 2).into(),
            failure_domain: Vec::new(),
            voter,
        }
    }

    fn ids(set: &BTreeSet<NodeId>) -> Vec<u64> {
        set.iter().map(|n| n.0).collect()
    }

    fn set(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn the_group_grows_in_odd_steps_and_keeps_its_voters() {
        use NodeState::{Down, Joined, Live};
        let two = [node(1, Live, true), node(2, Live, false)];
        assert_eq!(ids(&wanted(&two)), [1]);
        let joining = [node(1, Live, true), node(2, Live, false), node(3, Joined, false)];
        assert_eq!(ids(&wanted(&joining)), [1]);
        let three = [node(1, Live, true), node(2, Live, false), node(3, Live, false)];
        assert_eq!(ids(&wanted(&three)), [1, 2, 3]);
        let one_down = [node(1, Live, true), node(2, Live, false), node(3, Down, false)];
        assert_eq!(ids(&wanted(&one_down)), [1], "two voters would lose their quorum with either");
        let voter_down = [node(1, Live, true), node(2, Down, true), node(3, Live, true), node(4, Live, false)];
        assert_eq!(ids(&wanted(&voter_down)), [1, 2, 3], "a restart does not change the membership");
        let removed =
            [node(1, Live, true), node(2, NodeState::Removed, false), node(3, Live, true), node(4, Live, false)];
        assert_eq!(ids(&wanted(&removed)), [1, 3, 4]);
    }

    /// A map and a Raft group that follow the steps, as a node's control side carries them out.
    struct World {
        nodes: Vec<NodeRecord>,
        members: BTreeSet<NodeId>,
        voters: BTreeSet<NodeId>,
        unfinished: Option<BTreeSet<NodeId>>,
        /// Those that have yet to get the log.
        behind: BTreeSet<NodeId>,
        absences: Absences,
        now: BootTime,
        drained: BTreeSet<NodeId>,
        leader: Option<NodeId>,
    }

    impl World {
        /// So many nodes are live, and the first `voters` of them vote.
        fn of(nodes: u64, voters: u64) -> Self {
            let voters: BTreeSet<NodeId> = (1..=voters).map(NodeId).collect();
            let nodes: Vec<_> = (1..=nodes).map(|id| node(id, NodeState::Live, voters.contains(&NodeId(id)))).collect();
            let members = nodes.iter().map(|n| n.id).collect();
            let (absences, now) = (Absences::default(), BootTime { nanoseconds: 1 << 40 });
            let (behind, drained) = (BTreeSet::new(), BTreeSet::new());
            Self { nodes, members, voters, unfinished: None, behind, absences, now, drained, leader: None }
        }

        /// One letter for the failure domain of each node.
        fn in_racks(racks: &str, voters: u64, leader: u64) -> Self {
            let mut world = Self { leader: Some(NodeId(leader)), ..Self::of(racks.len() as u64, voters) };
            for (node, rack) in world.nodes.iter_mut().zip(racks.chars()) {
                node.failure_domain = vec![rack.to_string()];
            }
            world
        }

        fn becomes(&mut self, id: u64, state: NodeState) {
            self.nodes[id as usize - 1].state = state;
        }

        fn is_live(&self, id: NodeId) -> bool {
            self.nodes.iter().any(|n| n.id == id && n.state == NodeState::Live)
        }

        fn has_majority(&self, voters: &BTreeSet<NodeId>) -> bool {
            voters.iter().filter(|id| self.is_live(**id)).count() * 2 > voters.len()
        }

        /// Whether there was anything to do; or what is wrong with the next step.
        fn take_step(&mut self) -> Result<bool, String> {
            let given_up = self.absences.given_up(&self.nodes, self.now, VOTER_REPLACED_AFTER);
            let ready = self.members.difference(&self.behind).copied().collect();
            let group = Group {
                nodes: &self.nodes,
                members: self.members.clone(),
                voters: &self.voters,
                unfinished: self.unfinished.as_ref(),
                ready,
                given_up,
                drained: self.drained.clone(),
                leader: self.leader,
            };
            match next_step(&group) {
                Step::Rest { .. } => return Ok(false),
                Step::AddLearner(_) | Step::SetVoters(_) | Step::RemoveLearner(_) if self.unfinished.is_some() => {
                    return Err("Raft refuses a change while another is half-way".to_owned());
                }
                Step::Finish(voters) => (self.voters, self.unfinished) = (voters, None),
                Step::AddLearner(id) => drop(self.members.insert(id)),
                Step::RemoveLearner(id) => drop(self.members.remove(&id)),
                Step::Record(voters) => self.nodes.iter_mut().for_each(|n| n.voter = voters.contains(&n.id)),
                Step::SetVoters(voters) => {
                    if !self.has_majority(&voters) {
                        return Err(format!("no majority of {voters:?} is live"));
                    }
                    if let Some(id) = voters.difference(&self.voters).find(|id| !self.is_live(**id)) {
                        return Err(format!("node {id} is dead and is to vote"));
                    }
                    if let Some(id) = voters.intersection(&self.behind).next() {
                        return Err(format!("node {id} votes without the log"));
                    }
                    let replaced = self.voters.difference(&voters).filter(|id| self.members.contains(id)).count();
                    if replaced > 1 && voters.len() == self.voters.len() {
                        return Err(format!("{replaced} voters are replaced in one step"));
                    }
                    self.voters = voters;
                }
            }
            Ok(true)
        }

        fn settle(&mut self) -> Result<Vec<u64>, String> {
            for _ in 0..50 {
                if !self.take_step()? {
                    return Ok(ids(&self.voters));
                }
            }
            Err("it never comes to rest".to_owned())
        }

        fn after(&mut self, time: Duration) -> Result<Vec<u64>, String> {
            self.settle()?;
            self.now = self.now + time;
            self.settle()
        }
    }

    fn expect(found: Result<Vec<u64>, String>, voters: &[u64]) -> Result<(), String> {
        let found = found?;
        if found == voters { Ok(()) } else { Err(format!("{found:?} vote, not {voters:?}")) }
    }

    /// The leader died within the change from one voter to three, and a fourth node waits to be let in.
    fn an_unfinished_change() -> Result<(), String> {
        let mut world = World::of(4, 1);
        world.voters = set(&[1, 2, 3]);
        world.unfinished = Some(set(&[1, 2, 3]));
        world.members = set(&[1, 2, 3]);
        expect(world.settle(), &[1, 2, 3])?;
        if world.members == set(&[1, 2, 3, 4]) { Ok(()) } else { Err("node 4 is not let in".to_owned()) }
    }

    fn a_dead_voter_is_replaced() -> Result<(), String> {
        let mut world = World::of(4, 3);
        world.becomes(2, NodeState::Down);
        expect(world.after(VOTER_REPLACED_AFTER / 2), &[1, 2, 3])?;
        expect(world.after(VOTER_REPLACED_AFTER), &[1, 3, 4])?;
        // It comes back, and learns.
        world.becomes(2, NodeState::Live);
        expect(world.after(VOTER_REPLACED_AFTER), &[1, 3, 4])
    }

    fn two_dead_voters_are_replaced_one_after_the_other() -> Result<(), String> {
        let mut world = World::of(8, 5);
        world.becomes(1, NodeState::Down);
        world.becomes(4, NodeState::Down);
        world.becomes(6, NodeState::Down);
        expect(world.after(VOTER_REPLACED_AFTER), &[2, 3, 5, 7, 8])
    }

    fn who_has_yet_to_get_the_log_does_not_vote() -> Result<(), String> {
        let mut world = World::of(4, 3);
        world.becomes(1, NodeState::Down);
        world.behind = set(&[4]);
        expect(world.after(VOTER_REPLACED_AFTER), &[1, 2, 3])?;
        world.behind.clear();
        expect(world.settle(), &[2, 3, 4])
    }

    fn drained_voters_hand_their_votes_over() -> Result<(), String> {
        let mut world = World::of(8, 5);
        (world.drained, world.leader, world.behind) = (set(&[1, 2, 6]), Some(NodeId(1)), set(&[7, 8]));
        expect(world.settle(), &[1, 2, 3, 4, 5])?;
        world.behind.clear();
        expect(world.settle(), &[1, 3, 4, 5, 7])?;
        // The leader is stopped, and the next one does not wait for it.
        world.becomes(1, NodeState::Down);
        world.leader = Some(NodeId(3));
        expect(world.settle(), &[3, 4, 5, 7, 8])
    }

    fn a_drained_voter_hands_no_domain_the_majority() -> Result<(), String> {
        let mut world = World::in_racks("abcaa", 3, 1);
        world.drained = set(&[2]);
        expect(world.settle(), &[1, 2, 3])?;
        let mut world = World::in_racks("abca", 3, 2);
        world.drained = set(&[1]);
        expect(world.settle(), &[2, 3, 4])
    }

    fn voters_spread_over_failure_domains_and_stay_spread() -> Result<(), String> {
        let mut world = World::in_racks("aabc", 3, 2);
        expect(world.settle(), &[2, 3, 4])?;
        world.becomes(4, NodeState::Down);
        expect(world.after(VOTER_REPLACED_AFTER), &[1, 2, 3])?;
        world.becomes(4, NodeState::Live);
        expect(world.settle(), &[2, 3, 4])?;
        world.nodes[1].failure_domain = vec!["b".to_owned()];
        expect(world.settle(), &[1, 2, 4])?;
        expect(World::in_racks("aaaabbcc", 5, 1).settle(), &[1, 2, 5, 6, 7])?;
        expect(World::in_racks("aabb", 3, 1).settle(), &[1, 2, 3])
    }

    fn only_an_able_node_gets_a_vote_for_its_failure_domain() -> Result<(), String> {
        let mut world = World::in_racks("aabc", 3, 1);
        world.behind = set(&[4]);
        expect(world.settle(), &[1, 2, 3])?;
        (world.behind, world.drained) = (set(&[]), set(&[4]));
        expect(world.settle(), &[1, 2, 3])?;
        world.drained.clear();
        world.becomes(4, NodeState::Down);
        expect(world.settle(), &[1, 2, 3])
    }

    fn three_nodes_vote_where_five_would_not_survive_a_failure_domain() -> Result<(), String> {
        expect(World::in_racks("abcaa", 3, 1).settle(), &[1, 2, 3])?;
        expect(World::in_racks("abcab", 3, 1).settle(), &[1, 2, 3, 4, 5])?;
        expect(World::in_racks("aaabb", 3, 1).settle(), &[1, 2, 3, 4, 5])?;
        expect(World::in_racks("aabc", 4, 1).settle(), &[1, 3, 4])?;
        let mut world = World::in_racks("aaabc", 5, 1);
        world.becomes(5, NodeState::Down);
        expect(world.settle(), &[1, 2, 3, 4, 5])?;
        world.becomes(5, NodeState::Live);
        expect(world.settle(), &[1, 4, 5])
    }

    #[test]
    fn each_planted_bug_is_noticed() {
        let scenario = |bug| match bug {
            Mutant::WaitForTheUnfinished => an_unfinished_change,
            Mutant::ReplaceAtOnce => a_dead_voter_is_replaced,
            Mutant::ReplaceAllAtOnce | Mutant::PromoteTheDead => two_dead_voters_are_replaced_one_after_the_other,
            Mutant::VoteBeforeReady => who_has_yet_to_get_the_log_does_not_vote,
            Mutant::LeaderVotesItselfOut | Mutant::HandOverToDrained => drained_voters_hand_their_votes_over,
            Mutant::VotersIgnoreDomains | Mutant::SpreadOustsLeader => {
                voters_spread_over_failure_domains_and_stay_spread
            }
            Mutant::HandOverAcrossDomains => a_drained_voter_hands_no_domain_the_majority,
            Mutant::SpreadToAnyNode => only_an_able_node_gets_a_vote_for_its_failure_domain,
            Mutant::FiveVotersInAnyDomains | Mutant::ShrinkBesideDeadVoter => {
                three_nodes_vote_where_five_would_not_survive_a_failure_domain
            }
        };
        for bug in Mutant::ALL {
            plant(None);
            assert_eq!(scenario(bug)(), Ok(()), "{bug:?}: the scenario fails without it");
            plant(Some(bug));
            let outcome = scenario(bug)();
            plant(None);
            assert!(outcome.is_err(), "{bug:?} goes unnoticed");
        }
    }

    /// Three of five that live have to agree to everything, all of them; three of three may lose one.
    #[test]
    fn voters_that_nobody_can_replace_stop_counting_where_that_helps() {
        let mut world = World::of(5, 5);
        world.becomes(2, NodeState::Down);
        assert_eq!(world.after(VOTER_REPLACED_AFTER), Ok(vec![1, 2, 3, 4, 5]), "four of five may lose one already");
        world.becomes(5, NodeState::Down);
        assert_eq!(world.after(VOTER_REPLACED_AFTER), Ok(vec![1, 3, 4]));
        world.becomes(2, NodeState::Live);
        assert_eq!(world.after(VOTER_REPLACED_AFTER), Ok(vec![1, 3, 4]), "four voters may lose no more than three");
        world.becomes(5, NodeState::Live);
        assert_eq!(world.after(VOTER_REPLACED_AFTER), Ok(vec![1, 2, 3, 4, 5]));
        let mut three = World::of(3, 3);
        three.becomes(3, NodeState::Down);
        assert_eq!(three.after(VOTER_REPLACED_AFTER), Ok(vec![1, 2, 3]), "nobody can take its place");
    }
}
