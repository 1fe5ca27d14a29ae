//! The order of a checkpoint into slots (design 6.3), and the files that it needs of a new disk.
//!
//! Guarantees: replacing the state file is the only commit point. A crash before it leaves the old index and pages whole, and replay repeats the
//! work. The journal is synced before any of this runs.

use super::allocation::Allocation;
use super::apply::Apply;
use super::index::{Index, open_copies};
use super::page_pool::PagePool;
use super::transaction::{Committed, Transaction};
use super::{Reach, Slots, trim};
use crate::chunk_entry::Catalog;
use crate::config::StoreConfig;
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::error::{IoContext, Result};
use crate::layout::{DATA_DIR, HASHES_FILE};
use crate::mutants::{Mutant, planted};
use crate::plan::Plan;
use crate::pool::{self, PoolUse};
use crate::region::Region;
use crate::state::SlotState;
use crate::superblock::{kept_for_opening, release_ballast, with_ballast, write_state};
use std::io;
use weft_types::invariant;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SlotTask {
    Apply,
    /// The last checkpoint lacked space.
    ApplyOnFullDisk,
}

pub(crate) struct SlotCheckpoint<D: Disk> {
    pub slots: Slots<D>,
    pub catalog: Catalog,
    pub task: SlotTask,
}

impl<D: Disk> SlotCheckpoint<D> {
    /// Blocking.
    pub(crate) fn run(&self, plan: &Plan<D>, ballast_released: &mut bool) -> Result<Committed> {
        let (files, allocation) = (&*self.slots.files, &mut *self.slots.allocation());
        allocation.release(files);
        pool::require(plan.disk.pool(), PoolUse::Release).during("checkpoint")?;
        if self.task == SlotTask::ApplyOnFullDisk && is_worth_the_ballast(plan)? {
            *ballast_released = true;
            trim::free_queued(files, allocation, &self.catalog, Reach::AllZones, &mut || true)
                .during("freeing unused space")?;
            release_ballast(&plan.disk, kept_for_opening(plan.config.ballast_bytes))?;
        }
        pool::require(plan.disk.pool(), PoolUse::Metadata).during("checkpoint")?;
        let mut txn =
            Transaction::begin(files, allocation, &plan.removals).during("opening the hashes and the index")?;
        match self.change_chunks(&mut txn, plan).and_then(|()| commit(&mut txn, plan, &self.catalog, ballast_released))
        {
            Ok(()) => Ok(txn.finish()),
            Err(error) => {
                txn.abort();
                Err(error)
            }
        }
    }

    fn change_chunks(&self, txn: &mut Transaction<'_, D>, plan: &Plan<D>) -> Result<()> {
        Apply { plan, is_disk_full: self.task == SlotTask::ApplyOnFullDisk }.run(txn)?;
        txn.write_pages().during(HASHES_FILE)?;
        if txn.is_whole {
            return Ok(());
        }
        // The other chunks are committed, which frees their old pages and slots. The journal keeps their entries, and these their incoming slots.
        txn.undo(|change| change.is_adopted && !planted(Mutant::AdoptWhileUnapplied));
        if txn.is_empty() { Err(io::ErrorKind::StorageFull.into()).during("writing chunks") } else { Ok(()) }
    }
}

/// The volume that has filled a pool may take the ballast's space too, so there it is spent only on a checkpoint that frees some.
fn is_worth_the_ballast<D: Disk>(plan: &Plan<D>) -> Result<bool> {
    Ok(plan.disk.pool().is_none()
        || planted(Mutant::BallastFeedsOtherVolume)
        || !plan.removals.is_empty()
        || plan.collect()?.values().any(|work| work.only_frees()))
}

fn commit<D: Disk>(
    txn: &mut Transaction<'_, D>,
    plan: &Plan<D>,
    catalog: &Catalog,
    ballast_released: &mut bool,
) -> Result<()> {
    let slots = txn.append_to_index(catalog).during("appending to the index")?;
    txn.written.sync().during("syncing blocks, hashes and index")?;
    invariant!(txn.is_durable(), "a checkpoint commits pages of hashes that are not on the disk");
    let state = if txn.is_whole { &plan.state } else { &plan.unapplied_state() };
    let replaced = with_ballast(&plan.disk, &plan.config, || write_state(&plan.disk, state, slots));
    *ballast_released |= !matches!(replaced, Ok(false));
    replaced.map(drop)
}

/// Makes the hashes and the index of a disk without chunks, and returns what its state file needs. Blocking.
pub(crate) fn format<D: Disk>(disk: &D, config: &StoreConfig) -> Result<SlotState> {
    let create = || -> io::Result<SlotState> {
        let hashes = [Region::whole(disk.open(HASHES_FILE, OpenMode::Truncate)?)];
        let geometry =
            if hashes[0].file().can_punch() { config.geometry } else { config.geometry.with_file_per_slot() };
        let mut allocation =
            Allocation::new(PagePool::new(0, 0, geometry.extent_pages), Index::empty(geometry), geometry, config);
        let index = open_copies(disk)?;
        disk.make_dirs(DATA_DIR)?;
        allocation.reserve(&hashes, &index, allocation.footprint)?;
        hashes.iter().chain(&index).try_for_each(Region::sync)?;
        disk.sync_dir("")?;
        Ok(SlotState { geometry, allocated_pages: allocation.pool.allocated(), index: allocation.index.state() })
    };
    create().during("creating the hashes and the index")
}
