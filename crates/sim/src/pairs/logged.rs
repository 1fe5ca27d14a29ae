//! Observes the work that goes through a group's log. It is under way on a replica from its entry until the checkpoint of that entry.

use super::{Activity, chunks_of, look, work_seen};
use crate::cluster::Cluster;
use crate::world::World;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use weft_history::pairs::{Fault, Pair, Work};
use weft_meta::{Command, read};
use weft_proto::data::{DataRequest, TidyRequest};
use weft_proto::replication::Append;
use weft_types::{BlockIndex, ChunkId, Effect, EntryHeader, LogPosition, NodeId, ObjectId, PgId, PgRecord, TidyWay};

/// Entries of one group that are remembered. A small journal holds about so many.
const REMEMBERED: usize = 256;

#[derive(Default)]
pub struct Logged {
    entries: BTreeMap<PgId, VecDeque<Seen>>,
    /// The objects of files that have left the trash.
    purged: BTreeSet<ObjectId>,
}

struct Seen {
    position: LogPosition,
    chunk: Option<ChunkId>,
    /// The first block that it discards.
    discards: Option<BlockIndex>,
    /// With the nodes that take part. `None` for the change of a client.
    work: Option<(Activity, Vec<NodeId>)>,
}

impl Logged {
    /// The entries behind the first position of the range, up to its last.
    fn between(&self, pg: PgId, positions: RangeInclusive<LogPosition>) -> impl Iterator<Item = &Seen> {
        let is_within = move |seen: &&Seen| seen.position > *positions.start() && seen.position <= *positions.end();
        self.entries.get(&pg).into_iter().flatten().filter(is_within)
    }

    pub(super) fn unapplied(&self, cluster: &Cluster, id: NodeId) -> Vec<Activity> {
        let journalled = |pg: PgId| look(cluster, id, |store| Some(store.applied(pg).ok()?..=store.log_end(pg).ok()?));
        let entries = self.entries.keys().filter_map(|pg| Some(self.between(*pg, journalled(*pg)?))).flatten();
        let works = entries.filter_map(|seen| seen.work.as_ref()).filter(|(_, nodes)| nodes.contains(&id));
        works.map(|(activity, _)| activity.clone()).collect()
    }

    /// The chunks that a checkpoint of this node would change now.
    pub(super) fn to_checkpoint(&self, cluster: &Cluster, id: NodeId) -> Vec<ChunkId> {
        let due = |pg: PgId| look(cluster, id, |store| Some(store.applied(pg).ok()?..=store.committed(pg).ok()?));
        let entries = self.entries.keys().filter_map(|pg| Some(self.between(*pg, due(*pg)?))).flatten();
        entries.filter_map(|seen| seen.chunk).collect::<BTreeSet<_>>().into_iter().collect()
    }

    pub(super) fn discards(&self) -> impl Iterator<Item = (PgId, ChunkId, BlockIndex)> {
        self.entries.iter().flat_map(|(pg, all)| all.iter().filter_map(|seen| Some((*pg, seen.chunk?, seen.discards?))))
    }
}

/// A primary sends entries to one of its secondaries.
pub fn entries_sent(world: &mut World, primary: NodeId, pg: PgId, append: &Append) {
    // The members that a copy is not for get an entry without effect in its place.
    for header in append.entries.iter().map(|entry| &entry.header).filter(|header| header.effect != Effect::Nothing) {
        let known = world.pairs.logged.entries.get(&pg);
        if known.is_some_and(|all| all.iter().rev().any(|seen| seen.position == header.position)) {
            continue;
        }
        let work = work_of(world, primary, pg, header);
        if let Some((activity, nodes)) = &work {
            work_seen(world, nodes, activity);
        }
        let discards = match header.effect {
            Effect::Discard { range, .. } | Effect::Cover { range, .. } => Some(range.first),
            _ => None,
        };
        let all = world.pairs.logged.entries.entry(pg).or_default();
        if all.len() == REMEMBERED {
            all.pop_front();
        }
        all.push_back(Seen { position: header.position, chunk: header.effect.chunk(), discards, work });
    }
}

fn work_of(world: &World, primary: NodeId, pg: PgId, header: &EntryHeader) -> Option<(Activity, Vec<NodeId>)> {
    let record = world.cluster.map().pgs.iter().find(|record| record.pg == pg)?;
    if let Some(target) = header.only_for {
        let activity = Activity { work: kind_of_copy(record), chunks: vec![header.effect.chunk()?] };
        return Some((activity, vec![primary, record.member(target)?.node]));
    }
    let activity = match header.effect {
        Effect::DeleteObject { object } if world.pairs.logged.purged.contains(&object) => {
            Activity { work: Work::Trash, chunks: chunks_of(object).collect() }
        }
        Effect::Discard { chunk, .. } | Effect::DeleteChunk { chunk } if header.origin.is_none() => {
            world.cluster.process(primary)?.open_requests().find_map(|request| match request {
                DataRequest::Tidy(request) if request.pg == pg => step_that_empties(request, chunk),
                _ => None,
            })?
        }
        _ => return None,
    };
    Some((activity, record.members.iter().filter(|member| member.is_in_sync()).map(|member| member.node).collect()))
}

fn kind_of_copy(record: &PgRecord) -> Work {
    let in_sync = record.members.iter().filter(|member| member.is_in_sync()).count();
    if in_sync >= usize::from(record.replicas) { Work::Move } else { Work::Resync }
}

const fn work_of_way(way: TidyWay) -> Option<Work> {
    match way {
        TidyWay::Prune(_) => Some(Work::Prune),
        TidyWay::Fold => Some(Work::Fold),
        TidyWay::Lift { .. } => Some(Work::Lift),
        TidyWay::FoldOrLift => None,
    }
}

/// Each step ends by dropping blocks: a fold those of the upper chunk, a prune or a lift those of the lower one.
fn step_that_empties(request: &TidyRequest, emptied: ChunkId) -> Option<Activity> {
    let (work, lower) = (work_of_way(request.tidying.way)?, request.from.object);
    let upper = lower.in_layer(request.tidying.upper);
    let chunks = [lower, upper].map(|object| ChunkId { object, ..emptied }).into();
    (emptied.object == if work == Work::Fold { upper } else { lower }).then_some(Activity { work, chunks })
}

/// The primary has read the blocks of a step, and a replica has no free space for them.
pub fn step_lacks_space(world: &mut World, id: NodeId, request: &TidyRequest) {
    if let Some(work) = work_of_way(request.tidying.way).and_then(|work| look(&world.cluster, id, |_| Some(work))) {
        world.report.count_meeting(Pair(Fault::FullDisk, work));
    }
}

/// The objects that await deletion, if this command may add those of the trash to them.
pub fn queued_around(cluster: &Cluster, command: &Command) -> BTreeSet<ObjectId> {
    if !matches!(command, Command::PurgeTrash { .. } | Command::PurgeForSpace { .. }) {
        return BTreeSet::new();
    }
    read::reclaims(cluster.view(), usize::MAX).into_iter().flatten().map(|item| item.object).collect()
}

/// `before` is what [`queued_around`] gave before the command was applied.
pub fn command_applied(world: &mut World, command: &Command, before: &BTreeSet<ObjectId>) {
    world.pairs.logged.purged.extend(queued_around(&world.cluster, command).difference(before));
}
