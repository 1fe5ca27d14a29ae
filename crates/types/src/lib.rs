//! The vocabulary of Weft: identifiers, log positions, geometry, limits, checksums, error kinds, and the bounded decoder.
//!
//! Responsible for: the newtypes that every other crate speaks in, so that no bare integer crosses a module boundary.
//! Guarantees: plain data, total orderings where an order is meaningful, no I/O, no clock, no randomness.
//! Must not know: any message, file format or protocol rule.

pub mod access;
pub mod aligned;
pub mod arbitrary;
pub mod attributes;
pub mod block_state;
pub mod block_table;
pub mod checksum;
pub mod codec;
pub mod devices;
pub mod entry;
pub mod error;
pub mod events;
pub mod fair_queue;
pub mod features;
pub mod fullness;
pub mod fuzz;
pub mod geometry;
pub mod ids;
pub mod invariant;
pub mod io_limits;
pub mod io_route;
pub mod known;
pub mod layers;
pub mod limits;
pub mod lock;
pub mod map;
pub mod planted;
pub mod position;
pub mod quota;
pub mod random;
pub mod released;
pub mod session_kind;
pub mod shard;
pub mod test_notes;
pub mod time;
pub mod time_limits;

pub use attributes::{Attributes, FileKind, Timestamp};
pub use block_state::BlockState;
pub use checksum::{BlockHash, block_hash};
pub use entry::{Effect, Entry, EntryHeader, Origin, PresentBlocks};
pub use error::{DataError, ErrorKind};
pub use events::{EventKind, Severity};
pub use features::FeatureLevel;
pub use geometry::{BLOCK_SIZE, BlockIndex, BlockRange, ChunkIndex, ChunkSize};
pub use ids::{
    AuthorityId, ChunkId, ClusterId, DiskId, HoldId, Incarnation, InodeNumber, KeyId, NodeId, ObjectId, OperationId,
    PgId, RequestNumber, SessionId, SessionOwner, SnapshotId, StartId, VolumeId,
};
pub use known::{KnownAfter, KnownContents, PastCuts};
pub use layers::{Below, LayerNumber, Lineage, Reach, RunKind, TidyWay, Tidying};
pub use lock::{LockKind, LockOwner, LockRange};
pub use map::{AckMode, Member, PgRecord};
pub use position::{Epoch, LogPosition, LossGeneration, MapVersion, Sequence, SetVersion, TruncateGeneration};
pub use session_kind::{SessionKind, SessionTiming};
pub use shard::ShardIndex;
pub use time::BootTime;

/// This file exists while the machine is being shut down.
pub const LEAVING_MARK: &str = "/run/weft/ha/leaving";
