//! Incoming slots: large writes lie there instead of in the journal, each block where its chunk has it (design 6.1).
//!
//! Responsible for: which there are, and what a sync has to cover of them. Guarantees: a block of one is written once. Must not know: which writes
//! go there, and what a checkpoint does with them.

use crate::chunk_entry::Slot;
use crate::disk::{Disk, WriteBack};
use crate::layout::{DataFileId, SlotPlace};
use crate::mutants::{Mutant, planted};
use crate::record::le32;
use crate::region::Region;
use crate::segment::{Segment, TAG_BIT, Tag};
use crate::state::JournalPosition;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use weft_types::io_route::IoRoute;
use weft_types::{ChunkId, PgId};

/// The data of a slot entry's record. The record's own checksums do not cover data.
pub(crate) fn seal_slot(slot: Slot, body: &[u8]) -> [u8; 8] {
    let crc = crc32c::crc32c_append(crc32c::crc32c(body), &slot.0.to_le_bytes());
    (u64::from(crc) << 32 | u64::from(slot.0)).to_le_bytes()
}

/// `None` when the data are torn or damaged.
pub(crate) fn slot_in(body: &[u8], data: &[u8]) -> Option<Slot> {
    Some(Slot(le32(data, 0))).filter(|slot| seal_slot(*slot, body) == data)
}

#[derive(Default)]
pub(crate) struct Pace {
    pub unsynced_bytes: u64,
    /// The bytes by which earlier syncs exceeded `direct_sync_bytes`. Later small syncs draw on them.
    pub saved_bytes: u64,
    pub poor_syncs: u32,
    pub pause_bytes: u64,
    /// New incoming slots are buffered for so many more bytes of large writes, because a direct batch was slow.
    pub buffered_bytes: u64,
}

/// An incoming slot as a checkpoint sees it.
pub(crate) struct Offered<D: Disk> {
    pub place: SlotPlace,
    pub segment: Arc<Segment<D::File>>,
    /// All blocks that it holds. `None`: an earlier process wrote it, and may have left more.
    pub blocks: Option<usize>,
    /// No entry needs it after this checkpoint.
    pub is_spent: bool,
}

pub(crate) struct Held<D: Disk> {
    pub place: SlotPlace,
    pub segment: Arc<Segment<D::File>>,
    pub written: Option<BTreeSet<u16>>,
    pub bytes: u64,
    /// Where the journal stood when the slot was last written to.
    pub written_at: JournalPosition,
}

impl<D: Disk> Held<D> {
    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= self.place.size.bytes().into()
    }
}

pub(crate) struct Incoming<D: Disk> {
    pub slots: BTreeMap<Tag, Held<D>>,
    /// The slot that takes a chunk's next blocks.
    pub open: BTreeMap<(PgId, ChunkId), Tag>,
    /// Slots of an earlier process that no entry needs. A replay may still want them, until a state file says that it need not.
    pub left_over: Vec<SlotPlace>,
    pub count: u32,
    pub bytes: u64,
    pub pace: Pace,
}

/// The incoming slots that have to be durable with the journal's records.
pub(crate) struct IncomingScope<D: Disk> {
    files: Vec<Arc<Segment<D::File>>>,
    /// The buffered slots. The sync drops their pages, which would only evict what guests read.
    buffered: Vec<Arc<Segment<D::File>>>,
}

impl<D: Disk> IncomingScope<D> {
    pub(crate) fn run(&self) -> io::Result<()> {
        if !self.buffered.is_empty() {
            // All are on their way first, so that the file system commits their places once.
            self.files.iter().try_for_each(|segment| segment.file.write_back(WriteBack::Begin))?;
        }
        self.files.iter().try_for_each(|segment| segment.file.sync())?;
        self.buffered.iter().for_each(|segment| segment.file.drop_cached_pages());
        Ok(())
    }
}

impl<D: Disk> Incoming<D> {
    pub(crate) fn new() -> Self {
        let (slots, open) = (BTreeMap::new(), BTreeMap::new());
        Self { slots, open, left_over: Vec::new(), count: 0, bytes: 0, pace: Pace::default() }
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty() && self.left_over.is_empty()
    }

    pub(crate) fn segment(&self, tag: Tag) -> Option<&Arc<Segment<D::File>>> {
        self.slots.get(&tag).map(|held| &held.segment)
    }

    /// `None` when the journal alone has to be synced.
    pub(crate) fn scope(&self, synced: JournalPosition) -> Option<IncomingScope<D>> {
        let unsynced = self.slots.values().filter(|held| held.written.is_some() && held.written_at >= synced);
        let (mut files, mut buffered): (Vec<Arc<Segment<D::File>>>, _) = (Vec::new(), Vec::new());
        for held in unsynced.filter(|_| !planted(Mutant::SkipIncomingSync)) {
            buffered.extend((!held.segment.file.is_direct()).then(|| Arc::clone(&held.segment)));
            if !files.iter().any(|known| known.file.shares_descriptor(&held.segment.file)) {
                files.push(Arc::clone(&held.segment));
            }
        }
        (!files.is_empty()).then_some(IncomingScope { files, buffered })
    }

    /// The slots that wait for more blocks of their chunks.
    pub(crate) fn filling(&self) -> BTreeSet<Tag> {
        self.open.values().copied().filter(|tag| self.slots.get(tag).is_some_and(|held| !held.is_full())).collect()
    }

    /// Offers the slots to a checkpoint that begins. A slot takes further writes only if that checkpoint neither applies nor frees it.
    pub(crate) fn offer(&mut self, applied: &BTreeSet<Tag>, still_needed: &BTreeSet<Tag>) -> BTreeMap<Tag, Offered<D>> {
        self.open.retain(|_, tag| {
            still_needed.contains(tag) && !applied.contains(tag) || planted(Mutant::KeepAppliedSlotOpen)
        });
        let offered = |(tag, held): (&Tag, &Held<D>)| {
            let blocks = held.written.as_ref().map(BTreeSet::len);
            (
                *tag,
                Offered {
                    place: held.place,
                    segment: Arc::clone(&held.segment),
                    blocks,
                    is_spent: !still_needed.contains(tag),
                },
            )
        };
        self.slots.iter().map(offered).collect()
    }

    /// A checkpoint has ended, and these and all that was left over are needed no more. Returns their slots.
    pub(crate) fn forget(&mut self, spent: &[Tag]) -> Vec<SlotPlace> {
        let mut slots = std::mem::take(&mut self.left_over);
        for held in spent.iter().filter_map(|tag| self.slots.remove(tag)) {
            self.bytes -= held.bytes;
            slots.push(held.place);
        }
        slots
    }

    /// The slots of one data file share a descriptor, so that one call syncs them all.
    pub(crate) fn descriptor_of(&self, file: DataFileId) -> Option<Region<D::File>> {
        let held = self.slots.values().rfind(|held| held.place.file == file)?;
        Some(held.segment.file.clone())
    }

    /// The data of the record of an entry whose blocks lie there.
    pub(crate) fn record_data(&self, tag: Tag, body: &[u8]) -> Option<[u8; 8]> {
        Some(seal_slot(self.slots.get(&tag)?.place.slot, body))
    }

    pub(crate) fn hold(
        &mut self,
        place: SlotPlace,
        (file, route): (&Region<D::File>, IoRoute),
        written: Option<BTreeSet<u16>>,
        head: JournalPosition,
    ) -> Tag {
        self.count = self.count.wrapping_add(1);
        let tag = TAG_BIT | self.count;
        let segment =
            Arc::new(Segment::new(file.at(place.offset_bytes, place.size.bytes().into()).by_route(route), tag.into()));
        self.slots.insert(tag, Held { place, segment, written, bytes: 0, written_at: head });
        tag
    }

    pub(crate) fn count_bytes(&mut self, tag: Tag, bytes: u64) {
        if let Some(held) = self.slots.get_mut(&tag) {
            held.bytes += bytes;
            self.bytes += bytes;
        }
    }
}
