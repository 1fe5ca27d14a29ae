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
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::oneshot;
use weft_proto::admin::{WorkPace, WorkProgress};
use weft_proto::data::{DataReply, DataRequest, TidyRequest, TruncateRequest};
use weft_types::limits::{MAX_RECLAIM_FAN_OUT, RECLAIM_TIMEOUT};
use weft_types::map::pg_of_chunk;
use weft_types::{ChunkId, ChunkIndex, DataError, MapVersion, ObjectId, PgId, Reach, TidyWay, Tidying, VolumeId};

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

type Done = oneshot::Sender<Result<(), String>>;

/// Their number is bounded by the leader, which asks for `MAX_RECLAIMS_RUNNING` at a time.
#[derive(Default)]
pub(crate) struct Reclaims {
    asked: Vec<(Reclaim, Done)>,
    running: Rc<Cell<usize>>,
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

    fn state(&self, _: &Rooms<'_, N::Host>) -> (String, Option<WorkProgress>) {
        let objects = self.running.get();
        let state = if objects == 0 {
            "idle".to_owned()
        } else {
            format!("objects being deleted, truncated, pruned or folded: {objects}")
        };
        (state, None)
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
            let (node, running) = (node.clone(), Rc::clone(&self.running));
            rooms.machines.host.spawn(async move {
                let result = match reclaim.keep {
                    ReclaimTo::Shown(tidying) => tidy(&node, reclaim, tidying, &done).await,
                    ReclaimTo::Nothing | ReclaimTo::NothingOfSmall | ReclaimTo::Size { .. } => {
                        in_time(&node, in_all_groups(&node, reclaim)).await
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

/// A fold or lift needs some room. Where it fails the layer is pruned, which needs none and gives most of it back.
async fn tidy<N: Access>(node: &N, reclaim: Reclaim, tidying: Tidying, done: &Done) -> Result<(), String> {
    let result = step_by_step(node, reclaim, done).await;
    let reach = match tidying.way {
        TidyWay::Fold => Reach::All,
        TidyWay::Lift { reach_bytes, .. } => Reach::Bytes(reach_bytes),
        TidyWay::Prune(_) => return result,
    };
    if result.is_err() {
        let keep = ReclaimTo::Shown(Tidying { way: TidyWay::Prune(reach), ..tidying });
        step_by_step(node, Reclaim { keep, ..reclaim }, done).await?;
    }
    result
}

/// One group after the other. After each step it rests as long as the step took, so it gets slower where guests keep the disks busy.
async fn step_by_step<N: Access>(node: &N, reclaim: Reclaim, done: &Done) -> Result<(), String> {
    let map = node.act(|rooms| rooms.machines.map.map.clone()).ok_or_else(|| "no map yet".to_owned())?;
    let host = node.host();
    for pg in map.pgs.iter().map(|record| record.pg).filter(|pg| pg.volume == reclaim.volume) {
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
    let mut pause = PAUSE_MIN;
    loop {
        let Some((version, leader)) = route(&node, pg, reclaim.errand) else {
            // The group is gone with its volume, and the data with the group.
            return Ok(None);
        };
        if let Some(leader) = leader {
            match ask(&node, leader, reclaim.request(pg, version, from)).await {
                Some((Ok(DataReply::Tidied(next)), _)) => return Ok(next),
                Some((Ok(_), _)) => return Ok(None),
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
