//! What an inventory says, once later records have overruled earlier ones.
//!
//! Guarantees: the work and the memory are those of sorting the records. Must not know: who asks, and what is believed.

use super::records::{Change, RECORD_BYTES, TrailerSummary, decode_first};
use super::{INVENTORY_FILE, RUN_RECORDS, point};
use crate::chunk_entry::TrailerMark;
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::state::JournalPosition;
use std::collections::BTreeMap;
use std::io;
use weft_types::{ChunkId, PgId};

/// The last trailer of a chunk's file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Note {
    pub chunk: ChunkId,
    pub mark: TrailerMark,
    pub summary: Option<TrailerSummary>,
    /// Only while the file is read.
    is_removed: bool,
}

impl Note {
    fn overrule(&mut self, later: &Self) {
        // Of a batch that was torn an older record may lie behind a newer one.
        if later.is_removed || !later.mark.is_behind(self.mark) {
            *self = *later;
        }
    }
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct Contents {
    /// Of each group, in the order of its chunks.
    pub notes: BTreeMap<PgId, Vec<Note>>,
    /// Where the last good record ends. 0: this is no inventory of this disk.
    pub end: u64,
    /// Records before that which do not verify.
    pub bad: u64,
    /// Of the last checkpoint up to which nothing is missing. 0: nobody knows.
    pub(super) complete_to: u64,
}

impl Contents {
    pub(crate) fn read<D: Disk>(disk: &D, salt: u64) -> io::Result<Self> {
        let file = match disk.open(INVENTORY_FILE, OpenMode::ReadOnly) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            opened => opened?,
        };
        let (mut reading, mut bytes, mut at) = (Reading::default(), vec![0; RUN_RECORDS * RECORD_BYTES], 0);
        loop {
            let got = file.read_at(&mut bytes, at)?;
            reading.take(&bytes[..got], at, salt);
            if got < bytes.len() || reading.so_far.end == 0 {
                return Ok(reading.finish());
            }
            at += got as u64;
        }
    }

    /// Whether all is in it that checkpoints did up to the one whose state file this is from. What a later one did that was
    /// interrupted may be missing.
    pub(crate) const fn is_complete(&self, as_of: JournalPosition) -> bool {
        self.complete_to >= point(as_of)
    }

    pub(crate) fn chunks(&self) -> usize {
        self.notes.values().map(Vec::len).sum()
    }

    pub(crate) fn mark(&self, pg: PgId, chunk: ChunkId) -> Option<TrailerMark> {
        let notes = self.notes.get(&pg)?;
        notes.binary_search_by_key(&chunk, |note| note.chunk).ok().map(|at| notes[at].mark)
    }

    /// The fewest records that say the same.
    pub(super) fn records(&self) -> impl Iterator<Item = Change> {
        self.notes.iter().flat_map(|(pg, notes)| {
            notes.iter().flat_map(move |note| {
                let summary = note.summary.map(|summary| Change::Summary { index: note.chunk.index, summary });
                std::iter::once(Change::Written { pg: *pg, chunk: note.chunk, mark: note.mark }).chain(summary)
            })
        })
    }
}

/// An inventory that is being read. Its notes are in the order of the file.
#[derive(Default)]
pub(crate) struct Reading {
    so_far: Contents,
    /// The last good record named a trailer of this group.
    written_in: Option<PgId>,
}

impl Reading {
    /// Takes what lies in the file from `offset` on, after all that lies before it. Both count whole records.
    pub(crate) fn take(&mut self, bytes: &[u8], offset: u64, salt: u64) {
        for (record, at) in bytes.as_chunks::<RECORD_BYTES>().0.iter().zip((offset..).step_by(RECORD_BYTES)) {
            if at == 0 {
                let Some(complete_to) = decode_first(record, salt) else { return };
                self.so_far.complete_to = complete_to;
            } else if self.so_far.end > 0
                && let Some(change) = Change::decode(record, salt, at)
            {
                let passed_over = (at - self.so_far.end) / RECORD_BYTES as u64;
                self.so_far.bad += passed_over;
                let before = self.written_in.take().filter(|_| passed_over == 0);
                self.take_change(change, before);
            } else {
                continue;
            }
            self.so_far.end = at + RECORD_BYTES as u64;
        }
    }

    fn take_change(&mut self, change: Change, written_in: Option<PgId>) {
        let Contents { notes, bad, complete_to, .. } = &mut self.so_far;
        match change {
            Change::Written { pg, chunk, mark } => {
                notes.entry(pg).or_default().push(Note { chunk, mark, summary: None, is_removed: false });
                self.written_in = Some(pg);
            }
            Change::Summary { index, summary } => {
                let last = written_in.and_then(|pg| notes.get_mut(&pg)?.last_mut());
                if let Some(note) = last.filter(|note| note.chunk.index == index) {
                    note.summary = Some(summary);
                }
            }
            Change::Removed { pg, chunk } => {
                let note = Note { chunk, mark: TrailerMark::default(), summary: None, is_removed: true };
                notes.entry(pg).or_default().push(note);
            }
            Change::GroupRemoved { pg } => drop(notes.remove(&pg)),
            Change::Checkpoint { after, to } if *bad == 0 && (1..=*complete_to).contains(&after) => {
                *complete_to = to.max(*complete_to);
            }
            Change::Checkpoint { .. } => {}
        }
    }

    pub(crate) fn finish(mut self) -> Contents {
        for notes in self.so_far.notes.values_mut() {
            // The sort is stable, so the records of one chunk stay in the order of the file.
            notes.sort_by_key(|note| note.chunk);
            notes.dedup_by(|later, earlier| {
                let is_same = later.chunk == earlier.chunk;
                if is_same {
                    earlier.overrule(later);
                }
                is_same
            });
            notes.retain(|note| !note.is_removed);
            notes.shrink_to_fit();
        }
        self.so_far
    }
}
