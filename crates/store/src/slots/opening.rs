//! Opening the slots of a disk: deriving what is free from the index, and holding the files against it.
//!
//! Guarantees: a file that is gone or short makes its chunks damaged, never absent. It writes nothing, and on a large disk it reads no hashes.

use super::Slots;
use super::allocation::Allocation;
use super::index::Index;
use super::page_pool::PagePool;
use super::reading::SlotFiles;
use crate::chunk_entry::{Catalog, chunks_after};
use crate::config::StoreConfig;
use crate::damage::Damage;
use crate::disk::{Disk, DiskFile, Filesystem, OpenMode, Waiting};
use crate::error::{IoContext, Result, StoreError};
use crate::layout::{ChunkKey, DATA_DIR, DataFileId, HASHES_FILE, PAGE_BYTES, SlotPlace, bytes_of_blocks, page_offset};
use crate::mutants::{Mutant, planted};
use crate::region::Region;
use crate::shared_syncs::SharedDisk;
use crate::state::SlotState;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use weft_types::{ChunkSize, VolumeId};

/// Extent trees take space too. The sweep tolerates one part in so many of a file's data, and one block.
const TOLERATED_PARTS: u64 = 64;

impl<D: Disk> Slots<D> {
    /// `catalog` has what `index` says. [`Self::find_data_files`] has to follow for each volume.
    pub(crate) fn open(
        disk: &SharedDisk<D>,
        (state, index): (SlotState, Index),
        catalog: &Catalog,
        damage: Arc<Damage>,
        config: &StoreConfig,
    ) -> Result<Self> {
        let SlotState { geometry, allocated_pages, .. } = state;
        let found = disk.list("").during("listing the directory")?;
        if let Some(missing) =
            [HASHES_FILE, DATA_DIR].into_iter().find(|name| found.iter().all(|entry| entry.name != *name))
        {
            return Err(StoreError::Corrupt { file: missing.to_owned(), what: "it is missing".to_owned() });
        }
        let files = SlotFiles::open(disk.clone(), OpenMode::Existing, geometry, config, damage)?;
        let hashes_bytes = files.pages.file.file().len().during(HASHES_FILE)?;
        let mut allocation = Allocation::new(
            PagePool::new(allocated_pages, hashes_bytes, geometry.extent_pages),
            index,
            geometry,
            config,
        );
        let is_small = catalog.values().map(|(_, chunks)| chunks.len()).sum::<usize>() <= config.checked_chunks;
        if is_small {
            files.pages.prefetch(chunks_after(catalog, None).flat_map(|(.., base)| base.home.stored_pages()));
        }
        for (pg, size, chunk, base) in chunks_after(catalog, None) {
            if !allocation.add_entry(geometry, size, &base.home) {
                return Err(named_twice("a page of hashes"));
            }
            if base.is_damaged
                || base.home.stored_pages().any(|page| page_offset(page.number) + PAGE_BYTES as u64 > hashes_bytes)
            {
                files.damage.note_lost(pg, chunk);
            }
            if is_small {
                files.hashes(ChunkKey { pg, chunk, size }, &base.home, 0..size.blocks().into(), Waiting::Once)?;
            }
        }
        Ok(Self::new(files, allocation))
    }

    /// Finds the free slots of these volumes.
    pub(crate) fn find_data_files(&self, volumes: &BTreeMap<VolumeId, ChunkSize>, catalog: &Catalog) -> Result<()> {
        let SlotFiles { geometry, data, .. } = &*self.files;
        let places = || {
            chunks_after(catalog, None)
                .map(|(pg, size, _, base)| (geometry.place(pg.volume, size, base.home.slot), base.present))
        };
        self.open_data_files(volumes, places()).during(DATA_DIR)?;
        if !places().all(|(place, _)| data.claim(place) || !data.is_whole(place.file)) {
            return Err(named_twice("a slot"));
        }
        self.files.note_lost_slots(catalog);
        Ok(())
    }

    /// Holds the length and the space of each file against its chunks, which come with their present blocks.
    fn open_data_files(
        &self,
        volumes: &BTreeMap<VolumeId, ChunkSize>,
        places: impl Iterator<Item = (SlotPlace, u16)>,
    ) -> io::Result<()> {
        let SlotFiles { disk, geometry, data, damage, .. } = &*self.files;
        // Other file systems may compress, or store zeros as holes.
        let has_exact_sizes = !matches!(disk.filesystem()?, Filesystem::Other { .. });
        let listed = disk.list(DATA_DIR)?.into_iter().filter_map(|entry| DataFileId::parse(&entry.name));
        // The bytes of each file's chunks, if it has any.
        let mut expected: BTreeMap<DataFileId, Option<u64>> = listed.map(|file| (file, None)).collect();
        for (place, present) in places {
            *expected.entry(place.file).or_default().get_or_insert(0) += bytes_of_blocks(present.into());
        }
        for (id, used_bytes) in expected {
            let Some(&size) = volumes.get(&id.volume) else { continue };
            let file = match used_bytes {
                Some(_) => data.open(id, size, OpenMode::ReadOnly)?,
                // A crash during its creation may have left it short, which is no loss.
                None => Some(Region::whole(disk.open(&id.path(), OpenMode::ReadOnly)?)),
            };
            let Some(file) = file else { continue };
            if file.file().len()? < geometry.file_bytes(size) {
                continue;
            }
            data.add(id, size);
            let most_bytes = used_bytes.map_or(0, |used| used + used / TOLERATED_PARTS) + bytes_of_blocks(1);
            let Some(allocated_bytes) = data.keep_open(id, file).file().allocated_bytes()? else { continue };
            let sweep = &mut self.allocation().sweep;
            if allocated_bytes > most_bytes {
                sweep.files.insert(id);
                sweep.slots.push((id, size, geometry.slots_of(id, size)));
            }
            if has_exact_sizes && allocated_bytes < used_bytes.unwrap_or(0) && !planted(Mutant::TrustHollowFile) {
                sweep.hollow_files.insert(id);
                damage.set_hollow_files(sweep.hollow_files.len());
            }
        }
        Ok(())
    }
}

/// Checkpoints would free it twice, or let one chunk overwrite another.
fn named_twice(what: &str) -> StoreError {
    StoreError::Corrupt { file: "the index".to_owned(), what: format!("two chunks share {what}") }
}
