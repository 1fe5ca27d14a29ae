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
//! - `checkpoint` and `read` are its jobs. `stored` finds a chunk in any format, and `plan` sorts entries by chunk.
//! - `slots` stores chunks in disk format 5, and `files` in the earlier ones. `slots` knows of those only through `unconverted`.
//! - `replicas`, `group`, `overlay`, `incoming`, `space`, `ballast` and `removals` own its memory.
//! - `journal`, `record`, `layout`, `chunk_entry`, `state`, `sealed` and `superblock` are formats.
//! - `raw_log` stands alone. `fault`, `inspect` and `salvage` are for tests and for operators.
//!
//! # Driving it
//! One thread owns [`Store`] and calls it inline. Appends reach the page cache at once, unless it defers them. Slow work is split in three:
//! `begin_x` on the owner, `job.run()` on any thread, `finish_x(outcome)` on the owner. The simulator runs the three
//! inline on [`fault::SimDisk`].
//!
//! ```text
//! Store::format(disk, Identity, &StoreConfig) -> Result<(), StoreError>
//! Store::open(disk, expected: Expected { cluster, disk, node }, StoreConfig) -> Result<(Store<D>, RecoveryReport), StoreError>
//! store.identity() -> &Identity                          store.failure() -> Option<&str>   (poisoned by a failed fsync)
//! store.register_volume(VolumeId, ChunkSize) -> Result<()>    (journalled; idempotent; a different size is refused)
//!
//! // Placement groups. create_pg is idempotent; everything else on an unknown group is StoreError::UnknownGroup.
//! store.create_pg(pg) / remove_pg(pg) -> Result<JournalMark>   store.pgs() -> impl Iterator<Item = PgId>
//! store.append(pg, &[Entry]) -> Result<JournalMark>      one write for the batch; all or nothing
//! store.stage(pg, &[Entry], Readers), store.write_staged()the same with one write for many batches; call the second before a read
//! store.allow_direct_writes() -> Result<()>              for good: large writes may go past the journal (`incoming`)
//! store.want_direct_writes() -> Result<()>               the same, left to the next sync
//! store.log_start(pg) / log_end(pg) / committed(pg) / applied(pg) / durable(pg) -> Result<LogPosition>   (entries after log_start are kept)
//! store.entries_after(pg, LogPosition, max_entries, max_bytes) -> Result<Vec<Entry>>  (blocking read; Err(Trimmed) when before log_start)
//! store.contains(pg, LogPosition) -> Result<bool>        position lies on this log (exact epoch and sequence; by history where trimmed)
//! store.cut_tail(pg, after: LogPosition) -> Result<JournalMark>     refused below `committed`
//! store.reset_log(pg, at: LogPosition, history: Vec<LogPosition>) -> Result<JournalMark>   log goes on at `at` (resync)
//! store.set_committed(pg, LogPosition) -> Result<()>     journalled with the next sync; only raises
//! store.history(pg) -> Result<&[LogPosition]>            kept by the store: last position of every epoch, oldest first, the last one is log_end
//! store.replica_state(pg) -> Option<&ReplicaState>       promised, complete_to, completeness, loss_generation; new groups have the default
//! store.save_replica_state(pg, &ReplicaState) -> Result<JournalMark>   durable once synced_mark() >= it
//! store.dedupe(pg) -> Result<&DedupeTable>;  .lookup(session, operation) -> Lookup::{New, Answered(LogPosition), BelowLowWater(OperationId)}
//! store.replace_dedupe_table(pg, DedupeTable) -> Result<JournalMark>     store.retain_sessions(|SessionId| bool)
//!
//! // Deferring. Reads, syncs and checkpoints see what is deferred. Tell nobody of an entry before written_mark() >= its staged_mark().
//! store.defer_writes(bool), store.stop_deferring() -> Result<()>       the second writes the backlog here
//! store.begin_write() -> Option<WriteJob<D>>;  WriteJob::run(self);  store.finish_write() -> Result<()>
//!
//! // Durability. At most one sync runs at a time: None = nothing to do or one is running (`sync_running()`).
//! store.begin_sync() -> Result<Option<SyncJob<D>>>;  SyncJob::run(self) -> SyncOutcome;  store.finish_sync(SyncOutcome) -> Result<()>
//! store.synced_mark() -> JournalMark                     everything appended up to this mark is durable
//! store.sync_now() -> Result<()>                         the three in one, for tools and tests
//!
//! // Checkpoint. Same shape. Some(..) whenever there is durable, committed, unapplied work (or segments to free).
//! store.begin_checkpoint() -> Result<Option<CheckpointJob<D>>>; CheckpointJob::run(self) -> CheckpointOutcome; store.finish_checkpoint(outcome) -> Result<()>
//! store.journal_pressure() -> JournalPressure { unapplied_bytes, used_bytes, total_bytes, entries, .. }.fraction()   checkpoint from 0.3
//! store.journal_room_bytes(), .journal_usable_bytes(), .journal_takes(&entries, CheckpointsFree)   room for entries, at once
//!
//! // Conversion to disk format 5, in steps that end like checkpoints.
//! store.conversion() -> Option<Conversion>;  store.begin_conversion(budget_bytes) -> Result<Option<CheckpointJob<D>>>
//!
//! // Trimming: frees what checkpoints left, between checkpoints.
//! store.begin_trim(TrimWork) -> Result<Option<TrimJob<D>>>; TrimJob::run(self, has_time) -> TrimOutcome; store.finish_trim(outcome) -> Result<()>
//!
//! // Reads. Zeros where absent. Every block verified.
//! store.prepare_read(pg, ChunkId, BlockRange) -> Result<ReadJob<D>>
//! ReadJob::try_now(&self) -> Option<Result<ReadOutcome, StoreError>>   None: would block, call run() elsewhere
//! ReadJob::plan(&self) -> Option<PlannedRead<D>>                       for a `ReadRing`; None as above
//! ReadJob::run(&self) -> Result<ReadOutcome, StoreError>
//! ReadOutcome::Done { bytes: Bytes, bad: Vec<BadBlock { block, expected: Option<BlockHash> }> } | ReadOutcome::Retry (prepare again)
//! store.read_now(pg, chunk, range) -> Result<(Bytes, Vec<BadBlock>)>    prepare, run, retry; for tools and tests
//! store.block_hashes(pg, chunk) -> Result<ChunkHashes { blocks: Vec<Option<BlockHash>>, end_bytes, generation, version, damaged: bool }>
//! store.repair_block(pg, chunk, BlockIndex, &[u8]) -> Result<Repaired>   checks the hash itself; Done | OtherContent | Unknown
//!
//! // Resync.
//! store.chunks_changed_since(pg, LogPosition) -> Result<Changes { chunks, removed: Vec<RemovedChunks>, coverage: Coverage }>
//!     Coverage::RemovalsForgotten: removals that long ago are forgotten; compare all chunks of both sides (`chunks(pg)`)
//! store.chunks(pg) -> Result<Vec<ChunkId>>        store.chunk_info(pg, chunk) -> Option<ChunkInfo { version, end_bytes, generation }>
//! store.object_end(pg, ObjectId) -> Option<ObjectEnd { chunk: ChunkIndex, end_bytes: u32, generation }>
//! store.prepare_count(pg, objects) -> Result<CountJob<D>>, store.prepare_presence(pg, chunk) -> Result<PresenceJob<D>>    run() elsewhere if may_wait()
//!
//! // For an owner that reads from no device (design 6.6). A refusal queues a load.
//! store.has_hashes(pg, &[chunk]) -> bool     store.entries_in_memory(..) -> Result<Option<Vec<Entry>>>
//! store.begin_load() -> Option<LoadJob<D>>   store.finish_load(job.run()) -> Result<PgId>   store.release_loaded()
//!
//! // Space (design 5.10): credits() is what may still be admitted; what was sequenced is never refused for space.
//! store.space() -> Space { total_bytes, free_bytes, reserved_bytes }     store.credits() -> u64     store.refresh_space() -> Result<()>
//!
//! // Raft's log.
//! RawLog::open(disk, dir: &str) -> Result<RawLog<D>, StoreError>          creates it when absent; blocking; Send
//! log.append(&[(u64, impl AsRef<[u8]>)]) -> Result<()>    indexes contiguous: first == last_index + 1 (any first when empty)
//! log.sync() -> Result<()>                                 fdatasync; a failure poisons the log for good
//! log.truncate_from(index) -> Result<()>                   drops index and all after it; durable with the next sync
//! log.purge_to(index) -> Result<()>                        drops all up to and including index; durable with the next sync
//! log.read(Range<u64>) -> Result<Vec<(u64, Vec<u8>)>>      what exists of the range
//! log.first_index() -> Option<u64>; log.last_index() -> Option<u64>; log.purged_to() -> Option<u64>
//! log.put_meta(key: &str, &[u8]) -> Result<()>;  log.meta(key) -> Option<&[u8]>   durable with the next sync
//! ```

mod backlog;
mod ballast;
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
pub mod fault;
mod files;
mod format;
mod group;
mod incoming;
mod inodes;
pub mod inspect;
mod journal;
mod journal_home;
mod layer_maps;
mod layout;
pub mod mutants;
mod overlay;
pub mod owner_thread;
mod page_cache;
mod plan;
mod planned_read;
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
mod unconverted;

pub use block_table::TableJob;
pub use checkpoint::{CheckpointJob, CheckpointOutcome};
pub use config::{DeviceSpeed, Geometry, NewFormat, StoreConfig};
pub use damage::UncopiedBlock;
pub use descriptor::close_deleted_files_elsewhere;
pub use disk::{Disk, DiskFile, WriteBack};
pub use error::{Result, StoreError, is_device_failure, is_no_space};
pub use exhaustion::end_when_out_of_descriptors;
pub use inodes::Inodes;
pub use journal::Tail;
pub use journal_home::{JournalFacts, journal_facts, move_journal};
pub use mutants::Mutant;
pub use planned_read::{BadBlock, PlannedRead, ReadOutcome};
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
    Changes, CheckpointsFree, ChunkHashes, ChunkInfo, Conversion, Coverage, JournalMark, JournalPressure, KnownDamage,
    LoadJob, LoadOutcome, ObjectEnd, Readers, RecoveryReport, RepairSync, Repaired, ReserveJob, Store, SyncJob,
    SyncOutcome, TrimJob, TrimOutcome, TrimWork, WriteJob,
};
pub use stored::{ChunkLocation, FileRange};
pub use superblock::{Expected, Identity, check_disk, identity_of, read_from_device};
pub use together::together;

/// Longest entry: one write of the data wire with its header and one hash a block.
pub const MAX_ENTRY_BYTES: usize = weft_types::limits::MAX_IO_BYTES + (64 << 10);
