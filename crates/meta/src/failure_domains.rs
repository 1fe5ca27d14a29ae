//! Changes a node's failure domain, and finds the domains whose loss would stop the cluster (design 3.4).
//!
//! Must not know: how voters and replicas follow a change (`crate::voters`, `crate::balance`).

use crate::cluster::check_failure_domain;
use crate::command::CommandReply;
use crate::keys;
use crate::mutants::{Mutant, planted};
use crate::records::NodeEntry;
use crate::txn::{Fault, Txn};
use std::collections::{BTreeMap, BTreeSet};
use weft_types::map::{ClusterMap, NodeState, PgRecord};
use weft_types::{ErrorKind, EventKind, NodeId};

pub(crate) fn set(txn: &mut Txn<'_>, node: NodeId, failure_domain: &[String]) -> Result<CommandReply, Fault> {
    check_failure_domain(failure_domain)?;
    let mut entry: NodeEntry = txn.fetch(&keys::node(node))?.ok_or(ErrorKind::NotFound)?;
    if entry.record.state == NodeState::Removed {
        return Err(ErrorKind::Invalid(format!("node {node} was removed")).into());
    }
    if entry.record.failure_domain == failure_domain {
        return Ok(CommandReply::Done);
    }
    entry.record.failure_domain = failure_domain.to_vec();
    txn.put(keys::node(node), &entry)?;
    txn.touch_map()?;
    let name = &entry.record.name;
    let what = if failure_domain.is_empty() {
        format!("node {node} ({name}) has no failure domain")
    } else {
        format!("node {node} ({name}) is in failure domain {}", failure_domain.join("/"))
    };
    txn.record_event(node, EventKind::FailureDomainChanged, what)?;
    Ok(CommandReply::Done)
}

/// An outermost failure domain that the cluster cannot do without.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CriticalDomain {
    pub name: String,
    /// The other domains have no majority of the voters.
    pub stops_metadata: bool,
    /// Placement groups that have fewer than their minimum of replicas in the other domains.
    pub blocked_groups: usize,
}

/// Judges the placement, whichever nodes are up. Leaves out what no placement can help: fewer than three voters, and a single replica.
#[must_use]
pub fn critical(map: &ClusterMap) -> Vec<CriticalDomain> {
    let present = || map.nodes.iter().filter(|node| node.state != NodeState::Removed);
    let mut domains: BTreeMap<&String, BTreeSet<NodeId>> = BTreeMap::new();
    for node in present() {
        if let Some(name) = node.failure_domain.first() {
            domains.entry(name).or_default().insert(node.id);
        }
    }
    let voters: BTreeSet<NodeId> = present().filter(|node| node.voter).map(|node| node.id).collect();
    let judge = |(name, lost): (&String, BTreeSet<NodeId>)| {
        let is_blocked = |pg: &&PgRecord| {
            // The target of a move counts when it has the data.
            let is_moving = pg.members.len() > usize::from(pg.replicas);
            let left = pg.boxes_with(|member| !lost.contains(&member.node) && (member.is_in_sync() || !is_moving));
            pg.replicas > 1 && left < usize::from(pg.min_in_sync) && !planted(Mutant::OverlookReplicasOfDomain)
        };
        let keeps_majority = 2 * voters.difference(&lost).count() > voters.len();
        CriticalDomain {
            name: name.clone(),
            stops_metadata: voters.len() >= 3 && !keeps_majority && !planted(Mutant::OverlookVotersOfDomain),
            blocked_groups: map.pgs.iter().filter(is_blocked).count(),
        }
    };
    domains.into_iter().map(judge).filter(|domain| domain.stops_metadata || domain.blocked_groups > 0).collect()
}
