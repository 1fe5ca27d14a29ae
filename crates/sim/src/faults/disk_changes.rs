//! An operator adds, replaces and removes disks of running nodes (`weft disk add | replace | remove`).
//!
//! Faults hit the first disk of a node; an added disk becomes the first when that one is removed. The operator asks for
//! a removal without checking that the disk is empty. Must not know: which replica moves when.

use super::fault::Fault;
use super::injection;
use super::placement::Wish;
use crate::cluster::links;
use crate::cluster::node::{control, shards};
use crate::cluster::{has_replicas_on_one_node, metadata};
use crate::failure::Oracle;
use crate::world::{MS, SECOND, World};
use std::collections::BTreeSet;
use tokio::sync::oneshot;
use weft_meta::Command;
use weft_node::bridge::ToData;
use weft_proto::control::ControlRequest;
use weft_types::map::{ClusterMap, DiskState};
use weft_types::{DiskId, FeatureLevel, NodeId};

const LOOK: u64 = 400 * MS;

#[derive(Default)]
pub struct DiskChanges {
    /// Nodes from which a disk is being removed.
    in_progress: BTreeSet<NodeId>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskChange {
    Add,
    /// Another disk comes, and the first one goes.
    Replace,
    /// The disk that was added last goes.
    Remove,
}

fn is_removed(map: &ClusterMap, disk: DiskId) -> bool {
    map.disks.iter().any(|known| known.id == disk && known.state == DiskState::Removed)
}

pub(super) fn change_disks(world: &mut World, id: NodeId, change: DiskChange) {
    let Some(node) = world.cluster.node(id).filter(|_| !world.faults.are_over()) else { return };
    let incarnation = node.process.as_ref().and_then(|process| process.incarnation());
    let Some(incarnation) =
        incarnation.filter(|_| world.cluster.is_awake(id) && world.cluster.feature_level() == FeatureLevel::KNOWN)
    else {
        return world.after(LOOK, "change disks", move |world| change_disks(world, id, change));
    };
    let goes = match change {
        DiskChange::Add => None,
        DiskChange::Replace => Some(node.disk_id),
        DiskChange::Remove => node.added_disks.keys().next_back().copied(),
    };
    let (life, capacity) = (node.life, world.mix.capacity_bytes);
    if let Some(node) = world.cluster.node_mut(id).filter(|_| change != DiskChange::Remove) {
        match node.add_disk(capacity) {
            Ok((disk, capacity_bytes)) => {
                world.report.count("disks added");
                links::announce_disks(world, id);
                let request = ControlRequest::DiskAdded { node: id, incarnation, disk, capacity_bytes };
                control::ask_leader(world, id, life, request, world.now() + 500 * SECOND, Box::new(|_, _| {}));
            }
            Err(why) if why.contains("stopping") => return world.report.count("disks refused by a node that stops"),
            Err(why) => return world.report.fail(Oracle::Disks, format!("node {id} takes no new disk: {why}")),
        }
    }
    // One at a time, so that a node always keeps a disk.
    if let Some(disk) = goes.filter(|_| world.faults.disk_changes.in_progress.insert(id)) {
        remove_disk(world, id, disk);
    }
}

/// Drains the disk and asks for its removal, again and again. When the faults end first, the disk stays.
fn remove_disk(world: &mut World, id: NodeId, disk: DiskId) {
    let drain = |drain| Command::DrainDisks { disks: vec![disk], drain };
    let command = if is_removed(world.cluster.map(), disk) {
        if world.cluster.is_removed(id) || detach_disk(world, id, disk) {
            world.faults.disk_changes.in_progress.remove(&id);
            return;
        }
        None
    } else {
        let is_drained =
            weft_meta::read::wishes(world.cluster.view()).is_ok_and(|wishes| wishes.drained.contains(&disk));
        match (world.faults.are_over(), is_drained) {
            (false, false) => Some(drain(true)),
            (false, true) => Some(Command::RemoveDisk { disk }),
            (true, true) => Some(drain(false)),
            (true, false) => None,
        }
    };
    if let Some((command, leader)) = command.zip(world.cluster.leader()) {
        metadata::propose(world, leader, world.cluster.term(), command, Box::new(|_, _| {}));
    }
    world.after(LOOK, "take a disk out", move |world| remove_disk(world, id, disk));
}

/// Returns whether the disk is out of its node now.
fn detach_disk(world: &mut World, id: NodeId, disk: DiskId) -> bool {
    let is_awake = world.cluster.is_awake(id);
    let Some(node) = world.cluster.node_mut(id).filter(|node| node.has_disk(disk)) else { return true };
    let knows = node.process.as_ref().is_some_and(|process| is_removed(&process.map, disk));
    if !is_awake || !knows || !node.take_out(disk) {
        return false;
    }
    let life = node.life;
    world.report.count("disks taken out");
    shards::each_shard_at(world, id, life, move |_, turn| {
        turn.control(ToData::DropDisk { disk, done: oneshot::channel().0 })
    });
    true
}

/// In half of the moves between two disks of one node, the group's other nodes die one after the other, or the move
/// is cancelled.
pub fn disturb_move_within_node(world: &mut World, command: &Command) {
    let &Command::Relocate { pg, from: Some(from), to: Some(_), .. } = command else { return };
    let map = std::sync::Arc::clone(world.cluster.map());
    let Some(record) = map.pgs.iter().find(|record| record.pg == pg && has_replicas_on_one_node(record)) else {
        return;
    };
    let Some(own) =
        record.member(from).map(|member| member.node).filter(|_| !world.mix.alone && world.random.chance(50))
    else {
        return;
    };
    world.report.count("moves within a box disturbed");
    let mut others = record.members.iter().filter(|member| member.node != own);
    let mut crash = || others.next().map(|member| Fault::Crash { node: member.node.0, parent: true, back_ms: 3000 });
    let first = crash();
    let second =
        if world.random.chance(50) { crash() } else { Some(Fault::Wish(Wish::Drain { node: own.0, ms: 300 })) };
    let times = [world.now(), world.now() + 1500 * MS];
    injection::schedule(world, &times.into_iter().zip([first, second].into_iter().flatten()).collect::<Vec<_>>());
}
