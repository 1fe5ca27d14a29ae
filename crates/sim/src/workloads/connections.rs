//! What a client's shell learns from its connections: that one has timed out, and that a direct path works again (design 13.4).
//!
//! Must not know: what a request is.

use super::client::step_client;
use super::hints;
use crate::cluster::network::End;
use crate::cluster::node::node_at;
use crate::world::World;
use std::collections::BTreeMap;
use weft_client::core::{AttemptId, Event};
use weft_types::{NodeId, SessionId};

/// The attempts that are under way, each with the node that it went to, and when.
#[derive(Default)]
pub(super) struct Connections(BTreeMap<AttemptId, (NodeId, u64)>);

impl Connections {
    pub fn sent(&mut self, attempt: AttemptId, node: NodeId, now: u64) {
        self.0.insert(attempt, (node, now));
    }

    pub fn note(&mut self, event: &Event) {
        if let Event::Answer { attempt, .. } | Event::Unreachable { attempt } = event {
            self.0.remove(attempt);
        }
    }
}

/// Several times a second.
pub(super) fn watch(world: &mut World, who: (usize, u64, SessionId)) {
    let (index, life, id) = who;
    let (now, network) = (world.now(), &world.cluster.network);
    let cut_since = |node| network.cut_since(End::Client(index), End::Node(node));
    if let Some(finder) = world.workloads.clients.get_mut(index).map(|client| &mut client.finder)
        && let Some(leader) = finder.relayed_to().filter(|leader| cut_since(node_at(*leader)).is_none())
    {
        finder.reached(leader);
    }
    let Some(session) = world.workloads.session(index, life, id) else { return };
    let has_timed_out =
        |(node, sent): (NodeId, u64)| network.has_timed_out(End::Client(index), End::Node(node), sent, now);
    let ended: Vec<AttemptId> =
        session.connections.0.iter().filter(|(_, sent)| has_timed_out(**sent)).map(|(attempt, _)| *attempt).collect();
    for node in session.core.unreached_nodes() {
        hints::ask_for_shards(world, who, node);
    }
    for attempt in ended {
        step_client(world, index, life, id, Event::Unreachable { attempt });
    }
}
