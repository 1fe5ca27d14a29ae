//! Opening the slots of a disk: deriving what is free from the index, and holding the files against it.
//!
//! Guarantees: a file that is gone or short makes its chunks damaged, never absent. It writes nothing, and on a large disk it reads no hashes.

use super::Slots;
use super::allocation::Allocation;
use super::index::Index;
use super::page_pool::PagePool;
use super::reading::SlotFiles;
use crate::chunk_entry::{Catalog, Home, chunks_after};
use crate::config::StoreConfig;
use crate::disk::{Disk, DiskFile, OpenMode, Waiting, unless_gone};
use crate::error::{IoContext, Result, StoreError};
use crate::files::chunk_file::{ChunkCache, parse_group_name};
use crate::files::survey::{Survey, list_chunks};
use crate::layout::{ChunkKey, DATA_DIR, DataFileId, HASHES_FILE, PAGE_BYTES, bytes_of_blocks, page_offset};
use crate::mutants::{Mutant, planted};
use crate::region::Region;
use crate::shared_syncs::SharedDisk;
use crate::state::SlotState;
use crate::superblock::CHUNKS_DIR;
use crate::together::together;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use weft_types::{ChunkSize, PgId, VolumeId};

/// Extent trees take space too. The sweep tolerates one part in so many of a file's data, and one block.
const TOLERATED_PARTS: u64 = 64;

impl<D: Disk> Slots<D> {
    /// `catalog` has what `index` says. Damage is noted in that of `trailers`. [`Self::find_data_files`] has to follow for each volume.
    pub(crate) fn open(
        disk: &SharedDisk<D>,
        (state, index): (SlotState, Index),
        catalog: &Catalog,
        trailers: &ChunkCache<D>,
        config: &StoreConfig,
    ) -> Result<Self> {
        let SlotState { geometry, allocated_pages, .. } = state;
        let found = disk.list("").during("listing the directory")?;
        if let Some(missing) =
            [HASHES_FILE, DATA_DIR].into_iter().find(|name| found.iter().all(|entry| entry.name != *name))
        {
            return Err(StoreError::Corrupt { file: missing.to_owned(), what: "it is missing".to_owned() });
        }
        let files = SlotFiles::open(disk.clone(), OpenMode::Existing, geometry, config, Arc::clone(&trailers.damage))?;
        let hashes_bytes = files.pages.file.file().len().during(HASHES_FILE)?;
        let mut allocation = Allocation::new(
            PagePool::new(allocated_pages, hashes_bytes, geometry.extent_pages),
            index,
            geometry,
            config,
        );
        allocation.remains.retain(|name| found.iter().any(|entry| entry.name == *name));
        let is_small = catalog.values().map(|(_, chunks)| chunks.len()).sum::<usize>() <= config.checked_chunks;
        if is_small {
            files.pages.prefetch(chunks_after(catalog, None).flat_map(|(.., base)| base.home.stored_pages()));
        }
        let mut with_files = BTreeSet::new();
        for (pg, size, chunk, base) in chunks_after(catalog, None) {
            allocation.add_entry(geometry, size, &base.home);
            with_files.extend(base.home.slot().is_none().then_some(pg));
            if base.is_damaged
                || base.home.stored_pages().any(|page| page_offset(page.number) + PAGE_BYTES as u64 > hashes_bytes)
            {
                files.damage.note_lost(pg, chunk);
            }
            match &base.home {
                _ if !is_small => {}
                Home::File(mark) => drop(trailers.open_uncached(pg, chunk, size, *mark)?),
                home => {
                    drop(files.hashes(ChunkKey { pg, chunk, size }, home, 0..size.blocks().into(), Waiting::Once)?)
                }
            }
        }
        let slots = Self::new(files, allocation);
        if !with_files.is_empty() {
            slots.find_chunk_files(with_files, catalog, config).during("listing chunks")?;
        }
        Ok(slots)
    }

    /// During a conversion: misses the chunk files that the index names, and queues the others for removal.
    fn find_chunk_files(&self, mut groups: BTreeSet<PgId>, catalog: &Catalog, config: &StoreConfig) -> io::Result<()> {
        let disk = &self.files.disk;
        groups
            .extend(unless_gone(disk.list(CHUNKS_DIR))?.iter().flatten().filter_map(|dir| parse_group_name(&dir.name)));
        let list = |pg: &PgId| unless_gone(list_chunks(disk, &mut Survey { pg: *pg, ..Survey::default() }));
        for some in Vec::from_iter(groups).chunks(config.survey_threads.max(1)) {
            for (&pg, listed) in some.iter().zip(together("weft-survey", some, list)?) {
                let mut listed = BTreeSet::from_iter(listed?.unwrap_or_default());
                let entries = catalog.get(&pg).into_iter().flat_map(|(_, chunks)| chunks.iter());
                for (chunk, _) in entries.filter(|(_, base)| base.home.slot().is_none()) {
                    if !listed.remove(chunk) && !planted(Mutant::GoneIsAbsent) {
                        self.files.damage.note_lost(pg, *chunk);
                    }
                }
                self.allocation().files_to_unlink.extend(listed.into_iter().map(|chunk| (pg, chunk)));
            }
        }
        Ok(())
    }

    /// Finds the free slots of these volumes.
    pub(crate) fn find_data_files(&self, volumes: &BTreeMap<VolumeId, ChunkSize>, catalog: &Catalog) -> io::Result<()> {
        let SlotFiles { disk, geometry, data, .. } = &*self.files;
        let places = || {
            chunks_after(catalog, None).filter_map(|(pg, size, _, base)| {
                Some((geometry.place(pg.volume, size, base.home.slot()?), base.present))
            })
        };
        let listed = disk.list(DATA_DIR)?.into_iter().filter_map(|entry| DataFileId::parse(&entry.name));
        // The bytes of each file's chunks, if it has any.
        let mut expected: BTreeMap<DataFileId, Option<u64>> = listed.map(|file| (file, None)).collect();
        for (place, present) in places() {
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
            if data.keep_open(id, file).file().allocated_bytes()?.is_some_and(|bytes| bytes > most_bytes) {
                let sweep = &mut self.allocation().sweep;
                sweep.files.insert(id);
                sweep.slots.push((id, size, geometry.slots_of(id, size)));
            }
        }
        for (place, _) in places() {
            data.claim(place);
        }
        self.files.note_lost_slots(catalog);
        Ok(())
    }
}
