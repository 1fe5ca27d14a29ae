//! What a client's shell exchanges with nodes beside its operations: feedback, and the shards of disks.

use super::client::{client_at, step_client};
use crate::cluster::network::{self, End};
use crate::cluster::node::{OnData, data_plane, owner_of};
use crate::world::World;
use bytes::Bytes;
use std::collections::BTreeMap;
use weft_client::core::{Event, NodeShards};
use weft_node::data::Speaker;
use weft_proto::data::{DataReply, DataRequest, Feedback};
use weft_types::{NodeId, SessionId, ShardIndex};

fn send(world: &mut World, client: usize, (node, shard): (NodeId, ShardIndex), request: DataRequest, done: OnData) {
    network::send(world, End::Client(client), End::Node(node), "hint", move |world| {
        if let Some(life) = world.cluster.life_of(node) {
            data_plane::shard_request(
                world,
                (node, life, shard),
                request,
                Bytes::new(),
                Speaker::Client(owner_of(client)),
                done,
            );
        }
    });
}

pub(super) fn tell(
    world: &mut World,
    (client, session): (usize, SessionId),
    to: (NodeId, ShardIndex),
    feedback: Feedback,
) {
    world.report.add("windows that mounts asked for", u64::from(matches!(feedback, Feedback::Window(_))));
    send(world, client, to, DataRequest::Feedback { session, feedback }, Box::new(|_, _| {}));
}

/// Every second client never asks, as a mount of an earlier release.
pub(super) fn ask_for_shards_by_chance(world: &mut World, who: (usize, u64, SessionId), node: NodeId) {
    if world.mix.shards && who.0.is_multiple_of(2) && world.random.chance(3) {
        ask_for_shards(world, who, node);
    }
}

pub(super) fn ask_for_shards(world: &mut World, (client, life, session): (usize, u64, SessionId), node: NodeId) {
    let learn = move |world: &mut World, answer| {
        let incarnation = world.cluster.process(node).and_then(|process| process.incarnation());
        let (Some((Ok(DataReply::Shards(disks)), _)), Some(incarnation)) = (answer, incarnation) else { return };
        let shards = NodeShards { node, incarnation, disks: BTreeMap::from_iter(disks) };
        network::send(world, End::Node(node), End::Client(client), "shards", move |world| {
            client_at(world, client, life, move |world| {
                step_client(world, client, life, session, Event::Shards(shards))
            });
        });
    };
    send(world, client, (node, ShardIndex::FIRST), DataRequest::Shards, Box::new(learn));
}
