//! Disks that fill up for a while, or shrink.

use crate::world::{MS, World};
use weft_history::pairs::Fault;
use weft_types::NodeId;

pub(super) fn fill(world: &mut World, id: NodeId, ms: u64) {
    let normal = world.mix.capacity_bytes;
    let Some(node) = world.cluster.node(id) else { return };
    let Ok(usage) = weft_store::Disk::usage(&node.disk) else { return };
    world.report.count("disks filled");
    node.disk.set_capacity(usage.total_bytes - usage.free_bytes + (64 << 10));
    if let Some(node) = world.cluster.node_mut(id) {
        (node.fitted, node.small) = (None, false);
    }
    crate::pairs::node_hit(world, id, Fault::FullDisk);
    world.after(ms * MS, "room again", move |world| {
        world.oracles.progress.record_disturbance(world.now());
        if let Some(node) = world.cluster.node(id) {
            node.disk.set_capacity(normal);
        }
    });
}

/// Shrinks or grows the disk so that it has this much free space.
pub fn limit_free_space(world: &mut World, id: NodeId, room_kib: u64) {
    let now = world.now();
    let Some(node) = world.cluster.node_mut(id) else { return };
    let Ok(usage) = weft_store::Disk::usage(&node.disk) else { return };
    let process = node.process.as_ref();
    let owed = process.and_then(|process| process.turn.look_at_store(node.disk_id, |s| s.space().reserved_bytes));
    let owed = owed.unwrap_or(node.store_config.reserve_bytes);
    let capacity = usage.total_bytes - usage.free_bytes + owed + (room_kib << 10);
    node.disk.set_capacity(capacity);
    // A primary that still knows the smaller size sends no more than fits.
    let grows = node.fitted.is_some() && capacity >= usage.total_bytes;
    if !grows {
        node.fitted = Some(now);
    }
    world.report.count(if grows { "small disks made larger" } else { "disks made small" });
}
