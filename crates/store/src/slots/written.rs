//! The descriptors through which one checkpoint writes blocks, the pace of its writeback, and their sync.
//!
//! Guarantees: it opens each file itself before it writes, so no other job can take the report of a failed writeback from it; it holds few
//! files open. Must not know: what was written.

use super::reading::SlotFiles;
use super::seek_window::Queued;
use crate::batch::Batch;
use crate::disk::{Disk, OpenMode, WriteBack};
use crate::layout::{DataFileId, SlotPlace};
use crate::mutants::{Mutant, planted};
use crate::plan::{FILES_SYNCED_ONE_BY_ONE, QUEUED_BLOCKS};
use crate::region::Region;
use std::collections::BTreeMap;
use std::io;
use std::time::Instant;

pub(super) struct Written<'f, D: Disk> {
    files: &'f SlotFiles<D>,
    open: BTreeMap<DataFileId, Region<D::File>>,
    pub batch: Batch<D::File>,
    /// Complete only while they are few enough for a sync of each.
    unsynced: Vec<Region<D::File>>,
    /// The file that was written last, whose writeback has not begun.
    current: Option<Region<D::File>>,
    /// Written since the device was last waited for.
    queued: Queued,
    /// Nothing was written since the last sync.
    pub is_synced: bool,
}

impl<'f, D: Disk> Written<'f, D> {
    pub(super) fn new(files: &'f SlotFiles<D>) -> Self {
        Self {
            files,
            open: BTreeMap::new(),
            batch: Batch::new(files.disk.pool().cloned()),
            unsynced: Vec::new(),
            current: None,
            queued: Queued::default(),
            is_synced: true,
        }
    }

    /// `None`: the slot is lost.
    pub(super) fn open(&mut self, place: SlotPlace) -> io::Result<Option<Region<D::File>>> {
        if !self.open.contains_key(&place.file) {
            if self.open.len() > FILES_SYNCED_ONE_BY_ONE {
                self.open.pop_first();
            }
            self.open.extend(
                self.files.data.open(place.file, place.size, OpenMode::Existing)?.map(|file| (place.file, file)),
            );
        }
        let file = self.open.get(&place.file).filter(|_| !self.files.data.is_lost(place));
        Ok(file.map(|file| file.at(place.offset_bytes, place.size.bytes().into())))
    }

    /// So many blocks were written to this file or are in the batch, close to each other.
    pub(super) fn add(&mut self, file: &Region<D::File>, blocks: usize) -> io::Result<()> {
        if blocks == 0 || planted(Mutant::CommitBeforeSync) {
            return Ok(());
        }
        self.is_synced = false;
        if self.unsynced.len() <= FILES_SYNCED_ONE_BY_ONE
            && !self.unsynced.iter().any(|known| known.shares_descriptor(file))
        {
            self.unsynced.push(file.clone());
        }
        self.queued.blocks += blocks;
        self.queued.seeks += 1;
        let ends_seeks = self.queued.seeks >= self.files.seek_window().seeks();
        if ends_seeks || self.queued.blocks >= QUEUED_BLOCKS {
            self.batch.submit()?;
        }
        self.queued.waited += std::mem::take(&mut self.batch.waited);
        let began = Instant::now();
        if let Some(before) = self.current.replace(file.clone()).filter(|before| !before.shares_descriptor(file)) {
            before.write_back(WriteBack::Begin)?;
        }
        if ends_seeks {
            // Writeback would end in a hard disk's cache.
            file.sync()?;
        } else if self.queued.blocks >= QUEUED_BLOCKS {
            file.write_back(WriteBack::Finish)?;
        } else {
            self.queued.waited += began.elapsed();
            return Ok(());
        }
        self.queued.waited += began.elapsed();
        self.files.seek_window().learn(std::mem::take(&mut self.queued));
        Ok(())
    }

    pub(super) fn sync(&mut self) -> io::Result<()> {
        self.batch.submit()?;
        if self.unsynced.len() > FILES_SYNCED_ONE_BY_ONE {
            self.files.disk.sync_all()?;
        } else {
            // All are on their way first, so that the file system commits their extents once.
            self.current.iter().try_for_each(|file| file.write_back(WriteBack::Begin))?;
            self.unsynced.iter().try_for_each(Region::sync)?;
        }
        self.is_synced = true;
        Ok(())
    }
}
