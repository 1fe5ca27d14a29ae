//! Finding the incoming slots of the journal's entries when a disk is opened.
//!
//! Guarantees: an entry that no mark covers counts only if its blocks are there. A slot that any record behind the state file names stays as it is
//! until the next checkpoint, because the next replay has to come to the same end. Must not know: why a write went past the journal.

use crate::chunk_entry::Slot;
use crate::disk::{Disk, OpenMode};
use crate::entry_ref::EntryRef;
use crate::error::{IoContext, Result};
use crate::incoming::{Incoming, slot_in};
use crate::journal::Found;
use crate::layout::{DATA_DIR, SlotPlace, bytes_of_blocks};
use crate::mutants::{Mutant, planted};
use crate::region::Region;
use crate::replay::{IncomingBlocks, Replayed};
use crate::replicas::Replicas;
use crate::slots::Slots;
use crate::state::JournalPosition;
use std::collections::BTreeMap;
use weft_types::io_route::IoRoute;
use weft_types::{ChunkId, ChunkSize, PgId, VolumeId};

pub(super) struct IncomingSlots<'s, D: Disk> {
    slots: &'s Slots<D>,
    incoming: Incoming<D>,
}

impl<D: Disk> IncomingBlocks for IncomingSlots<'_, D> {
    /// `None`: the record has lost the number.
    type Place = Option<Slot>;

    fn place_in(record: &Found<'_>) -> Option<Slot> {
        slot_in(record.body, record.data)
    }

    fn add_volume(&mut self, volume: VolumeId, size: ChunkSize) -> Result<()> {
        self.slots.find_data_files(&[(volume, size)].into(), &BTreeMap::new())
    }

    fn unsynced_blocks(
        &mut self,
        replayed: &Replayed<Option<Slot>>,
        record: &Found<'_>,
        entry: &EntryRef,
    ) -> Result<Option<Vec<u8>>> {
        let place = self.reserve(&replayed.groups, record.pg(), Self::place_in(record));
        if record.synced {
            return Ok(None);
        }
        let Some(place) = place else { return Ok(Some(Vec::new())) };
        let (slot, mut bytes) =
            (self.open(place)?.at(place.offset_bytes, place.size.bytes().into()), vec![0; entry.range_bytes()]);
        slot.read_direct_at(&mut bytes, bytes_of_blocks(entry.range.first.0.into()))
            .during_with(|| place.file.path())?;
        Ok(Some(bytes))
    }
}

impl<'s, D: Disk> IncomingSlots<'s, D> {
    pub(super) fn new(slots: &'s Slots<D>) -> Self {
        Self { slots, incoming: Incoming::new() }
    }

    /// Keeps a slot from being handed out or punched. `None`: its file is lost, or a chunk has it.
    fn reserve(&mut self, groups: &Replicas, pg: PgId, slot: Option<Slot>) -> Option<SlotPlace> {
        let files = &self.slots.files;
        let place = files.geometry.place(pg.volume, groups.chunk_size(pg.volume).ok()?, slot?);
        if !self.incoming.left_over.contains(&place) {
            let is_claimed = planted(Mutant::ForgetIncomingSlot) || files.data.claim(place);
            self.incoming.left_over.push(is_claimed.then_some(place)?);
        }
        Some(place)
    }

    fn open(&self, place: SlotPlace) -> Result<Region<D::File>> {
        let open = || self.slots.files.disk.open(&place.file.path(), OpenMode::Existing).map(Region::whole);
        self.incoming.descriptor_of(place.file).map_or_else(open, Ok).during_with(|| place.file.path())
    }

    /// After replay: gives each unapplied entry its slot.
    pub(super) fn give_to_entries(mut self, replayed: &mut Replayed<Option<Slot>>) -> Result<Incoming<D>> {
        let groups = &mut replayed.groups;
        let mut by_slot: BTreeMap<(PgId, ChunkId, Option<Slot>), Vec<_>> = BTreeMap::new();
        for (&(pg, position), &slot) in &replayed.incoming {
            let Some(group) = groups.get_mut(&pg) else { continue };
            match group.entries.binary_search_by_key(&position, |entry| entry.position) {
                Ok(_) if position <= group.applied => group.drop_through(position),
                Ok(at) => by_slot.entry((pg, group.entries[at].chunk(), slot)).or_default().push(position),
                Err(_) => {}
            }
        }
        let mut found = Vec::new();
        for ((pg, _, slot), positions) in by_slot {
            let place = self.reserve(groups, pg, slot);
            self.incoming.left_over.retain(|left_over| Some(*left_over) != place);
            found.push((pg, place, positions));
        }
        for (pg, place, positions) in found {
            let Some(group) = groups.get_mut(&pg) else { continue };
            // In another slot the blocks are bad, and are repaired.
            let another = || self.slots.files.data.take_or_create(pg.volume, group.chunk_size);
            let place = place.map_or_else(another, Ok).during(DATA_DIR)?;
            let tag =
                self.incoming.hold(place, (&self.open(place)?, IoRoute::Direct), None, JournalPosition::default());
            for position in positions {
                let at = group.first_after(position) - 1;
                group.entries[at].incoming = Some(tag);
                self.incoming.count_bytes(tag, group.entries[at].range_bytes() as u64);
            }
        }
        Ok(self.incoming)
    }
}
