//! Applying the entries of a checkpoint to chunks: blocks in place, hashes into new pages.
//!
//! Guarantees: it changes only blocks that durable, committed entries hide; it reads only the pages that those entries change; a block whose hash
//! is lost stays unknown until it is written or discarded. A chunk that finds no space is left for the next checkpoint.

use super::hash_pages::{Lookup, state_in};
use super::transaction::{Change, Transaction};
use crate::batch::Batch;
use crate::chunk_entry::{ChunkBase, Home, Occupancy};
use crate::damage::Damage;
use crate::disk::{Disk, Waiting};
use crate::error::{IoContext, Result};
use crate::layout::{ChunkKey, Paging, bytes_of_blocks};
use crate::mutants::{Mutant, planted};
use crate::overlay::Summary;
use crate::plan::{ChunkWork, NextChunk, Op, Plan, can_adopt, runs};
use crate::region::Region;
use std::io;
use weft_types::BlockState;

/// The old pages of so many chunks are read together.
const PREFETCHED_CHUNKS: usize = 256;

fn count_present(hashes: &[BlockState]) -> u16 {
    hashes.iter().filter(|state| state.may_hold_data()).count() as u16
}

/// A chunk before its change.
pub(super) struct Loaded {
    pub summary: Summary,
    /// Absent in the pages that were not loaded.
    pub hashes: Vec<BlockState>,
    pub is_loaded: Vec<bool>,
    /// In the other pages.
    pub present_elsewhere: u16,
}

impl Loaded {
    fn empty(paging: Paging) -> Self {
        let hashes = vec![BlockState::Absent; paging.pages * paging.page_blocks];
        Self { summary: Summary::default(), hashes, is_loaded: vec![true; paging.pages], present_elsewhere: 0 }
    }

    /// Loads the `wanted` pages, or all if the chunk has any damage.
    pub(super) fn of<D: Disk>(
        txn: &Transaction<'_, D>,
        (key, base): (ChunkKey, &ChunkBase),
        wanted: Option<Vec<bool>>,
        has_blocks: bool,
    ) -> Result<Self> {
        let paging = txn.files.geometry.paging(key.size);
        let mut loaded = Self { summary: Summary::of(base), ..Self::empty(paging) };
        let unknown = if planted(Mutant::RewriteDamageAsAbsent) { BlockState::Absent } else { BlockState::Unknown };
        let wanted = wanted.filter(|wanted| wanted.contains(&false) && has_blocks && !base.is_damaged);
        let is_wanted = |index: usize| wanted.as_ref().is_none_or(|wanted| wanted[index]);
        for index in (0..paging.pages).filter(|index| is_wanted(*index) && base.home.page(*index).is_stored()) {
            let (page, hashes) = (base.home.page(index), loaded.hashes[paging.blocks_of(index)].iter_mut().enumerate());
            match txn.files.pages.get(page, Waiting::Once).during("reading hashes")? {
                Lookup::Good(bytes) => hashes.for_each(|(at, hash)| *hash = state_in(&bytes[..], at)),
                _ if wanted.is_some() => return Self::of(txn, (key, base), None, has_blocks),
                _ => hashes
                    .filter(|(at, _)| page.regions & paging.region_bit(*at) != 0)
                    .for_each(|(_, hash)| *hash = unknown),
            }
        }
        if let Some(wanted) = wanted {
            (loaded.is_loaded, loaded.present_elsewhere) =
                (wanted, base.present.saturating_sub(count_present(&loaded.hashes)));
        }
        if !has_blocks {
            loaded.hashes.iter_mut().filter(|state| state.may_hold_data()).for_each(|hash| *hash = unknown);
        }
        Ok(loaded)
    }

    pub(super) fn entry(&self, home: Home) -> ChunkBase {
        let Summary { version, generation, end_bytes, .. } = self.summary;
        let (is_empty, is_damaged) = (home.stored_pages().next().is_none(), self.hashes.contains(&BlockState::Unknown));
        ChunkBase {
            version,
            generation,
            end_bytes: if planted(Mutant::ForgetEnds) { 0 } else { end_bytes },
            present: self.present_elsewhere + count_present(&self.hashes),
            occupancy: if is_empty { Occupancy::Empty } else { Occupancy::Any },
            is_damaged,
            home,
        }
    }
}

pub(super) struct Apply<'a, D: Disk> {
    pub plan: &'a Plan<D>,
    pub is_disk_full: bool,
}

impl<D: Disk> Apply<'_, D> {
    pub(super) fn run(&self, txn: &mut Transaction<'_, D>) -> Result<()> {
        let keyed =
            self.plan.collect()?.into_iter().map(|((pg, chunk), work)| (ChunkKey { pg, chunk, size: work.size }, work));
        let mut all: Vec<_> = keyed.collect();
        // New chunks get slots and pages in the order of their files. Adoptions may be undone, so they get what the others leave.
        all.sort_by_cached_key(|(key, work)| {
            let slot = work.base.as_ref().filter(|_| work.incoming.is_empty()).map(|base| base.home.slot);
            (
                self.is_disk_full && !work.only_frees(),
                !work.incoming.is_empty(),
                key.pg.volume,
                slot.is_none(),
                slot,
                key.chunk,
            )
        });
        let mut left = all.into_iter();
        while !left.as_slice().is_empty() {
            let most = PREFETCHED_CHUNKS.min(txn.files.seek_window().seeks());
            let batch: Vec<_> = left.by_ref().take(most).collect();
            txn.files.pages.prefetch(batch.iter().flat_map(|(key, work)| {
                let pages = kept_base(work).map_or(&[][..], |base| base.home.pages());
                pages
                    .iter()
                    .zip(touched_pages(txn.files.geometry.paging(key.size), work))
                    .filter_map(|(page, is)| is.then_some(*page))
            }));
            for (key, work) in batch {
                match self.chunk(txn, key, work) {
                    Err(error) if error.is_no_space() && self.may_go_on(txn) => txn.is_whole = false,
                    change => change?.map_or(Ok(()), |change| txn.add(change)).during("writing hashes")?,
                }
            }
        }
        Ok(())
    }

    /// Whether the checkpoint may continue after a chunk has found no space. A failed batch may have held the blocks of earlier chunks, unless the disk was known to be full.
    fn may_go_on(&self, txn: &Transaction<'_, D>) -> bool {
        let has_lost_others = txn.written.batch.has_failed && !self.is_disk_full;
        (!has_lost_others || planted(Mutant::CommitLostBatch)) && !planted(Mutant::DeletionWaitsForSpace)
    }

    /// Returns the number of blocks. On a full disk each chunk is a batch by itself, so that those which fit can be committed.
    fn write_blocks(
        &self,
        next: &NextChunk<D>,
        slot: &Region<D::File>,
        batch: &mut Batch<D::File>,
        damage: &Damage,
    ) -> io::Result<usize> {
        next.write(slot, batch, damage)?;
        if self.is_disk_full {
            batch.submit()?;
        }
        Ok(next.written_blocks())
    }

    fn chunk(&self, txn: &mut Transaction<'_, D>, key: ChunkKey, mut work: ChunkWork<D>) -> Result<Option<Change>> {
        // A checkpoint on a full disk may have committed these already.
        let version = work.base.as_ref().map(|base| base.version);
        let done = work.ops.iter().position(|op| Some(op.position()) == version).map_or(0, |last| last + 1);
        work.ops.drain(..done);
        if work.ops.is_empty() {
            return Ok(None);
        }
        let old = work.base.as_ref().map(|base| base.home.clone());
        let removal = |old: Option<Home>| {
            old.is_some().then_some(Change { key, old, new: None, is_adopted: false, discarded: 0..0 })
        };
        if matches!(work.ops.last(), Some(Op::Delete { .. })) {
            return Ok(removal(old));
        }
        let place = old.as_ref().map(|old| txn.files.place_of(key, old));
        let blocks = place.map(|place| txn.written.open(place)).transpose().during("opening a chunk")?.flatten();
        let paging = txn.files.geometry.paging(key.size);
        let mut loaded = match kept_base(&work) {
            Some(base) => Loaded::of(txn, (key, base), Some(touched_pages(paging, &work)), blocks.is_some())?,
            None => Loaded::empty(paging),
        };
        let mut next = NextChunk::new(key.pg, key.chunk, loaded.summary, std::mem::take(&mut loaded.hashes));
        work.ops.into_iter().for_each(|op| next.apply(op));
        if !next.summary.exists {
            return Ok(removal(old));
        }
        let offers = work.incoming.iter().filter_map(|tag| self.plan.incoming.get(tag));
        let needs_other_pages = loaded.present_elsewhere > 0 && !planted(Mutant::AdoptPart);
        let adopted = offers
            .filter(|offered| !needs_other_pages && can_adopt(&next, offered))
            .find_map(|offered| Some((offered.place, txn.written.open(offered.place).ok()??, &offered.segment)));
        let is_adopted = adopted.is_some();
        let write = || -> io::Result<Change> {
            let pages = txn.prepare_pages(key, old.as_ref(), &next.hashes, &loaded.is_loaded)?;
            let damage = &txn.files.damage;
            let (slot, discarded) = match (adopted, place.zip(blocks)) {
                (Some((place, slot, segment)), _) => {
                    next.begin_in(segment);
                    let count = self.write_blocks(&next, &slot, &mut txn.written.batch, damage)?;
                    txn.written.add(&slot, count)?;
                    (place.slot, 0..0)
                }
                (None, Some((place, blocks))) => {
                    let discarded = self.discard(&mut next, &blocks)?;
                    let count = self.write_blocks(&next, &blocks, &mut txn.written.batch, damage)?;
                    txn.written.add(&blocks, count)?;
                    (place.slot, discarded)
                }
                (None, None) => {
                    (txn.fill_new_slot(key, |slot, batch| self.write_blocks(&next, slot, batch, damage))?.slot, 0..0)
                }
            };
            self.plan.taken.add(bytes_of_blocks(next.filled.len() as u32), bytes_of_blocks(next.sources.len() as u32));
            let home = Home { slot, pages: txn.place_pages(old.as_ref(), pages)? };
            let has_only_holes = next.hashes.iter().copied().all(is_hole);
            let mut new = Loaded { summary: next.summary, hashes: next.hashes, ..loaded }.entry(home);
            if has_only_holes {
                new.occupancy = Occupancy::OnlyHoles;
            }
            Ok(Change { key, old, new: Some(new), is_adopted, discarded })
        };
        write().map(Some).during_with(|| format!("writing chunk {} of group {}", key.chunk, key.pg))
    }

    /// Returns the span that a trim job has to punch. On a full disk the chunk's own writes may need that space, so it is freed now.
    fn discard(&self, next: &mut NextChunk<D>, blocks: &Region<D::File>) -> io::Result<std::ops::Range<u32>> {
        if next.fresh {
            next.punched =
                (0..).zip(&next.hashes).filter(|(_, state)| !state.may_hold_data()).map(|(block, _)| block).collect();
        }
        for (first, count) in runs(&next.punched).into_iter().filter(|_| self.is_disk_full && next.written_blocks() > 0)
        {
            blocks.punch(bytes_of_blocks(first), bytes_of_blocks(count))?;
        }
        Ok(next
            .punched
            .first()
            .zip(next.punched.last())
            .map_or(0..0, |(first, last)| u32::from(*first)..u32::from(*last) + 1))
    }
}

/// The old entry, unless the chunk is deleted on the way.
fn kept_base<D: Disk>(work: &ChunkWork<D>) -> Option<&ChunkBase> {
    work.base.as_ref().filter(|_| !work.ops.iter().any(|op| matches!(op, Op::Delete { .. })))
}

fn touched_pages<D: Disk>(paging: Paging, work: &ChunkWork<D>) -> Vec<bool> {
    let mut touched = vec![false; paging.pages];
    for pages in work.ops.iter().map(|op| paging.pages_of(op.blocks(work.size.blocks()))) {
        touched.iter_mut().take(pages.end).skip(pages.start).for_each(|is_touched| *is_touched = true);
    }
    touched
}

/// An absent block shows the layer below, and a hole does not.
fn is_hole(state: BlockState) -> bool {
    match state {
        BlockState::Hole => true,
        BlockState::Absent => planted(Mutant::AbsentCountsAsHole),
        BlockState::Data(_) | BlockState::Unknown => false,
    }
}
