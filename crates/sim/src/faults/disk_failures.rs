//! Disks that fail and stay in their node, and disks of another cluster. Also dispatches the other rare disk faults.

use super::{corruption, journals};
use crate::cluster::node::{CLUSTER, process};
use crate::world::{MS, World};
use weft_store::fault::SimDisk;
use weft_store::{Identity, Store};
use weft_types::map::DiskState;
use weft_types::{ClusterId, DiskId, NodeId};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskFault {
    /// Some syncs fail, and later ones succeed. When the process has given the disk up it is started again on the same disk.
    FailsAndStays { node: u64, syncs: u64, back_ms: u64 },
    /// The disk of another cluster is put in for a while.
    Foreign { node: u64, back_ms: u64 },
    /// Bits of every register flip on the disk of a primary.
    Rot { choice: u64 },
    /// Chunks of registers lose pages of hashes. A process finds that when it is started again, or reads a page again.
    Hashes { node: u64, choice: u64, back_ms: u64 },
    /// Files of registers are gone, name and all: some of them, or all of a directory. Found as lost hashes are.
    Files { node: u64, choice: u64, back_ms: u64 },
    /// The power goes, and of what no sync made durable one sector of each file is lost, in the midst of the rest. The next
    /// process is killed when it has written so much to its journal.
    Gap { node: u64, sector: u64, back_ms: u64, written_bytes: u64 },
}

pub(super) fn inject(world: &mut World, fault: DiskFault) {
    match fault {
        DiskFault::FailsAndStays { node, syncs, back_ms } => fail_and_stay(world, NodeId(node), syncs, back_ms),
        DiskFault::Foreign { node, back_ms } => insert_foreign_disk(world, NodeId(node), back_ms),
        DiskFault::Hashes { node, choice, back_ms } => corruption::lose_hashes(world, NodeId(node), choice, back_ms),
        DiskFault::Files { node, choice, back_ms } => corruption::lose_files(world, NodeId(node), choice, back_ms),
        DiskFault::Gap { node, sector, back_ms, written_bytes } => {
            journals::leave_gap(world, NodeId(node), sector, back_ms, written_bytes);
        }
        DiskFault::Rot { choice } => {
            let first = world.cluster.map().pgs.first();
            if let Some(primary) = first.and_then(|record| record.primary_member()).map(|member| member.node) {
                corruption::corrupt_registers(world, primary, choice);
            }
        }
    }
}

fn fail_and_stay(world: &mut World, id: NodeId, syncs: u64, back_ms: u64) {
    if !world.cluster.can_lose_a_replica() {
        return world.report.count("damage withheld");
    }
    let Some(node) = world.cluster.node_mut(id) else { return };
    node.journal_device().fail_syncs(syncs);
    node.disk_doomed = true;
    let disk = node.disk_id;
    world.report.count("failing fsyncs of disks that stay");
    start_on_failed_disk(world, id, disk, back_ms * MS, 100);
}

/// Restarts the node once the metadata group knows that its disk failed. Before that, a disk that could not be
/// marked would be accepted.
fn start_on_failed_disk(world: &mut World, id: NodeId, disk: DiskId, pause_ns: u64, tries: u32) {
    world.after(pause_ns, "failed disk", move |world| {
        if world.cluster.node(id).is_none_or(|node| node.disk_id != disk) {
            return;
        }
        let known = world.cluster.map().disks.iter().any(|d| d.id == disk && d.state == DiskState::Failed);
        if !known && tries > 0 && !world.faults.are_over() {
            return start_on_failed_disk(world, id, disk, 50 * MS, tries - 1);
        }
        if known {
            process::crash(world, id, true);
            if let Some(node) = world.cluster.node_mut(id) {
                node.disk_lost = false;
            }
            world.report.count("starts on a failed disk");
            process::start_node(world, id);
        }
        world.after(1500 * MS, "failed disk", move |world| replace_failed_disk(world, id, disk));
    });
}

fn replace_failed_disk(world: &mut World, id: NodeId, disk: DiskId) {
    let capacity = world.mix.capacity_bytes;
    if world.cluster.node(id).is_none_or(|node| node.disk_id != disk) {
        return;
    }
    process::crash(world, id, true);
    if let Some(node) = world.cluster.node_mut(id) {
        node.replace_disk(capacity);
    }
    process::start_node(world, id);
}

fn insert_foreign_disk(world: &mut World, id: NodeId, back_ms: u64) {
    process::crash(world, id, true);
    let capacity = world.mix.capacity_bytes;
    let Some(node) = world.cluster.node_mut(id).filter(|node| node.own_disk.is_none()) else { return };
    let foreign = SimDisk::new(capacity);
    let identity = Identity { cluster: ClusterId(CLUSTER.0 + 1), disk: node.disk_id, node: id };
    // A simulated disk without faults does not fail.
    let _ = Store::format(&foreign, identity, &node.store_config);
    node.own_disk = Some(std::mem::replace(&mut node.disk, foreign));
    process::start_node(world, id);
    world.after(back_ms * MS, "own disk", move |world| {
        if let Some(node) = world.cluster.node_mut(id)
            && let Some(own) = node.own_disk.take()
        {
            node.disk = own;
        }
        process::start_node(world, id);
    });
}
