//! The store of one disk: what its owner calls.
//!
//! Responsible for: putting journal, groups, slots and checkpoint together. Guarantees: memory changes only after
//! the journal has the record; after a failed sync nothing is accepted any more. Must not know: replication's rules.

mod bad_sectors;
mod checkpoint_extent;
mod checkpoint_state;
mod checkpoints;
mod chunk_storage;
mod deferring;
mod direct_writes;
mod durability;
mod failure;
mod invariants;
mod known_damage;
mod loads;
mod pool_pressure;
mod query;
mod recover;
mod repair;
mod reserves;
mod room;
mod slot_replay;
mod stream_ends;
mod trims;

pub use deferring::WriteJob;
pub use durability::{SyncJob, SyncOutcome};
pub use known_damage::KnownDamage;
pub use loads::{LoadJob, LoadOutcome};
pub use query::{Changes, ChunkHashes, ChunkInfo, Coverage, ObjectEnd};
pub use recover::RecoveryReport;
pub use repair::{RepairSync, Repaired};
pub use reserves::ReserveJob;
pub use room::CheckpointsFree;
pub use stream_ends::Streams;
pub use trims::{TrimJob, TrimOutcome, TrimWork};

use crate::ballast::Ballast;
use crate::config::StoreConfig;
use crate::damage::Damage;
use crate::disk::{Disk, Waiting};
use crate::entry_ref::{EffectKind, EntryRef};
use crate::error::{Result, StoreError};
use crate::group::Group;
use crate::incoming::Incoming;
use crate::inodes::Inodes;
use crate::journal::{Journal, NewRecord};
use crate::journal_home::JournalHome;
use crate::mutants::{Mutant, planted};
use crate::record::{HEADER_BYTES, Header, Kind, Place};
use crate::removals::PendingRemovals;
use crate::repaired_blocks::RepairedBlocks;
use crate::replicas::Replicas;
use crate::segment::{Segment, read_segment};
use crate::shared_syncs::SharedDisk;
use crate::slots::Slots;
use crate::space::{Space, SpaceLedger};
use crate::state::{DedupeTable, GroupSnapshot, JournalPosition, ReplicaState};
use crate::store::room::APPEND_LEAVES_SEGMENTS;
use crate::superblock::{Identity, Superblock};
use bytes::Bytes;
use checkpoint_state::CheckpointState;
use chunk_storage::ChunkStorage;
use failure::Failure;
use serde::Serialize;
use std::borrow::Borrow;
use std::cell::RefCell;
use std::sync::Arc;
use weft_types::{BLOCK_SIZE, ChunkSize, Effect, Entry, EntryHeader, LogPosition, PgId, SessionId, VolumeId};

/// One disk, owned by one thread. Each part owns its state, and the store orders their steps.
pub struct Store<D: Disk> {
    disk: SharedDisk<D>,
    config: StoreConfig,
    superblock: Superblock,
    home: JournalHome<D>,
    journal: Journal<D>,
    incoming: Incoming<D>,
    groups: Replicas,
    chunks: ChunkStorage<D>,
    checkpoints: CheckpointState,
    removals: PendingRemovals,
    repaired: RepairedBlocks,
    loads: RefCell<loads::Loads>,
    ledger: SpaceLedger,
    ballast: Ballast,
    lacking: reserves::Lacking<D>,
    failure: Option<Failure>,
    /// For the encoded headers of a batch.
    scratch: Vec<u8>,
    /// Of the disk and of an external journal.
    _locks: (D::Lock, Option<D::Lock>),
}

/// A point of the journal; compare with [`Store::synced_mark`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct JournalMark(pub(crate) JournalPosition);

/// Who may soon read what is appended to a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Readers {
    Clients,
    /// A member that is being copied to follows this log too. It may need entries after they are applied.
    ClientsAndLaggard,
}

/// How full the journal is.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Debug)]
pub struct JournalPressure {
    /// From the oldest entry that is not applied to the head, and what lies in incoming slots.
    pub unapplied_bytes: u64,
    /// From the oldest segment not yet free to the head.
    pub used_bytes: u64,
    pub total_bytes: u64,
    pub entries: u64,
    pub max_entries: u64,
}

impl JournalPressure {
    /// 0 is empty, 1 is full.
    #[must_use]
    pub fn fraction(&self) -> f64 {
        let bytes = self.unapplied_bytes as f64 / (self.total_bytes as f64).max(1.0);
        bytes.max(self.entries_fraction())
    }

    /// Of the entries that the index may hold.
    #[must_use]
    pub fn entries_fraction(&self) -> f64 {
        self.entries as f64 / (self.max_entries as f64).max(1.0)
    }
}

impl<D: Disk> Store<D> {
    /// Makes an empty directory a disk.
    ///
    /// # Errors
    /// When the directory is not empty, or on I/O errors.
    pub fn format(disk: &D, identity: Identity, config: &StoreConfig) -> Result<()> {
        crate::format::format(disk, identity, config, None)
    }

    /// Makes an empty directory a disk whose journal is on another device, below the directory `location`.
    ///
    /// # Errors
    /// As [`Store::format`], and when `location` cannot be written.
    pub fn format_with_journal(disk: &D, identity: Identity, config: &StoreConfig, location: &str) -> Result<()> {
        crate::format::format(disk, identity, config, Some(location))
    }

    pub const fn has_external_journal(&self) -> bool {
        self.home.is_external()
    }

    /// Makes every earlier copy of an external journal unusable. Blocks.
    ///
    /// # Errors
    /// When one of the two devices cannot be written.
    pub fn stamp_journal(&mut self) -> Result<()> {
        self.home.stamp(&self.disk, self.superblock.identity.disk, &mut self.ballast, &self.config)
    }

    pub(crate) const fn slots(&self) -> &Slots<D> {
        self.chunks.slots()
    }

    pub(crate) const fn disk(&self) -> &SharedDisk<D> {
        &self.disk
    }

    pub(crate) const fn config(&self) -> &StoreConfig {
        &self.config
    }

    pub(crate) fn damage(&self) -> &Damage {
        &self.slots().files.damage
    }

    #[cfg(test)]
    pub(crate) const fn groups(&self) -> &Replicas {
        &self.groups
    }

    #[cfg(test)]
    pub(crate) const fn incoming(&self) -> &Incoming<D> {
        &self.incoming
    }

    pub const fn identity(&self) -> &Identity {
        &self.superblock.identity
    }

    pub(crate) fn group(&self, pg: PgId) -> Result<&Group> {
        self.groups.get(&pg).ok_or(StoreError::UnknownGroup { pg })
    }

    pub(crate) fn group_mut(&mut self, pg: PgId) -> Result<&mut Group> {
        self.groups.get_mut(&pg).ok_or(StoreError::UnknownGroup { pg })
    }

    // ---- journalling ----

    /// Writes one record at once. A failed write poisons the store: what the file holds is then unknown.
    pub(crate) fn journal_record(&mut self, kind: Kind, pg: PgId, body: &[u8]) -> Result<JournalMark> {
        self.check()?;
        if !matches!(kind, Kind::Committed | Kind::SyncMark) {
            self.stop_deferring()?;
        }
        let put = self.journal.put(&NewRecord { kind, pg, body, data: &[] });
        self.written(put)
    }

    pub(crate) fn written(&mut self, put: Result<JournalPosition>) -> Result<JournalMark> {
        match put.and_then(|_| self.journal.flush()) {
            Ok(()) => {
                self.journal.note_written();
                Ok(JournalMark(self.journal.head()))
            }
            Err(full @ StoreError::JournalFull { .. }) => Err(full),
            Err(error) => Err(self.fail("", &error)),
        }
    }

    pub(crate) fn journal_value<T: Serialize>(&mut self, kind: Kind, pg: PgId, value: &T) -> Result<JournalMark> {
        let body = encode(value)?;
        self.journal_record(kind, pg, &body)
    }

    /// Declares a volume's chunk size. Idempotent.
    ///
    /// # Errors
    /// When it is known with another size.
    pub fn register_volume(&mut self, volume: VolumeId, size: ChunkSize) -> Result<()> {
        match self.groups.chunk_size(volume).ok() {
            Some(have) if have == size => return Ok(()),
            Some(have) => return Err(StoreError::ChunkSizeDiffers { volume, have, got: size }),
            None => {}
        }
        self.journal_value(Kind::RegisterVolume, PgId { volume, index: 0 }, &(volume, size))?;
        self.groups.register(volume, size);
        Ok(())
    }

    pub fn volumes(&self) -> impl Iterator<Item = (VolumeId, ChunkSize)> {
        self.groups.volumes()
    }

    /// Creates an empty replica. Idempotent.
    ///
    /// # Errors
    /// When the volume is not registered.
    pub fn create_pg(&mut self, pg: PgId) -> Result<JournalMark> {
        if self.groups.contains_key(&pg) {
            return Ok(JournalMark(self.journal.head()));
        }
        let size = self.groups.chunk_size(pg.volume)?;
        let mark = self.journal_record(Kind::CreateGroup, pg, &[])?;
        self.groups.create(pg, size, GroupSnapshot::default());
        self.slots().files.data.want_spares();
        Ok(mark)
    }

    /// Removes a replica with all its data. Its space returns after the next checkpoint.
    ///
    /// # Errors
    /// When there is no such replica.
    pub fn remove_pg(&mut self, pg: PgId) -> Result<JournalMark> {
        self.group(pg)?;
        let mark = self.journal_record(Kind::RemoveGroup, pg, &[])?;
        self.removals.replicas.extend(self.groups.remove(pg));
        self.damage().forget_group(pg);
        self.repaired.forget_group(pg);
        self.slots().files.bump_epoch();
        Ok(mark)
    }

    pub fn pgs(&self) -> impl Iterator<Item = PgId> {
        self.groups.keys().copied()
    }

    // ---- the log ----

    /// Appends entries: all of them or none. They are in the page cache when this returns, or in the backlog.
    ///
    /// # Errors
    /// When they do not follow the log's end, are malformed, or the journal is full; nothing has changed then.
    pub fn append<E: Borrow<Entry>>(&mut self, pg: PgId, entries: &[E]) -> Result<JournalMark> {
        self.stage(pg, entries, Readers::Clients)?;
        self.write_staged()?;
        Ok(JournalMark(self.journal.head()))
    }

    /// Brings what was staged into the page cache, or into the backlog while the store defers.
    ///
    /// # Errors
    /// When that fails, and ever after: nobody may be told that this disk has those entries.
    pub fn write_staged(&mut self) -> Result<()> {
        if !self.journal.has_staged() {
            return Ok(());
        }
        self.check()?;
        self.written(Ok(self.journal.head())).map(drop)
    }

    /// As [`Self::append`], but the entries may stay in memory until [`Self::write_staged`].
    ///
    /// # Errors
    /// As `append`.
    pub fn stage<E: Borrow<Entry>>(&mut self, pg: PgId, entries: &[E], readers: Readers) -> Result<()> {
        self.check()?;
        self.bound_backlog()?;
        let mut bodies = std::mem::take(&mut self.scratch);
        bodies.clear();
        let group = self.group(pg)?;
        let mut end = group.end;
        let mut sizes = Vec::with_capacity(entries.len());
        for entry in entries.iter().map(Borrow::borrow) {
            check_entry(group, entry, end)?;
            end = entry.header.position;
            let from = bodies.len();
            bodies = postcard::serialize_with_flavor(&entry.header, bodies).map_err(|_| StoreError::Malformed {
                pg,
                position: entry.header.position,
                what: "it cannot be encoded",
            })?;
            sizes.push(bodies.len() - from);
        }
        let records = entries.iter().map(Borrow::borrow).zip(&sizes);
        let bytes =
            |(entry, body): (&Entry, &usize)| crate::record::padded((HEADER_BYTES + body + entry.data.len()) as u64);
        let needed = records.clone().map(bytes).sum();
        if !self.journal.fits(records.map(bytes), APPEND_LEAVES_SEGMENTS) {
            self.scratch = bodies;
            return Err(StoreError::JournalFull { needed });
        }
        let result = self.append_encoded(pg, entries, &bodies, &sizes, readers);
        self.scratch = bodies;
        self.ledger.note_written(needed);
        result
    }

    fn append_encoded<E: Borrow<Entry>>(
        &mut self,
        pg: PgId,
        entries: &[E],
        bodies: &[u8],
        sizes: &[usize],
        readers: Readers,
    ) -> Result<()> {
        let mut rest = bodies;
        for (entry, size) in entries.iter().map(Borrow::borrow).zip(sizes) {
            let (body, after) = rest.split_at(*size);
            rest = after;
            let incoming = self.write_directly(pg, entry, readers);
            let direct = incoming.and_then(|tag| self.incoming.record_data(tag, body));
            let (kind, data) = direct.as_ref().map_or((Kind::Entry, &entry.data[..]), |slot| (Kind::SlotEntry, slot));
            let at = match self.journal.put(&NewRecord { kind, pg, body, data }) {
                Ok(at) => at,
                Err(error) => return Err(self.fail("journal append failed midway: ", &error)),
            };
            let data_at = (HEADER_BYTES + size) as u32;
            let group = self.group_mut(pg)?;
            group.append(&entry.header, EntryRef { incoming, ..EntryRef::new(&entry.header, at, data_at) });
            let newest = group.fills.back().filter(|(position, _)| *position == entry.header.position);
            let fill_bytes = newest.map_or(0, |(_, bytes)| *bytes);
            self.ledger.note_entry(at.lap, fill_bytes);
        }
        self.journal.note_staged();
        if self.journal.staged_bytes() > self.config.staged_bytes { self.write_staged() } else { Ok(()) }
    }

    pub fn log_start(&self, pg: PgId) -> Result<LogPosition> {
        Ok(self.group(pg)?.start)
    }

    pub fn log_end(&self, pg: PgId) -> Result<LogPosition> {
        Ok(self.group(pg)?.end)
    }

    pub fn committed(&self, pg: PgId) -> Result<LogPosition> {
        Ok(self.group(pg)?.committed)
    }

    /// Everything up to here is in the data files, synced.
    pub fn applied(&self, pg: PgId) -> Result<LogPosition> {
        Ok(self.group(pg)?.applied)
    }

    /// Everything up to here survives power loss.
    pub fn durable(&self, pg: PgId) -> Result<LogPosition> {
        Ok(self.group(pg)?.durable)
    }

    /// Last position of every epoch, oldest first.
    pub fn history(&self, pg: PgId) -> Result<&[LogPosition]> {
        Ok(&self.group(pg)?.history)
    }

    /// Whether a position lies on this log, trimmed or not.
    pub fn contains(&self, pg: PgId, position: LogPosition) -> Result<bool> {
        Ok(self.group(pg)?.contains(position))
    }

    /// Entries behind a position, oldest first. Reads the journal, usually from the page cache.
    ///
    /// # Errors
    /// [`StoreError::Trimmed`] when entries behind it are gone; corruption when one does not verify.
    pub fn entries_after(
        &self,
        pg: PgId,
        after: LogPosition,
        max_entries: usize,
        max_bytes: usize,
    ) -> Result<Vec<Entry>> {
        Ok(self.read_entries(pg, after, (max_entries, max_bytes), Waiting::Allowed)?.unwrap_or_default())
    }

    /// Those of [`Self::entries_after`] that need no read. `None`: a load of the first ones is queued.
    ///
    /// # Errors
    /// As there.
    pub fn entries_in_memory(
        &self,
        pg: PgId,
        after: LogPosition,
        max_entries: usize,
        max_bytes: usize,
    ) -> Result<Option<Vec<Entry>>> {
        self.read_entries(pg, after, (max_entries, max_bytes), self.owner_waiting())
    }

    fn read_entries(
        &self,
        pg: PgId,
        after: LogPosition,
        (max_entries, max_bytes): (usize, usize),
        waiting: Waiting,
    ) -> Result<Option<Vec<Entry>>> {
        let group = self.group(pg)?;
        if after < group.start {
            return Err(StoreError::Trimmed { pg, after, start: group.start });
        }
        let mut out = Vec::new();
        for entry in group.entries_within(group.first_after(after), max_entries, max_bytes) {
            let read = self.read_entry(entry, waiting);
            if entry.position > group.committed && read.as_ref().is_err_and(StoreError::is_device_failure) {
                self.journal.segment(entry.lap.into()).note_blocks_log();
            }
            match read? {
                Some(read) => out.push(read),
                None if out.is_empty() => {
                    self.want_entries(pg, entry.position, max_entries, max_bytes);
                    return Ok(None);
                }
                None => break,
            }
        }
        Ok(Some(out))
    }

    /// `None` only when waiting is refused.
    pub(crate) fn read_entry(&self, entry: &EntryRef, waiting: Waiting) -> Result<Option<Entry>> {
        let record = match self.journal.staged(entry.at(), entry.record_bytes()) {
            Some(staged) => Some(Bytes::copy_from_slice(staged)),
            None => self.bytes_at(entry.lap, entry.offset, entry.record_bytes(), waiting)?,
        };
        let Some(record) = record else { return Ok(None) };
        let header = self.decode(&record, entry)?;
        let data = match entry.incoming {
            Some(tag) => self.bytes_at(tag, entry.data_offset(), entry.range_bytes(), waiting)?,
            None => Some(record.slice(usize::from(entry.data_at)..)),
        };
        Ok(data.map(|data| Entry { header, data }))
    }

    fn bytes_at(&self, lap: u32, offset: u32, length: usize, waiting: Waiting) -> Result<Option<Bytes>> {
        match self.unwritten(lap, offset, length) {
            None if waiting == Waiting::Refused => self.bytes_in_memory((lap, offset, length)),
            None => read_segment(self.blocks_at(lap)?, offset, length).map(|bytes| Some(bytes.into())),
            bytes => Ok(bytes),
        }
    }

    /// What memory has of a record or a block: the backlog, or the good copy of an unreadable block. Otherwise its file has it.
    pub(crate) fn unwritten(&self, lap: u32, offset: u32, length: usize) -> Option<Bytes> {
        let may_wait = self.is_deferring() && !planted(Mutant::ReadPastBacklog);
        let waiting = may_wait.then(|| self.journal.backlog.find(lap, offset, length)).flatten();
        waiting.or_else(|| self.blocks_at(lap).ok()?.patch_at(offset).filter(|_| length == BLOCK_SIZE))
    }

    /// The segment of a lap, or the incoming slot of a tag.
    pub(crate) fn blocks_at(&self, lap: u32) -> Result<&Arc<Segment<D::File>>> {
        if !crate::segment::is_tag(lap) {
            return Ok(self.journal.segment(lap.into()));
        }
        let gone = || StoreError::Corrupt {
            file: "an incoming slot".to_owned(),
            what: "it was given up too early".to_owned(),
        };
        self.incoming.segment(lap).ok_or_else(gone)
    }

    fn decode(&self, record: &[u8], entry: &EntryRef) -> Result<EntryHeader> {
        decode_entry(record, self.journal.place(entry.at())).filter(|h| h.position == entry.position).ok_or_else(|| {
            StoreError::JournalCorrupt { at: entry.at().to_string(), synced_to: self.journal.synced().to_string() }
        })
    }

    /// Drops the log behind a position and everything that came from it. Durable with the next sync.
    ///
    /// # Errors
    /// When entries behind it are committed, or the position is not on the log.
    pub fn cut_tail(&mut self, pg: PgId, after: LogPosition) -> Result<JournalMark> {
        let group = self.group(pg)?;
        if after == group.end {
            return Ok(JournalMark(self.journal.head()));
        }
        if after < group.committed || after < group.applied {
            return Err(StoreError::CutBelowCommitted { pg, after, committed: group.committed });
        }
        if !group.contains(after) || after > group.end {
            return Err(StoreError::NotInLog { pg, position: after });
        }
        let mark = if planted(Mutant::ForgetCut) {
            JournalMark(self.journal.head())
        } else {
            self.journal_value(Kind::CutTail, pg, &after)?
        };
        let keep = planted(Mutant::KeepCutRecords);
        let group = self.group_mut(pg)?;
        let records = keep.then(|| group.dedupe.clone());
        group.cut_log(after);
        if let Some(records) = records {
            group.dedupe = records;
        }
        self.rebuild_overlay(pg)?;
        Ok(mark)
    }

    /// Builds a group's overlay anew from the entries that are not applied.
    pub(crate) fn rebuild_overlay(&mut self, pg: PgId) -> Result<()> {
        self.write_staged()?;
        let group = self.group(pg)?;
        let unapplied: Vec<_> = group.entries.range(group.first_after(group.applied)..).copied().collect();
        let long_effects = std::mem::take(&mut self.group_mut(pg)?.long_effects);
        self.group_mut(pg)?.clear_overlay();
        for entry in unapplied {
            if entry.kind == EffectKind::Nothing {
                continue;
            }
            // Only an opening lacks effects in memory.
            let effect = match entry.effect(long_effects.of(&entry).as_deref()) {
                Some(effect) => effect,
                None => {
                    let record =
                        read_segment(self.journal.segment(entry.lap.into()), entry.offset, entry.data_at.into())?;
                    self.decode(&record, &entry)?.effect
                }
            };
            self.group_mut(pg)?.overlay_entry(&effect, &entry);
        }
        Ok(())
    }

    /// Lets the log go on at another position (a resync brings what lies between). `history` is that of the source up
    /// to `at`. What the log holds now counts as committed; cut it first where it diverges.
    ///
    /// # Errors
    /// When `at` lies before the log's end.
    pub fn reset_log(&mut self, pg: PgId, at: LogPosition, history: Vec<LogPosition>) -> Result<JournalMark> {
        if at < self.group(pg)?.end {
            return Err(StoreError::NotInLog { pg, position: at });
        }
        let mark = self.journal_value(Kind::ResetLog, pg, &(at, &history))?;
        self.group_mut(pg)?.reset_log(at, history);
        Ok(mark)
    }

    /// Entries up to here may go to the data files, and can never be cut again. Only rises; journalled with the next sync.
    ///
    /// # Errors
    /// When the position lies behind the log's end.
    pub fn set_committed(&mut self, pg: PgId, position: LogPosition) -> Result<()> {
        let group = self.group_mut(pg)?;
        if position > group.end {
            return Err(StoreError::NotInLog { pg, position });
        }
        group.committed = group.committed.max(position);
        Ok(())
    }

    // ---- replica state ----

    pub fn replica_state(&self, pg: PgId) -> Option<&ReplicaState> {
        self.groups.get(&pg).map(|group| &group.state)
    }

    /// Durable once [`Store::synced_mark`] has reached the answer.
    ///
    /// # Errors
    /// When there is no such replica.
    pub fn save_replica_state(&mut self, pg: PgId, state: &ReplicaState) -> Result<JournalMark> {
        self.group(pg)?;
        let mark = self.journal_value(Kind::ReplicaState, pg, state)?;
        self.group_mut(pg)?.take_state(state.clone());
        Ok(mark)
    }

    pub fn dedupe(&self, pg: PgId) -> Result<&DedupeTable> {
        Ok(&self.group(pg)?.dedupe)
    }

    /// Replaces the whole table by a copy of the primary's (design 5.8).
    ///
    /// # Errors
    /// When there is no such replica, or the table is too long for a journal record.
    pub fn replace_dedupe_table(&mut self, pg: PgId, table: DedupeTable) -> Result<JournalMark> {
        self.group(pg)?;
        let mark = self.journal_value(Kind::Dedupe, pg, &table)?;
        self.group_mut(pg)?.dedupe = table;
        Ok(mark)
    }

    /// Forgets the operations of sessions that have ended. Reaches the disk with the next checkpoint; what a crash
    /// brings back is harmless and is forgotten again.
    pub fn retain_sessions(&mut self, mut keep: impl FnMut(SessionId) -> bool) {
        for group in self.groups.values_mut() {
            group.dedupe.sessions.retain(|session, _| keep(*session));
        }
    }

    // ---- pressure and space ----

    pub fn journal_pressure(&self) -> JournalPressure {
        JournalPressure {
            unapplied_bytes: self.bytes_from(self.groups.pinned_lap()) + self.incoming.bytes(),
            used_bytes: self.journal.bytes_since(self.journal.first_live()),
            total_bytes: self.journal.total_bytes(),
            entries: self.groups.values().map(|g| (g.entries.len() - g.first_after(g.applied)) as u64).sum(),
            max_entries: self.config.max_entries as u64,
        }
    }

    fn bytes_from(&self, pinned: Option<u64>) -> u64 {
        pinned.map_or(0, |lap| self.journal.bytes_since(lap.min(self.journal.head().lap)))
    }

    /// Measures the filesystem's free space again.
    ///
    /// # Errors
    /// When it cannot be asked.
    pub fn refresh_space(&mut self) -> Result<()> {
        self.ledger.measure(&self.disk, &self.groups)
    }

    pub fn space(&self) -> Space {
        self.ledger.space(self.config.reserve_bytes + self.unapplied_bytes(), self.usable_bytes())
    }

    /// What was written since the free space was last measured.
    pub(crate) fn unmeasured_bytes(&self) -> u64 {
        self.ledger.unmeasured_bytes()
    }

    /// For a job that writes a file beside the store's own.
    pub(crate) fn note_written(&mut self, bytes: u64) {
        self.ledger.note_written(bytes);
    }

    fn unapplied_bytes(&self) -> u64 {
        (self.bytes_from(self.ledger.pinned_lap()) + self.incoming.bytes()).saturating_sub(self.ledger.copied_bytes())
    }

    /// The inodes that data files may have. `None` when the file system sets no limit.
    pub fn inodes(&self) -> Option<Inodes> {
        self.ledger.inodes()
    }

    /// What data could take if nothing else lay on the disk: all but the journal, the ballast and what is kept free.
    pub fn usable_bytes(&self) -> u64 {
        let journal_bytes = if self.has_external_journal() { 0 } else { self.journal.total_bytes() };
        let never = journal_bytes + self.config.ballast_bytes + self.config.reserve_bytes;
        self.ledger.total_bytes().saturating_sub(never)
    }

    /// Bytes of entries that may be admitted now: what data files and journal are sure to take (design 5.10).
    pub fn credits(&self) -> u64 {
        if self.failure.is_some() {
            return 0;
        }
        let space = self.space();
        let on_disk = space.free_bytes.saturating_sub(space.reserved_bytes + self.ledger.unmeasured_bytes());
        // One segment is for control records, one for what is sequenced already and on its way here.
        let spare = 2 * u64::from(self.journal.segment_bytes());
        on_disk.min(self.journal.room().saturating_sub(spare))
    }
}

pub(crate) fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>> {
    postcard::to_vec(value)
        .map_err(|error| StoreError::Corrupt { file: "journal record".to_owned(), what: error.to_string() })
}

/// Decodes an entry's header from the front of its record.
fn decode_entry(bytes: &[u8], place: Place) -> Option<EntryHeader> {
    let header = Header::decode(bytes, place, false)?;
    let body = bytes.get(HEADER_BYTES..HEADER_BYTES + header.body_bytes as usize)?;
    if !header.body_verifies(body) {
        return None;
    }
    weft_types::codec::decode(body).ok()
}

fn check_entry(group: &Group, entry: &Entry, end: LogPosition) -> Result<()> {
    let header = &entry.header;
    let (pg, position) = (group.pg, header.position);
    let malformed = |what| Err(StoreError::Malformed { pg, position, what });
    if header.previous != end {
        return Err(StoreError::NotContiguous { pg, end, got: header.previous });
    }
    if position.sequence.0 != end.sequence.0 + 1 || position.epoch < end.epoch {
        return malformed("its position does not follow");
    }
    if entry.data.len() != header.effect.data_len() {
        return malformed("its data have another length than its effect says");
    }
    match &header.effect {
        Effect::Write { range, hashes, .. } if hashes.len() != usize::from(range.count) => {
            malformed("it has not one hash a block")
        }
        Effect::Write { range, end_bytes, .. }
            if range.is_empty()
                || range.end() > u32::from(group.chunk_size.blocks())
                || *end_bytes > group.chunk_size.bytes() =>
        {
            malformed("its range lies outside the chunk")
        }
        Effect::Discard { range, .. } | Effect::Cover { range, .. }
            if range.end() > u32::from(group.chunk_size.blocks()) =>
        {
            malformed("its range lies outside the chunk")
        }
        Effect::Fill { range, absent_blocks, .. }
            if range.is_empty()
                || range.end() > u32::from(group.chunk_size.blocks())
                || *absent_blocks > range.count =>
        {
            malformed("its range lies outside the chunk")
        }
        _ => Ok(()),
    }
}
