//! What a replica does when the primary of its group compares: it sums chunks, and it accepts that it was outvoted.
//!
//! Guarantees: it answers only as an up-to-date member in the primary's epoch, and only from a log that reaches the named position; it
//! withdraws only after its differing chunks are saved. Must not know: what the other replicas say.

use super::state::Shared;
use super::votes::Trust;
use crate::bridge::ToControl;
use crate::data::group_key::GroupKey;
use crate::data::groups::Machines;
use crate::data::host::Host;
use crate::data::tasks::Access;
use crate::data::upkeep::aside::{self, NotSaved};
use crate::mutants::{Mutant, planted};
use weft_proto::data::DataReply;
use weft_proto::scrub::{ChunkSum, ChunkSums, ScrubRequest, ScrubStep, SummedContents};
use weft_replication::Event;
use weft_store::scrub::{ASIDE_DIR, AsideDir, ContentSum};
use weft_types::error::NotServing;
use weft_types::{BootTime, ChunkId, DataError, Epoch, EventKind, LogPosition, Member};

/// Their hashes are under 1 % of their data, and a hard disk reads them in a second.
pub(super) const CHUNKS_PER_PAGE: usize = 64;
const NOT_NOW: DataError = DataError::NotServing { reason: NotServing::Moving };

pub(super) fn is_up_to_date<H: Host>(machines: &Machines<'_, H>, key: GroupKey, epoch: Epoch) -> bool {
    let record = machines.map.record(key.pg).filter(|record| record.epoch == epoch && record.levelled_epoch == epoch);
    let is_this_run = |member: &Member| member.is_level() && member.incarnation == machines.run.incarnation;
    machines.run.is_running() && record.and_then(|record| record.member(key.disk)).is_some_and(is_this_run)
}

pub(super) async fn answer<N: Access>(node: &N, state: &Shared, request: ScrubRequest) -> Result<DataReply, DataError> {
    let key = GroupKey { pg: request.pg, disk: request.disk };
    if !node.act(|rooms| is_up_to_date(&rooms.machines, key, request.epoch)) {
        return Err(NOT_NOW);
    }
    match request.step {
        ScrubStep::Sums { from, until, at_least } => {
            sums(node, key, from, until, at_least).await.map(DataReply::ChunkSums).ok_or(NOT_NOW)
        }
        ScrubStep::Outvoted { .. } => Err(DataError::Malformed),
        ScrubStep::Save { chunk, chunks_left } => save(node, key, chunk, chunks_left).await.map(|()| DataReply::Done),
        ScrubStep::Withdraw { chunks } => withdraw(node, state, key, request.epoch, chunks).map(|()| DataReply::Done),
        ScrubStep::Compare { trust } => {
            compare_soon(state, key, trust.map(|disk| Trust { disk, against_majority: false }))
        }
        ScrubStep::CompareAgainstMajority { trust } => {
            compare_soon(state, key, Some(Trust { disk: trust, against_majority: true }))
        }
        ScrubStep::History => node
            .act(|rooms| rooms.machines.disks.store(key).ok()?.history(key.pg).ok().map(<[_]>::to_vec))
            .map(DataReply::History)
            .ok_or(NOT_NOW),
    }
}

fn compare_soon(state: &Shared, key: GroupKey, trust: Option<Trust>) -> Result<DataReply, DataError> {
    let mut state = state.borrow_mut();
    let replica = state.replica(key).ok_or(NOT_NOW)?;
    (replica.compare_now, replica.trust, replica.compare_after) = (true, trust, BootTime::ZERO);
    Ok(DataReply::Done)
}

/// `None` while the log does not reach `at_least`.
pub(super) async fn sums<N: Access>(
    node: &N,
    key: GroupKey,
    from: ChunkId,
    until: Option<ChunkId>,
    at_least: LogPosition,
) -> Option<ChunkSums> {
    let (summed, next) = node.act(|rooms| {
        let store = rooms.machines.disks.store(key).ok()?;
        store.contains(key.pg, at_least).ok().filter(|contains| *contains)?;
        let mut listed = store.chunks_from(key.pg, from, CHUNKS_PER_PAGE + 1).ok()?;
        listed.retain(|(chunk, _)| until.is_none_or(|until| *chunk < until));
        let next = listed.get(CHUNKS_PER_PAGE).map(|(chunk, _)| *chunk);
        let prepare = |(chunk, info): (ChunkId, weft_store::ChunkInfo)| {
            Some((chunk, info.version, store.prepare_sum(key.pg, chunk).ok()?))
        };
        let jobs: Vec<_> = listed.into_iter().take(CHUNKS_PER_PAGE).map(prepare).collect::<Option<_>>()?;
        let work = move || {
            jobs.iter()
                .map(|(chunk, version, job)| ChunkSum {
                    chunk: *chunk,
                    version: *version,
                    contents: on_the_wire(job.run()),
                })
                .collect()
        };
        Some((rooms.machines.disks.run_for_task(key.disk, work), next))
    })?;
    Some(ChunkSums { chunks: summed.await.ok()?, next })
}

const fn on_the_wire(sum: ContentSum) -> SummedContents {
    match sum {
        ContentSum::Empty => SummedContents::Empty,
        ContentSum::Of(sum) => SummedContents::Sum(sum),
        ContentSum::Unknown => SummedContents::Unknown,
    }
}

/// `NoSpace` stands for every failure that ends the repair.
async fn save<N: Access>(node: &N, key: GroupKey, chunk: ChunkId, chunks_left: u64) -> Result<(), DataError> {
    // The primary may compare again before a replica that withdrew has left the in-sync set. Its chunks are saved already.
    if !node.act(|rooms| rooms.machines.groups.groups.get(&key).is_some_and(|group| !group.replica.is_outvoted())) {
        return Err(NOT_NOW);
    }
    match aside::save(node, (key, chunk), AsideDir::Outvoted, chunks_left).await {
        Err(NotSaved::NotNow) => Err(NOT_NOW),
        Err(NotSaved::Failed(error)) if !planted(Mutant::RepairUnsaved) => {
            tracing::warn!(pg = %key.pg, disk = %key.disk, %error, "an outvoted chunk cannot be saved, so its replica is not repaired");
            Err(DataError::NoSpace)
        }
        _ => Ok(()),
    }
}

fn withdraw<N: Access>(node: &N, state: &Shared, key: GroupKey, epoch: Epoch, chunks: u64) -> Result<(), DataError> {
    node.act(|rooms| {
        let machines = &mut rooms.machines;
        let disk = machines.disks.get(key.disk).filter(|_| is_up_to_date(machines, key, epoch)).ok_or(NOT_NOW)?;
        let text = format!(
            "scrub: the replica of group {} on disk {} differs from the others in {chunks} chunks and is resynced; its copies of them are in {}",
            key.pg,
            key.disk,
            disk.path.join(ASIDE_DIR).display()
        );
        tracing::warn!("{text}");
        machines.tell_control(ToControl::Event(EventKind::ReplicaOutvoted, text));
        machines.counters.chunks_outvoted += chunks;
        machines.step(key, Event::Outvoted);
        Ok(())
    })?;
    state
        .borrow_mut()
        .replica(key)
        .into_iter()
        .for_each(|replica| replica.outvoted_chunks = replica.outvoted_chunks.max(chunks));
    node.settle();
    Ok(())
}
