//! The changes of one checkpoint, from their first page to their commit or their end without one.
//!
//! Guarantees: it writes pages and frames only to free places; without a commit it gives back all that it took. Must not know: the journal's
//! entries.

use super::allocation::{Allocation, Footprint, Retired};
use super::hash_pages::{Page, encode};
use super::index::{Record, open_copies};
use super::page_pool::PageQueue;
use super::punch_queue::Zone;
use super::reading::SlotFiles;
use super::written::Written;
use crate::batch::Batch;
use crate::chunk_entry::{Catalog, ChunkBase, Home, PageRef, Pages};
use crate::disk::{Disk, OpenMode};
use crate::layout::{ChunkKey, HASHES_FILE, SlotPlace};
use crate::mutants::{Mutant, planted};
use crate::plan::ChunkResult;
use crate::region::Region;
use crate::removals::PendingRemovals;
use crate::state::SlotState;
use serde::Serialize;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use weft_types::{BlockState, invariant};

/// One chunk's entry before and after.
pub(super) struct Change {
    pub key: ChunkKey,
    pub old: Option<Home>,
    pub new: Option<ChunkBase>,
    /// Its new slot is an incoming one.
    pub is_adopted: bool,
    /// The span in which blocks have become absent.
    pub discarded: Range<u32>,
}

/// For the store's owner.
pub(crate) struct Committed {
    pub chunks: Vec<ChunkResult>,
    pub retired: Retired,
    /// Incoming slots that are now those of their chunks.
    pub adopted: Vec<SlotPlace>,
    /// False when some chunks found no space. The journal then keeps all entries.
    pub is_whole: bool,
}

/// The pages of a chunk's next entry. Those with contents have yet to be written.
pub(super) struct NextPages(Vec<(PageRef, Option<Arc<Page>>)>);

pub(super) struct Transaction<'t, D: Disk> {
    pub files: &'t SlotFiles<D>,
    pub allocation: &'t mut Allocation,
    pub written: Written<'t, D>,
    pub is_whole: bool,
    removals: &'t PendingRemovals,
    hashes: [Region<D::File>; 1],
    index: [Region<D::File>; 2],
    queue: PageQueue,
    changes: Vec<Change>,
    /// Of all entries, with the changes so far.
    footprint: Footprint,
    replaced_pages: u64,
}

fn removed(removals: &PendingRemovals) -> impl Iterator<Item = (ChunkKey, &Home)> {
    let of_replicas = removals.replicas.iter().flat_map(|replica| {
        replica.chunks.iter().map(|(&chunk, base)| (ChunkKey { pg: replica.pg, chunk, size: replica.size }, &base.home))
    });
    of_replicas.chain(
        removals.emptied.iter().map(|(&(pg, chunk), (size, base))| (ChunkKey { pg, chunk, size: *size }, &base.home)),
    )
}

impl<'t, D: Disk> Transaction<'t, D> {
    pub(super) fn begin(
        files: &'t SlotFiles<D>,
        allocation: &'t mut Allocation,
        removals: &'t PendingRemovals,
    ) -> io::Result<Self> {
        let footprint = removed(removals).fold(allocation.footprint, |sum, (key, home)| {
            sum.replace(Footprint::of(files.geometry, key.size, Some(home)), Footprint::default())
        });
        Ok(Self {
            hashes: [Region::whole(files.disk.open(HASHES_FILE, OpenMode::Existing)?)],
            index: open_copies(&files.disk)?,
            files,
            allocation,
            written: Written::new(files),
            is_whole: true,
            removals,
            queue: PageQueue::default(),
            changes: Vec::new(),
            footprint,
            replaced_pages: 0,
        })
    }

    /// Encodes the pages that `is_changed` names, and makes sure that they and the entry have space.
    pub(super) fn prepare_pages(
        &mut self,
        key: ChunkKey,
        old: Option<&Home>,
        hashes: &[BlockState],
        is_changed: &[bool],
    ) -> io::Result<NextPages> {
        let (geometry, paging) = (self.files.geometry, self.files.geometry.paging(key.size));
        let pages =
            hashes.chunks(paging.page_blocks).zip(is_changed).enumerate().map(|(index, (hashes, is_changed))| {
                if !is_changed {
                    return (old.map(|old| old.page(index)).unwrap_or_default(), None);
                }
                let encoded = hashes.iter().any(|state| *state != BlockState::Absent).then(|| encode(hashes, paging));
                encoded.map_or_else(Default::default, |(page, bytes)| (page, Some(bytes)))
            });
        let pages: Vec<_> = pages.collect();
        let before = Footprint::of(geometry, key.size, old);
        let after = Footprint::new(geometry, key.size, pages.iter().filter(|(page, _)| page.is_stored()).count());
        // Growth must not use up the spare pages, on which overwrites count.
        if old.is_none() || after.pages > before.pages {
            self.allocation.reserve(&self.hashes, &self.index, self.footprint.replace(before, after))?;
        }
        self.allocation
            .pool
            .make_free(&self.hashes, pages.iter().filter(|(_, bytes)| bytes.is_some()).count() as u32)?;
        Ok(NextPages(pages))
    }

    /// Gives them free places. It does not lack space.
    pub(super) fn place_pages(&mut self, old: Option<&Home>, pages: NextPages) -> io::Result<Pages> {
        let mut placed = Vec::with_capacity(pages.0.len());
        for (index, (mut page, bytes)) in pages.0.into_iter().enumerate() {
            if let Some(bytes) = bytes {
                let old = old.map(|old| old.page(index)).unwrap_or_default();
                let stays = old.is_stored() && planted(Mutant::ReusePageEarly);
                page.number = if stays { old.number } else { self.allocation.pool.take(&self.hashes)? };
                invariant!(!old.is_stored() || page.number != old.number, "a committed page of hashes is overwritten");
                self.replaced_pages += u64::from(old.is_stored());
                self.files.pages.succeed(old, page.number, &bytes);
                self.queue.push(page.number, bytes);
            }
            placed.push(page);
        }
        Ok(placed.into())
    }

    /// Takes a free slot and has `fill` write to it, which says how many blocks that were.
    pub(super) fn fill_new_slot(
        &mut self,
        key: ChunkKey,
        fill: impl FnOnce(&Region<D::File>, &mut Batch<D::File>) -> io::Result<usize>,
    ) -> io::Result<SlotPlace> {
        let (place, slot) = loop {
            let place = self.files.data.take_or_create(key.pg.volume, key.size)?;
            if let Some(slot) = self.written.open(place)? {
                break (place, slot);
            }
        };
        match fill(&slot, &mut self.written.batch).and_then(|blocks| self.written.add(&slot, blocks)) {
            Ok(()) => Ok(place),
            Err(error) => {
                // The sweep of the next opening finds what a failed punch leaves.
                let _ = self.files.data.clear(place, &slot);
                self.files.data.give_back(place);
                Err(error)
            }
        }
    }

    /// After an error the transaction cannot be committed.
    pub(super) fn add(&mut self, change: Change) -> io::Result<()> {
        let [old, new] = self.footprints(&change);
        self.footprint = self.footprint.replace(old, new);
        self.changes.push(change);
        if self.queue.is_full() { self.write_pages() } else { Ok(()) }
    }

    fn footprints(&self, Change { key, old, new, .. }: &Change) -> [Footprint; 2] {
        [old.as_ref(), new.as_ref().map(|new| &new.home)].map(|home| Footprint::of(self.files.geometry, key.size, home))
    }

    pub(super) fn write_pages(&mut self) -> io::Result<()> {
        self.queue.write(&self.hashes, |pages| self.written.add(&self.hashes[0], pages))
    }

    /// Takes back some of the changes. Their pages must not be queued.
    pub(super) fn undo(&mut self, is_undone: impl Fn(&Change) -> bool) {
        let mut taken = Retired::default();
        for change in self.changes.extract_if(.., |change| is_undone(change)).collect::<Vec<_>>() {
            let [old, new] = self.footprints(&change);
            self.footprint = self.footprint.replace(new, old);
            let slots_before = taken.slots.len();
            change.new.iter().for_each(|new| self.note_unused(change.key, &new.home, change.old.as_ref(), &mut taken));
            if change.is_adopted {
                taken.slots.truncate(slots_before);
            }
        }
        self.allocation.free(self.files, taken);
    }

    /// Adds what `home` has and `other` has not.
    fn note_unused(&self, key: ChunkKey, home: &Home, other: Option<&Home>, unused: &mut Retired) {
        for (index, page) in home.pages().iter().enumerate().filter(|(_, page)| page.is_stored()) {
            let is_shared = other
                .map(|other| other.page(index))
                .is_some_and(|other| other.is_stored() && other.number == page.number);
            unused.pages.extend((!is_shared).then_some(page.number));
        }
        if other.is_none_or(|other| other.slot != home.slot) {
            unused.slots.push(self.files.place_of(key, home));
        }
    }

    pub(super) const fn is_durable(&self) -> bool {
        self.queue.is_empty() && self.written.is_synced
    }

    pub(super) fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.removals.is_empty() && !self.allocation.needs_commit()
    }

    /// Returns what the state file needs to commit all this.
    pub(super) fn append_to_index(&mut self, catalog: &Catalog) -> io::Result<SlotState> {
        let groups = self.removals.replicas.iter().map(|replica| Record::GroupRemoved(replica.pg));
        let removals = groups.chain(self.removals.emptied.keys().map(|&(pg, chunk)| Record::Chunk(pg, chunk, None)));
        let changes = self.changes.iter().map(|Change { key, new, .. }| Record::Chunk(key.pg, key.chunk, new.as_ref()));
        self.allocation.index.append(&self.index, (catalog, self.footprint.index_bytes), removals, changes)?;
        // The next checkpoint probably replaces as many pages as this one.
        self.allocation.pool.shrink_to(self.allocation.pages_for(self.footprint) + 2 * self.replaced_pages);
        self.appended()
    }

    /// The same, but the index gets `more` too, and all its older frames stay.
    pub(super) fn append_without_rewrite<E: Serialize>(
        &mut self,
        more: impl Iterator<Item = Record<E>>,
    ) -> io::Result<SlotState> {
        let changes = self.changes.iter().map(|Change { key, new, .. }| Record::Chunk(key.pg, key.chunk, new.as_ref()));
        self.allocation.index.append_without_rewrite(&self.index, more)?;
        self.allocation.index.append_without_rewrite(&self.index, changes)?;
        self.appended()
    }

    fn appended(&mut self) -> io::Result<SlotState> {
        let pages = usize::from(self.allocation.index.has_appended());
        self.index.iter().try_for_each(|copy| self.written.add(copy, pages))?;
        Ok(SlotState {
            geometry: self.files.geometry,
            allocated_pages: self.allocation.pool.allocated(),
            index: self.allocation.index.state(),
        })
    }

    /// The state file was replaced.
    pub(super) fn finish(mut self) -> Committed {
        self.allocation.index.commit();
        self.allocation.footprint = self.footprint;
        let (mut retired, mut adopted) = (Retired::default(), Vec::new());
        removed(self.removals).for_each(|(key, home)| self.note_unused(key, home, None, &mut retired));
        let chunks =
            std::mem::take(&mut self.changes).into_iter().map(|Change { key, old, new, is_adopted, discarded }| {
                let home = new.as_ref().map(|new| &new.home);
                old.iter().for_each(|old| self.note_unused(key, old, home, &mut retired));
                let place = home.map(|home| self.files.place_of(key, home));
                adopted.extend(place.filter(|_| is_adopted));
                if let Some(place) = place {
                    self.allocation.punches.add_discard(Zone::of(place), (key.pg, key.chunk), discarded);
                }
                ChunkResult { pg: key.pg, chunk: key.chunk, base: new }
            });
        Committed { chunks: chunks.collect(), retired, adopted, is_whole: self.is_whole }
    }

    pub(super) fn abort(mut self) {
        self.undo(|_| true);
        self.allocation.index.abort();
    }
}
