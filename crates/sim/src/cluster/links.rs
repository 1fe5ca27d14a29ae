//! Replication links: one ordered, reliable connection per pair of shards, dialed by the lower id.
//!
//! A blocked direction holds its messages back, as retransmission does; after `CONNECTION_IDLE_TIMEOUT` the connection
//! breaks. Guarantees: order within a connection; messages in flight when it breaks are lost, or arrive among those of
//! the next connection. Must not know: what the messages mean.

use super::host::{SimHost, SimLink};
use super::network::End;
use super::node::data_plane::Port;
use super::node::shards::shard_at;
use super::second_network::is_link_blocked;
use super::{Cluster, network};
use crate::hooks;
use crate::report::short;
use crate::world::{MS, World};
use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use weft_proto::replication::{Envelope, Message};
use weft_types::limits::{CONNECTION_IDLE_TIMEOUT, CONNECTION_KEEP_ALIVE};
use weft_types::{Entry, NodeId, ShardIndex};

type Peer = (NodeId, ShardIndex);

#[derive(Default)]
pub struct Links {
    /// One end each; the other end is `other`.
    ends: BTreeMap<u64, LinkEnd>,
    pairs: BTreeMap<(Peer, Peer), u64>,
    next: u64,
}

struct LinkEnd {
    other: u64,
    node: NodeId,
    life: u64,
    peer: NodeId,
    link: SimLink,
    /// When the last message sent from here arrives.
    busy_until: u64,
    /// Sent from here while the direction was blocked.
    held: VecDeque<Envelope>,
    blocked_since: Option<u64>,
}

/// Starts the upkeep of all links.
pub fn start(world: &mut World) {
    dial(world);
    watch_links(world);
}

fn dial(world: &mut World) {
    let running = world.cluster.nodes().filter_map(|node| Some((node.id, node.process.as_ref()?)));
    let ids: Vec<Peer> =
        running.flat_map(|(id, process)| process.turn.indexes().map(move |shard| (id, shard))).collect();
    for (at, low) in ids.iter().enumerate() {
        for high in &ids[at + 1..] {
            dial_pair(world, *low, *high);
        }
    }
    let pause = world.between(10 * MS, 60 * MS);
    world.after(pause, "dial", dial);
}

fn dial_pair(world: &mut World, from: Peer, to: Peer) {
    let (low, high) = (from.0, to.0);
    let open = world.cluster.links.pairs.get(&(from, to)).and_then(|id| world.cluster.links.ends.get(id));
    if open.is_some_and(|end| end.link.open.get()) {
        return;
    }
    if is_link_blocked(&world.cluster.network, low, high)
        || is_link_blocked(&world.cluster.network, high, low)
        || !knows_peer(&world.cluster, low, high)
    {
        return;
    }
    let (Some(low_life), Some(high_life)) = (world.cluster.life_of(low), world.cluster.life_of(high)) else { return };
    if world.random.chance(30) {
        return;
    }
    let (one, two) = (world.cluster.links.next + 1, world.cluster.links.next + 2);
    world.cluster.links.next += 2;
    world.cluster.links.pairs.insert((from, to), one);
    world.report.count("links made");
    world.report.say(|| format!("link {one}/{two} from node {low} to node {high}"));
    for (id, other, (node, shard), life, (peer, peer_shard)) in
        [(one, two, from, low_life, to), (two, one, to, high_life, from)]
    {
        let Some(host) = host_of(&world.cluster, node).map(|host| host.of_shard(shard)) else { continue };
        let link = SimLink { id, host, open: Rc::new(Cell::new(true)), heard: Rc::new(Cell::new(1)) };
        let end = LinkEnd {
            other,
            node,
            life,
            peer,
            link: link.clone(),
            busy_until: 0,
            held: VecDeque::new(),
            blocked_since: None,
        };
        world.cluster.links.ends.insert(id, end);
        let delay = network::latency(world);
        world.after(delay, "link opens", move |world| {
            // The link broke first. Reporting it as open now could follow the report of its close.
            if !link.open.get() {
                return;
            }
            greet(world, (node, life), (peer, peer_shard), link);
        });
    }
}

/// The shard at one end of a link hears what the one at the other end has.
fn greet(world: &mut World, (node, life): (NodeId, u64), (peer, peer_shard): Peer, link: SimLink) {
    let facts = world.cluster.process(peer).and_then(|process| process.turn.get(peer_shard)).map(|it| it.shard_facts());
    let Some(facts) = facts else { return };
    shard_at(world, node, life, link.host.1, move |world, turn| {
        world.report.say(|| format!("node {node} hears that link {} to node {peer} is open", link.id));
        turn.link_opened(peer, facts, link);
    });
}

/// A node with several shards has another disk.
pub fn announce_disks(world: &mut World, node: NodeId) {
    if world.cluster.process(node).is_none_or(|process| process.turn.all().count() == 1) {
        return;
    }
    let ends = &world.cluster.links.ends;
    let own = ends.values().filter(|end| end.node == node && end.link.open.get());
    let others: Vec<_> = own
        .filter_map(|end| ends.get(&end.other).map(|it| ((it.node, it.life), end.link.host.1, it.link.clone())))
        .collect();
    for (hearer, shard, link) in others {
        let delay = network::latency(world);
        world.after(delay, "disks announced", move |world| {
            if link.open.get() {
                greet(world, hearer, (node, shard), link);
            }
        });
    }
}

/// Whether this node's map names the other one, so that it dials it.
fn knows_peer(cluster: &Cluster, node: NodeId, other: NodeId) -> bool {
    let map = cluster.process(node).map(|p| &p.map);
    map.is_some_and(|map| map.nodes.iter().any(|n| n.id == other && n.incarnation.0 != 0))
}

fn host_of(cluster: &Cluster, node: NodeId) -> Option<SimHost> {
    cluster.nodes.get(&node)?.process.as_ref().map(|p| p.host.clone())
}

/// Keep-alives, idle timeouts, what was held back.
fn watch_links(world: &mut World) {
    let ids: Vec<u64> = world.cluster.links.ends.keys().copied().collect();
    for id in ids {
        watch_end(world, id);
    }
    let pause = u64::try_from(CONNECTION_KEEP_ALIVE.as_nanos()).unwrap_or(0) / 2;
    world.after(pause, "keep alive", watch_links);
}

fn watch_end(world: &mut World, id: u64) {
    let now = world.now();
    let Some(end) = world.cluster.links.ends.get(&id).filter(|end| end.link.open.get()) else { return };
    let (node, peer, other) = (end.node, end.peer, end.other);
    let alive = world.cluster.life_of(node) == Some(end.life);
    let blocked = is_link_blocked(&world.cluster.network, node, peer) || !alive;
    let Some(end) = world.cluster.links.ends.get_mut(&id) else { return };
    if blocked {
        let since = *end.blocked_since.get_or_insert(now);
        if now - since >= u64::try_from(CONNECTION_IDLE_TIMEOUT.as_nanos()).unwrap_or(u64::MAX) {
            world.report.count("links timed out");
            break_link(world, id);
        }
        return;
    }
    end.blocked_since = None;
    let held: Vec<Envelope> = end.held.drain(..).collect();
    if let Some(end) = world.cluster.links.ends.get(&other) {
        end.link.heard.set(end.link.heard.get() + 1);
    }
    for envelope in held {
        transmit(world, id, envelope);
    }
}

/// A node sent this over its end of a link.
pub(super) fn transmit(world: &mut World, id: u64, mut envelope: Envelope) {
    hooks::message_leaves(world, &envelope);
    corrupt(world, id, &mut envelope);
    world.oracles.progress.check_sent(&world.cluster, &mut world.report, &envelope);
    let Some(end) = world.cluster.links.ends.get(&id) else { return };
    let (from, to, other) = (end.node, end.peer, end.other);
    let held = !end.held.is_empty();
    if matches!(envelope.message, Message::JournalPressure { .. }) {
        world.report.count("requests to slow down for a journal");
    }
    if let Message::Append(append) = &envelope.message {
        world.oracles.copies.check_copied(&mut world.report, from, envelope.pg, append);
        crate::pairs::logged::entries_sent(world, from, envelope.pg, append);
    }
    let blocked = is_link_blocked(&world.cluster.network, from, to);
    let latency = if blocked {
        0
    } else {
        network::latency(world) + network::retransmissions(world, End::Node(from), End::Node(to))
    };
    let now = world.now();
    let Some(end) = world.cluster.links.ends.get_mut(&id) else { return };
    if blocked || held {
        end.held.push_back(envelope);
        return;
    }
    let at = (now + latency).max(end.busy_until + 1);
    end.busy_until = at;
    world.report.count("messages between nodes");
    world.at(at, "envelope", move |world| receive(world, other, from, envelope));
}

fn receive(world: &mut World, id: u64, from: NodeId, envelope: Envelope) {
    let Some(end) = world.cluster.links.ends.get(&id) else { return };
    let (node, life, shard) = (end.node, end.life, end.link.host.1);
    if !end.link.open.get() {
        // The connection broke while this was on its way: mostly it is lost; what was read already comes late.
        if !world.random.chance(world.mix.late_percent) {
            world.report.count("messages lost with their link");
            return;
        }
        world.report.count("messages late, beside those of the next link");
    }
    if let Some(end) = world.cluster.links.ends.get(&id) {
        end.link.heard.set(end.link.heard.get() + 1);
    }
    shard_at(world, node, life, shard, move |world, turn| {
        world.report.say(|| format!("node {node} hears from node {from}: {}", short(&envelope)));
        hooks::deliver_message(world, from, turn, envelope);
    });
}

/// Flips a bit of client data before the transport's checksum covers it, as bad memory would.
fn corrupt(world: &mut World, id: u64, envelope: &mut Envelope) {
    let Some(node) = world.cluster.links.ends.get(&id).map(|end| end.node) else { return };
    let Message::Append(append) = &mut envelope.message else { return };
    let Some(left) = world.cluster.network.corrupting.get_mut(&node).filter(|left| **left > 0) else { return };
    let Some(entry) = append.entries.iter_mut().find(|entry| !entry.data.is_empty()) else { return };
    *left -= 1;
    let mut bytes = entry.data.to_vec();
    let at = *left as usize * 977 % bytes.len();
    bytes[at] ^= 1 << (*left % 8);
    *entry = Arc::new(Entry { header: entry.header.clone(), data: bytes.into() });
    world.cluster.network.corrupted_messages += 1;
    world.report.count("messages damaged on their way");
}

/// Breaks the connection of which this is one end. Each side notices after its own delay.
fn break_link(world: &mut World, id: u64) {
    let Some(end) = world.cluster.links.ends.get(&id) else { return };
    let other = end.other;
    for id in [id, other] {
        let Some(end) = world.cluster.links.ends.get_mut(&id) else { continue };
        if !end.link.open.replace(false) {
            continue;
        }
        end.held.clear();
        world.report.say(|| format!("link {id} breaks"));
        let Some(end) = world.cluster.links.ends.get(&id) else { continue };
        let (node, life, peer, link) = (end.node, end.life, end.peer, end.link.clone());
        world.cluster.links.pairs.retain(|_, open| *open != id);
        let delay = world.between(MS, 40 * MS);
        world.after(delay, "link closes", move |world| {
            shard_at(world, node, life, link.host.1, move |world, turn| {
                world.report.say(|| format!("node {node} hears that link {id} to node {peer} is closed"));
                turn.link_closed(peer, &link);
            });
        });
        // Late messages still find it for a while.
        world.after(10_000 * MS, "link forgotten", move |world| drop(world.cluster.links.ends.remove(&id)));
    }
}

/// Breaks every connection of a node, or those to one other.
pub fn break_links(world: &mut World, node: NodeId, other: Option<NodeId>) {
    let ends = world.cluster.links.ends.iter();
    let of_node = ends.filter(|(_, end)| end.node == node && end.link.open.get());
    let ids: Vec<u64> = of_node.filter(|(_, e)| other.is_none_or(|o| e.peer == o)).map(|(id, _)| *id).collect();
    for id in ids {
        break_link(world, id);
    }
}

/// The other end of a link, if both processes are still those that made it.
pub(super) fn other_end(cluster: &Cluster, id: u64) -> Option<Port> {
    let end = cluster.links.ends.get(&id).filter(|end| end.link.open.get())?;
    let other = cluster.links.ends.get(&end.other)?;
    Some((other.node, other.life, other.link.host.1))
}
