//! Rewrites the journal's records that name an incoming file as records that name an incoming slot. Both kinds have the same length.
//!
//! The journal may have no space to append the blocks, and a power loss may tear a record that is rewritten. So the new records are first saved
//! in a list, from which every opening repeats the rewrite before it reads the journal. Must not know: the slots' contents.

use super::Migration;
use crate::chunk_entry::Slot;
use crate::disk::{Disk, unless_gone};
use crate::entry_ref::EntryRef;
use crate::error::{IoContext, Result, StoreError};
use crate::incoming::seal_slot;
use crate::journal::Journal;
use crate::mutants::{Mutant, planted};
use crate::record::{self, Frame, HEADER_BYTES, Header, Kind};
use crate::sealed::{self, Seal, Unsealed};
use crate::segment::read_segment;
use crate::state::{DiskState, JournalPosition};
use std::collections::BTreeSet;

const LIST: Seal = Seal { path: "journal-patches", magic: *b"WEFTPTCH", version: 5, oldest: 5 };

/// A whole record, and where it belongs.
pub(super) type Patch = (JournalPosition, Vec<u8>);

pub(super) fn point_at_slot<D: Disk>(journal: &Journal<D>, entry: &EntryRef, slot: Slot) -> Result<Patch> {
    let (at, place) = (entry.at(), journal.place(entry.at()));
    let old = read_segment(journal.segment(at.lap), at.offset, entry.data_at.into())?;
    let body = &old[HEADER_BYTES..];
    let header = Header::decode(&old, place, false).filter(|header| header.body_verifies(body));
    let Header { life, volume, group, .. } = header.ok_or(StoreError::JournalUnreadable { at: at.to_string() })?;
    let (frame, mut new) = (Frame { kind: Kind::SlotEntry, life, volume, group, place }, Vec::new());
    record::encode(&mut new, frame, |out| out.extend_from_slice(body), &seal_slot(slot, body));
    Ok((at, new))
}

/// The list counts once `state` is committed with format 5, and until any release has opened the disk.
pub(super) fn write_list<D: Disk>(disk: &D, state: &DiskState, patches: &[Patch]) -> Result<()> {
    sealed::write(disk, LIST, &(state.life, patches))
}

impl<D: Disk> Migration<'_, D> {
    pub(super) fn patch_journal(&self, state: &DiskState) -> Result<()> {
        let Unsealed::Value((life, patches)) = sealed::read::<_, (u32, Vec<Patch>)>(self.disk, LIST)? else {
            return Ok(());
        };
        if life == state.life {
            let journal = self.journal(state)?;
            let laps: BTreeSet<u64> = patches.iter().map(|(at, _)| at.lap).collect();
            let write = |(at, record): &Patch| journal.segment(at.lap).file.write_at(record, at.offset.into());
            let mut laps = laps.into_iter().filter(|_| !planted(Mutant::ForgetJournalPatches));
            let written = patches.iter().try_for_each(write);
            written.and_then(|()| laps.try_for_each(|lap| journal.segment(lap).file.sync())).during("the journal")?;
        }
        unless_gone(self.disk.remove(LIST.path)).and_then(|_| self.disk.sync_dir("")).during(LIST.path)
    }
}
