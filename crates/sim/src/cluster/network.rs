//! The network: partitions, latency, and requests that travel outside of the replication links.
//!
//! Must not know: what a message means.

use crate::world::{MS, US, World};
use std::collections::{BTreeMap, BTreeSet};
use weft_types::NodeId;
use weft_types::limits::CONNECTION_IDLE_TIMEOUT;

/// As TCP waits.
const RETRANSMITTED_AFTER: u64 = 200 * MS;
const MOST_RETRANSMISSIONS: u32 = 3;
/// As long as the shell waits for a connection that is down.
const WAIT_FOR_CONNECTION: u64 = 300 * MS;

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

    /// Whether a request has failed because its connection has timed out.
    pub fn has_timed_out(&self, one: End, other: End, sent: u64, now: u64) -> bool {
        let is_long = |since| u128::from(now.saturating_sub(since)) >= CONNECTION_IDLE_TIMEOUT.as_nanos();
        self.cut_since(one, other).is_some_and(is_long) && now >= sent + WAIT_FOR_CONNECTION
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

/// Where pauses are judged, a message waits for the end of a cut, as on a real connection. Elsewhere it is lost, which is harder on the protocols.
pub fn outlasts_cuts(world: &World) -> bool {
    world.mix.pause_bound.is_some()
}

fn send_after_cut(
    world: &mut World,
    (from, to): (End, End),
    label: &'static str,
    sent: u64,
    act: Box<dyn FnOnce(&mut World)>,
) {
    // Its sender has to notice the timeout before the message is dropped.
    const NOTICED_WITHIN: u64 = 1000 * MS;
    let network = &world.cluster.network;
    if !network.is_blocked(from, to) {
        let latency = latency(world);
        world.after(latency, label, act);
    } else if !network.has_timed_out(from, to, sent, world.now().saturating_sub(NOTICED_WITHIN)) {
        world.after(RETRANSMITTED_AFTER, "retransmission", move |world| {
            send_after_cut(world, (from, to), label, sent, act)
        });
    }
}

/// Sends one message outside of the replication links. It may be lost or delayed.
pub fn send(world: &mut World, from: End, to: End, label: &'static str, act: impl FnOnce(&mut World) + 'static) {
    send_or(world, (from, to), label, act, |_| {});
}

/// As [`send`]. `if_lost` runs at once if the message is lost without its sender noticing.
pub fn send_or(
    world: &mut World,
    (from, to): (End, End),
    label: &'static str,
    act: impl FnOnce(&mut World) + 'static,
    if_lost: impl FnOnce(&mut World),
) {
    if from != to && outlasts_cuts(world) && world.cluster.network.is_blocked(from, to) {
        return send_after_cut(world, (from, to), label, world.now(), Box::new(act));
    }
    if from != to && (world.cluster.network.is_blocked(from, to) || world.random.chance(world.mix.loss_percent)) {
        world.report.count("messages lost");
        return if_lost(world);
    }
    let latency = if from == to { 1 } else { latency(world) + retransmissions(world, from, to) };
    world.after(latency, label, act);
}
