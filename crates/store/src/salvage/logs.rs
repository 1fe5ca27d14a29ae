//! Lays the entries that are left of a journal over the stored chunks, and finds out which replicas have lost any.
//!
//! Guarantees: a replica counts as whole only if its entries follow each other from what was applied to the end of its log.

use super::records::Record;
use super::stored::Stored;
use super::{Replica, SalvagedDisk, Standing};
use crate::chunk_entry::Slot;
use crate::cuts::Cuts;
use crate::disk::Disk;
use crate::entry_ref::EntryRef;
use crate::group::Group;
use crate::incoming::slot_in;
use crate::record::{Kind, le64};
use crate::removal_archive::RemovalArchive;
use crate::state::{DiskState, GroupSnapshot, JournalPosition, ReplicaState};
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use weft_types::{BlockRange, ChunkId, Effect, EntryHeader, LogPosition, PgId, codec};

/// Where the blocks of an entry lie.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Place {
    Journal {
        lap: u64,
    },
    /// The number that the record of an earlier disk format has.
    Unmigrated(u64),
    /// `None`: the record has lost the number.
    Slot(Option<Slot>),
}

#[derive(Default)]
struct Log {
    snapshot: GroupSnapshot,
    state: Option<ReplicaState>,
    /// The state file has the replica, so its log is known to go on from what was applied.
    is_anchored: bool,
    /// It was created since, so the chunks on the disk are those of an earlier one.
    is_new: bool,
    entries: BTreeMap<LogPosition, (EntryHeader, EntryRef)>,
    resets: BTreeSet<LogPosition>,
    last_entry_at: JournalPosition,
    torn: Vec<(ChunkId, BlockRange)>,
}

fn body<T: DeserializeOwned>(record: &Record) -> Option<T> {
    codec::decode(&record.body).ok()
}

impl<D: Disk> SalvagedDisk<D> {
    pub(super) fn replay(&mut self, state: Option<DiskState>, mut stored: Stored, records: Vec<Record>) {
        let has_state = state.is_some();
        let DiskState { as_of, groups, cuts, .. } = state.unwrap_or_default();
        let mut archive = RemovalArchive::load(&self.disk, &groups);
        let anchored = |snapshot: GroupSnapshot| Log {
            state: Some(snapshot.state.clone()),
            snapshot,
            is_anchored: true,
            ..Log::default()
        };
        let mut logs: BTreeMap<PgId, Log> = groups.into_iter().map(|(pg, snapshot)| (pg, anchored(snapshot))).collect();
        logs.extend(stored.groups.keys().filter(|_| !has_state).map(|pg| (*pg, Log::default())));
        let mut has_ended = false;
        for record in &records {
            let (pg, is_new) = (record.pg(), record.at >= as_of);
            match record.header.kind {
                Kind::RegisterVolume => {}
                Kind::RemoveGroup | Kind::CreateGroup if has_ended => {}
                Kind::RemoveGroup if is_new => drop(logs.remove(&pg)),
                Kind::RemoveGroup => logs.get_mut(&pg).into_iter().for_each(|log| log.entries.clear()),
                Kind::CreateGroup if is_new && logs.get(&pg).is_none_or(|log| !log.is_anchored) => {
                    logs.insert(pg, Log { is_new: has_state, ..anchored(GroupSnapshot::default()) });
                }
                _ if !is_new && !logs.contains_key(&pg) => {}
                _ => {
                    let size = stored.chunk_sizes.get(&pg.volume).copied();
                    let entry = self.entry_of(record);
                    let is_synced = record.at < self.journal.synced_to;
                    has_ended = has_ended
                        || !is_synced && entry.as_ref().zip(size).is_some_and(|(it, size)| self.is_torn(pg, size, it));
                    let log = logs.entry(pg).or_default();
                    if has_ended {
                        log.torn.extend(entry.map(|(_, entry)| (entry.chunk(), entry.range)));
                    } else {
                        log.take(record, entry, is_new);
                    }
                }
            }
        }
        for (pg, log) in logs {
            let Some(&size) = stored.chunk_sizes.get(&pg.volume) else { continue };
            let chunks = stored.groups.remove(&pg).filter(|_| !log.is_new).unwrap_or_default();
            let newest_chunk = chunks.values().map(|base| base.version).max().filter(|_| !log.is_anchored);
            let standing = Standing {
                end: log.snapshot.end.max(newest_chunk.unwrap_or_default()),
                committed: log.snapshot.committed,
                state: log.state.clone(),
                lacks_entries: !log.is_whole(self.journal.lost_before, as_of),
                lacks_chunks: !stored.is_whole && !log.is_new,
                lacks_truncations: !has_state,
                torn: log.torn,
            };
            let mut group = Group::new(pg, 0, size, log.snapshot);
            group.set_chunks(chunks);
            let lists = cuts.get(&pg).filter(|_| !log.is_new);
            group.cuts = Cuts::restored(lists.cloned().unwrap_or_default(), group.applied, &group.chunks);
            archive.groups.remove(&pg).filter(|_| !log.is_new).into_iter().for_each(|old| group.add_archived(old));
            for (header, entry) in log.entries.into_values() {
                if header.position > group.applied {
                    group.append(&header, entry);
                }
            }
            self.replicas.insert(pg, Replica { group: group.into(), standing });
        }
    }

    fn entry_of(&mut self, record: &Record) -> Option<(EntryHeader, EntryRef)> {
        let place = match record.header.kind {
            Kind::Entry | Kind::EntryAgain => Place::Journal { lap: record.at.lap },
            Kind::DirectEntry => Place::Unmigrated(le64(&record.data, 0)),
            Kind::SlotEntry => Place::Slot(slot_in(&record.body, &record.data)),
            _ => return None,
        };
        let header: EntryHeader = body(record)?;
        if self.places.last() != Some(&place) {
            self.places.push(place);
        }
        let lap = self.places.len() as u32 - 1;
        let incoming = (!matches!(place, Place::Journal { .. })).then_some(lap);
        let entry = EntryRef { lap, incoming, ..EntryRef::new(&header, record.at, record.header.data_offset()) };
        Some((header, entry))
    }

    fn is_torn(&self, pg: PgId, size: weft_types::ChunkSize, (header, entry): &(EntryHeader, EntryRef)) -> bool {
        let Effect::Write { chunk, range, hashes, .. } = &header.effect else { return false };
        let mut bytes = vec![0; range.byte_len()];
        let key = crate::layout::ChunkKey { pg, chunk: *chunk, size };
        self.read_journalled(key, entry.data_lap(), entry.data_offset(), &mut bytes).is_none()
            || weft_types::checksum::block_hashes(pg.volume, *chunk, *range, &bytes) != *hashes
    }
}

impl Log {
    /// The state file has the effect of a record that is not new on everything but blocks.
    fn take(&mut self, record: &Record, entry: Option<(EntryHeader, EntryRef)>, is_new: bool) {
        let mut end = None;
        match (record.header.kind, entry) {
            (kind, Some((header, entry))) => {
                if kind != Kind::EntryAgain {
                    (end, self.last_entry_at) = (Some(header.position), record.at);
                }
                self.entries.insert(header.position, (header, entry));
            }
            (Kind::CutTail, _) => {
                end = body::<LogPosition>(record);
                self.entries.retain(|position, _| end.is_none_or(|after| *position <= after));
            }
            (Kind::ResetLog, _) => {
                end = body::<(LogPosition, Vec<LogPosition>)>(record).map(|(at, _)| at);
                self.resets.extend(end);
            }
            (Kind::ReplicaState, _) if is_new => self.state = body(record).or(self.state.take()),
            (Kind::Committed, _) => {
                self.snapshot.committed = self.snapshot.committed.max(body(record).unwrap_or_default());
            }
            _ => {}
        }
        self.snapshot.end = end.filter(|_| is_new).unwrap_or(self.snapshot.end);
    }

    fn is_whole(&self, lost_before: Option<JournalPosition>, as_of: JournalPosition) -> bool {
        let GroupSnapshot { applied, end, .. } = self.snapshot;
        let mut last = self.is_anchored.then_some(applied);
        for (header, _) in self.entries.values().filter(|(header, _)| header.position > applied) {
            if last.is_some_and(|last| last != header.previous) && !self.resets.contains(&header.previous) {
                return false;
            }
            last = Some(header.position);
        }
        let has_end = last.is_none_or(|last| last == end) || self.resets.contains(&end);
        // Without a state file, nothing tells that the records before the first one here were applied.
        let is_vouched_for = |end| self.is_anchored && (end <= as_of || end <= self.last_entry_at);
        has_end && lost_before.is_none_or(is_vouched_for)
    }
}
