//! Incoming slots: large writes lie there instead of in the journal, each block where its chunk has it (design 6.1). Before disk format 5 each is
//! a file, and `spares` has empty ones ready.
//!
//! Responsible for: which there are, and what a sync has to cover of them. Guarantees: a block of one is written once. Must not know: which writes
//! go there, and what a checkpoint does with them.

pub(crate) mod spares;

pub(crate) use spares::SpareOrder;

use crate::chunk_entry::Slot;
use crate::disk::{Disk, WriteBack};
use crate::layout::{DataFileId, SlotPlace};
use crate::mutants::{Mutant, planted};
use crate::record::{Kind, le32};
use crate::region::Region;
use crate::segment::{Segment, TAG_BIT, Tag};
use crate::shared_syncs::SharedDisk;
use crate::state::JournalPosition;
use crate::superblock::INCOMING_DIR;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use weft_types::{ChunkId, PgId};

/// `number` is the life of the store in the upper half, and a count in the lower.
pub(crate) fn path_of(number: u64) -> String {
    format!("{INCOMING_DIR}/{number:016x}")
}

/// The data of a slot entry's record. The record's own checksums do not cover data.
fn seal_slot(slot: Slot, body: &[u8]) -> [u8; 8] {
    let crc = crc32c::crc32c_append(crc32c::crc32c(body), &slot.0.to_le_bytes());
    (u64::from(crc) << 32 | u64::from(slot.0)).to_le_bytes()
}

/// `None` when the data are torn or damaged.
pub(crate) fn slot_in(body: &[u8], data: &[u8]) -> Option<Slot> {
    Some(Slot(le32(data, 0))).filter(|slot| seal_slot(*slot, body) == data)
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Format {
    /// It knows no incoming files.
    Earlier,
    /// By the next sync. Large writes go to the journal until then.
    ToBeRaised,
    Raised,
}

#[derive(Default)]
pub(crate) struct Pace {
    pub unsynced_bytes: u64,
    pub poor_syncs: u32,
    pub pause_bytes: u64,
}

/// What jobs on other threads know of one.
pub(crate) struct IncomingFile<D: Disk> {
    pub path: String,
    /// `None` for a file.
    pub slot: Option<SlotPlace>,
    pub segment: Arc<Segment<D::File>>,
    /// It has its chunk's name.
    is_adopted: AtomicBool,
}

impl<D: Disk> IncomingFile<D> {
    pub(crate) fn is_adopted(&self) -> bool {
        self.is_adopted.load(Ordering::Acquire)
    }

    pub(crate) fn note_adopted(&self) {
        self.is_adopted.store(true, Ordering::Release);
    }
}

/// One of them as a checkpoint sees it.
pub(crate) struct Offered<D: Disk> {
    pub file: Arc<IncomingFile<D>>,
    /// All blocks that it holds. `None`: an earlier process wrote it, and may have left more.
    pub blocks: Option<usize>,
    /// No entry needs it after this checkpoint.
    pub is_spent: bool,
}

pub(crate) struct Held<D: Disk> {
    pub file: Arc<IncomingFile<D>>,
    pub number: u64,
    /// Its replica serves no reads.
    pub is_unread: bool,
    pub written: Option<BTreeSet<u16>>,
    pub bytes: u64,
    /// Where the journal stood when the file was made, and when it was last written to.
    pub made_at: JournalPosition,
    pub written_at: JournalPosition,
}

pub(crate) struct Incoming<D: Disk> {
    pub format: Format,
    pub files: BTreeMap<Tag, Held<D>>,
    /// The file that takes a chunk's next blocks.
    pub open: BTreeMap<(PgId, ChunkId), Tag>,
    /// Files of an earlier process that no entry needs. A replay may still want them, until a state file says that it need not.
    pub left_over: Vec<String>,
    /// The same for slots.
    pub left_over_slots: Vec<SlotPlace>,
    /// The conversion waits for the last incoming file, so none is begun.
    pub is_draining: bool,
    /// The opening has found direct entries, and no checkpoint has ended since.
    pub was_replayed: bool,
    pub spares: spares::Spares<D>,
    /// A file was begun or lacking since the last sync began.
    pub wants_spares: bool,
    pub count: u32,
    pub bytes: u64,
    pub pace: Pace,
}

/// What has to be durable with the journal's records.
pub(crate) struct IncomingScope<D: Disk> {
    files: Vec<Arc<Segment<D::File>>>,
    /// Those of them whose pages would only push useful ones out of the cache.
    unread: Vec<Arc<Segment<D::File>>>,
    /// When some of them are new.
    names: Option<SharedDisk<D>>,
}

impl<D: Disk> IncomingScope<D> {
    pub(crate) fn run(&self) -> io::Result<()> {
        // All are on their way first, so that the file system commits their places once.
        self.files.iter().try_for_each(|segment| segment.file.write_back(WriteBack::Begin))?;
        self.files.iter().try_for_each(|segment| segment.file.sync())?;
        self.unread.iter().for_each(|segment| segment.file.drop_cached_pages());
        self.names.as_ref().map_or(Ok(()), |disk| disk.sync_dir(INCOMING_DIR))
    }
}

impl<D: Disk> Incoming<D> {
    pub(crate) fn new() -> Self {
        let (files, open) = (BTreeMap::new(), BTreeMap::new());
        Self {
            format: Format::Earlier,
            files,
            open,
            left_over: Vec::new(),
            left_over_slots: Vec::new(),
            is_draining: false,
            was_replayed: false,
            spares: spares::Spares::new(),
            wants_spares: false,
            count: 0,
            bytes: 0,
            pace: Pace::default(),
        }
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.files.is_empty() && self.left_over.is_empty() && self.left_over_slots.is_empty()
    }

    pub(crate) fn segment(&self, tag: Tag) -> Option<&Arc<Segment<D::File>>> {
        self.files.get(&tag).map(|held| &held.file.segment)
    }

    /// Whether a checkpoint may have adopted files without having ended.
    pub(crate) fn may_be_adopted(&self) -> bool {
        self.was_replayed || self.files.values().any(|held| held.file.is_adopted())
    }

    pub(crate) fn left_over(&self) -> Vec<String> {
        self.left_over.clone()
    }

    /// `None` when the journal alone has to be synced.
    pub(crate) fn scope(&self, disk: &SharedDisk<D>, synced: JournalPosition) -> Option<IncomingScope<D>> {
        let unsynced = || self.files.values().filter(|held| held.written.is_some() && held.written_at >= synced);
        let has_new = unsynced().any(|held| held.made_at >= synced && held.file.slot.is_none())
            && !planted(Mutant::SkipIncomingNames);
        let files = unsynced().filter(|_| !planted(Mutant::SkipIncomingSync));
        let mut files: Vec<_> = files.map(|held| Arc::clone(&held.file.segment)).collect();
        files.dedup_by(|a, b| a.file.shares_descriptor(&b.file));
        let unread = unsynced().filter(|held| held.is_unread).map(|held| Arc::clone(&held.file.segment)).collect();
        (has_new || !files.is_empty()).then(|| IncomingScope { files, unread, names: has_new.then(|| disk.clone()) })
    }

    /// For a checkpoint that begins. Nothing more is written to any of them.
    pub(crate) fn offer(&mut self, still_needed: &BTreeSet<Tag>) -> BTreeMap<Tag, Offered<D>> {
        self.open.clear();
        let offered = |(tag, held): (&Tag, &Held<D>)| {
            let blocks = held.written.as_ref().map(BTreeSet::len);
            (*tag, Offered { file: Arc::clone(&held.file), blocks, is_spent: !still_needed.contains(tag) })
        };
        self.files.iter().map(offered).collect()
    }

    /// A checkpoint has ended, and these and all that was left over are needed no more. Returns the slots among them.
    pub(crate) fn forget(&mut self, spent: &[Tag]) -> Vec<SlotPlace> {
        let mut slots = std::mem::take(&mut self.left_over_slots);
        for held in spent.iter().filter_map(|tag| self.files.remove(tag)) {
            self.bytes -= held.bytes;
            slots.extend(held.file.slot);
        }
        (self.left_over, self.was_replayed) = (Vec::new(), false);
        slots
    }

    pub(crate) fn switch_to_slots(&mut self) {
        (self.format, self.spares, self.wants_spares) = (Format::Raised, spares::Spares::new(), false);
    }

    /// The kind and the data of the record of an entry whose blocks lie there.
    pub(crate) fn record_of(&self, tag: Tag, body: &[u8]) -> Option<(Kind, [u8; 8])> {
        let held = self.files.get(&tag)?;
        Some(held.file.slot.map_or((Kind::DirectEntry, held.number.to_le_bytes()), |place| {
            (Kind::SlotEntry, seal_slot(place.slot, body))
        }))
    }

    /// The slots of one data file share a descriptor, so that one call syncs them all.
    pub(crate) fn descriptor_of(&self, file: DataFileId) -> Option<Region<D::File>> {
        let held = self.files.values().rfind(|held| held.file.slot.is_some_and(|place| place.file == file))?;
        Some(held.file.segment.file.clone())
    }

    pub(crate) fn hold(
        &mut self,
        number: u64,
        file: D::File,
        written: Option<BTreeSet<u16>>,
        head: JournalPosition,
    ) -> Tag {
        self.hold_region(number, None, Region::whole(file), written, head)
    }

    pub(crate) fn hold_slot(
        &mut self,
        place: SlotPlace,
        file: &Region<D::File>,
        written: Option<BTreeSet<u16>>,
        head: JournalPosition,
    ) -> Tag {
        self.hold_region(0, Some(place), file.at(place.offset_bytes, place.size.bytes().into()), written, head)
    }

    fn hold_region(
        &mut self,
        number: u64,
        slot: Option<SlotPlace>,
        file: Region<D::File>,
        written: Option<BTreeSet<u16>>,
        head: JournalPosition,
    ) -> Tag {
        self.count = self.count.wrapping_add(1);
        let tag = TAG_BIT | self.count;
        let (segment, path) =
            (Arc::new(Segment::new(file, tag.into())), slot.map_or_else(|| path_of(number), |place| place.file.path()));
        let file = Arc::new(IncomingFile { path, slot, segment, is_adopted: AtomicBool::new(false) });
        self.files
            .insert(tag, Held { file, number, is_unread: false, written, bytes: 0, made_at: head, written_at: head });
        tag
    }

    pub(crate) fn count_bytes(&mut self, tag: Tag, bytes: u64) {
        if let Some(held) = self.files.get_mut(&tag) {
            held.bytes += bytes;
            self.bytes += bytes;
        }
    }
}
