//! Disk formats 1 to 4, which have a file for each chunk: their migration to format 5 at an opening, and their reader for salvage and inspection
//! (design 6.4). No other module knows them.
//!
//! | step | module | commit point |
//! |---|---|---|
//! | check the free space | `space` | none: a refusal changes nothing |
//! | index the chunk files, and copy the incoming files to incoming slots | `first_index`, `incoming_files` | the first state file of format 5 |
//! | point the journal's records at those slots | `journal_patches` | the removal of their list |
//! | copy the chunk files to slots, a batch at a time | `mover` | a state file for each batch |
//! | delete what is left | `remains` | none |
//!
//! Guarantees: it applies no entry and changes no hash, so no other replica notices it. After a power loss it resumes at the last commit point.
//! The migration also finishes a disk that release 0.3.0 or 0.4.0 has partly converted. Must not know: the open store.

mod chunk_file;
mod first_index;
mod incoming_files;
mod inventory;
mod journal_patches;
mod mover;
mod old_chunks;
mod progress;
mod remains;
mod space;
#[cfg(test)]
mod tests;

pub(crate) use chunk_file::open_blocks;
pub(crate) use incoming_files::open_incoming_blocks;
pub(crate) use old_chunks::{IndexChains, OldChunks};

use crate::chunk_entry::Chunks;
use crate::config::StoreConfig;
use crate::damage::Damage;
use crate::disk::Disk;
use crate::error::Result;
use crate::journal::Journal;
use crate::journal_home::JournalHome;
use crate::shared_syncs::SharedDisk;
use crate::slots::Index;
use crate::state::{DiskState, SlotState};
use crate::superblock::{self, Superblock};
use std::collections::BTreeMap;
use std::sync::Arc;
use weft_types::PgId;

/// Whether an opening may have chunks to move, which takes hours. Changes nothing, and works beside a running node.
pub fn needs_migration(disk: &impl Disk) -> bool {
    disk.list(chunk_file::CHUNKS_DIR).is_ok()
}

/// A disk that is being opened. It is locked and synced.
pub(crate) struct Migration<'a, D: Disk> {
    pub disk: &'a SharedDisk<D>,
    pub home: &'a JournalHome<D>,
    pub superblock: &'a Superblock,
    pub config: &'a StoreConfig,
    /// Gets the blocks that could not be copied, so that the store has them repaired.
    pub damage: &'a Arc<Damage>,
}

/// The state file and the index of a disk with format 5.
pub(crate) struct StoredState {
    pub state: DiskState,
    pub slots: SlotState,
    pub index: Index,
    pub chunks: BTreeMap<PgId, Chunks>,
}

impl<D: Disk> Migration<'_, D> {
    /// Takes the steps that the disk still needs. Most disks need none. Blocking.
    pub(crate) fn load_as_format_5(&self) -> Result<StoredState> {
        loop {
            let state = superblock::read_state(self.disk)?;
            let Some(slots) = state.slots else {
                self.commit_first_index(&state)?;
                continue;
            };
            self.patch_journal(&state)?;
            let mut old = OldChunks::default();
            let (index, chunks) = old.load_index(self.disk, slots)?;
            let stored = StoredState { state, slots, index, chunks };
            remains::remove_all_but(self.disk, &old)?;
            if old.is_empty() {
                return Ok(stored);
            }
            self.move_chunks(stored, &old)?;
        }
    }

    /// Opens the journal for a scan. The migration appends nothing, so it keeps the life of the last opening.
    fn journal(&self, state: &DiskState) -> Result<Journal<D>> {
        Journal::open(self.home, self.superblock, state.life, state.first_live)
    }

    fn commit(&self, state: &DiskState, slots: SlotState) -> Result<()> {
        superblock::with_ballast(self.disk, self.config, || superblock::write_state(self.disk, state, slots)).map(drop)
    }
}
