//! Adds chunks to the slots of a disk that no store has open, for its migration (design 6.4).
//!
//! Guarantees: the index only grows, so the entries that the caller has not given to [`Slots::open`] stay. Must not know: where the chunks come from.

use super::Slots;
use super::apply::Loaded;
use super::index::Record;
use super::transaction::{Change, Transaction};
use crate::chunk_entry::{ChunkBase, Home, Slot};
use crate::disk::Disk;
use crate::error::{IoContext, Result, is_no_space};
use crate::layout::{ChunkKey, HASHES_FILE};
use crate::overlay::Summary;
use crate::region::Region;
use crate::removals::PendingRemovals;
use crate::state::SlotState;
use serde::Serialize;
use std::io;
use weft_types::{BlockState, ChunkId, PgId};

pub(crate) struct Intake<'t, D: Disk>(Transaction<'t, D>);

impl<D: Disk> Slots<D> {
    /// Keeps the pages of an entry that the catalog lacks from being reused.
    pub(crate) fn keep_pages(&self, home: &Home) {
        home.stored_pages().for_each(|page| _ = self.allocation().pool.mark_used(page.number));
    }

    /// Syncs what `add` has written, appends its chunks and `entries` to the index, and returns what the state file needs to commit them.
    /// After an error, or without that commit, the slots must be opened again.
    pub(crate) fn take_in<H: Serialize>(
        &self,
        entries: impl Iterator<Item = (PgId, ChunkId, ChunkBase<H>)>,
        add: impl FnOnce(&mut Intake<'_, D>) -> Result<()>,
    ) -> Result<SlotState> {
        let (allocation, removals) = (&mut *self.allocation(), PendingRemovals::default());
        let txn = Transaction::begin(&self.files, allocation, &removals).during("opening the hashes and the index")?;
        let mut intake = Intake(txn);
        add(&mut intake)?;
        let Intake(mut txn) = intake;
        txn.write_pages().during(HASHES_FILE)?;
        let records = entries.map(|(pg, chunk, base)| Record::Chunk(pg, chunk, Some(base)));
        let state = txn.append_without_rewrite(records).during("appending to the index")?;
        txn.written.sync().during("syncing blocks, hashes and index")?;
        txn.finish();
        Ok(state)
    }
}

impl<D: Disk> Intake<'_, D> {
    /// Takes a slot that no entry of the index will name. `fill` writes to it, and returns the number of blocks.
    pub(crate) fn fill_slot(
        &mut self,
        key: ChunkKey,
        fill: impl FnOnce(&Region<D::File>) -> io::Result<usize>,
    ) -> io::Result<Slot> {
        self.0.fill_new_slot(key, |slot, _| fill(slot)).map(|place| place.slot)
    }

    /// False when the disk has no space for the chunk. Those before it can still be committed.
    pub(crate) fn add_chunk(
        &mut self,
        (key, summary): (ChunkKey, Summary),
        hashes: &[BlockState],
        fill: impl FnOnce(&Region<D::File>) -> io::Result<usize>,
    ) -> io::Result<bool> {
        let is_loaded = vec![true; self.0.files.geometry.paging(key.size).pages];
        let pages = self.0.prepare_pages(key, None, hashes, &is_loaded);
        let (pages, slot) = match pages.and_then(|pages| Ok((pages, self.fill_slot(key, fill)?))) {
            Err(error) if is_no_space(&error) => return Ok(false),
            placed => placed?,
        };
        let home = Home { slot, pages: self.0.place_pages(None, pages)? };
        let new = Loaded { summary, hashes: hashes.to_vec(), is_loaded, present_elsewhere: 0 }.entry(home);
        self.0.add(Change { key, old: None, new: Some(new), is_adopted: false, discarded: 0..0 }).map(|()| true)
    }
}
