//! Faults that hit replicas by their role in the first group, and nodes within a checkpoint, for the scenarios of
//! lost hashes and repairs.
//!
//! Guarantees: each block keeps an intact replica on a running node; damage is repaired or the disk is replaced; a run
//! without these faults draws nothing here.

use super::{corruption, scattered_damage};
use crate::cluster::Cluster;
use crate::cluster::node::{SimNode, process};
use crate::world::{MS, World};
use std::collections::BTreeSet;
use weft_store::disk::OpenMode;
use weft_store::{Disk as _, DiskFile as _};
use weft_types::{DiskId, NodeId};

/// A killed node restarts after this time.
const BACK_MS: u64 = 20;
/// By then it is a member again that others may ask.
const JOINED_MS: u64 = 400;
/// Bits of the primary flip this often, and so long after each other: some of it when the forgetful member takes part again.
const ROTS: u64 = 8;
const ROT_EVERY_MS: u64 = 200;

#[derive(Default)]
pub struct CheckpointFaults {
    /// Nodes whose process is killed when their disk stops. The others lose power.
    crash_only: BTreeSet<NodeId>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Damage {
    /// A backup's process is killed, and starts anew.
    Restart,
    /// The disk of the same backup loses the hashes of all registers. Its process finds that when it reads a page again.
    Hashes,
    /// The other backup is killed, and stays away.
    OtherAway { ms: u64 },
    /// A backup's disk has lost what it was told to write to registers in this time, as its next process finds.
    /// Then blocks rot at the primary, and soon the disk is replaced.
    Forgets { ms: u64 },
    /// A node ends within a checkpoint, before the names that it has changed are durable.
    WithinCheckpoint { node: u64, killed: bool, back_ms: u64 },
    /// Blocks and pages of hashes go bad on all replicas. Faults with the same `layout` spare the same replica of each block.
    Scattered { layout: u64, choice: u64 },
}

/// Files and what is in them.
type Contents = Vec<(String, Vec<u8>)>;

/// The nodes of the first group, by role.
struct Parts {
    primary: NodeId,
    /// The backup that is damaged: always the same one, or the one that leads the metadata group, which has to live on when the
    /// other is away.
    damaged: NodeId,
    other: NodeId,
}

pub(super) fn inject(world: &mut World, damage: Damage) {
    match damage {
        Damage::WithinCheckpoint { node, killed, back_ms } => {
            let id = NodeId(node);
            if let Some(node) = world.cluster.node(id) {
                node.disk.power_off_at_names();
            }
            if killed {
                world.faults.checkpoints.crash_only.insert(id);
            }
            process::restart_later(world, id, back_ms);
        }
        Damage::Scattered { layout, choice } => scattered_damage::inject(world, layout, choice),
        Damage::Forgets { ms } => forget_writes(world, ms),
        Damage::Restart | Damage::Hashes | Damage::OtherAway { .. } => {
            let Some(parts) = roles(&world.cluster).filter(|parts| !world.cluster.is_damaged(parts.primary)) else {
                return world.report.count("damage withheld");
            };
            match damage {
                Damage::Restart => {
                    process::crash(world, parts.damaged, true);
                    process::restart_later(world, parts.damaged, BACK_MS);
                }
                Damage::OtherAway { ms } => {
                    process::crash(world, parts.other, true);
                    process::restart_later(world, parts.other, ms);
                }
                _ => lose_all_hashes(world, parts.damaged),
            }
        }
    }
}

/// The disk of a node has stopped. Whether only its process ends, with all that was written.
pub fn is_killed_within_checkpoint(world: &mut World, id: NodeId) -> bool {
    let stopped = world.cluster.node(id).is_some_and(|node| node.disk.is_off());
    if !stopped || !world.faults.checkpoints.crash_only.remove(&id) {
        return false;
    }
    world.report.count("processes killed within a checkpoint");
    world.oracles.recovery.record_changes(&world.cluster, id);
    process::crash(world, id, false);
    true
}

fn roles(cluster: &Cluster) -> Option<Parts> {
    let record = cluster.map().pgs.first()?;
    let primary = record.primary_member().filter(|member| member.is_level())?.node;
    let mut backups: Vec<NodeId> =
        record.members.iter().map(|member| member.node).filter(|node| *node != primary).collect();
    backups.sort_by_key(|node| (!cluster.damaged_nodes().contains(node), cluster.leader() != Some(*node)));
    let [damaged, other] = backups[..] else { return None };
    (!cluster.is_damaged(other)).then_some(Parts { primary, damaged, other })
}

fn lose_all_hashes(world: &mut World, id: NodeId) {
    let files = corruption::registers(&world.cluster, id);
    if world.cluster.node(id).is_some() {
        world.cluster.mark_damaged(id);
    }
    let Some(node) = world.cluster.node(id) else { return };
    // Another byte each time: what is flipped twice is whole again.
    let byte = 16 + world.report.counted("backups that lose hashes") % 64;
    for chunk in &files {
        let lost = chunk.hashes.iter().all(|hashes| node.medium.flip_in(hashes, byte, 1));
        world.report.add("chunks that lose all hashes", u64::from(lost));
    }
    world.report.count("backups that lose hashes");
}

/// Hits the secondary that the primary asks first for a repair.
fn forget_writes(world: &mut World, ms: u64) {
    let first = world.cluster.map().pgs.first().and_then(|record| {
        let primary = record.primary_member()?.node;
        let backup = record.members.iter().filter(|member| member.node != primary).min_by_key(|member| member.disk)?;
        Some((primary, backup.node, backup.disk))
    });
    let Some((primary, backup, disk)) = first.filter(|(primary, ..)| others_are_intact(&world.cluster, *primary))
    else {
        return world.report.count("damage withheld");
    };
    let before = contents_of_registers(&world.cluster, backup);
    world.after(ms * MS, "writes are lost", move |world| {
        if world.faults.are_over()
            || !leads_first_group(&world.cluster, primary)
            || !others_are_intact(&world.cluster, primary)
        {
            return world.report.count("damage withheld");
        }
        lose_writes_since(world, backup, &before);
        let rots = |time| (JOINED_MS + time * ROT_EVERY_MS) * MS;
        for time in 0..ROTS {
            world.after(rots(time), "rot", move |world| rot_while_forgotten(world, primary, disk));
        }
        world.after(rots(ROTS + 1), "disk replaced", move |world| replace_disk(world, backup));
        // Only the first client goes on, which reads: what is written now hides what has rotted.
        let now = world.now();
        world.workloads.clients_mut().iter_mut().skip(1).for_each(|client| client.pause(now, now + rots(ROTS)));
    });
}

/// Every group has three or more up-to-date replicas, every node runs, and no node but this one is damaged.
fn others_are_intact(cluster: &Cluster, id: NodeId) -> bool {
    cluster.is_fully_replicated()
        && cluster.map().pgs.iter().all(|record| record.replicas > 2)
        && cluster.damaged_nodes().iter().all(|hurt| *hurt == id)
        && cluster.nodes().all(|node| node.process.is_some() && !node.disk_lost && !node.disk_doomed)
}

fn leads_first_group(cluster: &Cluster, id: NodeId) -> bool {
    let first = cluster.map().pgs.first();
    first.and_then(|record| record.primary_member()).is_some_and(|member| member.node == id)
}

fn contents_of_registers(cluster: &Cluster, id: NodeId) -> Contents {
    let files = corruption::register_files(cluster, id);
    let Some(node) = cluster.node(id) else { return Vec::new() };
    let read = |path: &String| {
        let file = node.disk.open(path, OpenMode::ReadOnly).ok()?;
        let mut bytes = vec![0; usize::try_from(file.len().ok()?).ok()?];
        file.read_at(&mut bytes, 0).ok()?;
        Some((path.clone(), bytes))
    };
    files.iter().filter_map(read).collect()
}

fn lose_writes_since(world: &mut World, id: NodeId, before: &Contents) {
    process::crash(world, id, true);
    world.cluster.mark_damaged(id);
    let Some(node) = world.cluster.node(id) else { return };
    for (path, bytes) in before {
        let set_back = || {
            let file = node.disk.open(path, OpenMode::Existing)?;
            file.set_len(bytes.len() as u64)?;
            file.write_at(bytes, 0)?;
            file.sync_data()
        };
        world.report.add("files set back", u64::from(set_back().is_ok()));
    }
    process::restart_later(world, id, BACK_MS);
}

/// Corrupts the primary while a secondary has stale blocks. The third replica is intact.
fn rot_while_forgotten(world: &mut World, primary: NodeId, forgetful: DiskId) {
    let there = |node: &SimNode| node.disk_id == forgetful;
    if !world.faults.are_over() && leads_first_group(&world.cluster, primary) && world.cluster.nodes().any(there) {
        world.cluster.mark_damaged(primary);
        corruption::flip_registers(world, primary, world.now());
    }
}

pub(super) fn replace_disk(world: &mut World, id: NodeId) {
    let capacity = world.mix.capacity_bytes;
    process::crash(world, id, true);
    if let Some(node) = world.cluster.node_mut(id) {
        node.replace_disk(capacity);
    }
    world.cluster.clear_damage(id);
    process::start_node(world, id);
}
