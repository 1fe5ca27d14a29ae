//! The short jobs between the checkpoints of a disk: returning space, creating data files ahead, verifying the index.
//!
//! Guarantees: it punches only what the durable index calls absent, and a slot is handed out only after its punch has returned. No read depends
//! on it. Must not know: the journal, clocks.

use super::allocation::Allocation;
use super::index::open_copies;
use super::punch_queue::{Punch, Reach, Zone};
use super::reading::SlotFiles;
use super::{Slots, hollow};
use crate::chunk_entry::{Catalog, Found, Slot, chunks_after};
use crate::disk::{Disk, DiskFile, OpenMode, Waiting, unless_gone};
use crate::error::is_no_space;
use crate::layout::{ChunkKey, HASHES_FILE, SlotPlace, bytes_of_blocks};
use crate::mutants::{Mutant, planted};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use weft_types::{ChunkId, PgId};

/// The sweep passes over so many entries in memory for each one that it may queue.
const ENTRIES_PER_SWEPT_CHUNK: usize = 64;

type HasTime<'t> = &'t mut dyn FnMut() -> bool;

/// Work for any thread.
pub(crate) struct SlotTrim<D: Disk> {
    pub slots: Slots<D>,
    pub catalog: Catalog,
    /// `Some` for a job of the sweep, which queues at most so many chunks.
    pub swept_chunks: Option<usize>,
    pub reach: Reach,
    /// Free space that the job leaves alone.
    pub reserve_bytes: u64,
}

impl<D: Disk> Slots<D> {
    pub(crate) fn has_queued_trims(&self) -> bool {
        let it = self.allocation();
        let has_space_to_free = it.can_release() || it.may_have_surplus || it.punches.discards() > 0;
        has_space_to_free || self.files.data.wants_spares() || self.files.data.has_new_loss()
    }

    pub(crate) fn has_trimmed_new_zone(&self) -> bool {
        self.allocation().punches.has_moved_on
    }

    pub(crate) fn has_sweep_work(&self) -> bool {
        let it = self.allocation();
        it.index.is_scrub_due() || !it.sweep.files.is_empty() || !it.sweep.hollow_files.is_empty()
    }
}

/// Splitting an extent or creating a file may need a block. A later job or the next sweep tries again.
fn unless_full(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if is_no_space(&error) { Ok(()) } else { Err(error) })
}

impl<D: Disk> SlotTrim<D> {
    /// Blocking. It makes some progress in any case, and stops as soon as `has_time` says no.
    pub(crate) fn run(self, has_time: HasTime<'_>) -> io::Result<()> {
        let (files, allocation) = (&*self.slots.files, &mut *self.slots.allocation());
        allocation.punches.has_moved_on = false;
        match self.swept_chunks {
            Some(_) if !allocation.sweep.hollow_files.is_empty() => {
                return hollow::examine(files, &mut allocation.sweep, &self.catalog, self.reserve_bytes, has_time);
            }
            Some(_) if allocation.index.is_scrub_due() => return unless_full(allocation.index.scrub(&files.disk)),
            Some(most) => return sweep(files, allocation, &self.catalog, most, self.reach, has_time),
            None => {}
        }
        files.note_lost_slots(&self.catalog);
        let volumes: BTreeMap<_, _> = self.catalog.iter().map(|(pg, (size, _))| (pg.volume, *size)).collect();
        if files.data.wants_spares() {
            unless_full(files.data.prepare_spares(&volumes))?;
        }
        allocation.release(files);
        if !free_queued(files, allocation, &self.catalog, self.reach, has_time)? {
            return Ok(());
        }
        files
            .data
            .take_unused(&volumes)
            .into_iter()
            .try_for_each(|file| unless_gone(files.disk.remove(&file.path())).map(drop))?;
        allocation.may_have_surplus = false;
        Ok(())
    }
}

/// Returns queued space to the file system. False when the time or the reach ended first. No block may have been written since the last checkpoint ended.
pub(super) fn free_queued<D: Disk>(
    files: &SlotFiles<D>,
    allocation: &mut Allocation,
    catalog: &Catalog,
    reach: Reach,
    has_time: HasTime<'_>,
) -> io::Result<bool> {
    loop {
        let mut ends_zone = false;
        let freed = if let Some(punch) = allocation.punches.pop() {
            ends_zone = !allocation.punches.is_within_zone();
            match punch {
                Punch::Slot(place) => free_slot(files, place),
                Punch::Absent(zone, chunk, span) => punch_absent(files, catalog, chunk, span, has_time)
                    .map(|rest| allocation.punches.add_discard(zone, chunk, rest)),
            }
        } else if let Some((offset, length)) = allocation.pool.take_surplus() {
            files.disk.open(HASHES_FILE, OpenMode::Existing)?.punch(offset, length)
        } else if let Some((offset, length)) = allocation.index.pool.take_surplus() {
            open_copies(&files.disk).and_then(|copies| copies.iter().try_for_each(|copy| copy.punch(offset, length)))
        } else {
            return Ok(true);
        };
        unless_full(freed)?;
        if !has_time() || ends_zone && reach == Reach::OneZone {
            return Ok(false);
        }
    }
}

/// One slot at a time, because reads of the file wait for a punch.
fn free_slot<D: Disk>(files: &SlotFiles<D>, place: SlotPlace) -> io::Result<()> {
    let file = files.data.open(place.file, place.size, OpenMode::Existing)?;
    let punched = file.map_or(Ok(()), |file| files.data.clear(place, &file));
    files.data.give_back(place);
    punched
}

/// Returns what is left of the span.
fn punch_absent<D: Disk>(
    files: &SlotFiles<D>,
    catalog: &Catalog,
    (pg, chunk): (PgId, ChunkId),
    span: Range<u32>,
    has_time: HasTime<'_>,
) -> io::Result<Range<u32>> {
    let found = catalog
        .get(&pg)
        .and_then(|(size, chunks)| Some((ChunkKey { pg, chunk, size: *size }, &chunks.get(&chunk)?.home)));
    let Some((key, home)) = found else { return Ok(0..0) };
    let hashes = files.hashes(key, home, span.clone(), Waiting::Once).map_err(io::Error::other)?;
    let Some((hashes, blocks)) = hashes.zip(files.open_by_name(key, home, OpenMode::Existing)?) else {
        return Ok(0..0);
    };
    let is_absent = |block: &u32| {
        matches!(hashes.found(*block as u16), Found::Nothing | Found::Hole) || planted(Mutant::TrimRewritten)
    };
    let mut rest = span;
    while let Some(first) = rest.clone().find(is_absent) {
        rest.start = (first..rest.end).find(|block| !is_absent(block)).unwrap_or(rest.end);
        blocks.punch(bytes_of_blocks(first), bytes_of_blocks(rest.start - first))?;
        if !has_time() {
            return Ok(rest);
        }
    }
    Ok(0..0)
}

/// Punches the free slots of the files that the opening found too large, and then queues their sparse chunks.
fn sweep<D: Disk>(
    files: &SlotFiles<D>,
    allocation: &mut Allocation,
    catalog: &Catalog,
    most: usize,
    reach: Reach,
    has_time: HasTime<'_>,
) -> io::Result<()> {
    let mut first_zone = None;
    while let Some((file, size, slots)) = allocation.sweep.slots.last_mut() {
        let Some(place) = slots.next().map(|slot| files.geometry.place(file.volume, *size, Slot(slot))) else {
            allocation.sweep.slots.pop();
            continue;
        };
        // The store's owner may take any free slot for a large write meanwhile.
        if files.data.claim(place) || planted(Mutant::PunchAfterReuse) {
            allocation.punches.has_moved_on = true;
            unless_full(free_slot(files, place))?;
            if !has_time() || reach == Reach::OneZone && *first_zone.get_or_insert(Zone::of(place)) != Zone::of(place) {
                return Ok(());
            }
        }
    }
    let mut chunks = chunks_after(catalog, allocation.sweep.last_chunk);
    for (pg, size, chunk, base) in chunks.by_ref().take(most.saturating_mul(ENTRIES_PER_SWEPT_CHUNK)) {
        allocation.sweep.last_chunk = Some((pg, chunk));
        let place = files.place_of(ChunkKey { pg, chunk, size }, &base.home);
        if base.present < size.blocks() && allocation.sweep.files.contains(&place.file) {
            allocation.punches.add_discard(Zone::of(place), (pg, chunk), 0..size.blocks().into());
        }
        if allocation.punches.discards() >= most {
            return Ok(());
        }
    }
    if chunks.next().is_none() {
        allocation.sweep.files.clear();
    }
    Ok(())
}
