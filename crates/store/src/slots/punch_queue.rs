//! The space that waits for its hole to be punched, in the order of the data files.
//!
//! Neighbouring slots share their blocks of the file system's extent tree. XFS writes all dirty ones in a single burst every 30 s, behind which
//! a hard disk's syncs wait, so the cost of punching is the number of zones that it touches. Must not know: clocks, files.

use crate::layout::{DataFileId, SlotPlace};
use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use weft_types::{ChunkId, PgId};

/// A block of XFS's extent tree that has split holds about so many extents.
const SLOTS_PER_ZONE: u32 = 128;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Zone(DataFileId, u32);

impl Zone {
    pub(super) const fn of(place: SlotPlace) -> Self {
        Self(place.file, place.slot.0 / SLOTS_PER_ZONE)
    }
}

/// How much of the file system's metadata one trim job may dirty.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    OneZone,
    AllZones,
}

pub(super) enum Punch {
    Slot(SlotPlace),
    /// The span of blocks in which a chunk may have space for blocks that are absent.
    Absent(Zone, (PgId, ChunkId), Range<u32>),
}

#[derive(Default)]
struct InZone {
    slots: Vec<SlotPlace>,
    discards: BTreeMap<(PgId, ChunkId), Range<u32>>,
}

#[derive(Default)]
pub(super) struct PunchQueue {
    zones: BTreeMap<Zone, InZone>,
    /// Where the last punch was. The queue goes round from there, so that new work starves no old work.
    last: Option<Zone>,
    is_within_zone: bool,
    /// A punch has reached another zone since this was last reset.
    pub has_moved_on: bool,
    slots: usize,
    discards: usize,
}

impl PunchQueue {
    pub(super) fn add_slot(&mut self, place: SlotPlace) {
        self.zones.entry(Zone::of(place)).or_default().slots.push(place);
        self.slots += 1;
    }

    pub(super) fn add_discard(&mut self, zone: Zone, chunk: (PgId, ChunkId), blocks: Range<u32>) {
        if !blocks.is_empty() {
            let span = self.zones.entry(zone).or_default().discards.entry(chunk).or_insert_with(|| {
                self.discards += 1;
                blocks.clone()
            });
            *span = span.start.min(blocks.start)..span.end.max(blocks.end);
        }
    }

    pub(super) fn pop(&mut self) -> Option<Punch> {
        let bound = if self.is_within_zone { Bound::Included } else { Bound::Excluded };
        let from = self.last.map_or(Bound::Unbounded, bound);
        let zone = *self.zones.range((from, Bound::Unbounded)).chain(&self.zones).next()?.0;
        let waiting = self.zones.get_mut(&zone)?;
        let punch = if let Some(place) = waiting.slots.pop() {
            self.slots -= 1;
            Punch::Slot(place)
        } else {
            let (chunk, span) = waiting.discards.pop_first()?;
            self.discards -= 1;
            Punch::Absent(zone, chunk, span)
        };
        self.has_moved_on |= self.last != Some(zone);
        (self.last, self.is_within_zone) = (Some(zone), !waiting.slots.is_empty() || !waiting.discards.is_empty());
        if !self.is_within_zone {
            self.zones.remove(&zone);
        }
        Some(punch)
    }

    /// Whether the next punch lies in the zone of the last one.
    pub(super) const fn is_within_zone(&self) -> bool {
        self.is_within_zone
    }

    pub(super) const fn slots(&self) -> usize {
        self.slots
    }

    pub(super) const fn discards(&self) -> usize {
        self.discards
    }
}
