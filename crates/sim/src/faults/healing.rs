//! Ends all faults, and keeps every node running from then on.

use super::upgrades;
use crate::cluster::node::process;
use crate::world::{MS, World};

/// Ends all faults and starts every node. A paused process sleeps to the end of its pause: its input is deferred
/// until then, and waking it early would let later input overtake that.
pub fn heal(world: &mut World) {
    world.faults.over = true;
    world.oracles.ledger.open().quiet = true;
    world.cluster.network.heal();
    world.mix.loss_percent = 0;
    world.mix.duplicate_percent = 0;
    world.mix.full_queue_one_in = 0;
    world.mix.slow_message_percent = 0;
    world.mix.late_map_percent = 0;
    world.mix.late_change_percent = 0;
    let capacity = world.mix.capacity_bytes;
    for node in world.cluster.nodes_mut() {
        (node.slowness, node.disk_hangs_until) = (1, 0);
        (node.fitted, node.small, node.full_since) = (None, false, None);
        node.disk.set_capacity(capacity);
        node.disk.fail_syncs(0);
        node.disk.writes_stray_no_more();
        node.disk.power_off_after(u64::MAX / 2);
        if let Some(journal) = node.external_journal() {
            journal.fail_syncs(0);
            journal.power_off_after(u64::MAX / 2);
        }
        node.raft_log.spare();
        if let Some(process) = &node.process {
            process.host.0.full_queue_one_in.set(0);
        }
    }
    upgrades::finish_upgrade(world);
    keep_nodes_up(world);
}

/// Starts every node that is down, with a new disk if the old one is lost.
fn keep_nodes_up(world: &mut World) {
    let capacity = world.mix.capacity_bytes;
    for id in world.cluster.present_nodes().map(|node| node.id).collect::<Vec<_>>() {
        let Some(node) = world.cluster.node_mut(id) else { continue };
        if node.disk_lost {
            world.report.count("lost disks replaced");
            process::crash(world, id, true);
            if let Some(node) = world.cluster.node_mut(id) {
                node.replace_disk(capacity);
            }
        }
        if !world.cluster.is_up(id) {
            process::start_node(world, id);
        }
    }
    world.after(700 * MS, "keep up", keep_nodes_up);
}
