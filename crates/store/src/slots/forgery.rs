//! For tests: commits another block with its hash under the same version. See [`crate::fault::forge_block`].

use super::apply::Loaded;
use super::transaction::{Change, Transaction};
use super::{Index, Slots};
use crate::chunk_entry::{Catalog, Chunks, Home};
use crate::config::StoreConfig;
use crate::disk::{Disk, OpenMode};
use crate::layout::{ChunkKey, bytes_of_blocks};
use crate::removals::PendingRemovals;
use crate::shared_syncs::SharedDisk;
use crate::state::DiskState;
use crate::superblock::write_state;
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use weft_types::{BlockIndex, BlockState, PgId, block_hash};

pub(crate) fn forge_block<D: Disk>(
    disk: &D,
    (state, index, groups): (DiskState, Index, BTreeMap<PgId, Chunks>),
    key: ChunkKey,
    block: BlockIndex,
    bytes: &[u8],
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let (config, slot_state) = (StoreConfig::default(), state.slots.ok_or("the disk has no slots")?);
    let sizes = BTreeMap::from_iter(state.volumes.clone());
    let catalog: Catalog =
        groups.into_iter().filter_map(|(pg, chunks)| Some((pg, (*sizes.get(&pg.volume)?, Arc::new(chunks))))).collect();
    let base = catalog.get(&key.pg).and_then(|(_, chunks)| chunks.get(&key.chunk)).ok_or("the chunk is not stored")?;
    let (removals, old) = (PendingRemovals::default(), Some(&base.home));
    let slots = Slots::open(&SharedDisk::new(disk.clone()), (slot_state, index), &catalog, Arc::default(), &config)?;
    let mut allocation = slots.allocation();
    let mut txn = Transaction::begin(&slots.files, &mut allocation, &removals)?;

    let blocks = slots.files.open_by_name(key, &base.home, OpenMode::Existing)?.ok_or("the chunk's slot is lost")?;
    blocks.write_at(bytes, bytes_of_blocks(block.0.into()))?;
    txn.written.add(&blocks, 1)?;
    let mut loaded = Loaded::of(&txn, (key, base), None, true)?;
    loaded.hashes[usize::from(block.0)] = BlockState::Data(block_hash(key.pg.volume, key.chunk, block, bytes));
    let pages = txn.prepare_pages(key, old, &loaded.hashes, &loaded.is_loaded)?;
    let new = Some(loaded.entry(Home { slot: base.home.slot, pages: txn.place_pages(old, pages)? }));
    txn.add(Change { key, old: old.cloned(), new, is_adopted: false, discarded: 0..0 })?;
    txn.write_pages()?;
    let slots = txn.append_to_index(&catalog)?;
    txn.written.sync()?;
    Ok(write_state(disk, &state, slots)?)
}
