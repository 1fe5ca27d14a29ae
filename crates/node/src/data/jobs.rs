//! What helper threads hand back when a job is done, and for whom blocks are read.

use super::group_key::GroupKey;
use std::time::Instant;
use tokio::sync::mpsc;
use weft_replication::{Event, ReadTicket, RequestToken};
use weft_store::{LoadOutcome, ReadOutcome, StoreError};
use weft_types::io_route::IoRoute;
use weft_types::{BlockRange, BootTime, ChunkId, DiskId, Lineage};

/// The tick after which a read began.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct ReadAge(pub(crate) BootTime);

/// What comes back from the workers.
pub enum Completion {
    /// A sync of this disk has an outcome, which its room takes from its own queue.
    Sync(DiskId),
    /// The same of a checkpoint.
    Checkpoint(DiskId),
    /// The writer of this disk has done what it was given, or has met an error.
    Write(DiskId),
    Read(ReadDone),
    Found(Box<Found>),
    Loaded(DiskId, ReadAge, Box<LoadOutcome>),
    /// The sync of a repaired block has ended.
    RepairSynced(DiskId, std::io::Result<()>),
    /// A task has its result, and goes on by itself.
    ForTask,
}

/// The answer to a machine's question that needed hashes.
pub struct Found {
    pub(crate) key: GroupKey,
    pub(crate) answer: Result<Event, StoreError>,
}

/// A cold read is done.
pub struct ReadDone {
    pub(crate) read: BlockRead,
    pub(crate) attempt: u32,
    pub(crate) outcome: Result<ReadOutcome, StoreError>,
    pub(crate) began: Instant,
    pub(crate) age: ReadAge,
}

#[derive(Clone, Debug)]
pub(crate) struct BlockRead {
    pub(crate) key: GroupKey,
    pub(crate) reader: Reader,
    pub(crate) chunk: ChunkId,
    pub(crate) range: BlockRange,
    pub(crate) lineage: Lineage,
    pub(crate) route: IoRoute,
}

/// Who reads.
#[derive(Clone, Debug)]
pub(crate) enum Reader {
    Machine(ReadTicket),
    /// A task that waits for the outcome, which comes from the device.
    Verification(mpsc::Sender<weft_replication::ReadOutcome>),
    /// Another node that repairs a block of its own.
    Peer(RequestToken),
}
