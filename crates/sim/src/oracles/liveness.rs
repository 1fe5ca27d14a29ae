//! Decides whether the cluster has settled after the faults, and describes it when it has not.

use crate::cluster::{Cluster, has_replicas_on_one_node};
use crate::workloads::Workloads;
use crate::workloads::client::SimClient;
use crate::world::World;
use weft_store::fault::SimDisk;
use weft_store::{Disk as _, Store};
use weft_types::fullness::{rebuild_headroom_bytes, resume_at_bytes};
use weft_types::{BLOCK_SIZE, ChunkId, Member, PgRecord};

/// Every node serves, every replica is up to date, and every operation is answered.
pub fn settled(world: &World) -> bool {
    idle(world) && world.cluster.is_fully_replicated()
}

fn idle(world: &World) -> bool {
    world.workloads.busy_tasks() == 0
        && world.workloads.clients().iter().all(|client| client.is_open() && client.unanswered() == 0)
        && world.cluster.present_nodes().all(|node| node.process.is_some() && !node.disk_lost)
}

/// As `settled`, except for replicas that do not fit on their disk: they stay out until the operator frees space
/// (docs/LIMITS.md), which does not happen here.
pub fn settled_where_it_fits(world: &World) -> bool {
    let served = |record: &PgRecord| {
        record.primary.is_some()
            && record.levelled_epoch == record.epoch
            && record.pending_move.is_none()
            && !has_replicas_on_one_node(record)
    };
    let there = |member: &Member| member.is_level() || !fits(&world.cluster, member);
    idle(world)
        && world.cluster.map().pgs.iter().all(|record| {
            served(record) && record.members.len() == usize::from(record.replicas) && record.members.iter().all(there)
        })
}

/// Whether a disk is large enough for all the groups that are placed on it, and for the headroom that a rebuild leaves.
fn fits(cluster: &Cluster, member: &Member) -> bool {
    let Some(node) = cluster.node(member.node) else { return true };
    let kept = cluster.map().pgs.iter().filter(|record| record.member(member.disk).is_some());
    let groups: u64 = kept.map(|record| most_bytes(cluster, record)).sum();
    let config = &node.store_config;
    let journal = u64::from(config.segments) * u64::from(config.segment_bytes);
    let taken = groups + journal + config.ballast_bytes + config.reserve_bytes;
    node.disk
        .usage()
        .map_or(true, |usage| taken + resume_at_bytes(rebuild_headroom_bytes(usage.total_bytes)) <= usage.total_bytes)
}

/// The size of the group's largest up-to-date replica.
fn most_bytes(cluster: &Cluster, record: &PgRecord) -> u64 {
    // Blocks, and two pages of hashes.
    let bytes = |store: &Store<SimDisk>| {
        let chunks = store.chunks(record.pg).unwrap_or_default();
        let present = |chunk: &ChunkId| store.present_blocks(record.pg, *chunk).unwrap_or_default();
        let blocks = |chunk: &ChunkId| 2 + present(chunk).iter().filter(|present| **present).count();
        chunks.iter().map(blocks).sum::<usize>() as u64 * BLOCK_SIZE as u64
    };
    let at = |member: &Member| {
        let process = cluster.node(member.node)?.process.as_ref()?;
        process.turn.look_at_store(member.disk, bytes)
    };
    record.members.iter().filter(|member| member.is_level()).filter_map(at).max().unwrap_or(0)
}

pub fn describe(cluster: &Cluster, workloads: &Workloads) -> String {
    let map = cluster.map();
    let mut lines = vec![format!("map {} leader {:?}", map.version, cluster.leader())];
    for record in &map.pgs {
        lines.push(format!(
            "{} epoch {} levelled {} primary {:?} set {} move {:?}",
            record.pg, record.epoch, record.levelled_epoch, record.primary, record.set_version, record.pending_move
        ));
        for member in &record.members {
            let status = cluster.process(member.node);
            let status = status.and_then(|process| process.turn.replica_status(record.pg, member.disk));
            lines.push(format!("  {} on node {} {:?}: {status:?}", member.disk, member.node, member.state));
        }
    }
    for node in cluster.nodes() {
        let lost = if node.disk_lost { ", disk lost" } else { "" };
        lines.push(format!("node {}: {}{lost}", node.id, if node.process.is_some() { "up" } else { "down" }));
    }
    lines.extend(workloads.clients().iter().map(SimClient::describe));
    lines.extend(workloads.open_operations());
    lines.join("\n  ")
}
