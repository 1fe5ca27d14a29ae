//! Incoming files: large writes lie there instead of in the journal, each block where a chunk's file has it (design 6.1).
//!
//! Responsible for: which files there are, and what a sync has to cover of them. Guarantees: a block of such a file is written once. Must not know:
//! what a checkpoint does with them. `format` makes a disk ready for them, `writing` decides what goes there,
//! `spares` has empty ones ready, and `replay` finds it all again.

mod format;
mod replay;
mod spares;
mod writing;

pub(crate) use format::FormatRaise;
pub(crate) use replay::DirectEntries;
pub(crate) use spares::SpareOrder;

use crate::disk::{Disk, DiskFile, WriteBack};
use crate::journal::Segment;
use crate::mutants::{Mutant, planted};
use crate::shared_syncs::SharedDisk;
use crate::state::JournalPosition;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use weft_types::{ChunkId, PgId};

pub(crate) const INCOMING_DIR: &str = "incoming";
/// No lap has this bit.
const TAG_BIT: u32 = 1 << 31;

/// Names an incoming file in memory, wherever a lap names a segment.
pub(crate) type Tag = u32;

pub(crate) const fn is_tag(lap: u32) -> bool {
    lap & TAG_BIT != 0
}

/// `number` is the life of the store in the upper half, and a count in the lower.
fn path_of(number: u64) -> String {
    format!("{INCOMING_DIR}/{number:016x}")
}

/// What jobs on other threads know of one.
pub(crate) struct IncomingFile<D: Disk> {
    pub path: String,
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

struct Held<D: Disk> {
    file: Arc<IncomingFile<D>>,
    number: u64,
    /// Its replica serves no reads.
    is_unread: bool,
    written: Option<BTreeSet<u16>>,
    bytes: u64,
    /// Where the journal stood when the file was made, and when it was last written to.
    made_at: JournalPosition,
    written_at: JournalPosition,
}

pub(crate) struct Incoming<D: Disk> {
    format: format::Format,
    files: BTreeMap<Tag, Held<D>>,
    /// The file that takes a chunk's next blocks.
    open: BTreeMap<(PgId, ChunkId), Tag>,
    /// Files of an earlier process that no entry needs. A replay may still want them, until a state file says that it need not.
    left_over: Vec<String>,
    /// The opening has found direct entries, and no checkpoint has ended since.
    was_replayed: bool,
    spares: spares::Spares<D>,
    /// A file was begun or lacking since the last sync began.
    wants_spares: bool,
    count: u32,
    bytes: u64,
    pace: writing::Pace,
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
        self.files.iter().try_for_each(|segment| segment.syncs.run(|| segment.file.write_back(WriteBack::Begin)))?;
        self.files.iter().try_for_each(|segment| segment.sync())?;
        self.unread.iter().for_each(|segment| segment.file.drop_cached_pages());
        self.names.as_ref().map_or(Ok(()), |disk| disk.sync_dir(INCOMING_DIR))
    }
}

impl<D: Disk> Incoming<D> {
    pub(crate) fn new() -> Self {
        let (files, open) = (BTreeMap::new(), BTreeMap::new());
        Self {
            format: format::Format::Earlier,
            files,
            open,
            left_over: Vec::new(),
            was_replayed: false,
            spares: spares::Spares::new(),
            wants_spares: false,
            count: 0,
            bytes: 0,
            pace: writing::Pace::default(),
        }
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.files.is_empty() && self.left_over.is_empty()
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
        let has_new = unsynced().any(|held| held.made_at >= synced) && !planted(Mutant::SkipIncomingNames);
        let files = unsynced().filter(|_| !planted(Mutant::SkipIncomingSync));
        let files: Vec<_> = files.map(|held| Arc::clone(&held.file.segment)).collect();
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

    /// A checkpoint has ended, and has removed these and all that was left over.
    pub(crate) fn forget(&mut self, spent: &[Tag]) {
        self.bytes -= spent.iter().filter_map(|tag| self.files.remove(tag)).map(|held| held.bytes).sum::<u64>();
        (self.left_over, self.was_replayed) = (Vec::new(), false);
    }

    fn hold(&mut self, number: u64, file: D::File, written: Option<BTreeSet<u16>>, head: JournalPosition) -> Tag {
        self.count = self.count.wrapping_add(1);
        let tag = TAG_BIT | self.count;
        let segment = Arc::new(Segment::new(file, tag.into()));
        let file = Arc::new(IncomingFile { path: path_of(number), segment, is_adopted: AtomicBool::new(false) });
        self.files
            .insert(tag, Held { file, number, is_unread: false, written, bytes: 0, made_at: head, written_at: head });
        tag
    }

    fn count_bytes(&mut self, tag: Tag, bytes: u64) {
        if let Some(held) = self.files.get_mut(&tag) {
            held.bytes += bytes;
            self.bytes += bytes;
        }
    }
}
