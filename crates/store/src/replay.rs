//! Replays the journal onto the replicas of the state file (design 6).
//!
//! Guarantees: no entry that a sync mark covers is dropped, and no truncated entry comes back. An entry that no mark covers counts only if its
//! blocks verify. It writes nothing. Must not know: stored chunks, and where incoming blocks lie.

use crate::disk::Disk;
use crate::entry_ref::EntryRef;
use crate::error::{Result, StoreError};
use crate::group::Group;
use crate::journal::{Found, Journal, Tail, Verdict};
use crate::mutants::{Mutant, planted};
use crate::record::Kind;
use crate::removals::PendingRemovals;
use crate::replicas::Replicas;
use crate::state::{DedupeTable, GroupSnapshot, JournalPosition, ReplicaState};
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use weft_types::{BLOCK_SIZE, ChunkSize, Effect, EntryHeader, LogPosition, PgId, VolumeId, block_hash};

/// Finds the blocks of the entries that bypassed the journal.
pub(crate) trait IncomingBlocks {
    type Place: Copy;

    fn place_in(record: &Found<'_>) -> Self::Place;

    /// The journal registers a volume that the state file lacks.
    fn add_volume(&mut self, _volume: VolumeId, _size: ChunkSize) -> Result<()> {
        Ok(())
    }

    /// Called for each such entry behind the state file. Returns the blocks that have to verify, or `None` if they are known to have been synced.
    fn unsynced_blocks(
        &mut self,
        replayed: &Replayed<Self::Place>,
        record: &Found<'_>,
        entry: &EntryRef,
    ) -> Result<Option<Vec<u8>>>;
}

pub(crate) struct Replayed<Place> {
    pub groups: Replicas,
    pub removals: PendingRemovals,
    /// The entries whose blocks bypassed the journal. Some may no longer be on their logs.
    pub incoming: BTreeMap<(PgId, LogPosition), Place>,
    pub records: u64,
    pub entries: u64,
    pub corrupt_blocks: u64,
    pub resumed_at: Option<JournalPosition>,
    pub tail: Tail,
}

/// Entries found in the journal, by position: the entry and its predecessor's position. Not by sequence number alone: a log
/// that was reset may go on at a smaller one, and what it held before is not applied yet.
type Seen = BTreeMap<LogPosition, (EntryRef, LogPosition)>;

/// `groups` are as the state file has them at `as_of`. Afterwards they have their entries but no overlays, and the journal stands at its end.
pub(crate) fn run<D: Disk, I: IncomingBlocks>(
    journal: &mut Journal<D>,
    (groups, as_of): (Replicas, JournalPosition),
    blocks: &mut I,
) -> Result<Replayed<I::Place>> {
    let so_far = Replayed {
        groups,
        removals: PendingRemovals::default(),
        incoming: BTreeMap::new(),
        records: 0,
        entries: 0,
        corrupt_blocks: 0,
        resumed_at: None,
        tail: Tail::Whole,
    };
    let mut replay = Replay { so_far, as_of, seen: BTreeMap::new(), blocks };
    let tail = journal.recover(as_of, &mut |found| replay.record(found))?;
    let Replay { so_far: mut replayed, seen, .. } = replay;
    if tail == Tail::Gap {
        replayed.tail = Tail::Gap;
    }
    settle(&mut replayed.groups, seen);
    if let Some(at) = replayed.resumed_at
        && replayed.groups.values().any(|group| group.start > group.applied)
        && !planted(Mutant::SkipUnapplied)
    {
        return Err(StoreError::JournalUnreadable { at: format!("a record before {at}") });
    }
    Ok(replayed)
}

/// Puts the entries that were found into the groups and finds where each log begins.
fn settle(groups: &mut Replicas, mut seen: BTreeMap<PgId, Seen>) {
    for group in groups.values_mut() {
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

struct Replay<'a, I: IncomingBlocks> {
    so_far: Replayed<I::Place>,
    /// The state file holds the effect of every record before this on everything but blocks.
    as_of: JournalPosition,
    seen: BTreeMap<PgId, Seen>,
    blocks: &'a mut I,
}

impl<I: IncomingBlocks> Replay<'_, I> {
    fn record(&mut self, found: &Found<'_>) -> Result<Verdict> {
        self.so_far.records += 1;
        if found.follows_gap {
            // A record in the gap may have cut any of the entries before it.
            self.seen.clear();
            self.so_far.incoming.clear();
            self.so_far.resumed_at = Some(found.at);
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
                    self.so_far.removals.replicas.extend(self.so_far.groups.remove(pg));
                }
            }
            Kind::CreateGroup if new && !self.so_far.groups.contains_key(&pg) => {
                let size = self.so_far.groups.chunk_size(pg.volume).map_err(|_| corrupt(found, "a group's volume"))?;
                self.so_far.groups.create(pg, size, GroupSnapshot::default());
            }
            Kind::RegisterVolume if new => {
                let (volume, size): (VolumeId, ChunkSize) = body(found)?;
                self.so_far.groups.register(volume, size);
                self.blocks.add_volume(volume, size)?;
            }
            Kind::ResetLog if new => {
                let (at, history): (LogPosition, Vec<LogPosition>) = body(found)?;
                self.group(pg, found)?.reset_log(at, history);
            }
            Kind::ReplicaState if new => {
                let state: ReplicaState = body(found)?;
                self.group(pg, found)?.take_state(state);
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
        let is_incoming = matches!(found.header.kind, Kind::DirectEntry | Kind::SlotEntry);
        let bad = if is_incoming {
            let blocks = if new { self.blocks.unsynced_blocks(&self.so_far, found, &entry)? } else { None };
            blocks.filter(|_| !planted(Mutant::TrustIncoming)).map_or(0, |blocks| self.bad_blocks(pg, &header, &blocks))
        } else {
            self.bad_blocks(pg, &header, found.data)
        };
        if bad > 0 && !found.synced {
            return Ok(self.end_at_bad_blocks(found.header.kind));
        }
        self.so_far.corrupt_blocks += bad;
        self.so_far.entries += 1;
        if is_incoming {
            self.so_far.incoming.insert((pg, header.position), I::place_in(found));
        } else {
            self.so_far.incoming.remove(&(pg, header.position));
        }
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
            self.so_far.tail = Tail::Gap;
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

    fn group(&mut self, pg: PgId, found: &Found<'_>) -> Result<&mut Group> {
        self.so_far.groups.get_mut(&pg).ok_or_else(|| corrupt(found, "a record of an unknown placement group"))
    }
}

fn body<T: DeserializeOwned>(found: &Found<'_>) -> Result<T> {
    weft_types::codec::decode(found.body).map_err(|error| corrupt(found, &error.to_string()))
}

fn corrupt(found: &Found<'_>, what: &str) -> StoreError {
    StoreError::Corrupt { file: "journal".to_owned(), what: format!("{what} at {}", found.at) }
}
