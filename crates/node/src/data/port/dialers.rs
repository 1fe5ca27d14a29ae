//! Connections to the other shards: one per pair, dialed by the one with the lower node id, and within a node by the lower shard.
//!
//! Other parts of a node (its control thread) may hold connections to a data port as well, under the same certificate. So
//! the dialer of the one connection that carries replication greets first. Must not know: what the messages mean.

use super::route::Route;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use weft_proto::frame::Service;
use weft_transport::{Channel, Connection, Message, Payload, SendError};
use weft_types::limits::MAX_SHARDS;
use weft_types::map::{ClusterMap, NodeState};
use weft_types::shard::ShardFacts;
use weft_types::{NodeId, ShardIndex};

/// Says that a connection is the one for replication, and for which disks.
pub(crate) fn greet(connection: &Connection, own: &ShardFacts) -> Result<(), SendError> {
    connection.send(Channel::Ordered, Service::Shard, own, Payload::None)
}

/// What the peer says of itself, if the message is a greeting.
pub(crate) fn greeting_in(message: &Message) -> Option<ShardFacts> {
    match message.service {
        Service::Shard => {
            message.decode().ok().filter(|it: &ShardFacts| it.index.0 < it.count && it.count <= MAX_SHARDS)
        }
        _ => None,
    }
}

/// The connections that this shard keeps up. Lives outside the node's state, because dropping a handle closes its
/// connection, and closing calls back.
#[derive(Default)]
pub(crate) struct Dialers {
    pub(crate) dialed: BTreeMap<(NodeId, ShardIndex), Route>,
    /// How many shards each node has, by the last greeting of its first one.
    pub(crate) counts: BTreeMap<NodeId, u8>,
}

impl Dialers {
    /// Dials whom the map names anew, forgets whom it names no more.
    pub(crate) fn follow(
        &mut self,
        own: (NodeId, ShardIndex),
        map: &ClusterMap,
        dial: impl Fn(NodeId, SocketAddr) -> Option<Route>,
    ) {
        let nodes = map.nodes.iter().filter(|node| node.state != NodeState::Removed && node.incarnation.0 != 0);
        let shards = nodes.flat_map(|node| {
            let indexes = (0..self.counts.get(&node.id).copied().unwrap_or(1)).map(ShardIndex);
            indexes.map(|index| ((node.id, index), index.address(node.data_address)))
        });
        // Two shards that dialed each other would have two connections, and two orders.
        let wanted: BTreeMap<_, _> = shards.filter(|(peer, _)| *peer > own).collect();
        self.dialed.retain(|peer, route| wanted.get(peer) == Some(&route.address));
        for (peer, address) in wanted {
            if !self.dialed.contains_key(&peer) {
                self.dialed.extend(dial(peer.0, address).map(|route| (peer, route)));
            }
        }
    }

    /// News that a node is back: it is dialed without a pause.
    pub(crate) fn hurry(&self) {
        self.dialed.values().for_each(Route::hurry);
    }
}
