//! The data threads of a simulated process. Each is a production [`DataNodeHandle`], and can be paused while the others go on.

use super::data_plane::turn_at;
use crate::cluster::host::SimHost;
use crate::world::{MS, World};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use weft_node::data::DataNodeHandle;
use weft_replication::Status;
use weft_store::Store;
use weft_store::fault::SimDisk;
use weft_types::map::ClusterMap;
use weft_types::{DiskId, NodeId, PgId, ShardIndex};

pub type Shard = DataNodeHandle<SimHost>;
type Act = Box<dyn FnOnce(&mut World, &Shard)>;

/// Clones are the same shards.
#[derive(Clone)]
pub struct Shards(Rc<Vec<Entry>>);

struct Entry {
    shard: Shard,
    /// While it is paused: what has arrived for it, in order.
    inbox: RefCell<Option<VecDeque<Act>>>,
}

impl Shards {
    pub fn new(shards: Vec<Shard>) -> Self {
        Self(Rc::new(shards.into_iter().map(|shard| Entry { shard, inbox: RefCell::default() }).collect()))
    }

    pub fn indexes(&self) -> impl Iterator<Item = ShardIndex> + use<> {
        (0..self.0.len() as u8).map(ShardIndex)
    }

    pub fn all(&self) -> impl Iterator<Item = &Shard> {
        self.0.iter().map(|entry| &entry.shard)
    }

    pub fn awake(&self) -> impl Iterator<Item = &Shard> {
        self.0.iter().filter(|entry| entry.inbox.borrow().is_none()).map(|entry| &entry.shard)
    }

    pub fn get(&self, index: ShardIndex) -> Option<&Shard> {
        self.0.get(usize::from(index.0)).map(|entry| &entry.shard)
    }

    pub fn settle(&self) {
        self.awake().for_each(Shard::settle);
    }

    pub fn holds_lease(&self) -> bool {
        self.all().any(Shard::holds_lease)
    }

    /// The oldest map by which a shard serves; without a lease, the oldest of all.
    pub fn map(&self) -> Option<Arc<ClusterMap>> {
        self.all().min_by_key(|shard| (!shard.holds_lease(), shard.map().map(|map| map.version)))?.map()
    }

    pub fn replica_status(&self, pg: PgId, disk: DiskId) -> Option<Status> {
        self.all().find_map(|shard| shard.replica_status(pg, disk))
    }

    pub fn look_at_store<T>(&self, disk: DiskId, look: impl FnOnce(&Store<SimDisk>) -> T) -> Option<T> {
        self.all().find(|shard| shard.look_at_store(disk, |_| ()).is_some())?.look_at_store(disk, look)
    }
}

/// As [`turn_at`], for one shard. Nothing happens when the process has no such shard.
pub fn shard_at(
    world: &mut World,
    id: NodeId,
    life: u64,
    index: ShardIndex,
    act: impl FnOnce(&mut World, &Shard) + 'static,
) {
    turn_at(world, id, life, move |world, shards| shards.give(world, index, Box::new(act)));
}

/// The same for every shard.
pub fn each_shard_at(world: &mut World, id: NodeId, life: u64, act: impl Fn(&mut World, &Shard) + Clone + 'static) {
    turn_at(world, id, life, move |world, shards| {
        shards.indexes().for_each(|index| shards.give(world, index, Box::new(act.clone())))
    });
}

impl Shards {
    fn give(&self, world: &mut World, index: ShardIndex, act: Act) {
        let Some(entry) = self.0.get(usize::from(index.0)) else { return };
        if let Some(inbox) = &mut *entry.inbox.borrow_mut() {
            return inbox.push_back(act);
        }
        act(world, &entry.shard);
    }
}

/// Sometimes one shard stands still just when a map arrives, as its thread does in a slow system call.
pub fn pause_one_by_chance(world: &mut World, id: NodeId, life: u64) {
    let Some(shards) = world.cluster.process(id).map(|process| process.turn.clone()) else { return };
    if shards.0.len() == 1 || world.mix.alone || world.now() >= world.mix.faulty_ns || !world.random.chance(10) {
        return;
    }
    let index = world.random.below(shards.0.len() as u64) as usize;
    if shards.0[index].inbox.borrow().is_some() {
        return;
    }
    shards.0[index].inbox.replace(Some(VecDeque::new()));
    world.report.count("shards paused");
    world.report.say(|| format!("shard {index} of node {id} is paused"));
    world.oracles.progress.record_disturbance(world.now());
    let pause = world.between(MS, 900 * MS);
    world.after(pause, "shard wakes", move |world| {
        turn_at(world, id, life, move |world, shards| {
            world.oracles.progress.record_disturbance(world.now());
            let entry = &shards.0[index];
            entry.inbox.take().into_iter().flatten().for_each(|act| act(world, &entry.shard));
        });
    });
}
