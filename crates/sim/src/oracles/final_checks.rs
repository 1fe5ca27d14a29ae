//! The checks at the end of a run, when the cluster is healthy and idle.

use super::leaks::{LEFTOVERS_GO_WITHIN, check_no_empty_chunks};
use super::{answers, contents, feature_levels, leaks, liveness, repairs, snapshots};
use crate::cluster::node::{CLUSTER, process};
use crate::cluster::raft_writes;
use crate::failure::Oracle;
use crate::workloads::operations;
use crate::world::{SECOND, World};
use weft_store::disk::OpenMode;
use weft_store::{Disk as _, DiskFile as _, Expected, Store};
use weft_types::NodeId;

/// Longest wait for operations that were begun before.
const ANSWER: u64 = 90 * SECOND;

/// Runs all of these checks, and stops at the first failure.
pub fn check_healed_cluster(world: &mut World) {
    feature_levels::await_current_level(world);
    if world.mix.snapshots {
        snapshots::await_layer_cleanup(world);
    }
    operations::read_everything(world);
    let by = world.now() + ANSWER;
    world.run(by, |world| world.workloads.clients().iter().all(|client| client.unanswered() == 0));
    if world.report.failure().is_none() && world.workloads.clients().iter().any(|client| client.unanswered() > 0) {
        let what = liveness::describe(&world.cluster, &world.workloads);
        return world.report.fail(Oracle::Settles, format!("a read in a healthy cluster is not answered: {what}"));
    }
    if let Err((oracle, what)) = world.oracles.history.check(&world.cluster) {
        return world.report.fail(oracle, what);
    }
    if world.mix.scatters_damage {
        repairs::await_all_repaired(world);
    }
    // The last acknowledgement of a secondary may still be in flight. A damaged replica may be detected only now: then it
    // is rewritten, or leaves the set and is resynced.
    let patience = if world.cluster.damaged_nodes().is_empty() { 5 * SECOND } else { 30 * SECOND };
    let by = world.now() + patience;
    let mut verdict = Ok(());
    world.run(by, |world| {
        // The first look may get a cached page of hashes and evict it. Only the second then finds the damage on the disk.
        verdict = (0..2).try_for_each(|_| contents::check_replicas_equal(&world.cluster));
        verdict.is_ok()
    });
    if let Err(what) = verdict {
        return world.report.fail(Oracle::Replicas, what);
    }
    // An idle member is told again, on a connection that may have to be made first.
    let by = world.now() + 10 * SECOND;
    world.run(by, |world| answers::check_commit_point_known(&world.cluster).is_ok());
    if let Err(what) = answers::check_commit_point_known(&world.cluster) {
        return world.report.fail(Oracle::Membership, what);
    }
    if let Err(what) = leaks::check_no_orphans(&world.cluster) {
        return world.report.fail(Oracle::Leaks, what);
    }
    let by = world.now() + LEFTOVERS_GO_WITHIN;
    while world.now() < by
        && world.report.failure().is_none()
        && leaks::check_no_stray_replicas(&world.cluster).is_err()
    {
        world.run(world.now() + SECOND, |_| false);
    }
    if let Err(what) = leaks::check_no_stray_replicas(&world.cluster) {
        return world.report.fail(Oracle::Leaks, what);
    }
    if let Err(what) = check_disks_reopen(world) {
        world.report.fail(Oracle::Disks, what);
    }
    raft_writes::check_logs_reopen(world);
}

/// Every disk opens once more, with all its hashes and its full ballast.
fn check_disks_reopen(world: &mut World) -> Result<(), String> {
    let ids: Vec<NodeId> = world.cluster.present_nodes().map(|node| node.id).collect();
    for id in ids {
        process::crash(world, id, false);
        let Some(node) = world.cluster.node(id) else { continue };
        for (disk_id, disk) in node.disks() {
            let expected = Expected { cluster: CLUSTER, disk: Some(disk_id), node: Some(id) };
            let opened = Store::open(disk.clone(), expected, node.store_config.clone());
            if opened.is_err() && world.oracles.recovery.may_be_refused(disk_id) {
                continue;
            }
            let (mut store, _) =
                opened.map_err(|error| format!("the disk of node {id} does not open at the end: {error}"))?;
            let damaged = store.known_damage().chunks;
            if !world.cluster.is_damaged(id) && damaged > 0 {
                return Err(format!("node {id} has {damaged} damaged chunks at the end"));
            }
            let ballast = disk.open("ballast", OpenMode::Existing).and_then(|file| file.len());
            let length = ballast.map_err(|error| format!("node {id} has no ballast: {error}"))?;
            if length < node.store_config.ballast_bytes {
                return Err(format!("the ballast of node {id} has {length} bytes, with room for all of it"));
            }
            if !world.cluster.is_damaged(id) {
                let looked = check_no_empty_chunks(disk, &mut store);
                looked.map_err(|what| format!("the disk of node {id}: {what}"))?;
            }
        }
    }
    Ok(())
}
