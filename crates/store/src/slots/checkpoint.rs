//! The order of a checkpoint into slots, and of the one that gives a disk format 5 (design 6.3).
//!
//! Guarantees: replacing the state file is the only commit point. A crash before it leaves the old index and pages whole, and replay repeats the
//! work. The journal is synced before any of this runs.

use super::allocation::Allocation;
use super::apply::Apply;
use super::index::{Index, open_copies};
use super::page_pool::PagePool;
use super::reading::SlotFiles;
use super::transaction::{Committed, Transaction};
use super::{Reach, Slots, mover, trim};
use crate::chunk_entry::{Catalog, chunks_after};
use crate::config::StoreConfig;
use crate::disk::{Disk, DiskFile, Filesystem, OpenMode};
use crate::error::{IoContext, Result, StoreError};
use crate::layout::{DATA_DIR, HASHES_FILE, INDEX_FILES};
use crate::mutants::{Mutant, planted};
use crate::plan::Plan;
use crate::region::Region;
use crate::state::{DiskState, SlotState};
use crate::superblock::{
    self, Superblock, VERSION_WITH_SLOTS, kept_for_opening, release_ballast, with_ballast, write_state,
};
use crate::unconverted::Unconverted;
use std::io;
use std::sync::Arc;
use weft_types::invariant;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SlotTask {
    Apply,
    /// The last checkpoint lacked space.
    ApplyOnFullDisk,
    /// Moves about so much from chunk files into slots. Its plan has no entries.
    Move {
        budget_bytes: u64,
    },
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
        if self.task == SlotTask::ApplyOnFullDisk {
            *ballast_released = true;
            trim::free_queued(files, allocation, &self.catalog, Reach::AllZones, &mut || true)
                .during("freeing unused space")?;
            release_ballast(&plan.disk, kept_for_opening(plan.config.ballast_bytes))?;
        }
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
        match self.task {
            SlotTask::Move { budget_bytes } => mover::run(txn, plan, budget_bytes)?,
            task => Apply { plan, is_disk_full: task == SlotTask::ApplyOnFullDisk }.run(txn)?,
        }
        txn.write_pages().during(HASHES_FILE)?;
        if txn.is_whole && !matches!(self.task, SlotTask::Move { .. }) {
            return Ok(());
        }
        // The other chunks are committed, which frees their old pages and slots. The journal keeps their entries, and these their incoming slots.
        txn.undo(|change| change.is_adopted && !planted(Mutant::AdoptWhileUnapplied));
        if txn.is_empty() { Err(io::ErrorKind::StorageFull.into()).during("writing chunks") } else { Ok(()) }
    }
}

fn commit<D: Disk>(
    txn: &mut Transaction<'_, D>,
    plan: &Plan<D>,
    catalog: &Catalog,
    ballast_released: &mut bool,
) -> Result<()> {
    let slots = Some(txn.append_to_index(catalog).during("appending to the index")?);
    txn.written.sync().during("syncing blocks, hashes and index")?;
    invariant!(txn.is_durable(), "a checkpoint commits pages of hashes that are not on the disk");
    let state = DiskState { slots, ..if txn.is_whole { plan.state.clone() } else { plan.unapplied_state() } };
    let replaced = with_ballast(&plan.disk, &plan.config, || write_state(&plan.disk, &state));
    *ballast_released |= !matches!(replaced, Ok(false));
    replaced.map(drop)
}

/// Writes an index of the chunk files, and commits it. No data move. `None`: the file system cannot punch holes, and slots would never return
/// their space. Blocking.
pub(crate) fn convert<D: Disk>(
    plan: &Plan<D>,
    catalog: &Catalog,
    (superblock, unconverted): (&Superblock, Arc<dyn Unconverted>),
    ballast_released: &mut bool,
) -> Result<Option<Allocation>> {
    let (disk, geometry) = (&plan.disk, plan.config.geometry);
    let mut run = || {
        let mut allocation = empty_allocation(&plan.config);
        allocation.remains = unconverted.remains();
        chunks_after(catalog, None).for_each(|(_, size, _, base)| _ = allocation.add_entry(geometry, size, &base.home));
        if !create_files(disk, &mut allocation).during("creating the hashes and the index")? {
            return Ok(None);
        }
        superblock::raise_version(disk, superblock, VERSION_WITH_SLOTS)?;
        let files =
            SlotFiles::open(disk.clone(), OpenMode::ReadOnly, geometry, &plan.config, Arc::clone(&unconverted))?;
        let mut txn =
            Transaction::begin(&files, &mut allocation, &plan.removals).during("opening the hashes and the index")?;
        commit(&mut txn, plan, catalog, ballast_released)?;
        txn.finish();
        Ok(Some(allocation))
    };
    let converted = run();
    if converted.as_ref().map_or_else(StoreError::is_no_space, Option::is_none) {
        remove_files(disk);
    }
    converted
}

/// Makes the hashes and the index of a new disk, and returns what its state file needs. `None`: the file system cannot punch holes, or lacks the
/// space. Blocking.
pub(crate) fn format<D: Disk>(disk: &D, config: &StoreConfig) -> Result<Option<SlotState>> {
    let mut allocation = empty_allocation(config);
    match create_files(disk, &mut allocation).during("creating the hashes and the index") {
        Ok(true) => {
            let (allocated_pages, index) = (allocation.pool.allocated(), allocation.index.state());
            Ok(Some(SlotState { geometry: config.geometry, allocated_pages, index }))
        }
        Err(error) if !error.is_no_space() => Err(error),
        _ => {
            remove_files(disk);
            Ok(None)
        }
    }
}

fn empty_allocation(config: &StoreConfig) -> Allocation {
    let geometry = config.geometry;
    Allocation::new(PagePool::new(0, 0, geometry.extent_pages), Index::empty(geometry), geometry, config)
}

/// Guests need the space. A file that stays is used again by the next attempt.
fn remove_files<D: Disk>(disk: &D) {
    INDEX_FILES.into_iter().chain([HASHES_FILE]).for_each(|path| drop(disk.remove(path)));
}

/// False when the file system cannot punch holes.
fn create_files<D: Disk>(disk: &D, allocation: &mut Allocation) -> io::Result<bool> {
    let hashes = [Region::whole(disk.open(HASHES_FILE, OpenMode::Truncate)?)];
    if matches!(disk.filesystem()?, Filesystem::Other { .. }) && !hashes[0].file().can_punch() {
        return Ok(false);
    }
    let index = open_copies(disk)?;
    disk.make_dirs(DATA_DIR)?;
    allocation.reserve(&hashes, &index, allocation.footprint)?;
    hashes.iter().chain(&index).try_for_each(Region::sync)?;
    disk.sync_dir("").map(|()| true)
}
