//! Counts the pairs of `weft_history::pairs` that meet on one chunk of a disk with format 5.
//!
//! Damage and a full disk last: they meet the work that reaches the chunk meanwhile. The other faults happen at one moment: they
//! meet the work that is under way on that node. Guarantees: counting draws no random numbers and schedules nothing, so it changes
//! no run. Must not know: which faults are planned.
//!
//! | file | work that it observes |
//! |---|---|
//! | `logged` | prune, fold, lift, resync, move and trash, by their entries in a group's log |
//! | `local` | checkpoint, trim and scrub, by what a node does to its own disk |
//! | `files` | flatten, snapshot and rollback, from a client's request until its answer |

pub mod files;
pub mod local;
pub mod logged;

use crate::cluster::Cluster;
use crate::faults::beside_work;
use crate::world::World;
use std::collections::BTreeSet;
use weft_history::pairs::{Fault, Pair, Work};
use weft_store::Store;
use weft_store::fault::SimDisk;
use weft_types::map::pg_of_chunk;
use weft_types::{ChunkId, ChunkIndex, NodeId, ObjectId, PgId};

/// Work on a whole object is looked for in so many of its first chunks. Images have no more.
const OBJECT_CHUNKS: u32 = 2;

#[derive(Default)]
pub struct Pairs {
    logged: logged::Logged,
    local: local::Local,
}

/// Work on some chunks.
#[derive(Clone)]
pub struct Activity {
    pub work: Work,
    pub chunks: Vec<ChunkId>,
}

fn chunks_of(object: ObjectId) -> impl Iterator<Item = ChunkId> {
    (0..OBJECT_CHUNKS).map(move |index| ChunkId { object, index: ChunkIndex(index) })
}

fn group_of(cluster: &Cluster, chunk: ChunkId) -> Option<PgId> {
    cluster.map().volumes.first().map(|volume| pg_of_chunk(volume.id, volume.pg_count, chunk))
}

/// Looks at the store of a node's first disk, which is the one that faults hit.
fn look<T>(cluster: &Cluster, id: NodeId, look: impl FnOnce(&Store<SimDisk>) -> Option<T>) -> Option<T> {
    let node = cluster.node(id)?;
    node.process.as_ref()?.turn.look_at_store(node.disk_id, look)?
}

fn holds_any(cluster: &Cluster, id: NodeId, chunks: &[ChunkId]) -> bool {
    let holds = |chunk: ChunkId| look(cluster, id, |store| store.chunk_info(group_of(cluster, chunk)?, chunk));
    chunks.iter().any(|chunk| holds(*chunk).is_some())
}

/// The faults that last on these nodes' replicas of the chunks.
fn lasting_faults(cluster: &Cluster, nodes: &[NodeId], chunks: &[ChunkId]) -> BTreeSet<Fault> {
    let mut found = BTreeSet::new();
    for node in nodes.iter().filter_map(|id| cluster.node(*id)) {
        if node.is_full() && holds_any(cluster, node.id, chunks) {
            found.insert(Fault::FullDisk);
        }
        if !node.medium.is_unharmed() {
            let locate =
                |chunk: &ChunkId| look(cluster, node.id, |store| store.locate(group_of(cluster, *chunk)?, *chunk));
            found.extend(chunks.iter().filter_map(locate).flat_map(|location| node.medium.damage_of(&location)));
        }
    }
    found
}

/// Work has reached its chunks on these nodes.
fn work_seen(world: &mut World, nodes: &[NodeId], activity: &Activity) {
    for fault in lasting_faults(&world.cluster, nodes, &activity.chunks) {
        world.report.count_meeting(Pair(fault, activity.work));
    }
    beside_work::work_seen(world, activity.work, nodes);
}

/// The work that a fault of this node would interrupt now.
pub fn under_way(world: &World, id: NodeId) -> Vec<Activity> {
    let mut all = on_disk(world, id);
    all.extend(files::under_way(world, id));
    all
}

fn on_disk(world: &World, id: NodeId) -> Vec<Activity> {
    let mut all = world.pairs.logged.unapplied(&world.cluster, id);
    all.extend(world.pairs.local.under_way(&world.cluster, id));
    all
}

/// A fault hits all chunks of a node now. Its process has to be still there.
pub fn node_hit(world: &mut World, id: NodeId, fault: Fault) {
    chunks_hit(world, id, fault, |_| true);
}

pub fn chunks_hit(world: &mut World, id: NodeId, fault: Fault, is_hit: impl Fn(&ChunkId) -> bool) {
    // The final checks end processes too, and no client reads afterwards.
    if world.faults.are_over() {
        return;
    }
    let hit = on_disk(world, id).into_iter().filter(|activity| activity.chunks.iter().any(&is_hit));
    for work in hit.map(|activity| activity.work).collect::<BTreeSet<Work>>() {
        world.report.count_meeting(Pair(fault, work));
    }
    files::chunks_hit(world, id, fault, is_hit);
}
