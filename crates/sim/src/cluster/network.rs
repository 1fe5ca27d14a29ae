//! The network: partitions, latency, and requests that travel outside of the replication links.
//!
//! Must not know: what a message means.

use crate::world::{MS, US, World};
use std::collections::{BTreeMap, BTreeSet};
use weft_types::NodeId;

/// As TCP waits.
const RETRANSMITTED_AFTER: u64 = 200 * MS;
const MOST_RETRANSMISSIONS: u32 = 3;

/// What is currently wrong with the network.
#[derive(Default)]
pub struct Network {
    /// Directions in which nothing gets through, and since when.
    blocked: BTreeMap<(End, End), u64>,
    /// The share of the packets from and to a node that are lost.
    loss_percent: BTreeMap<NodeId, u64>,
    /// Nodes that receive no maps.
    without_maps: BTreeSet<NodeId>,
    /// How many more messages with client data each node corrupts.
    pub(super) corrupting: BTreeMap<NodeId, u64>,
    pub(super) corrupted_messages: u64,
    /// Added to the second half of each quorum round.
    pub(super) quorum_answer_delay_ns: u64,
    pub(super) second: super::second_network::SecondNetwork,
}

impl Network {
    pub fn block(&mut self, from: End, to: End, now: u64) {
        self.blocked.entry((from, to)).or_insert(now);
    }

    pub fn unblock(&mut self, from: End, to: End) {
        self.blocked.remove(&(from, to));
    }

    pub fn is_blocked(&self, from: End, to: End) -> bool {
        self.blocked.contains_key(&(from, to))
    }

    /// Since when either direction is blocked.
    pub fn cut_since(&self, one: End, other: End) -> Option<u64> {
        [(one, other), (other, one)].iter().filter_map(|direction| self.blocked.get(direction)).copied().min()
    }

    pub fn lose_packets(&mut self, node: NodeId, percent: u64) {
        self.loss_percent.insert(node, percent);
    }

    /// Whether any direction from or to this end is blocked.
    pub fn is_partitioned(&self, end: End) -> bool {
        self.blocked.keys().any(|(from, to)| *from == end || *to == end)
    }

    pub fn withhold_maps(&mut self, node: NodeId) {
        self.without_maps.insert(node);
    }

    pub fn deliver_maps(&mut self, node: NodeId) {
        self.without_maps.remove(&node);
    }

    pub fn withholds_maps_from(&self, node: NodeId) -> bool {
        self.without_maps.contains(&node)
    }

    pub fn corrupt_messages(&mut self, from: NodeId, messages: u64) {
        self.corrupting.insert(from, messages);
    }

    pub fn has_corrupted_messages(&self) -> bool {
        self.corrupted_messages > 0
    }

    pub fn delay_quorum_answers(&mut self, delay_ns: u64) {
        self.quorum_answer_delay_ns = delay_ns;
    }

    /// Ends partitions, withheld maps and corruption.
    pub fn heal(&mut self) {
        self.blocked.clear();
        self.loss_percent.clear();
        self.without_maps.clear();
        self.corrupting.clear();
    }
}

/// A sender or receiver of messages.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum End {
    Node(NodeId),
    Client(usize),
}

/// How long a message takes now.
pub(super) fn latency(world: &mut World) -> u64 {
    let base = world.mix.latency_us * US;
    let jitter = world.random.below(base + 1);
    let slow = world.mix.slow_message_percent;
    if slow > 0 && world.random.chance(slow) {
        world.report.count("messages delayed");
        let longest = world.mix.slow_message_ms * MS;
        return base + world.random.below(longest);
    }
    base + jitter
}

/// For how long a message waits until its lost packets have been sent again.
pub(super) fn retransmissions(world: &mut World, from: End, to: End) -> u64 {
    let of =
        |end| if let End::Node(node) = end { world.cluster.network.loss_percent.get(&node).copied() } else { None };
    let percent = of(from).max(of(to)).filter(|percent| *percent > 0 && from != to);
    let is_lost = |_: &u32| percent.is_some_and(|percent| world.random.chance(percent));
    (0..MOST_RETRANSMISSIONS).take_while(is_lost).map(|earlier| RETRANSMITTED_AFTER << earlier).sum()
}

/// Sends one message outside of the replication links. It may be lost or delayed.
pub fn send(world: &mut World, from: End, to: End, label: &'static str, act: impl FnOnce(&mut World) + 'static) {
    if from != to && (world.cluster.network.is_blocked(from, to) || world.random.chance(world.mix.loss_percent)) {
        world.report.count("messages lost");
        return;
    }
    let latency = if from == to { 1 } else { latency(world) + retransmissions(world, from, to) };
    world.after(latency, label, act);
}
