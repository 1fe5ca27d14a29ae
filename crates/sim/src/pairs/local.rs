//! Observes the work that a node does on its own disk: checkpoints, trim jobs and the scrub.

use super::{Activity, look, work_seen};
use crate::cluster::Cluster;
use crate::cluster::node::medium::PAGE_BYTES;
use crate::world::{MS, World};
use std::collections::BTreeMap;
use weft_history::pairs::Work;
use weft_store::scrub::Progress;
use weft_types::{ChunkId, NodeId};

/// The interval at which the simulator samples the saved position of a node's scrub.
const SCRUB_LOOK: u64 = 50 * MS;

#[derive(Default)]
pub struct Local {
    /// The running job of each node's checkpoint thread, with the life of its process.
    jobs: BTreeMap<NodeId, (u64, Activity)>,
    scrubs: BTreeMap<NodeId, ScrubLook>,
}

#[derive(Default)]
struct ScrubLook {
    at: u64,
    serial: u64,
}

impl Local {
    pub(super) fn under_way(&self, cluster: &Cluster, id: NodeId) -> impl Iterator<Item = Activity> {
        let job = self.jobs.get(&id).filter(|(life, _)| cluster.life_of(id) == Some(*life));
        job.map(|(_, activity)| activity.clone()).into_iter().chain(saved_scrub(cluster, id).map(|(_, scrub)| scrub))
    }
}

/// Whether the job of the checkpoint thread is a trim job. `None` for a node with several disks, whose jobs cannot be told apart.
fn is_trimming(cluster: &Cluster, id: NodeId) -> Option<bool> {
    cluster.node(id).filter(|node| node.added_disks.is_empty())?;
    look(cluster, id, |store| Some(store.may_be_punching()))
}

fn job_seen(world: &mut World, id: NodeId, activity: Activity) {
    if let Some(life) = world.cluster.life_of(id).filter(|_| !activity.chunks.is_empty()) {
        work_seen(world, &[id], &activity);
        world.pairs.local.jobs.insert(id, (life, activity));
    }
}

/// The checkpoint thread gets a job.
pub fn job_begins(world: &mut World, id: NodeId) {
    if is_trimming(&world.cluster, id) == Some(false) {
        let chunks = world.pairs.logged.to_checkpoint(&world.cluster, id);
        job_seen(world, id, Activity { work: Work::Checkpoint, chunks });
    }
}

/// Runs that job. It has trimmed a chunk if a discarded block takes no space afterwards.
pub fn run_job(world: &mut World, id: NodeId, job: impl FnOnce()) {
    let node = world.cluster.node(id).filter(|_| is_trimming(&world.cluster, id) == Some(true));
    let Some(disk) = node.map(|node| node.disk.clone()) else { return job() };
    let place = |(pg, chunk, block): (_, ChunkId, weft_types::BlockIndex)| {
        let blocks = look(&world.cluster, id, |store| store.locate(pg, chunk))?.blocks;
        let offset = blocks.offset_bytes + u64::from(block.0) * PAGE_BYTES;
        disk.takes_room(&blocks.path, offset).then_some((chunk, blocks.path, offset))
    };
    let discarded: Vec<_> = world.pairs.logged.discards().filter_map(place).collect();
    job();
    let freed = discarded.into_iter().filter(|(_, path, offset)| !disk.takes_room(path, *offset));
    job_seen(world, id, Activity { work: Work::Trim, chunks: freed.map(|(chunk, ..)| chunk).collect() });
}

pub fn job_ended(world: &mut World, id: NodeId) {
    world.pairs.local.jobs.remove(&id);
}

/// The chunks at which the scrub stood when it last saved its position. A new process goes on there.
fn saved_scrub(cluster: &Cluster, id: NodeId) -> Option<(u64, Activity)> {
    let Progress { serial, replicas } = look(cluster, id, |_| Some(Progress::load(&cluster.node(id)?.disk)))?;
    let chunks: Vec<ChunkId> = replicas.values().filter_map(|replica| replica.resume).collect();
    (!chunks.is_empty()).then_some((serial, Activity { work: Work::Scrub, chunks }))
}

/// A scrub that has just saved its position is reading the chunk there.
pub fn look_at_scrub(world: &mut World, id: NodeId) {
    let now = world.now();
    let last = world.pairs.local.scrubs.entry(id).or_default();
    if now < last.at + SCRUB_LOOK {
        return;
    }
    last.at = now;
    if let Some((serial, activity)) = saved_scrub(&world.cluster, id)
        && std::mem::replace(&mut last.serial, serial) != serial
    {
        work_seen(world, &[id], &activity);
    }
}
