//! Network partitions that heal after a given time.

use super::triggers;
use super::triggers::Role;
use crate::cluster::network::End;
use crate::world::{MS, World};

pub(super) fn block(world: &mut World, from: End, to: End, heal_ms: u64) {
    let now = world.now();
    world.cluster.network.block(from, to, now);
    world.after(heal_ms * MS, "heal", move |world| {
        world.cluster.network.unblock(from, to);
        world.oracles.progress.record_disturbance(world.now());
    });
}

pub(super) fn block_both(world: &mut World, a: End, b: End, heal_ms: u64) {
    block(world, a, b, heal_ms);
    block(world, b, a, heal_ms);
}

/// Two sides that do not reach each other. Some clients are on the side of the one node.
pub(super) fn split(world: &mut World, group: u64, role: Role, clients: u64, heal_ms: u64) {
    let map = std::sync::Arc::clone(world.cluster.map());
    let Some(record) = map.pgs.get((group % map.pgs.len().max(1) as u64) as usize) else { return };
    let Some(node) = triggers::node_in_role(&world.cluster, role, record, None) else { return };
    world.report.count("splits");
    let (mut here, mut there) = (vec![End::Node(node)], Vec::new());
    there.extend(world.cluster.node_ids().filter(|id| *id != node).map(End::Node));
    for client in 0..world.workloads.clients().len() {
        let side = if clients >> client & 1 == 1 { &mut here } else { &mut there };
        side.push(End::Client(client));
    }
    for one in &here {
        for other in &there {
            block_both(world, *one, *other, heal_ms);
        }
    }
}
