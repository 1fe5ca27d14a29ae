//! The replication network: its failures, and each node's choice between the two networks, made by the node's own `NetworkChoice` (design 12.5).
//!
//! A switch breaks the links between the two nodes, and the next ones are made on the other network. In half of the runs a partition of the
//! client network spares the replication network. Must not know: what the links carry.

use super::links;
use super::network::End;
use crate::failure::Oracle;
use crate::plan::one_of;
use crate::world::{MS, World};
use std::collections::{BTreeMap, BTreeSet};
use weft_node::data::{Network, NetworkChoice, PROBE_INTERVAL};
use weft_types::{BootTime, NodeId};

/// Probes in a row that only the client network may answer before the pair has to use it.
const MOST_PROBES_STUCK: u32 = 8;

#[derive(Default)]
pub struct SecondNetwork {
    /// By the dialing node, the lower one, and its peer.
    pairs: BTreeMap<(NodeId, NodeId), Pair>,
    /// Nodes whose link to the replication network is down.
    cut: BTreeSet<NodeId>,
    is_independent: Option<bool>,
}

#[derive(Default)]
struct Pair {
    /// Of the dialer's process.
    life: u64,
    choice: NetworkChoice,
    probes_stuck: u32,
}

fn is_blocked_on(network: &super::network::Network, which: Network, from: NodeId, to: NodeId) -> bool {
    let (second, is_partitioned) = (&network.second, network.is_blocked(End::Node(from), End::Node(to)));
    match which {
        Network::Client => is_partitioned,
        Network::Replication => {
            second.cut.contains(&from)
                || second.cut.contains(&to)
                || is_partitioned && second.is_independent != Some(true)
        }
    }
}

/// Whether replication from one node to the other does not get through now.
pub(super) fn is_link_blocked(network: &super::network::Network, from: NodeId, to: NodeId) -> bool {
    let pair = network.second.pairs.get(&(from.min(to), from.max(to)));
    is_blocked_on(network, pair.map(|pair| pair.choice.in_use()).unwrap_or_default(), from, to)
}

/// Runs for as long as the run lasts.
pub fn probe(world: &mut World) {
    let coin = world.random.chance(50);
    world.cluster.network.second.is_independent.get_or_insert(coin);
    let nodes: Vec<NodeId> = world.cluster.node_ids().collect();
    if !world.faults.are_over() && world.random.chance(2) {
        let (node, ms) = (one_of(&mut world.random, &nodes), one_of(&mut world.random, &[300, 2000, 5000]));
        world.report.say(|| format!("node {node} loses the replication network for {ms} ms"));
        world.cluster.network.second.cut.insert(node);
        world.after(ms * MS, "second network heals", move |world| {
            world.cluster.network.second.cut.remove(&node);
            world.oracles.progress.record_disturbance(world.now());
        });
        world.oracles.progress.record_disturbance(world.now());
    }
    for (at, low) in nodes.iter().enumerate() {
        nodes[at + 1..].iter().for_each(|high| probe_pair(world, *low, *high));
    }
    world.after(PROBE_INTERVAL.as_millis() as u64 * MS, "probe networks", probe);
}

fn probe_pair(world: &mut World, low: NodeId, high: NodeId) {
    let Some(life) = world.cluster.life_of(low).filter(|_| world.cluster.is_awake(low)) else {
        // A pause of the dialer ends a series of answers, as a pause of its peer does.
        world.cluster.network.second.pairs.entry((low, high)).and_modify(|pair| pair.probes_stuck = 0);
        return;
    };
    let (now, is_there) = (BootTime::from_millis(world.now() / MS), world.cluster.is_awake(high));
    let network = &mut world.cluster.network;
    let answers = Network::BOTH.map(|which| {
        is_there && !is_blocked_on(network, which, low, high) && !is_blocked_on(network, which, high, low)
    });
    let pair = network.second.pairs.entry((low, high)).or_default();
    if pair.life != life {
        *pair = Pair { life, ..Pair::default() };
    }
    Network::BOTH
        .into_iter()
        .filter(|which| answers[*which as usize])
        .for_each(|which| pair.choice.answered(which, now));
    let switch = pair.choice.look(now);
    let is_stuck = answers == [true, false] && pair.choice.in_use() == Network::Replication;
    pair.probes_stuck = if is_stuck { pair.probes_stuck + 1 } else { 0 };
    if pair.probes_stuck > MOST_PROBES_STUCK {
        world
            .report
            .fail(Oracle::Settles, format!("nodes {low} and {high} stay on a replication network that is down"));
    }
    if let Some(network) = switch {
        world.report.count(if network == Network::Client {
            "fallbacks to the client network"
        } else {
            "switches to the replication network"
        });
        world.oracles.progress.record_disturbance(world.now());
        links::break_links(world, low, Some(high));
    }
}
