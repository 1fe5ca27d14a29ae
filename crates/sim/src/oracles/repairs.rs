//! What has a good copy is repaired: in the end every block and every page of hashes verifies on every disk (design 5.15).
//!
//! It looks at the disks, because a node may have in memory what its disk has lost. That such blocks are read meanwhile is checked with
//! every read. Must not know: who finds the damage, and how it is repaired.

use super::liveness;
use crate::cluster::Cluster;
use crate::cluster::node::{Process, SimNode};
use crate::failure::Oracle;
use crate::world::{SECOND, World};
use weft_store::inspect::StoredChunks;
use weft_types::{BlockState, ChunkId, PgId};

/// Several rounds of the scrub, and the checkpoint that writes the repairs.
const REPAIRED_WITHIN: u64 = 120 * SECOND;

/// No disk counts as damaged afterwards, so the later checks excuse nothing.
pub fn await_all_repaired(world: &mut World) {
    let by = world.now() + REPAIRED_WITHIN;
    while world.report.failure().is_none() {
        match check_all_whole(&world.cluster) {
            Ok(()) => break,
            Err(what) if world.now() >= by => {
                let state = liveness::describe(&world.cluster, &world.workloads);
                return world.report.fail(Oracle::Repaired, format!("{what}: {state}"));
            }
            Err(_) => world.run(world.now() + SECOND, |_| false),
        }
    }
    for id in world.cluster.damaged_nodes().clone() {
        world.cluster.clear_damage(id);
        world.report.count("damaged disks that were whole again");
    }
}

fn check_all_whole(cluster: &Cluster) -> Result<(), String> {
    if !cluster.is_fully_replicated() {
        return Err("a group is not in sync".to_owned());
    }
    for node in cluster.nodes() {
        let unreadable = |error| format!("the disk of node {} cannot be examined: {error}", node.id);
        let files = StoredChunks::of(&node.disk).map_err(unreadable)?;
        for (pg, chunk) in files.chunks() {
            let Some(found) = files.describe(pg, chunk).map_err(unreadable)? else { continue };
            if found.length == 0 && has_only_holes(node, pg, chunk) {
                continue;
            }
            let bad_blocks = found.entry.map(|entry| entry.bad_blocks).unwrap_or_default();
            if found.newest_is_lost || !bad_blocks.is_empty() {
                let what =
                    if found.newest_is_lost { "lost hashes".to_owned() } else { format!("bad blocks {bad_blocks:?}") };
                return Err(format!("chunk {chunk} of group {pg} still has {what} on node {}", node.id));
            }
        }
    }
    Ok(())
}

/// Such a chunk loses nothing with its data file.
fn has_only_holes(node: &SimNode, pg: PgId, chunk: ChunkId) -> bool {
    let hashes =
        |process: &Process| process.turn.look_at_store(node.disk_id, |store| store.block_hashes(pg, chunk).ok());
    let hashes = node.process.as_ref().and_then(hashes).flatten();
    hashes
        .is_some_and(|hashes| hashes.blocks.iter().all(|block| matches!(block, BlockState::Absent | BlockState::Hole)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::node::chunks;
    use crate::{Features, Options, Plan, Scenario, setup};
    use weft_types::NodeId;

    #[test]
    fn one_bad_block_or_page_of_hashes_on_a_disk_is_noticed() {
        let scenario = Scenario::named("scattered_damage").ok();
        let options = Options { scenario, features: Some(Features::production()), ..Options::default() };
        let mut world = World::new(1, Plan::with(1, &options).mix, false);
        setup::build(&mut world, &options);
        world.run(world.now() + 2 * SECOND, |_| false);
        let medium = world.cluster.node(NodeId(2)).unwrap().medium.clone();
        let is_noticed = |range| {
            assert_eq!(check_all_whole(&world.cluster), Ok(()));
            let flip = || medium.flip_in(range, 0, 1);
            let is_noticed = flip() && check_all_whole(&world.cluster).is_err();
            flip() && is_noticed
        };
        let stored = chunks::stored(medium.disk());
        assert!(stored.iter().any(|(_, chunk)| is_noticed(&chunk.blocks)));
        assert!(stored.iter().any(|(_, chunk)| chunk.hashes.first().is_some_and(is_noticed)));
        world.workloads.end_clients();
    }
}
