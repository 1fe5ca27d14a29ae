//! Incoming files, in which formats 3 and 4 keep the blocks of large writes until a checkpoint: finding them, and copying them to incoming slots.
//!
//! A checkpoint *adopts* such a file by giving it its chunk's name. Guarantees: an entry that no sync mark covers counts only if its blocks are
//! there, or a checkpoint has applied it. Must not know: the index.

use super::chunk_file::{Trailer, open_blocks, unless_lost};
use super::mover::copy_blocks;
use crate::chunk_entry::Slot;
use crate::disk::{Disk, DiskFile, OpenMode, unless_gone};
use crate::entry_ref::EntryRef;
use crate::error::{IoContext, Result};
use crate::journal::Found;
use crate::layout::{ChunkKey, bytes_of_blocks};
use crate::mutants::{Mutant, planted};
use crate::record::le64;
use crate::replay::{IncomingBlocks, Replayed};
use crate::slots::Intake;
use std::collections::BTreeMap;
use std::io;

pub(super) const INCOMING_DIR: &str = "incoming";

fn path_of(number: u64) -> String {
    format!("{INCOMING_DIR}/{number:016x}")
}

fn open_own<D: Disk>(disk: &D, number: u64) -> io::Result<Option<D::File>> {
    unless_gone(disk.open(&path_of(number), OpenMode::ReadOnly))
}

fn open_adopted<D: Disk>(disk: &D, key: ChunkKey) -> io::Result<Option<D::File>> {
    Ok(unless_lost(open_blocks(disk, key))?.filter(|_| !planted(Mutant::ForgetAdoption)))
}

/// The file with the blocks of an entry whose record has this number, under either name.
pub(crate) fn open_incoming_blocks<D: Disk>(disk: &D, key: ChunkKey, number: u64) -> Option<D::File> {
    open_own(disk, number).ok().flatten().or_else(|| open_adopted(disk, key).ok()?)
}

pub(super) struct IncomingFiles<'d, D>(pub &'d D);

impl<D: Disk> IncomingBlocks for IncomingFiles<'_, D> {
    /// No checksum covers the number. A torn one names no file, or one with other blocks.
    type Place = u64;

    fn place_in(record: &Found<'_>) -> u64 {
        le64(record.data, 0)
    }

    fn unsynced_blocks(
        &mut self,
        replayed: &Replayed<u64>,
        record: &Found<'_>,
        entry: &EntryRef,
    ) -> Result<Option<Vec<u8>>> {
        if record.synced {
            return Ok(None);
        }
        let (pg, number) = (record.pg(), Self::place_in(record));
        let key = ChunkKey { pg, chunk: entry.chunk(), size: replayed.groups.chunk_size(pg.volume)? };
        let read = || -> io::Result<Option<Vec<u8>>> {
            let mut bytes = vec![0; entry.range_bytes()];
            if let Some(file) = open_own(self.0, number)? {
                let got = file.read_at(&mut bytes, bytes_of_blocks(entry.range.first.0.into()))?;
                bytes.truncate(got);
                return Ok(Some(bytes));
            }
            // The chunk files of a removed replica say nothing of its successor.
            let adopted = open_adopted(self.0, key)?.filter(|_| !replayed.removals.has_replica(pg));
            match adopted.map_or((None, None), |file| Trailer::read_newest(&file, key)) {
                (Some(trailer), _) if trailer.base.version >= entry.position => Ok(None),
                (_, Some(error)) => Err(error),
                (_, None) => Ok(Some(Vec::new())),
            }
        };
        read().during_with(|| path_of(number))
    }
}

/// One incoming file, and the entries that still need it.
pub(super) struct Needed {
    key: ChunkKey,
    number: u64,
    pub entries: Vec<EntryRef>,
}

/// Entries whose file is gone are left out: an opening finds their blocks bad, unless later entries hide them.
pub(super) fn find_needed<D: Disk>(disk: &D, replayed: &mut Replayed<u64>) -> Result<Vec<Needed>> {
    let mut needed = BTreeMap::new();
    for (&(pg, position), &number) in &replayed.incoming {
        let Some(group) = replayed.groups.get_mut(&pg).filter(|group| position > group.applied) else { continue };
        let Ok(at) = group.entries.binary_search_by_key(&position, |entry| entry.position) else { continue };
        let (entry, doing) = (group.entries[at], || path_of(number));
        let key = ChunkKey { pg, chunk: entry.chunk(), size: group.chunk_size };
        if open_own(disk, number).during_with(doing)?.is_none() {
            if position > group.committed {
                continue;
            }
            // A checkpoint may have written later entries over its blocks, so the replica must not send the entry to another one.
            group.start = group.start.max(position);
            if open_adopted(disk, key).during_with(doing)?.is_none() {
                continue;
            }
        }
        let file = needed.entry((pg, key.chunk, number));
        file.or_insert_with(|| Needed { key, number, entries: Vec::new() }).entries.push(entry);
    }
    Ok(needed.into_values().collect())
}

impl Needed {
    pub(super) fn bytes(&self) -> u64 {
        self.entries.iter().map(|entry| entry.range_bytes() as u64).sum()
    }

    /// An unreadable block becomes zeros. It then fails its entry's hash, and is repaired from another replica.
    pub(super) fn copy<D: Disk>(&self, disk: &impl Disk, intake: &mut Intake<'_, D>) -> Result<Slot> {
        let fill = |slot: &_| {
            let own = open_own(disk, self.number)?;
            let file = own.map_or_else(|| open_blocks(disk, self.key), Ok)?;
            self.entries.iter().try_fold(0, |copied, entry| {
                copy_blocks(&file, slot, entry.range).map(|_| copied + usize::from(entry.range.count))
            })
        };
        intake.fill_slot(self.key, fill).during_with(|| format!("copying {}", path_of(self.number)))
    }
}
