//! What memory keeps of each chunk that a checkpoint has stored. The index has the same entries.
//!
//! The order of fields and variants is on the disk. Must not know: files.

use serde::{Deserialize, Serialize, Serializer};
use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;
use weft_types::checksum::zero_hash;
use weft_types::{
    BlockHash, BlockIndex, BlockState, ChunkId, ChunkIndex, ChunkSize, LogPosition, ObjectId, PgId, TruncateGeneration,
    VolumeId,
};

/// The stored chunks of one replica.
pub(crate) type Chunks = BTreeMap<ChunkId, ChunkBase>;
/// The stored chunks of all replicas, for a job.
pub(crate) type Catalog = BTreeMap<PgId, (ChunkSize, Arc<Chunks>)>;

pub(crate) fn span_of(object: ObjectId, indexes: RangeInclusive<u32>) -> RangeInclusive<ChunkId> {
    ChunkId { object, index: ChunkIndex(*indexes.start()) }..=ChunkId { object, index: ChunkIndex(*indexes.end()) }
}

/// The chunks of a catalog in order, from the one behind `last`.
pub(crate) fn chunks_after(
    catalog: &Catalog,
    last: Option<(PgId, ChunkId)>,
) -> impl Iterator<Item = (PgId, ChunkSize, ChunkId, &ChunkBase)> {
    catalog.range(last.map(|(pg, _)| pg).unwrap_or_default()..).flat_map(move |(&pg, (size, chunks))| {
        let from = last.filter(|last| last.0 == pg).map_or(Bound::Unbounded, |last| Bound::Excluded(last.1));
        chunks.range((from, Bound::Unbounded)).map(move |(chunk, base)| (pg, *size, *chunk, base))
    })
}

/// A chunk as the last checkpoint left it. It takes about 92 bytes, with its key and its share of the map.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct ChunkBase<H = Home> {
    pub version: LogPosition,
    pub generation: TruncateGeneration,
    pub end_bytes: u32,
    /// Blocks that take space.
    pub present: u16,
    pub occupancy: Occupancy,
    /// The hashes of some blocks are lost.
    pub is_damaged: bool,
    pub home: H,
}

impl<H> ChunkBase<H> {
    pub(crate) fn map_home<T>(self, map: impl FnOnce(H) -> T) -> ChunkBase<T> {
        let Self { version, generation, end_bytes, present, occupancy, is_damaged, home } = self;
        ChunkBase { version, generation, end_bytes, present, occupancy, is_damaged, home: map(home) }
    }
}

/// What is known of a chunk's blocks without its hashes. The order of the variants is part of the disk format.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) enum Occupancy {
    Any,
    /// It has no block, not even a hole.
    Empty,
    /// Each block hides the layers below.
    OnlyHoles,
}

/// Where a chunk's blocks and hashes are.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Home {
    pub slot: Slot,
    pub pages: Pages,
}

/// The index stores a home as the third variant of an enum. `migrate` decodes that enum, because it knows the other two.
impl Serialize for Home {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_newtype_variant("Home", 2, "Slot", &(self.slot, &self.pages))
    }
}

impl Home {
    pub(crate) fn pages(&self) -> &[PageRef] {
        match &self.pages {
            Pages::Few(pages) => pages,
            Pages::Many(pages) => pages,
        }
    }

    pub(crate) fn page(&self, index: usize) -> PageRef {
        self.pages().get(index).copied().unwrap_or_default()
    }

    pub(crate) fn stored_pages(&self) -> impl Iterator<Item = PageRef> {
        self.pages().iter().copied().filter(|page| page.is_stored())
    }
}

/// Counts through all data files of a volume.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug, Default)]
pub(crate) struct Slot(pub u32);

/// Of 4 KiB, in the file of hashes or of the index.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug, Default)]
pub(crate) struct PageNumber(pub u32);

/// Names one page of hashes, and verifies it.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub(crate) struct PageRef {
    pub number: PageNumber,
    pub crc: u32,
    /// A bit for each 32nd of the page in which a block is not absent. With none, there is no page.
    pub regions: u32,
}

impl PageRef {
    pub(crate) const fn is_stored(self) -> bool {
        self.regions != 0
    }
}

/// A chunk of the default size needs no allocation for them.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) enum Pages {
    Few([PageRef; 2]),
    Many(Box<[PageRef]>),
}

impl Default for Pages {
    fn default() -> Self {
        Self::Few(Default::default())
    }
}

impl From<Vec<PageRef>> for Pages {
    fn from(pages: Vec<PageRef>) -> Self {
        match pages[..] {
            [only] => Self::Few([only, PageRef::default()]),
            [first, second] => Self::Few([first, second]),
            _ => Self::Many(pages.into()),
        }
    }
}

/// What the stored hashes and the journal say of one block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Found {
    Content(BlockHash),
    /// Filled, or made zeros, and not in the chunk's slot yet.
    Zeros,
    Nothing,
    /// Its hash was lost.
    Unknown,
    Hole,
}

impl Found {
    pub(crate) fn state(self, volume: VolumeId, chunk: ChunkId, block: BlockIndex) -> BlockState {
        match self {
            Self::Content(hash) => BlockState::Data(hash),
            Self::Zeros => BlockState::Data(zero_hash(volume, chunk, block)),
            Self::Nothing => BlockState::Absent,
            Self::Unknown => BlockState::Unknown,
            Self::Hole => BlockState::Hole,
        }
    }
}

impl From<BlockState> for Found {
    fn from(state: BlockState) -> Self {
        match state {
            BlockState::Absent => Self::Nothing,
            BlockState::Hole => Self::Hole,
            BlockState::Data(hash) => Self::Content(hash),
            BlockState::Unknown => Self::Unknown,
        }
    }
}
