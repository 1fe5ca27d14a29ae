//! Reads the inventory, which records the last trailer of each chunk file (`docs/internals/ON-DISK.md`).
//!
//! Guarantees: it names no trailer that was not synced, so a damaged or missing inventory never makes a good trailer look lost. Must not know: the
//! chunk files.

use super::chunk_file::{LastWritten, MAX_COUNT, TrailerMark};
use crate::chunk_entry::{ChunkBase, Home, Occupancy};
use crate::disk::{Disk, DiskFile, OpenMode, unless_gone};
use crate::layout::ChunkKey;
use crate::record::{le16, le32, le64};
use crate::state::JournalPosition;
use std::collections::BTreeMap;
use std::io;
use weft_types::{ChunkId, ChunkIndex, Epoch, LogPosition, ObjectId, PgId, Sequence, TruncateGeneration, VolumeId};

pub(super) const INVENTORY_FILE: &str = "inventory";
pub(super) const RECORD_BYTES: usize = 40;
const MAGIC: u64 = 0x3154_4e56_4e49_4657;
const FORMAT: u32 = 1;
const RECORDS_PER_READ: usize = 4096;

type Record = [u8; RECORD_BYTES];

enum Change {
    Written(PgId, ChunkId, TrailerMark),
    /// The contents of the preceding record's trailer, if that is neither damaged nor empty.
    Summary(ChunkIndex, ChunkBase<()>),
    Removed(PgId, ChunkId),
    GroupRemoved(PgId),
    /// The checkpoint `to` has ended. It followed the checkpoint `after`.
    Checkpoint {
        after: u64,
        to: u64,
    },
}

struct Note {
    mark: TrailerMark,
    summary: Option<ChunkBase<()>>,
}

#[derive(Default)]
pub(super) struct Inventory {
    notes: BTreeMap<PgId, BTreeMap<ChunkId, Note>>,
    /// The inventory has the changes of all checkpoints up to the one that wrote the state file.
    is_complete: bool,
}

impl Inventory {
    /// An unreadable inventory is as good as none. `as_of` is that of the state file.
    pub(super) fn load<D: Disk>(disk: &D, salt: u64, as_of: Option<JournalPosition>) -> Self {
        let read = || -> io::Result<Reading> {
            let mut reading = Reading::default();
            let Some(file) = unless_gone(disk.open(INVENTORY_FILE, OpenMode::ReadOnly))? else { return Ok(reading) };
            let mut bytes = vec![0; RECORDS_PER_READ * RECORD_BYTES];
            for start in (0..file.len()?).step_by(bytes.len()) {
                let got = file.read_at(&mut bytes, start)?;
                for (record, offset) in bytes[..got].as_chunks().0.iter().zip((start..).step_by(RECORD_BYTES)) {
                    if le32(record, 20) == checksum(record, salt, offset) {
                        reading.take(record, offset);
                    }
                }
            }
            Ok(reading)
        };
        let reading = read().unwrap_or_else(|error| {
            tracing::warn!(%error, disk = disk.describe(), "the inventory of chunk files cannot be read");
            Reading::default()
        });
        let is_complete = as_of.is_some_and(|at| reading.complete_to > (at.lap << 32 | u64::from(at.offset)));
        Self { notes: reading.notes, is_complete }
    }

    fn note(&self, key: ChunkKey) -> Option<&Note> {
        self.notes.get(&key.pg)?.get(&key.chunk)
    }

    pub(super) fn mark(&self, key: ChunkKey) -> TrailerMark {
        self.note(key).map(|note| note.mark).unwrap_or_default()
    }

    pub(super) fn last_written(&self, key: ChunkKey) -> LastWritten {
        if self.is_complete { LastWritten::Exactly(self.mark(key)) } else { LastWritten::AtLeast(self.mark(key)) }
    }

    /// The contents of the chunk's trailer, where they are known without a read. The home is a placeholder.
    pub(super) fn summary(&self, key: ChunkKey) -> Option<ChunkBase> {
        let summary = self.note(key)?.summary.clone().filter(|_| self.is_complete)?;
        (summary.end_bytes <= key.size.bytes() && summary.present <= key.size.blocks())
            .then(|| summary.map_home(|()| Home::default()))
    }

    /// The chunks that must have a file. An incomplete inventory may have missed their removal, and names none.
    pub(super) fn expected(&self) -> impl Iterator<Item = (PgId, ChunkId)> {
        let groups = self.notes.iter().filter(|_| self.is_complete);
        groups.flat_map(|(pg, notes)| notes.keys().map(|chunk| (*pg, *chunk)))
    }
}

#[derive(Default)]
struct Reading {
    notes: BTreeMap<PgId, BTreeMap<ChunkId, Note>>,
    /// Behind the last good record. 0 until the first record has shown that this is an inventory of this disk.
    end: u64,
    has_gap: bool,
    /// The last checkpoint up to which no record is missing.
    complete_to: u64,
    /// The chunk that a summary in the next record describes.
    written: Option<(PgId, ChunkId)>,
}

impl Reading {
    fn take(&mut self, record: &Record, offset: u64) {
        if offset == 0 && (le64(record, 0), le32(record, 8)) == (MAGIC, FORMAT) {
            (self.complete_to, self.end) = (le64(record, 24), RECORD_BYTES as u64);
            return;
        }
        let Some(change) = decode(record).filter(|_| self.end > 0) else { return };
        let follows = offset == std::mem::replace(&mut self.end, offset + RECORD_BYTES as u64);
        let written = self.written.take().filter(|_| follows);
        self.has_gap |= !follows;
        match change {
            Change::Written(pg, chunk, mark) => {
                let notes = self.notes.entry(pg).or_default();
                // An older record of a torn batch may lie behind a newer one.
                if notes.get(&chunk).is_none_or(|known| !mark.is_behind(known.mark)) {
                    notes.insert(chunk, Note { mark, summary: None });
                    self.written = Some((pg, chunk));
                }
            }
            Change::Summary(index, summary) => {
                let of = written.filter(|(_, chunk)| chunk.index == index);
                if let Some(note) = of.and_then(|(pg, chunk)| self.notes.get_mut(&pg)?.get_mut(&chunk)) {
                    note.summary = Some(summary);
                }
            }
            Change::Removed(pg, chunk) => drop(self.notes.entry(pg).or_default().remove(&chunk)),
            Change::GroupRemoved(pg) => drop(self.notes.remove(&pg)),
            Change::Checkpoint { after, to } if !self.has_gap && (1..=self.complete_to).contains(&after) => {
                self.complete_to = to.max(self.complete_to);
            }
            Change::Checkpoint { .. } => {}
        }
    }
}

fn decode(record: &Record) -> Option<Change> {
    let pg = PgId { volume: VolumeId(le32(record, 0)), index: le16(record, 4) };
    let chunk = ChunkId { object: ObjectId(le64(record, 8)), index: ChunkIndex(le32(record, 16)) };
    let (first, second) = (le64(record, 24), le64(record, 32));
    match le16(record, 6) {
        1 if second <= MAX_COUNT => Some(Change::Written(pg, chunk, TrailerMark { birth: first, serial: second })),
        2 => Some(Change::Removed(pg, chunk)),
        3 => Some(Change::GroupRemoved(pg)),
        4 => Some(Change::Checkpoint { after: first, to: second }),
        5 if first.max(second).max(le64(record, 8)) <= MAX_COUNT => {
            let summary = ChunkBase {
                version: LogPosition::new(Epoch(first), Sequence(second)),
                generation: TruncateGeneration(le64(record, 8)),
                end_bytes: le32(record, 0),
                present: le16(record, 4),
                occupancy: Occupancy::Any,
                is_damaged: false,
                home: (),
            };
            Some(Change::Summary(chunk.index, summary))
        }
        _ => None,
    }
}

/// A record verifies only at its offset in the file of its disk.
pub(super) fn checksum(record: &Record, salt: u64, offset: u64) -> u32 {
    crc32c::crc32c(&[&salt.to_le_bytes(), &offset.to_le_bytes(), &record[..20], &record[24..]].concat())
}
