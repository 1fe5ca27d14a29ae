//! The space that the objects of a group take, for listings of many files.
//!
//! Guarantees: only a primary that has peered and holds its lease answers; a page is made from memory. Must not know: files.

use crate::data::groups::Machines;
use crate::data::host::Host;
use weft_proto::data::{AllocationPage, DataReply};
use weft_types::error::NotServing;
use weft_types::{BLOCK_SIZE, ChunkId, ChunkIndex, DataError, ObjectId, PgId};

/// A page ends with the object that has the last of these. Guests' requests wait while it is made.
const CHUNKS_PER_PAGE: usize = 1024;

pub(crate) fn page<H: Host>(machines: &Machines<'_, H>, pg: PgId, from: ObjectId) -> Result<DataReply, DataError> {
    let (Some(record), Some(disk)) = (machines.map.record(pg), machines.map.leading.get(&pg)) else {
        return Err(DataError::NotPrimary { known: machines.map.version() });
    };
    if record.levelled_epoch != record.epoch {
        return Err(DataError::NotServing { reason: NotServing::Peering(record.epoch) });
    }
    if !machines.run.lease.is_held(machines.host.now()) {
        return Err(DataError::NotServing { reason: NotServing::NoLease });
    }
    let store = &machines.disks.get(*disk).filter(|disk| disk.failure().is_none()).ok_or(DataError::DiskFailed)?.store;
    let first = ChunkId { object: from, index: ChunkIndex(0) };
    let chunks = store.chunks_from(pg, first, CHUNKS_PER_PAGE).map_err(|_| DataError::DiskFailed)?;
    let mut held: Vec<ObjectId> = chunks.iter().map(|(chunk, _)| chunk.object).collect();
    held.dedup();
    let next = held.last().filter(|_| chunks.len() == CHUNKS_PER_PAGE).and_then(|last| last.0.checked_add(1));
    let bytes_of = |object| {
        let job = store.prepare_count(pg, [object]).ok().filter(|job| !job.may_wait())?;
        Some(job.run().ok()? * BLOCK_SIZE as u64)
    };
    let objects = held.into_iter().map(|object| (object, bytes_of(object))).collect();
    Ok(DataReply::Allocation(AllocationPage { objects, next: next.map(ObjectId) }))
}
