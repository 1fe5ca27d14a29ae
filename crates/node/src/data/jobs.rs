//! What helper threads hand back when a job is done, and for whom blocks are read.

use super::group_key::GroupKey;
use std::time::Instant;
use weft_replication::{ReadTicket, RequestToken};
use weft_store::{ReadOutcome, StoreError};
use weft_types::{BlockRange, ChunkId, DiskId, Lineage};

/// What comes back from the workers.
pub enum Completion {
    /// A sync of this disk has an outcome, which its room takes from its own queue.
    Sync(DiskId),
    /// The same of a checkpoint.
    Checkpoint(DiskId),
    Read(ReadDone),
}

/// A cold read is done.
pub struct ReadDone {
    pub(crate) read: BlockRead,
    pub(crate) attempt: u32,
    pub(crate) outcome: Result<ReadOutcome, StoreError>,
    pub(crate) began: Instant,
}

#[derive(Clone, Debug)]
pub(crate) struct BlockRead {
    pub(crate) key: GroupKey,
    pub(crate) reader: Reader,
    pub(crate) chunk: ChunkId,
    pub(crate) range: BlockRange,
    pub(crate) lineage: Lineage,
}

/// Who reads.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reader {
    Machine(ReadTicket),
    Scrub,
    /// Another node that repairs a block of its own.
    Peer(RequestToken),
}
