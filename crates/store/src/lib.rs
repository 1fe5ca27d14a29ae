//! One disk of a node: journal, chunks, recovery, checkpoint, verification.
//!
//! Responsible for: every byte under a disk's directory (`docs/internals/ON-DISK.md`), crash consistency, block verification.
//! Guarantees: what a finished sync covered survives power loss; what was cut stays cut; a block that does not verify
//! is never returned as good. Must not know: epochs' meaning, peers, network, async runtimes, clocks.
//!
//! # Where things are
//! From the top down; a test keeps the modules free of import cycles.
//!
//! - `store` is what the owner calls. `presence`, `block_table` and `scrub` build on it.
//! - `checkpoint` and `read` are its jobs. `stored` finds a chunk, and `plan` sorts entries by chunk.
//! - `migrate` brings a disk of an earlier format to format 5, and reads those formats for `salvage` and `inspect`.
//! - `slots` stores chunks, and `replay` rebuilds the logs from the journal.
//! - `replicas`, `group`, `overlay`, `incoming`, `space`, `ballast` and `removals` own its memory.
//! - `journal`, `record`, `layout`, `chunk_entry`, `state`, `sealed` and `superblock` are formats.
//! - `raw_log` stands alone. `inspect` and `salvage` are for operators, and `fault` exists only in tests.
//!
//! # Driving it
//! One thread owns [`Store`] and calls it inline. Slow work is split in three: `begin_x` on the owner, `job.run()` on any thread, and
//! `finish_x(outcome)` on the owner. The simulator runs all three inline.
//!
//! | subject | start with |
//! |---|---|
//! | opening | [`Store::format`], [`Store::open`] |
//! | a replica's log | [`Store::create_pg`], [`Store::stage`], [`Store::set_committed`], [`Store::cut_tail`], [`Store::reset_log`] |
//! | writes on another thread | [`Store::defer_writes`], [`Store::written_mark`] |
//! | durability | [`Store::begin_sync`], [`Store::synced_mark`] |
//! | background jobs, one at a time | [`Store::begin_checkpoint`], [`Store::begin_trim`] |
//! | verified reads | [`Store::prepare_read`], [`Store::repair_block`] |
//! | resync | [`Store::chunks_changed_since`], [`Store::block_hashes`] |
//! | an owner that reads from no device | [`Store::has_hashes`], [`Store::begin_load`] |
//! | free space | [`Store::credits`], [`Store::journal_room_bytes`] |
//! | Raft's log | [`RawLog`] |

mod aio;
mod backlog;
mod ballast;
mod batch;
mod block_table;
mod checkpoint;
mod chunk_entry;
mod config;
mod cuts;
mod damage;
mod descriptor;
pub mod disk;
mod entry_ref;
mod error;
mod exhaustion;
mod extents;
#[cfg(any(test, feature = "simulated-disks"))]
pub mod fault;
mod format;
mod group;
mod incoming;
mod inodes;
pub mod inspect;
mod journal;
mod journal_home;
mod layer_maps;
mod layout;
mod migrate;
pub mod mutants;
mod overlay;
pub mod owner_thread;
mod page_cache;
mod plan;
mod planned_read;
mod pool;
mod pool_ballast;
mod preallocation;
mod presence;
pub mod raw_log;
mod read;
mod read_ring;
mod real_disk;
mod record;
mod region;
mod removal_archive;
mod removals;
mod repaired_blocks;
mod replay;
mod replicas;
pub mod salvage;
pub mod scrub;
mod sealed;
mod segment;
mod shared_syncs;
mod slots;
mod space;
mod state;
mod store;
mod stored;
mod superblock;
#[cfg(test)]
mod tests;
mod together;
mod totals;

pub use block_table::TableJob;
pub use checkpoint::{CheckpointJob, CheckpointOutcome};
pub use config::{DeviceSpeed, Geometry, StoreConfig};
pub use damage::UncopiedBlock;
pub use descriptor::close_deleted_files_elsewhere;
pub use disk::{Disk, DiskFile, WriteBack};
pub use error::{Result, StoreError, is_device_failure, is_no_space};
pub use exhaustion::end_when_out_of_descriptors;
pub use inodes::Inodes;
pub use journal::Tail;
pub use journal_home::{JournalFacts, journal_facts, move_journal};
pub use migrate::needs_migration;
pub use mutants::Mutant;
pub use planned_read::{BadBlock, PlannedRead, ReadOutcome};
pub use pool::{Pool, PoolDevice, PoolKind, PoolSpace, PoolUse};
pub use presence::{CountJob, PresenceJob};
pub use raw_log::RawLog;
pub use read::ReadJob;
pub use read_ring::ReadRing;
pub use real_disk::RealDisk;
pub use sealed::FORMAT_VERSION;
pub use space::Space;
pub use state::{
    Completeness, DedupeTable, JournalPosition, Lookup, MAX_REMOVED_PER_GROUP, RemovedChunks, ReplicaState,
    SessionRecord,
};
pub use store::{
    Changes, CheckpointsFree, ChunkHashes, ChunkInfo, Coverage, JournalMark, JournalPressure, KnownDamage, LoadJob,
    LoadOutcome, ObjectEnd, Readers, RecoveryReport, RepairSync, Repaired, ReserveJob, Store, Streams, SyncJob,
    SyncOutcome, TrimJob, TrimOutcome, TrimWork, WriteJob,
};
pub use stored::{ChunkLocation, FileRange};
pub use superblock::{Expected, Identity, check_disk, identity_of, read_from_device};
pub use together::together;

/// Longest entry: one write of the data wire with its header and one hash a block.
pub const MAX_ENTRY_BYTES: usize = weft_types::limits::MAX_IO_BYTES + (64 << 10);
