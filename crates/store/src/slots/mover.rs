//! Copying chunks from files of their own into slots.
//!
//! Guarantees: versions and hashes stay, so no other replica notices; the old file stays until the commit; damage moves along as damage.

use super::apply::Loaded;
use super::transaction::{Change, Transaction};
use crate::chunk_entry::{ChunkBase, Home};
use crate::damage::{Damage, UncopiedBlock};
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::error::{IoContext, Result, is_device_failure};
use crate::layout::{ChunkKey, bytes_of_blocks};
use crate::mutants::{Mutant, planted};
use crate::plan::{GroupPlan, Plan};
use crate::region::Region;
use std::cmp::Ordering;
use std::io;
use std::ops::Bound;
use weft_types::{BLOCK_SIZE, BlockIndex, BlockState, ChunkId, PgId};

/// The inode and the trailer of a nearly empty chunk cost about as much as copying this.
const LEAST_CHUNK_BYTES: u64 = 128 << 10;
const RUN_BLOCKS: usize = 256;

type Candidate<'p, D> = (&'p GroupPlan<D>, ChunkId, &'p ChunkBase);

/// Moves at least one chunk, and stops at `budget_bytes` or when the disk is full.
pub(super) fn run<D: Disk>(txn: &mut Transaction<'_, D>, plan: &Plan<D>, budget_bytes: u64) -> Result<()> {
    let most = budget_bytes.div_ceil(LEAST_CHUNK_BYTES).max(1) as usize;
    let mut next = candidates(plan, txn.allocation.last_moved, most);
    if next.is_empty() {
        next = candidates(plan, None, most);
    }
    let mut spent_bytes = 0;
    for (group, chunk, base) in next {
        match move_chunk(txn, (group, chunk, base)) {
            Err(error) if error.is_no_space() => break,
            change => txn.add(change?).during("writing hashes")?,
        }
        txn.allocation.last_moved = Some((group.pg, chunk));
        spent_bytes += bytes_of_blocks(base.present.into()).max(LEAST_CHUNK_BYTES);
        if spent_bytes >= budget_bytes {
            break;
        }
    }
    Ok(())
}

/// Image by image and not group by group, so that each image gets neighbouring slots.
fn candidates<D: Disk>(plan: &Plan<D>, last: Option<(PgId, ChunkId)>, most: usize) -> Vec<Candidate<'_, D>> {
    let of_groups = plan.groups.iter().filter_map(|group| {
        let from = match last.map(|(pg, chunk)| (group.pg.volume.cmp(&pg.volume), chunk)) {
            Some((Ordering::Less, _)) => return None,
            Some((Ordering::Equal, chunk)) => Bound::Included(chunk),
            _ => Bound::Unbounded,
        };
        let in_files = group.chunks.range((from, Bound::Unbounded)).filter(|(_, base)| base.home.slot().is_none());
        Some(in_files.take(most.min(group.chunk_files)).map(move |(chunk, base)| (group, *chunk, base)))
    });
    let mut found: Vec<_> = of_groups.flatten().collect();
    found.sort_by_key(|(group, chunk, _)| (group.pg.volume, *chunk));
    found.truncate(most);
    found
}

fn move_chunk<D: Disk>(txn: &mut Transaction<'_, D>, (group, chunk, base): Candidate<'_, D>) -> Result<Change> {
    let (key, old) = (ChunkKey { pg: group.pg, chunk, size: group.size }, Some(&base.home));
    let doing = || format!("moving chunk {chunk} of group {}", key.pg);
    let source = txn.files.open_by_name(key, &base.home, OpenMode::ReadOnly).during_with(doing)?;
    let mut loaded = Loaded::of(txn, (key, base), None, source.is_some())?;
    // The trailer of an interrupted checkpoint may be durable without its blocks, so those entries must not count as applied.
    if !planted(Mutant::MoveTrustsTrailer) {
        loaded.summary.version = loaded.summary.version.min(group.applied_before);
    }
    let pages = txn.prepare_pages(key, old, &loaded.hashes, &loaded.is_loaded).during_with(doing)?;
    let damage = &txn.files.damage;
    let fill = |slot: &Region<D::File>| source.map_or(Ok(0), |source| copy(key, &loaded.hashes, &source, slot, damage));
    let place = txn.fill_new_slot(key, fill).during_with(doing)?;
    let home = Home::Slot(place.slot, txn.place_pages(old, pages).during_with(doing)?);
    Ok(Change { key, old: old.cloned(), new: Some(loaded.entry(home)), is_adopted: false, discarded: 0..0 })
}

/// Returns the number of blocks. An unreadable one becomes zeros, and is repaired from another replica.
fn copy<F: DiskFile>(
    key: ChunkKey,
    hashes: &[BlockState],
    from: &Region<F>,
    to: &Region<F>,
    damage: &Damage,
) -> io::Result<usize> {
    // Read-ahead would fill the cache with the zeros of a sparse file.
    if !hashes.iter().all(|state| state.may_hold_data()) {
        from.file().expect_random_access()?;
    }
    let (mut next, mut copied) = (0, 0);
    for run in hashes.chunk_by(|a, b| a.may_hold_data() == b.may_hold_data()).flat_map(|run| run.chunks(RUN_BLOCKS)) {
        let first = next;
        next += run.len() as u32;
        if !run[0].may_hold_data() {
            continue;
        }
        let mut bytes = vec![0; run.len() * BLOCK_SIZE];
        if from.read_exact_at(&mut bytes, bytes_of_blocks(first)).is_err() {
            for ((bytes, state), block) in bytes.as_chunks_mut::<BLOCK_SIZE>().0.iter_mut().zip(run).zip(first..) {
                match from.read_exact_at(bytes, bytes_of_blocks(block)) {
                    Err(error) if is_device_failure(&error) => {
                        bytes.fill(0);
                        // An unknown block is rewritten anyway.
                        if let BlockState::Data(expected) = *state {
                            let block = BlockIndex(block as u16);
                            damage.note_uncopied(UncopiedBlock { pg: key.pg, chunk: key.chunk, block, expected });
                        }
                    }
                    read => read?,
                }
            }
        }
        to.write_at(&bytes, bytes_of_blocks(first))?;
        copied += run.len();
    }
    Ok(copied)
}
