//! The space that the objects of a group take, for listings of many files.
//!
//! Guarantees: only a primary that has peered and holds its lease answers; a page is made from memory. Must not know: files.

use crate::data::groups::Machines;
use crate::data::host::Host;
use weft_proto::data::{AllocationPage, DataReply};
use weft_types::error::NotServing;
use weft_types::{BLOCK_SIZE, ChunkId, ChunkIndex, DataError, ObjectId, PgId};

/// Guests' requests wait while a page is made.
const OBJECTS_PER_PAGE: usize = 1024;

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
    let first_from =
        |object| Some(store.chunks_from(pg, ChunkId { object, index: ChunkIndex(0) }, 1).ok()?.pop()?.0.object);
    let mut held = std::iter::successors(first_from(from), |last| first_from(ObjectId(last.0.checked_add(1)?)));
    store.log_end(pg).map_err(|_| DataError::DiskFailed)?;
    let bytes_of = |object| {
        let job = store.prepare_count(pg, [object]).ok().filter(|job| !job.may_wait())?;
        Some(job.run().ok()? * BLOCK_SIZE as u64)
    };
    let objects = held.by_ref().take(OBJECTS_PER_PAGE).map(|object| (object, bytes_of(object))).collect();
    Ok(DataReply::Allocation(AllocationPage { objects, next: held.next() }))
}
