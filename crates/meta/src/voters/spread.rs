//! Spreads the voters over the outermost failure domains, so that the loss of one domain leaves a majority (design 3.4).
//!
//! Guarantees: each step changes one voter, never the leader, and the steps come to an end. Without failure domains there are none.

use super::Group;
use super::mutants::{Mutant, planted};
use crate::placement::domain_of;
use std::collections::{BTreeMap, BTreeSet};
use weft_types::NodeId;
use weft_types::map::{NodeRecord, NodeState};

fn count_by_domain<'n>(nodes: impl Iterator<Item = &'n NodeRecord>) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for node in nodes {
        *counts.entry(domain_of(node)).or_default() += 1;
    }
    counts
}

/// Whether these voters keep a majority without any one domain.
pub(super) fn survives_any_domain(nodes: &[NodeRecord], voters: &BTreeSet<NodeId>) -> bool {
    count_by_domain(nodes.iter().filter(|node| voters.contains(&node.id)))
        .values()
        .all(|count| 2 * count < voters.len())
}

/// Whether three voters among these nodes survive the loss of any domain, and five do not: five may have at most two in each.
pub(super) fn suits_only_three<'n>(nodes: impl Iterator<Item = &'n NodeRecord>) -> bool {
    let counts = count_by_domain(nodes);
    let usable: usize = counts.values().map(|count| (*count).min(2)).sum();
    counts.len() >= 3 && usable < 5 && !planted(Mutant::FiveVotersInAnyDomains)
}

/// Openraft does not support a leader that is no voter. A domain with too many voters has another one.
fn may_go(group: &Group<'_>, voter: &NodeRecord) -> bool {
    Some(voter.id) != group.leader || planted(Mutant::SpreadOustsLeader)
}

fn may_come(group: &Group<'_>, node: &NodeRecord) -> bool {
    node.state == NodeState::Live && group.ready.contains(&node.id) && !group.drained.contains(&node.id)
        || planted(Mutant::SpreadToAnyNode)
}

/// The voters after one step, if one spreads them better. The group is to have `wanted_count` voters.
pub(super) fn next_voters(group: &Group<'_>, wanted_count: usize) -> Option<BTreeSet<NodeId>> {
    let voters = || group.nodes.iter().filter(|node| group.voters.contains(&node.id));
    let counts = count_by_domain(voters());
    let in_domain_of = |node: &NodeRecord| counts.get(&domain_of(node)).copied().unwrap_or(0);
    let goes = voters()
        .filter(|node| may_go(group, node))
        .max_by_key(|node| (in_domain_of(node), node.state != NodeState::Live, node.id))?;
    let others = group.voters.iter().copied().filter(|id| *id != goes.id);

    let learners =
        group.nodes.iter().filter(|node| !group.voters.contains(&node.id)).filter(|node| may_come(group, node));
    if let Some(comes) = learners.min_by_key(|node| (in_domain_of(node), node.id))
        && in_domain_of(comes) + 1 < in_domain_of(goes)
        && !planted(Mutant::VotersIgnoreDomains)
    {
        return Some(others.chain([comes.id]).collect());
    }
    let has_too_many = group.voters.len() > wanted_count && counts.len() >= 3;
    let is_fatal = 2 * in_domain_of(goes) >= group.voters.len();
    // With a voter down, one live voter fewer could cost the majority.
    let are_all_live = voters().all(|node| node.state == NodeState::Live) || planted(Mutant::ShrinkBesideDeadVoter);
    (has_too_many && group.voters.len() > 3 && is_fatal && are_all_live).then(|| others.collect())
}
