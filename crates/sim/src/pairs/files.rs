//! Observes the work that clients ask for on whole files. It concerns the chunks of all layers that the file had at its beginning.
//!
//! Guarantees: its meetings count only when the work has succeeded, or has failed for lack of space.

use super::{Activity, chunks_of, holds_any, lasting_faults};
use crate::cluster::Cluster;
use crate::faults::beside_work;
use crate::oracles::ledger::Ledger;
use crate::world::World;
use std::cell::{OnceCell, RefCell};
use std::collections::BTreeSet;
use std::rc::{Rc, Weak};
use weft_history::pairs::{Fault, Pair, Work};
use weft_meta::namespace;
use weft_proto::namespace::{NamespaceReply, Query};
use weft_types::{ChunkId, ErrorKind, InodeNumber, NodeId};

#[derive(Default)]
pub struct FileWorks {
    /// Each lives as long as its client waits for it.
    open: Vec<Weak<FileWork>>,
    met: Vec<Pair>,
}

struct FileWork {
    work: Work,
    inode: InodeNumber,
    chunks: OnceCell<Vec<ChunkId>>,
    faults: RefCell<BTreeSet<Fault>>,
}

impl FileWork {
    fn chunks(&self, cluster: &Cluster) -> &[ChunkId] {
        self.chunks.get_or_init(|| {
            let ask = |volume| namespace::query(cluster.view(), volume, &Query::Lineage { inode: self.inode });
            let Some(Ok(Ok(NamespaceReply::Layered { record, lineage }))) =
                cluster.map().volumes.first().map(|volume| ask(volume.id))
            else {
                return Vec::new();
            };
            let layers = lineage.with_top(record.object).0.into_iter();
            layers.flat_map(|below| chunks_of(record.object.in_layer(below.layer))).collect()
        })
    }
}

/// Awaits a client's work on a file.
pub async fn observe<T>(
    ledger: &Ledger,
    work: Work,
    inode: InodeNumber,
    running: impl Future<Output = Result<T, ErrorKind>>,
) -> Result<T, ErrorKind> {
    let open = Rc::new(FileWork { work, inode, chunks: OnceCell::new(), faults: RefCell::default() });
    ledger.open().file_works.open.push(Rc::downgrade(&open));
    let done = running.await;
    if matches!(done, Ok(_) | Err(ErrorKind::NoSpace)) {
        ledger.open().file_works.met.extend(open.faults.take().into_iter().map(|fault| Pair(fault, work)));
    }
    done
}

fn open_works(world: &World) -> Vec<Rc<FileWork>> {
    let open = &mut world.oracles.ledger.open().file_works.open;
    open.retain(|work| work.strong_count() > 0);
    open.iter().filter_map(Weak::upgrade).collect()
}

/// The metadata group is about to apply a command. Each of these works has at least one, so none goes unobserved.
pub fn command_arrives(world: &mut World) {
    for open in open_works(world) {
        let chunks = open.chunks(&world.cluster);
        let nodes: Vec<NodeId> = world.cluster.node_ids().filter(|id| holds_any(&world.cluster, *id, chunks)).collect();
        open.faults.borrow_mut().extend(lasting_faults(&world.cluster, &nodes, chunks));
        beside_work::work_seen(world, open.work, &nodes);
    }
    let met = std::mem::take(&mut world.oracles.ledger.open().file_works.met);
    met.into_iter().for_each(|pair| world.report.count_meeting(pair));
}

pub(super) fn under_way(world: &World, id: NodeId) -> impl Iterator<Item = Activity> {
    let all = open_works(world).into_iter();
    all.map(|open| Activity { work: open.work, chunks: open.chunks(&world.cluster).to_vec() })
        .filter(move |activity| holds_any(&world.cluster, id, &activity.chunks))
}

pub(super) fn chunks_hit(world: &World, id: NodeId, fault: Fault, is_hit: impl Fn(&ChunkId) -> bool) {
    for open in open_works(world) {
        let hit: Vec<ChunkId> = open.chunks(&world.cluster).iter().copied().filter(&is_hit).collect();
        if holds_any(&world.cluster, id, &hit) {
            open.faults.borrow_mut().insert(fault);
        }
    }
}
