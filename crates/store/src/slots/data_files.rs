//! The data files of a disk: their descriptors, their free slots, and which of them are missing or short.
//!
//! Guarantees: a slot is handed out once, and only of a file whose name and length are durable; a file that has lost slots is never created again
//! while this process runs, so its chunks stay damaged. No lock is held during I/O. Must not know: which chunk has which slot.

use super::bit_set::BitSet;
use super::lock;
use crate::chunk_entry::Slot;
use crate::config::{Geometry, StoreConfig};
use crate::disk::{Disk, DiskFile, OpenMode, Waiting, unless_gone};
use crate::layout::{DATA_DIR, DataFileId, SlotPlace};
use crate::mutants::{Mutant, planted};
use crate::region::Region;
use crate::shared_syncs::SharedDisk;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use weft_types::{ChunkSize, VolumeId, invariant};

/// The place of a chunk's blocks.
pub(crate) enum Blocks<F> {
    Open(Region<F>),
    /// Its file is gone, or too short.
    Lost,
    WouldBlock,
}

pub(crate) struct DataFiles<D: Disk> {
    disk: SharedDisk<D>,
    geometry: Geometry,
    most_open: usize,
    table: Mutex<Table<D::File>>,
    has_new_loss: AtomicBool,
    wants_spares: AtomicBool,
}

struct Table<F> {
    volumes: BTreeMap<VolumeId, Volume>,
    /// Read-only: ext4 keeps its preallocations while a file is open for writing, and they fragment later streams.
    open: BTreeMap<DataFileId, Region<F>>,
    /// The lengths of files that are too short. A missing one has 0.
    short: BTreeMap<DataFileId, u64>,
}

#[derive(Default)]
struct Volume {
    files: BTreeSet<u32>,
    free: BitSet,
    free_slots: u32,
    all_slots: u32,
    /// Behind the last slot.
    end: u32,
    next: u32,
}

impl Volume {
    /// Whether that has changed anything.
    fn set_free(&mut self, slot: u32, is_free: bool) -> bool {
        let has_changed = self.free.set(slot, is_free);
        if has_changed {
            self.free_slots = if is_free { self.free_slots + 1 } else { self.free_slots - 1 };
        }
        has_changed
    }
}

impl<D: Disk> DataFiles<D> {
    pub(super) fn new(disk: SharedDisk<D>, geometry: Geometry, config: &StoreConfig) -> Self {
        Self {
            disk,
            geometry,
            most_open: config.open_chunks.div_ceil(2),
            table: Mutex::new(Table { volumes: BTreeMap::new(), open: BTreeMap::new(), short: BTreeMap::new() }),
            has_new_loss: AtomicBool::new(false),
            wants_spares: AtomicBool::new(true),
        }
    }

    // ---- descriptors ----

    pub(super) fn for_reading(&self, place: SlotPlace, waiting: Waiting) -> io::Result<Blocks<D::File>> {
        if self.is_lost(place) {
            return Ok(Blocks::Lost);
        }
        let slot_of = |file: &Region<D::File>| Blocks::Open(file.at(place.offset_bytes, place.size.bytes().into()));
        if let Some(file) = lock(&self.table).open.get(&place.file) {
            return Ok(slot_of(file));
        }
        let opened = match waiting {
            Waiting::Refused => self.disk.try_open(&place.file.path()).map(Region::whole),
            _ => self.open(place.file, place.size, OpenMode::ReadOnly)?,
        };
        Ok(match opened {
            _ if self.is_lost(place) => Blocks::Lost,
            Some(file) => slot_of(&self.keep_open(place.file, file)),
            None => Blocks::WouldBlock,
        })
    }

    pub(super) fn keep_open(&self, id: DataFileId, file: Region<D::File>) -> Region<D::File> {
        let open = &mut lock(&self.table).open;
        if open.len() >= self.most_open
            && let Some((&neighbour, _)) = open.range(id..).next().or_else(|| open.first_key_value())
        {
            open.remove(&neighbour);
        }
        open.insert(id, file.clone());
        file
    }

    /// A new descriptor of a whole file, by its name. Notes a file that is missing or short.
    pub(crate) fn open(&self, id: DataFileId, size: ChunkSize, mode: OpenMode) -> io::Result<Option<Region<D::File>>> {
        let file = unless_gone(self.disk.open(&id.path(), mode))?;
        let length_bytes = file.as_ref().map_or(Ok(0), DiskFile::len)?;
        if length_bytes < self.geometry.file_bytes(size) {
            self.note_short(id, size, length_bytes);
        }
        Ok(file.map(Region::whole))
    }

    /// Whether [`Self::open`] would find the name in the kernel's cache.
    pub(crate) fn opens_at_once(&self, place: SlotPlace) -> bool {
        matches!(self.for_reading(place, Waiting::Refused), Ok(Blocks::Open(_)))
    }

    // ---- losses ----

    fn note_short(&self, id: DataFileId, size: ChunkSize, length_bytes: u64) {
        let table = &mut *lock(&self.table);
        if table.short.get(&id).is_some_and(|known| *known <= length_bytes) {
            return;
        }
        tracing::error!(
            disk = self.disk.describe(),
            file = id.path(),
            length_bytes,
            "a data file is missing or truncated"
        );
        table.short.insert(id, length_bytes);
        table.open.remove(&id);
        let volume = table.volumes.entry(id.volume).or_default();
        if volume.files.remove(&id.number) {
            volume.all_slots -= self.geometry.slots_per_file(size);
            for slot in self.geometry.slots_of(id, size) {
                volume.set_free(slot, false);
            }
        }
        self.has_new_loss.store(!planted(Mutant::MissDataFileLate), Ordering::Release);
    }

    pub(crate) fn is_lost(&self, place: SlotPlace) -> bool {
        lock(&self.table).short.get(&place.file).is_some_and(|length| *length < place.end_bytes())
    }

    /// Whether its slots are handed out.
    pub(super) fn is_whole(&self, id: DataFileId) -> bool {
        lock(&self.table).volumes.get(&id.volume).is_some_and(|volume| volume.files.contains(&id.number))
    }

    pub(super) fn has_new_loss(&self) -> bool {
        self.has_new_loss.load(Ordering::Acquire)
    }

    pub(super) fn take_new_loss(&self) -> bool {
        self.has_new_loss.swap(false, Ordering::AcqRel)
    }

    // ---- slots ----

    /// Makes all slots of a whole file free.
    pub(super) fn add(&self, id: DataFileId, size: ChunkSize) {
        let (mut table, slots) = (lock(&self.table), self.geometry.slots_of(id, size));
        let volume = table.volumes.entry(id.volume).or_default();
        if volume.files.insert(id.number) {
            volume.all_slots += slots.len() as u32;
            volume.end = volume.end.max(slots.end);
            for slot in slots {
                volume.set_free(slot, true);
            }
        }
    }

    /// The next free slot behind the last one, so that the chunks of a stream follow each other.
    pub(crate) fn take(&self, id: VolumeId, size: ChunkSize) -> Option<SlotPlace> {
        let mut table = lock(&self.table);
        let volume = table.volumes.entry(id).or_default();
        if volume.free_slots <= self.spare_slots(size) {
            self.want_spares();
        }
        let slot = volume.free.next_fit(volume.next, volume.end, true)?;
        let was_free = volume.set_free(slot, false);
        invariant!(was_free, "slot {slot} of volume {id} is handed out while it is in use");
        volume.next = slot + 1;
        Some(self.geometry.place(id, size, Slot(slot)))
    }

    /// Blocking, and only for the thread that may create files.
    pub(crate) fn take_or_create(&self, volume: VolumeId, size: ChunkSize) -> io::Result<SlotPlace> {
        loop {
            if let Some(place) = self.take(volume, size) {
                return Ok(place);
            }
            self.create(volume, size)?;
        }
    }

    /// Takes this slot. False when it is not free.
    pub(crate) fn claim(&self, place: SlotPlace) -> bool {
        lock(&self.table).volumes.get_mut(&place.file.volume).is_some_and(|volume| volume.set_free(place.slot.0, false))
    }

    /// Returns the space of a slot that nothing names to the file system. `file` is a writable descriptor of its data file.
    pub(super) fn clear(&self, place: SlotPlace, file: &Region<D::File>) -> io::Result<()> {
        let bytes = place.size.bytes().into();
        if !self.geometry.has_file_per_slot() {
            return file.file().punch(place.offset_bytes, bytes);
        }
        // A crash may leave the file short. That is no loss while no chunk has its slot, and the next sync of it covers the length.
        file.file().set_len(0).and_then(|()| file.file().set_len(bytes))
    }

    pub(crate) fn give_back(&self, place: SlotPlace) {
        let mut table = lock(&self.table);
        if let Some(volume) =
            table.volumes.get_mut(&place.file.volume).filter(|it| it.files.contains(&place.file.number))
        {
            let was_used = volume.set_free(place.slot.0, true);
            invariant!(was_used, "slot {} of volume {} is freed twice", place.slot.0, place.file.volume);
        }
    }

    #[cfg(test)]
    pub(super) fn used_slots(&self) -> Vec<(VolumeId, Slot)> {
        let table = lock(&self.table);
        // A crash within `clear` leaves a short file, whose slot does not exist until the file is created again.
        let exists = |it: &Volume, slot: u32| !self.geometry.has_file_per_slot() || it.files.contains(&slot);
        let slots = table.volumes.iter().flat_map(|(id, it)| {
            (0..it.end).filter(move |slot| exists(it, *slot) && !it.free.contains(*slot)).map(|slot| (*id, Slot(slot)))
        });
        slots.collect()
    }

    // ---- files ----

    fn spare_slots(&self, size: ChunkSize) -> u32 {
        self.geometry.slots_per_file(size).div_ceil(2)
    }

    pub(crate) fn want_spares(&self) {
        self.wants_spares.store(true, Ordering::Release);
    }

    pub(super) fn wants_spares(&self) -> bool {
        self.wants_spares.load(Ordering::Acquire)
    }

    /// Creates and opens files ahead, so that the store's owner finds slots for large writes without waiting.
    pub(super) fn prepare_spares(&self, volumes: &BTreeMap<VolumeId, ChunkSize>) -> io::Result<()> {
        self.wants_spares.store(false, Ordering::Release);
        for (&id, &size) in volumes {
            if lock(&self.table).volumes.get(&id).is_none_or(|volume| volume.free_slots < self.spare_slots(size)) {
                self.create(id, size)?;
            }
            let next = lock(&self.table).volumes.get(&id).and_then(|it| it.free.next_fit(it.next, it.end, true));
            next.map(|slot| self.for_reading(self.geometry.place(id, size, Slot(slot)), Waiting::Allowed))
                .transpose()?;
        }
        Ok(())
    }

    fn create(&self, volume: VolumeId, size: ChunkSize) -> io::Result<()> {
        let unused = {
            let table = lock(&self.table);
            let exists = |id: &DataFileId| table.volumes.get(&volume).is_some_and(|it| it.files.contains(&id.number));
            // With a file for each slot there may be millions, usually without a gap.
            let is_dense = |files: &&BTreeSet<u32>| files.last().is_some_and(|last| *last as usize + 1 == files.len());
            let first = table.volumes.get(&volume).map(|it| &it.files).filter(is_dense).map_or(0, BTreeSet::len) as u32;
            let mut ids =
                (first..u32::MAX / self.geometry.slots_per_file(size)).map(|number| DataFileId { volume, number });
            ids.find(|id| !exists(id) && !table.short.contains_key(id))
        };
        let id = unused.ok_or(io::ErrorKind::StorageFull)?;
        let file = Region::whole(self.disk.open(&id.path(), OpenMode::Create)?);
        // XFS preallocates behind a file that grows by writes, and a short file has to mean a loss.
        file.file().set_len(self.geometry.file_bytes(size))?;
        file.sync()?;
        if !planted(Mutant::SkipDataFileName) {
            self.disk.sync_dir(DATA_DIR)?;
        }
        self.keep_open(id, Region::whole(self.disk.open(&id.path(), OpenMode::ReadOnly)?));
        self.add(id, size);
        Ok(())
    }

    /// Forgets the files of the other volumes once all their slots are free, and returns them for the caller to unlink.
    pub(super) fn take_unused(&self, in_use: &BTreeMap<VolumeId, ChunkSize>) -> Vec<DataFileId> {
        let Table { volumes, open, .. } = &mut *lock(&self.table);
        let mut unused = Vec::new();
        volumes.retain(|&volume, it| {
            let stays = in_use.contains_key(&volume) || it.free_slots < it.all_slots;
            unused.extend(it.files.iter().take_while(|_| !stays).map(|&number| DataFileId { volume, number }));
            stays
        });
        unused.iter().for_each(|id| drop(open.remove(id)));
        unused
    }
}
