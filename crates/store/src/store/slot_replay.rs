//! Finding the incoming slots of the journal's entries when a disk is opened.
//!
//! Guarantees: an entry that no mark covers counts only if its blocks are there. A slot that any record behind the state file names stays as it is
//! until the next checkpoint, because the next replay has to come to the same end. Must not know: why a write went past the journal.

use super::Store;
use crate::chunk_entry::Slot;
use crate::disk::{Disk, OpenMode};
use crate::entry_ref::EntryRef;
use crate::error::{IoContext, Result};
use crate::layout::{DATA_DIR, SlotPlace, bytes_of_blocks};
use crate::mutants::{Mutant, planted};
use crate::region::Region;
use crate::state::JournalPosition;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use weft_types::{ChunkId, LogPosition, PgId};

/// The entries of a journal that lie in incoming slots. `None`: the record has lost the number.
pub(super) type SlotEntries = BTreeMap<(PgId, LogPosition), Option<Slot>>;

impl<D: Disk> Store<D> {
    /// Keeps a slot from being handed out or punched. `None`: its file is lost, or a chunk has it.
    pub(super) fn reserve_slot(&mut self, pg: PgId, slot: Option<Slot>) -> Option<SlotPlace> {
        let files = &self.slots()?.files;
        let place = files.geometry.place(pg.volume, self.groups.chunk_size(pg.volume).ok()?, slot?);
        if !self.incoming.left_over_slots.contains(&place) {
            let is_claimed = planted(Mutant::ForgetIncomingSlot) || files.data.claim(place);
            self.incoming.left_over_slots.push(is_claimed.then_some(place)?);
        }
        Some(place)
    }

    fn open_data_file(&self, place: SlotPlace) -> io::Result<Region<D::File>> {
        let open = || self.disk.open(&place.file.path(), OpenMode::Existing).map(Region::whole);
        self.incoming.descriptor_of(place.file).map_or_else(open, Ok)
    }

    pub(super) fn blocks_in_slot(&self, entry: &EntryRef, place: SlotPlace) -> Result<Vec<u8>> {
        let mut bytes = vec![0; entry.range_bytes()];
        let slot = self.open_data_file(place).map(|file| file.at(place.offset_bytes, place.size.bytes().into()));
        slot.and_then(|slot| slot.read_at(&mut bytes, bytes_of_blocks(entry.range.first.0.into())))
            .during_with(|| place.file.path())?;
        Ok(bytes)
    }

    /// After replay: gives each of these entries its slot.
    pub(super) fn find_incoming_slots(&mut self, records: &SlotEntries) -> Result<()> {
        let Some(files) = self.slots().map(|slots| Arc::clone(&slots.files)) else { return Ok(()) };
        let mut by_slot: BTreeMap<(PgId, ChunkId, Option<Slot>), Vec<LogPosition>> = BTreeMap::new();
        for (&(pg, position), &slot) in records {
            let Some(group) = self.groups.get_mut(&pg) else { continue };
            match group.entries.binary_search_by_key(&position, |entry| entry.position) {
                Ok(_) if position <= group.applied => group.drop_through(position),
                Ok(at) => by_slot.entry((pg, group.entries[at].chunk(), slot)).or_default().push(position),
                Err(_) => {}
            }
        }
        let mut found = Vec::new();
        for ((pg, _, slot), positions) in by_slot {
            let place = self.reserve_slot(pg, slot);
            self.incoming.left_over_slots.retain(|left_over| Some(*left_over) != place);
            found.push((pg, place, positions));
        }
        for (pg, place, positions) in found {
            // In another slot the blocks are bad, and are repaired.
            let size = self.group(pg)?.chunk_size;
            let place = place.map_or_else(|| files.data.take_or_create(pg.volume, size), Ok).during(DATA_DIR)?;
            let file = self.open_data_file(place).during_with(|| place.file.path())?;
            let tag = self.incoming.hold_slot(place, &file, None, JournalPosition::default());
            for position in positions {
                let group = self.group_mut(pg)?;
                let at = group.first_after(position) - 1;
                group.entries[at].incoming = Some(tag);
                let bytes = group.entries[at].range_bytes();
                self.incoming.count_bytes(tag, bytes as u64);
            }
        }
        Ok(())
    }
}
