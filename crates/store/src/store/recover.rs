//! Opening a disk: state file, index and journal replay. Before disk format 5, `find_chunks` takes the place of the index.
//!
//! Responsible for: arriving at the memory the store had, up to what was durable and as much more as survived.
//! Guarantees: nothing is cut away that a sync mark covers; nothing that was cut comes back; everything recovered is
//! synced before the first answer. Must not know: replication's rules.

use super::direct_replay::DirectEntries;
use super::slot_replay::SlotEntries;
use crate::ballast::Ballast;
use crate::config::StoreConfig;
use crate::cuts::Cuts;
use crate::disk::Disk;
use crate::entry_ref::EntryRef;
use crate::error::{IoContext, Result, StoreError};
use crate::files::chunk_file::ChunkCache;
use crate::files::inventory::Inventory;
use crate::files::trim::Sweep;
use crate::incoming::{Incoming, slot_in};
use crate::journal::{Found, Journal, Tail, Verdict};
use crate::journal_home::JournalHome;
use crate::mutants::{Mutant, planted};
use crate::record::{Kind, le64};
use crate::removal_archive::RemovalArchive;
use crate::removals::PendingRemovals;
use crate::repaired_blocks::RepairedBlocks;
use crate::replicas::Replicas;
use crate::shared_syncs::SharedDisk;
use crate::slots::{Index, Slots};
use crate::space::SpaceLedger;
use crate::state::{DedupeTable, DiskState, GroupSnapshot, JournalPosition, ReplicaState, SlotState};
use crate::store::{CheckpointState, ChunkStorage, Layout, Store};
use crate::superblock::{self, Expected};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use weft_types::{BLOCK_SIZE, ChunkId, ChunkSize, Effect, EntryHeader, LogPosition, PgId, VolumeId, block_hash};

/// What opening a disk found.
#[derive(Clone, PartialEq, Eq, Serialize, Debug, Default)]
pub struct RecoveryReport {
    pub records: u64,
    pub entries: u64,
    /// Journalled blocks that were synced and no longer verify. Reads report them; repair fetches them.
    pub corrupt_blocks: u64,
    /// Replay went on behind an unreadable sector at this place, and dropped the entries before it. All of them were applied.
    pub resumed_at: Option<JournalPosition>,
    pub trailers_read: u64,
    /// Of these the inventory had a summary.
    pub trailers_spared: u64,
    /// Chunks whose hashes are lost, or their file: those blocks count as bad until they are rewritten.
    pub damaged_chunks: Vec<(PgId, ChunkId)>,
    /// Whether the journal is what a process left that died while its machine went on.
    pub tail: Tail,
    /// Files that are not ours; left alone.
    pub unknown_files: Vec<String>,
    /// Why the filesystem is a doubtful choice.
    pub warning: Option<String>,
}

/// Entries found in the journal, by position: the entry and its predecessor's position. Not by sequence number alone: a log
/// that was reset may go on at a smaller one, and what it held before is not applied yet.
type Seen = BTreeMap<LogPosition, (EntryRef, LogPosition)>;

impl<D: Disk> Store<D> {
    /// Opens a disk.
    ///
    /// # Errors
    /// When the disk is not the expected one, is in use, failed, or is corrupt where it was synced.
    pub fn open(disk: D, expected: Expected, mut config: StoreConfig) -> Result<(Self, RecoveryReport)> {
        let superblock = superblock::read_superblock(&disk)?;
        let lock = superblock::take_lock(&disk)?;
        superblock::check(&disk, &superblock, expected)?;
        config.segment_bytes = superblock.segment_bytes;
        config.segments = superblock.segments;
        config.retained_segments = config.retained_segments.min(superblock.segments / 2);
        // What is read below may be in the page cache only, left there by a process that died. Nothing may be built on
        // it, and no trailer slot be overwritten, before it is on the disk.
        disk.sync_all().during("syncing the disk before recovery")?;
        let home = JournalHome::find(&disk, superblock.identity.disk)?;
        let journal_lock = home.lock()?;
        home.sync_external()?;
        let state = superblock::read_state(&disk)?;
        let life = state.life + 1;
        let journal = Journal::open(&home, &superblock, life, state.first_live)?.in_pages_of(config.page_bytes);
        let cache = Arc::new(ChunkCache::new(disk.clone(), &config));
        let disk = SharedDisk::new(disk);
        let mut groups = Replicas::new(&state.volumes);
        for (pg, snapshot) in &state.groups {
            groups.create(*pg, groups.chunk_size(pg.volume)?, snapshot.clone());
        }
        if state.slots.is_some() {
            groups.add_archive(RemovalArchive::load(&disk, &state.groups));
        }
        let (layout, inventory) = match state.slots {
            Some(slot_state) => (Layout::Slots(open_slots(&disk, slot_state, &mut groups, &cache, &config)?), None),
            None => {
                let (inventory, noted) = Inventory::load(disk.clone(), superblock.salt(), &config);
                let inventory = Arc::new(inventory);
                (
                    Layout::Files { inventory: Arc::clone(&inventory), sweep: Sweep::NotBegun, can_convert: true },
                    Some((inventory, noted)),
                )
            }
        };
        if let Some(cuts) = &state.cuts {
            groups.allow_cuts(config.cuts_above_chunks);
            for group in groups.values_mut() {
                group.cuts =
                    Cuts::restored(cuts.get(&group.pg).cloned().unwrap_or_default(), group.applied, &group.chunks);
            }
        }
        let (ledger, ballast) = (SpaceLedger::new(&disk)?, Ballast::find(&disk, &config)?);
        let warning = disk.filesystem().during("asking for the filesystem")?.warning();
        let mut store = Self {
            disk,
            config,
            superblock,
            journal,
            home,
            incoming: Incoming::new(),
            chunks: ChunkStorage::new(layout, cache),
            checkpoints: CheckpointState::default(),
            groups,
            removals: PendingRemovals::default(),
            ledger,
            ballast,
            lacking: Arc::default(),
            repaired: RepairedBlocks::default(),
            failure: None,
            loads: RefCell::default(),
            scratch: Vec::new(),
            _locks: (lock, journal_lock),
        };
        let mut report = RecoveryReport { warning, ..RecoveryReport::default() };
        // From here on every record carries a life that no record of an earlier opening has.
        let begun = DiskState { life, ..state };
        // A full disk whose ballast a release before disk format 2 has used up opens only after space is freed.
        let begin = || superblock::write_state(&store.disk, &begun);
        store.ballast.lend_to(&store.disk, &store.config, begin)?;
        store.stamp_journal()?;
        store.home.remove_unused(store.disk.plain());
        store.restore_preallocation(begun.slots)?;
        if store.has_slots() {
            superblock::repair_copies(&store.disk, &store.superblock)?;
            store.begin_with_slots();
        }
        let as_of = begun.as_of;
        let (seen, direct, in_slots) = store.replay(as_of, &mut report)?;
        store.settle(seen);
        if let Some(at) = report.resumed_at
            && store.groups.values().any(|group| group.start > group.applied)
            && !planted(Mutant::SkipUnapplied)
        {
            return Err(StoreError::JournalUnreadable { at: format!("a record before {at}") });
        }
        store.find_incoming(&direct)?;
        store.find_incoming_slots(&in_slots)?;
        match inventory {
            Some((inventory, noted)) => {
                store.find_chunks(&inventory, noted, as_of, &mut report)?;
                report.damaged_chunks.iter().for_each(|(pg, chunk)| store.chunks.cache().damage.note_lost(*pg, *chunk));
            }
            None => report.damaged_chunks = store.chunks.cache().damage.all_lost(),
        }
        let pgs: Vec<PgId> = store.pgs().collect();
        for pg in pgs {
            store.rebuild_overlay(pg)?;
        }
        store.ledger.count_unapplied(&store.groups);
        if store.ballast.is_missing() && !planted(Mutant::ForgetBallast) {
            store.ballast.restore(&store.disk, &store.config);
        }
        store.refresh_space()?;
        Ok((store, report))
    }

    fn replay(
        &mut self,
        as_of: JournalPosition,
        report: &mut RecoveryReport,
    ) -> Result<(BTreeMap<PgId, Seen>, DirectEntries, SlotEntries)> {
        let mut replay = Replay {
            store: self,
            as_of,
            seen: BTreeMap::new(),
            direct: DirectEntries::new(),
            in_slots: SlotEntries::new(),
            report,
        };
        // The journal is walked while the groups change, so it is taken out of the store for the walk.
        let mut journal = std::mem::replace(
            &mut replay.store.journal,
            Journal::open(&replay.store.home, &replay.store.superblock, 0, 1)?,
        );
        let walked = journal.recover(as_of, &mut |found| replay.record(found));
        let found = (replay.seen, replay.direct, replay.in_slots);
        self.journal = journal;
        if walked? == Tail::Gap {
            report.tail = Tail::Gap;
        }
        Ok(found)
    }

    /// Puts the entries that were found into the groups and finds where each log begins.
    fn settle(&mut self, mut seen: BTreeMap<PgId, Seen>) {
        for group in self.groups.values_mut() {
            let found = seen.remove(&group.pg).unwrap_or_default();
            let mut start = group.end;
            for (entry, previous) in found.values().rev() {
                if entry.position.sequence != start.sequence || entry.position <= group.start {
                    break;
                }
                start = *previous;
            }
            group.start = start;
            let applied = group.applied;
            let kept = found.into_values().map(|(e, _)| e).filter(|e| e.position > start || e.position > applied);
            group.entries = kept.collect();
            group.has_relocated = true;
            group.note_order();
            group.durable = group.end;
            group.syncing = group.end;
            group.checkpointing = group.end;
            group.committed_journalled = group.committed;
        }
    }
}

/// Reads the index into `groups`, which are as the state file has them.
fn open_slots<D: Disk>(
    disk: &SharedDisk<D>,
    state: SlotState,
    groups: &mut Replicas,
    trailers: &Arc<ChunkCache<D>>,
    config: &StoreConfig,
) -> Result<Slots<D>> {
    let (index, mut chunks) = Index::load(disk, state)?;
    groups.values_mut().for_each(|group| group.set_chunks(chunks.remove(&group.pg).unwrap_or_default()));
    let catalog = groups.catalog();
    let slots = Slots::open(disk, (state, index), &catalog, trailers.clone(), config)?;
    slots.find_data_files(&groups.volumes().collect(), &catalog)?;
    Ok(slots)
}

struct Replay<'a, D: Disk> {
    store: &'a mut Store<D>,
    /// The state file holds the effect of every record before this on everything but blocks.
    as_of: JournalPosition,
    seen: BTreeMap<PgId, Seen>,
    direct: DirectEntries,
    in_slots: SlotEntries,
    report: &'a mut RecoveryReport,
}

impl<D: Disk> Replay<'_, D> {
    fn record(&mut self, found: &Found<'_>) -> Result<Verdict> {
        self.report.records += 1;
        if found.follows_gap {
            // A record in the gap may have cut any of the entries before it.
            self.seen.clear();
            self.direct.clear();
            self.in_slots.clear();
            self.report.resumed_at = Some(found.at);
        }
        let pg = found.pg();
        let new = found.at >= self.as_of;
        match found.header.kind {
            Kind::Entry | Kind::EntryAgain | Kind::DirectEntry | Kind::SlotEntry => return self.entry(pg, found, new),
            Kind::CutTail => {
                let after: LogPosition = body(found)?;
                self.seen.entry(pg).or_default().retain(|_, (entry, _)| entry.position <= after);
                if new {
                    let keep = planted(Mutant::KeepCutRecords);
                    let group = self.group(pg, found)?;
                    let records = keep.then(|| group.dedupe.clone());
                    group.cut_log(after);
                    if let Some(records) = records {
                        group.dedupe = records;
                    }
                }
            }
            Kind::RemoveGroup => {
                self.seen.remove(&pg);
                if new {
                    self.store.drop_group(pg);
                }
            }
            Kind::CreateGroup if new && !self.store.groups.contains_key(&pg) => {
                let size = self.store.groups.chunk_size(pg.volume).map_err(|_| corrupt(found, "a group's volume"))?;
                self.store.groups.create(pg, size, GroupSnapshot::default());
            }
            Kind::RegisterVolume if new => {
                let (volume, size): (VolumeId, ChunkSize) = body(found)?;
                self.store.groups.register(volume, size);
                if let Some(slots) = self.store.slots() {
                    slots.find_data_files(&[(volume, size)].into(), &BTreeMap::new())?;
                }
            }
            Kind::ResetLog if new => {
                let (at, history): (LogPosition, Vec<LogPosition>) = body(found)?;
                self.group(pg, found)?.reset_log(at, history);
            }
            Kind::ReplicaState if new => {
                let state: ReplicaState = body(found)?;
                self.group(pg, found)?;
                self.store.take_state(pg, state)?;
            }
            Kind::Committed if new => {
                let committed: LogPosition = body(found)?;
                let group = self.group(pg, found)?;
                group.committed = group.committed.max(committed);
            }
            Kind::Dedupe if new => {
                let table: DedupeTable = body(found)?;
                self.group(pg, found)?.dedupe = table;
            }
            _ => {}
        }
        Ok(Verdict::Good)
    }

    fn entry(&mut self, pg: PgId, found: &Found<'_>, new: bool) -> Result<Verdict> {
        let header: EntryHeader = body(found)?;
        let entry = EntryRef::new(&header, found.at, found.header.data_offset());
        // No checksum covers the number. One that was torn names no file, or one with other blocks.
        let number = (found.header.kind == Kind::DirectEntry).then(|| le64(found.data, 0));
        let slot = (found.header.kind == Kind::SlotEntry).then(|| slot_in(found.body, found.data));
        let place = slot.filter(|_| new).and_then(|slot| self.store.reserve_slot(pg, slot));
        let bad = match number {
            None if slot.is_none() => self.bad_blocks(pg, &header, found.data),
            _ if found.synced || planted(Mutant::TrustIncoming) => 0,
            None => {
                let blocks = place.map(|place| self.store.blocks_in_slot(&entry, place)).transpose()?;
                self.bad_blocks(pg, &header, &blocks.unwrap_or_default())
            }
            Some(number) => {
                let blocks = self.store.unsynced_blocks(pg, &entry, number)?;
                blocks.map_or(0, |blocks| self.bad_blocks(pg, &header, &blocks))
            }
        };
        if bad > 0 && !found.synced {
            return Ok(self.end_at_bad_blocks(found.header.kind));
        }
        self.report.corrupt_blocks += bad;
        self.report.entries += 1;
        match number {
            Some(number) => self.direct.insert((pg, header.position), number),
            None => self.direct.remove(&(pg, header.position)),
        };
        match slot {
            Some(slot) => self.in_slots.insert((pg, header.position), slot),
            None => self.in_slots.remove(&(pg, header.position)),
        };
        if new {
            let group = self.group(pg, found)?;
            if found.header.kind == Kind::EntryAgain {
                if !group.contains(header.position) || header.position > group.end {
                    return Err(corrupt(found, "an entry copied forward is not on the log"));
                }
            } else {
                if header.previous != group.end {
                    return Err(corrupt(found, "an entry does not follow the log's end"));
                }
                group.append_log(&header);
            }
        }
        let mut key = header.position;
        if planted(Mutant::SequenceAlone) {
            key.epoch = weft_types::Epoch(0);
        }
        self.seen.entry(pg).or_default().insert(key, (entry, header.previous));
        Ok(Verdict::Good)
    }

    /// Design 6: a bad record after the last sync mark ends the log. A killed process may tear the blocks within a record. Blocks
    /// that bypass the journal are written before their record, so only a power loss or the disk can have lost those.
    fn end_at_bad_blocks(&mut self, kind: Kind) -> Verdict {
        if matches!(kind, Kind::DirectEntry | Kind::SlotEntry) && !planted(Mutant::LostBlocksAreTorn) {
            self.report.tail = Tail::Gap;
        }
        Verdict::End
    }

    fn bad_blocks(&self, pg: PgId, header: &EntryHeader, data: &[u8]) -> u64 {
        if planted(Mutant::TrustData) {
            return 0;
        }
        let Effect::Write { chunk, range, hashes, .. } = &header.effect else { return 0 };
        if data.len() != range.byte_len() {
            return u64::from(range.count);
        }
        let blocks = range.blocks().zip(hashes).zip(data.as_chunks::<BLOCK_SIZE>().0);
        blocks.filter(|((block, hash), bytes)| block_hash(pg.volume, *chunk, *block, *bytes) != **hash).count() as u64
    }

    fn group(&mut self, pg: PgId, found: &Found<'_>) -> Result<&mut crate::group::Group> {
        self.store.groups.get_mut(&pg).ok_or_else(|| corrupt(found, "a record of an unknown placement group"))
    }
}

fn body<T: DeserializeOwned>(found: &Found<'_>) -> Result<T> {
    weft_types::codec::decode(found.body).map_err(|error| corrupt(found, &error.to_string()))
}

fn corrupt(found: &Found<'_>, what: &str) -> StoreError {
    StoreError::Corrupt { file: "journal".to_owned(), what: format!("{what} at {}", found.at) }
}
