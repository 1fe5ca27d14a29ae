//! Components that are alive and do not work in time: disks that hang, links that lose packets, and racks that fail as one.

use super::fault::Fault;
use super::injection;
use crate::cluster::network::End;
use crate::cluster::node::RACKS;
use crate::world::{MS, World};
use weft_types::NodeId;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sickness {
    /// No sync, deferred write or read of the node's disks ends, and none fails.
    HungDisk { node: u64, ms: u64 },
    /// So many of the packets from and to the node are lost, and sent again.
    PacketLoss { node: u64, percent: u64, ms: u64 },
    /// One direction from a node to a client is cut.
    AnswersLost { node: u64, client: u64, ms: u64 },
    /// All nodes of a rack lose their power.
    RackLost { rack: u64, back_ms: u64 },
}

pub(super) fn inject(world: &mut World, sickness: Sickness) {
    let now = world.now();
    match sickness {
        Sickness::HungDisk { node, ms } => {
            world.report.count("hung disks");
            if let Some(node) = world.cluster.node_mut(NodeId(node)) {
                node.disk_hangs_until = node.disk_hangs_until.max(now + ms * MS);
            }
            world.after(ms * MS, "disk answers again", |world| world.oracles.progress.record_disturbance(world.now()));
        }
        Sickness::PacketLoss { node, percent, ms } => {
            world.report.count("links that lose packets");
            world.cluster.network.lose_packets(NodeId(node), percent);
            world.after(ms * MS, "link is whole again", move |world| {
                world.cluster.network.lose_packets(NodeId(node), 0);
                world.oracles.progress.record_disturbance(world.now());
            });
        }
        Sickness::AnswersLost { node, client, ms } => {
            world.report.count("client partitions");
            super::partitions::block(world, End::Node(NodeId(node)), End::Client(client as usize), ms);
        }
        Sickness::RackLost { rack, back_ms } => {
            world.report.count("racks lost");
            for node in world.cluster.node_ids().filter(|node| node.0 % RACKS == rack).collect::<Vec<_>>() {
                injection::inject(world, Fault::PowerCut { node: node.0, back_ms });
            }
        }
    }
}
