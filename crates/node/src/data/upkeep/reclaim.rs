//! Clean-up on behalf of the metadata leader: an object, or its part past a size, goes from every placement group that
//! can hold it, wherever that is led.
//!
//! Guarantees: the answer is good only when every group's primary has said that it is done; groups that do not answer are
//! asked again until `RECLAIM_TIMEOUT`. Deleting and cutting are idempotent, so repeating does no harm. Must not know:
//! why something is removed.

use super::background_work::{BackgroundWork, Occasion};
use crate::bridge::ReclaimTo;
use crate::data::host::{Host, Together, within};
use crate::data::settings::NodeSettings;
use crate::data::tasks::{Access, Place, Rooms, ask};
use std::cell::Cell;
use std::rc::{Rc, Weak};
use std::time::Duration;
use tokio::sync::oneshot;
use weft_meta::leader::Reclaimed;
use weft_proto::admin::{WorkPace, WorkProgress};
use weft_proto::data::{DataReply, DataRequest, TidyRequest, TruncateRequest};
use weft_types::limits::{MAX_RECLAIM_FAN_OUT, RECLAIM_TIMEOUT};
use weft_types::map::pg_of_chunk;
use weft_types::{
    ChunkId, ChunkIndex, DataError, MapVersion, ObjectId, PgId, Reach, TidyWay, Tidying, TruncateGeneration, VolumeId,
};

const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Reclaim {
    pub(crate) volume: VolumeId,
    pub(crate) object: ObjectId,
    pub(crate) keep: ReclaimTo,
    pub(crate) errand: Errand,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Errand {
    /// Comes after whatever a forced replica missed: what was cut off before would come back (decision 0033).
    OfLeader,
    /// Tells a forced replica what it missed.
    Missed,
}

impl Reclaim {
    fn request(&self, pg: PgId, map_version: MapVersion, index: ChunkIndex) -> DataRequest {
        let (origin, object) = (None, self.object);
        match self.keep {
            ReclaimTo::Shown(tidying) => {
                DataRequest::Tidy(TidyRequest { pg, map_version, from: ChunkId { object, index }, tidying })
            }
            ReclaimTo::Nothing | ReclaimTo::NothingOfSmall => {
                DataRequest::DeleteObject { pg, map_version, origin, object }
            }
            ReclaimTo::Size { size_bytes, generation } => {
                DataRequest::Truncate(TruncateRequest { pg, map_version, origin, object, size_bytes, generation })
            }
        }
    }
}

type Done = oneshot::Sender<Result<Reclaimed, String>>;

/// Who waits for the end, and where the number of groups that are left is shown.
type Asker<'a> = (&'a Done, &'a Cell<usize>);

/// Their number is bounded by the leader, which asks for `MAX_RECLAIMS_RUNNING` at a time.
#[derive(Default)]
pub(crate) struct Reclaims {
    asked: Vec<(Reclaim, Done)>,
    running: Rc<Cell<usize>>,
    /// Of each running prune, fold or lift.
    groups_left: Vec<Weak<Cell<usize>>>,
}

impl Reclaims {
    /// It begins at the end of the turn.
    pub(crate) fn want(&mut self, volume: VolumeId, object: ObjectId, keep: ReclaimTo, done: Done) {
        self.asked.push((Reclaim { volume, object, keep, errand: Errand::OfLeader }, done));
    }
}

impl<N: Access> BackgroundWork<N> for Reclaims {
    fn name(&self) -> &'static str {
        "reclaim"
    }

    fn state(&self, rooms: &Rooms<'_, N::Host>) -> (String, Option<WorkProgress>) {
        let counts = [
            ("objects being deleted, truncated, pruned or folded", self.running.get() as u64),
            (
                "groups left to prune or fold",
                self.groups_left.iter().filter_map(Weak::upgrade).map(|left| left.get() as u64).sum(),
            ),
            (
                "deleted chunks left to free",
                rooms.machines.disks.healthy().map(|(_, disk)| disk.store.dead_chunks()).sum(),
            ),
        ];
        let parts: Vec<_> =
            counts.iter().filter(|(_, count)| *count > 0).map(|(what, count)| format!("{what}: {count}")).collect();
        (if parts.is_empty() { "idle".to_owned() } else { parts.join("; ") }, None)
    }

    fn pace(&self, _: &NodeSettings) -> WorkPace {
        WorkPace::AtATime(MAX_RECLAIM_FAN_OUT as u64)
    }

    fn step(&mut self, occasion: Occasion, rooms: &mut Rooms<'_, N::Host>, node: &N) {
        if occasion != Occasion::TurnEnded {
            return;
        }
        for (reclaim, done) in self.asked.drain(..) {
            self.running.set(self.running.get() + 1);
            let (node, running, groups_left) = (node.clone(), Rc::clone(&self.running), Rc::<Cell<usize>>::default());
            self.groups_left.retain(|left| left.strong_count() > 0);
            self.groups_left.push(Rc::downgrade(&groups_left));
            rooms.machines.host.spawn(async move {
                let result = match reclaim.keep {
                    ReclaimTo::Shown(tidying) if tidying.way == TidyWay::FoldOrLift => {
                        weigh(&node, reclaim, tidying).await
                    }
                    ReclaimTo::Shown(tidying) => {
                        tidy(&node, reclaim, tidying, (&done, &groups_left)).await.map(|()| Reclaimed::Finished)
                    }
                    ReclaimTo::Nothing | ReclaimTo::NothingOfSmall | ReclaimTo::Size { .. } => {
                        in_time(&node, in_all_groups(&node, reclaim)).await.map(|()| Reclaimed::Finished)
                    }
                };
                running.set(running.get() - 1);
                // Whoever asked may have lost the lead meanwhile.
                let _ = done.send(result);
            });
        }
    }
}

async fn in_all_groups<N: Access>(node: &N, reclaim: Reclaim) -> Result<(), String> {
    let map = node.act(|rooms| rooms.machines.map.map.clone()).ok_or_else(|| "no map yet".to_owned())?;
    if let (ReclaimTo::NothingOfSmall, Some(volume)) =
        (reclaim.keep, map.volumes.iter().find(|volume| volume.id == reclaim.volume))
    {
        let first = ChunkId { object: reclaim.object, index: ChunkIndex(0) };
        return in_one_group(node.clone(), reclaim, pg_of_chunk(volume.id, volume.pg_count, first)).await;
    }
    let mut groups = map.pgs.iter().map(|record| record.pg).filter(|pg| pg.volume == reclaim.volume);
    let mut running = Together::default();
    loop {
        while running.len() < MAX_RECLAIM_FAN_OUT {
            let Some(pg) = groups.next() else { break };
            running.add(in_one_group(node.clone(), reclaim, pg));
        }
        match running.next().await {
            None => return Ok(()),
            Some(result) => result?,
        }
    }
}

async fn in_time<N: Access, T>(node: &N, work: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let late = || Err(format!("not every group answered within {} s", RECLAIM_TIMEOUT.as_secs()));
    within(&node.host(), RECLAIM_TIMEOUT, work).await.unwrap_or_else(late)
}

/// Finds which of two layers is cheaper to move.
async fn weigh<N: Access>(node: &N, reclaim: Reclaim, tidying: Tidying) -> Result<Reclaimed, String> {
    let map = node.act(|rooms| rooms.machines.map.map.clone()).ok_or_else(|| "no map yet".to_owned())?;
    let (mut lower_bytes, mut upper_bytes) = (0, 0);
    for pg in map.pgs.iter().map(|record| record.pg).filter(|pg| pg.volume == reclaim.volume) {
        for (object, sum) in
            [(reclaim.object, &mut lower_bytes), (reclaim.object.in_layer(tidying.upper), &mut upper_bytes)]
        {
            let request =
                |map_version| DataRequest::ObjectExtent { pg, map_version, object, generation: TruncateGeneration(0) };
            if let Some(DataReply::ObjectExtent { allocated_bytes, .. }) =
                in_time(node, ask_primary(node, pg, reclaim.errand, request)).await?
            {
                *sum += allocated_bytes;
            }
        }
    }
    // Each step of a lift waits for a sync, and a lifted first layer stays in the lineage. So a lift has to save a good deal.
    let chunk_bytes =
        map.volumes.iter().find(|volume| volume.id == reclaim.volume).map_or(0, |volume| volume.chunk_size.bytes());
    Ok(if upper_bytes > 2 * lower_bytes + u64::from(chunk_bytes / 4) {
        Reclaimed::LiftIsCheaper
    } else {
        Reclaimed::Finished
    })
}

/// A fold or lift needs some room. Where it fails the layer is pruned, which needs none and gives most of it back.
async fn tidy<N: Access>(node: &N, reclaim: Reclaim, tidying: Tidying, asker: Asker<'_>) -> Result<(), String> {
    let result = step_by_step(node, reclaim, asker).await;
    let reach = match tidying.way {
        TidyWay::Fold => Reach::All,
        TidyWay::Lift { reach_bytes, .. } => Reach::Bytes(reach_bytes),
        TidyWay::Prune(_) | TidyWay::FoldOrLift => return result,
    };
    if result.is_err() {
        let keep = ReclaimTo::Shown(Tidying { way: TidyWay::Prune(reach), ..tidying });
        step_by_step(node, Reclaim { keep, ..reclaim }, asker).await?;
    }
    result
}

/// One group after the other. After each step it rests as long as the step took, so it gets slower where guests keep the disks busy.
async fn step_by_step<N: Access>(node: &N, reclaim: Reclaim, (done, groups_left): Asker<'_>) -> Result<(), String> {
    let map = node.act(|rooms| rooms.machines.map.map.clone()).ok_or_else(|| "no map yet".to_owned())?;
    let host = node.host();
    let groups = map.pgs.iter().map(|record| record.pg).filter(|pg| pg.volume == reclaim.volume);
    for (left, pg) in (1..=groups.clone().count()).rev().zip(groups) {
        groups_left.set(left);
        let mut next = Some(ChunkIndex(0));
        while let Some(from) = next {
            if done.is_closed() {
                return Err("the request was abandoned".to_owned());
            }
            let began = host.now();
            next = in_time(node, one_step(node.clone(), reclaim, pg, from)).await?;
            host.sleep(host.now().since(began).min(PAUSE_MAX)).await;
        }
    }
    Ok(())
}

/// A deletion or a cut, which is one step.
pub(crate) async fn in_one_group<N: Access>(node: N, reclaim: Reclaim, pg: PgId) -> Result<(), String> {
    one_step(node, reclaim, pg, ChunkIndex(0)).await.map(drop)
}

/// Asks until the group's primary has done it. Returns where the next step begins, if there is one.
async fn one_step<N: Access>(
    node: N,
    reclaim: Reclaim,
    pg: PgId,
    from: ChunkIndex,
) -> Result<Option<ChunkIndex>, String> {
    let reply = ask_primary(&node, pg, reclaim.errand, |version| reclaim.request(pg, version, from)).await?;
    Ok(if let Some(DataReply::Tidied(next)) = reply { next } else { None })
}

async fn ask_primary<N: Access>(
    node: &N,
    pg: PgId,
    errand: Errand,
    request: impl Fn(MapVersion) -> DataRequest,
) -> Result<Option<DataReply>, String> {
    let mut pause = PAUSE_MIN;
    loop {
        let Some((version, leader)) = route(node, pg, errand) else {
            // The group is gone with its volume, and the data with the group.
            return Ok(None);
        };
        if let Some(leader) = leader {
            match ask(node, leader, request(version)).await {
                Some((Ok(reply), _)) => return Ok(Some(reply)),
                Some((Err(DataError::NoSpace), _)) => return Err(format!("group {pg} has no free space")),
                Some((Err(DataError::Malformed), _)) => {
                    return Err(format!("group {pg} rejected the request as malformed"));
                }
                Some((Err(error), _)) => tracing::debug!(%pg, %error, "a clean-up is tried again"),
                None => {}
            }
        }
        node.host().sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// Map version, and the member that leads the group if it may be asked now; `None` when the map does not know the group.
fn route<N: Access>(node: &N, pg: PgId, errand: Errand) -> Option<(MapVersion, Option<Place>)> {
    node.act(|rooms| {
        let map = rooms.machines.map;
        let record = map.record(pg)?;
        let waits = errand == Errand::OfLeader && map.facts.forced.contains(&pg);
        let leader = record.primary_member().filter(|_| !waits).map(|member| (member.disk, member.node));
        Some((map.version(), leader))
    })
}
