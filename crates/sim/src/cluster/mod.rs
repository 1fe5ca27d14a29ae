//! The simulated cluster: nodes, the network between them, and the metadata group.
//!
//! [`Cluster`] owns their state and answers questions about it, including facts that the product cannot know, such as
//! which disks are damaged. The submodules hold the event handlers. Must not know: which faults are planned, and what
//! the oracles check.

mod applied_state;
pub mod host;
pub mod links;
pub mod metadata;
pub mod network;
pub mod node;
pub mod raft_log;
pub mod raft_writes;
pub mod read_leases;
pub mod second_network;
mod size_recovery;
pub mod versions;
pub mod voter_changes;

use crate::scheduler::Clock;
use links::Links;
use metadata::Metadata;
use network::{End, Network};
use node::{Process, SimNode};
use raft_writes::RaftEntries;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use weft_meta::{MemoryView, read};
use weft_replication::{RoleStatus, Status};
use weft_types::map::{ClusterMap, Member, PgRecord};
use weft_types::{FeatureLevel, NodeId, PgId};

pub struct Cluster {
    clock: Clock,
    nodes: BTreeMap<NodeId, SimNode>,
    pub network: Network,
    links: Links,
    metadata: Metadata,
    raft_entries: RaftEntries,
    /// Nodes whose stored chunks a fault has damaged.
    damaged: BTreeSet<NodeId>,
    /// Nodes that an operator has removed.
    removed: BTreeSet<NodeId>,
    /// Removed nodes that have also left Raft, and so receive no maps.
    left_raft: BTreeSet<NodeId>,
    /// Whether the task runs that adjusts Raft's voters to the map.
    voters_follow_map: bool,
}

impl Cluster {
    pub fn new(clock: Clock) -> Self {
        Self {
            clock,
            nodes: BTreeMap::new(),
            network: Network::default(),
            links: Links::default(),
            metadata: Metadata::default(),
            raft_entries: RaftEntries::default(),
            damaged: BTreeSet::new(),
            removed: BTreeSet::new(),
            left_raft: BTreeSet::new(),
            voters_follow_map: false,
        }
    }

    pub fn now(&self) -> u64 {
        self.clock.get()
    }

    pub fn add_node(&mut self, node: SimNode) {
        self.nodes.insert(node.id, node);
    }

    pub fn node(&self, id: NodeId) -> Option<&SimNode> {
        self.nodes.get(&id)
    }

    pub fn node_mut(&mut self, id: NodeId) -> Option<&mut SimNode> {
        self.nodes.get_mut(&id)
    }

    /// Including removed nodes.
    pub fn nodes(&self) -> impl Iterator<Item = &SimNode> {
        self.nodes.values()
    }

    pub fn nodes_mut(&mut self) -> impl Iterator<Item = &mut SimNode> {
        self.nodes.values_mut()
    }

    pub fn node_ids(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.keys().copied()
    }

    pub fn process(&self, id: NodeId) -> Option<&Process> {
        self.node(id)?.process.as_ref()
    }

    fn process_mut(&mut self, id: NodeId) -> Option<&mut Process> {
        self.node_mut(id)?.process.as_mut()
    }

    /// The map as of the last commit. Nodes and clients may have older ones.
    pub fn map(&self) -> &Arc<ClusterMap> {
        &self.metadata.map
    }

    /// The metadata state as of the last commit.
    pub fn view(&self) -> &MemoryView {
        &self.metadata.view
    }

    pub fn leader(&self) -> Option<NodeId> {
        self.metadata.leader
    }

    pub fn term(&self) -> u64 {
        self.metadata.term
    }

    /// When the present leader was elected.
    pub fn led_since(&self) -> u64 {
        self.metadata.led_since
    }

    pub fn voters(&self) -> &BTreeSet<NodeId> {
        &self.metadata.voters
    }

    pub fn set_first_voters(&mut self, voters: BTreeSet<NodeId>) {
        self.metadata.voters = voters;
    }

    pub fn damaged_nodes(&self) -> &BTreeSet<NodeId> {
        &self.damaged
    }

    pub fn is_damaged(&self, id: NodeId) -> bool {
        self.damaged.contains(&id)
    }

    pub fn mark_damaged(&mut self, id: NodeId) {
        self.damaged.insert(id);
    }

    pub fn clear_damage(&mut self, id: NodeId) {
        self.damaged.remove(&id);
    }

    pub fn removed_nodes(&self) -> &BTreeSet<NodeId> {
        &self.removed
    }

    pub fn is_removed(&self, id: NodeId) -> bool {
        self.removed.contains(&id)
    }

    /// Returns whether the node was present until now.
    pub fn mark_removed(&mut self, id: NodeId) -> bool {
        self.removed.insert(id)
    }

    /// The number of the node's running process.
    pub fn life_of(&self, node: NodeId) -> Option<u64> {
        self.nodes.get(&node).filter(|n| n.process.is_some()).map(|n| n.life)
    }

    pub fn is_up(&self, node: NodeId) -> bool {
        self.life_of(node).is_some()
    }

    /// Up and not paused.
    pub fn is_awake(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|n| n.process.is_some() && n.paused_until <= self.now())
    }

    /// Whether the node holds a lease by its own clock, and so answers clients.
    pub fn serves(&self, node: NodeId) -> bool {
        let node = self.nodes.get(&node).filter(|node| !node.disk_lost);
        node.and_then(|node| node.process.as_ref()).is_some_and(|process| process.turn.holds_lease())
    }

    /// Nodes that are not removed.
    pub fn present_nodes(&self) -> impl Iterator<Item = &SimNode> {
        self.nodes.values().filter(|node| !self.is_removed(node.id))
    }

    /// Whether the node still receives commits.
    fn takes_part_in_raft(&self, node: NodeId) -> bool {
        !self.left_raft.contains(&node)
    }

    /// Whether a node is up and reaches a majority of these voters, both ways.
    fn has_majority_of(&self, node: NodeId, voters: &BTreeSet<NodeId>) -> bool {
        if !self.is_awake(node) {
            return false;
        }
        let joined = |other: &NodeId| {
            let (a, b) = (End::Node(node), End::Node(*other));
            *other == node
                || (self.is_awake(*other) && !self.network.is_blocked(a, b) && !self.network.is_blocked(b, a))
        };
        voters.iter().filter(|voter| joined(voter)).count() * 2 > voters.len()
    }

    fn has_majority(&self, node: NodeId) -> bool {
        self.has_majority_of(node, &self.metadata.voters)
    }

    /// A replica's own status, if its process runs under the incarnation in the map and its disk works.
    pub fn replica_status(&self, pg: PgId, member: &Member) -> Option<Status> {
        let node = self.nodes.get(&member.node).filter(|node| node.has_good_disk(member.disk))?;
        let process = node.process.as_ref().filter(|process| process.incarnation() == Some(member.incarnation))?;
        process.turn.replica_status(pg, member.disk).filter(|status| status.role != RoleStatus::Ended)
    }

    /// Every group has a primary and all its replicas, up to date and on different nodes.
    pub fn is_fully_replicated(&self) -> bool {
        let level = |record: &weft_types::PgRecord| {
            record.primary.is_some()
                && record.levelled_epoch == record.epoch
                && record.pending_move.is_none()
                && record.members.len() == usize::from(record.replicas)
                && record.members.iter().all(weft_types::Member::is_level)
                && !has_replicas_on_one_node(record)
        };
        !self.metadata.map.pgs.is_empty() && self.metadata.map.pgs.iter().all(level)
    }

    /// Every present node is up and every group is fully replicated on the disks that are installed now. A damaged
    /// replica counts as lost until the end of the run, and a disk whose next sync fails until it is replaced.
    pub fn can_lose_a_replica(&self) -> bool {
        let map = &self.metadata.map;
        let present = |node: &SimNode| {
            let known = map.nodes.iter().find(|known| known.id == node.id).map(|known| known.incarnation);
            let registered = node.process.as_ref().and_then(|process| process.incarnation());
            !node.disk_lost && !node.disk_doomed && registered.is_some() && registered == known
        };
        let on_its_disk =
            |member: &weft_types::Member| self.nodes.get(&member.node).is_some_and(|node| node.has_disk(member.disk));
        self.damaged.is_empty()
            && self.present_nodes().all(present)
            && self.is_fully_replicated()
            && map.pgs.iter().flat_map(|record| &record.members).all(on_its_disk)
    }

    pub fn feature_level(&self) -> FeatureLevel {
        read::feature_level(&self.metadata.view).unwrap_or_default()
    }

    /// The feature level that the node's running process supports.
    pub fn feature_level_of(&self, id: NodeId) -> FeatureLevel {
        self.process(id).map_or(FeatureLevel::KNOWN, |process| process.knows)
    }
}

/// Whether two replicas of the group are on the same node.
pub fn has_replicas_on_one_node(record: &PgRecord) -> bool {
    record.boxes_with(|_| true) < record.members.len()
}
