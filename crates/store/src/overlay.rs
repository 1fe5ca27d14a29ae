//! What is journalled and not yet in the data files, per chunk, newest first.
//!
//! Responsible for: answering where a block's newest content is. Guarantees: memory in proportion to the journal (about
//! 48 bytes a block); uncommitted entries are included. Must not know: files.

use crate::chunk_entry::ChunkBase;
use weft_types::{BlockHash, BlockRange, ChunkId, ChunkSize, LogPosition, PresentBlocks, TruncateGeneration};

/// Where a journalled block lies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct JournalBlock {
    /// Of its entry. A log that was reset goes on at a later epoch and perhaps a smaller sequence number.
    pub position: LogPosition,
    pub hash: BlockHash,
    pub lap: u32,
    /// Of the block's bytes in the segment.
    pub offset: u32,
}

/// What became of blocks `from..to`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Mark {
    position: LogPosition,
    from: u32,
    to: u32,
    made: Made,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Made {
    Absent,
    /// With zeros where they were absent; as they were where not.
    Present,
    /// Present with zeros, whatever they were.
    Zero,
    Hole,
}

impl Mark {
    const fn covers(&self, block: u32) -> bool {
        self.from <= block && block < self.to
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ChunkOverlay {
    /// In the order of their numbers. A map would take half a kilobyte for a single one, as scattered writes leave it.
    blocks: Vec<(u16, JournalBlock)>,
    /// In log order.
    marks: Vec<Mark>,
    pub summary: Summary,
}

/// A chunk's attributes with everything journalled taken into account.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Summary {
    pub version: LogPosition,
    pub generation: TruncateGeneration,
    pub end_bytes: u32,
    pub exists: bool,
}

impl Summary {
    pub(crate) const fn of(base: &ChunkBase) -> Self {
        Self { version: base.version, generation: base.generation, end_bytes: base.end_bytes, exists: true }
    }

    pub(crate) fn write(&mut self, version: LogPosition, generation: TruncateGeneration, end_bytes: u32) {
        self.version = version;
        self.exists = true;
        // A write of an older generation was overtaken by the truncation: it says nothing about the end.
        if generation >= self.generation {
            self.generation = generation;
            self.end_bytes = self.end_bytes.max(end_bytes);
        }
    }

    pub(crate) fn discard(&mut self, version: LogPosition, generation: TruncateGeneration) {
        self.version = version;
        self.generation = self.generation.max(generation);
    }

    pub(crate) fn truncate(&mut self, version: LogPosition, generation: TruncateGeneration, end_bytes: u32) {
        self.version = version;
        if generation >= self.generation {
            self.generation = generation;
            self.end_bytes = self.end_bytes.min(end_bytes);
        }
    }

    /// It claims no end: what it reserves may lie past the end of the file.
    pub(crate) fn fill(&mut self, version: LogPosition, generation: TruncateGeneration) {
        self.version = version;
        self.exists = true;
        self.generation = self.generation.max(generation);
    }

    pub(crate) fn delete(&mut self, version: LogPosition) {
        *self = Self { version, ..Self::default() };
    }
}

/// Where a block's newest content is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Whereabouts {
    Journal(JournalBlock),
    Absent,
    /// Present, all zeros, and nowhere yet.
    Zero,
    /// In the chunk's slot; present with zeros where it is absent there.
    FileOrZero,
    /// In the chunk's slot, or absent there.
    File,
    /// Zeros without room, whatever the file and the layers below have.
    Hole,
}

impl ChunkOverlay {
    pub(crate) const fn new(summary: Summary) -> Self {
        Self { blocks: Vec::new(), marks: Vec::new(), summary }
    }

    /// Where a block stands in the list, or would.
    fn place_of(&self, block: u16) -> Result<usize, usize> {
        self.blocks.binary_search_by_key(&block, |(number, _)| *number)
    }

    pub(crate) fn find(&self, block: u16) -> Whereabouts {
        if let Ok(place) = self.place_of(block) {
            return Whereabouts::Journal(self.blocks[place].1);
        }
        let block = u32::from(block);
        let mut marks = self.marks.iter().filter(|mark| mark.covers(block));
        // What the file has does not count any more.
        let without_the_file = |mark: &Mark| mark.made != Made::Present;
        match marks.next_back().map(|newest| newest.made) {
            Some(Made::Absent) => Whereabouts::Absent,
            Some(Made::Zero) => Whereabouts::Zero,
            Some(Made::Hole) => Whereabouts::Hole,
            Some(Made::Present) if marks.any(without_the_file) => Whereabouts::Zero,
            Some(Made::Present) => Whereabouts::FileOrZero,
            None => Whereabouts::File,
        }
    }

    pub(crate) fn put(&mut self, block: u16, content: JournalBlock) {
        match self.place_of(block) {
            Ok(place) => self.blocks[place].1 = content,
            Err(_) if self.blocks.capacity() == 0 => self.blocks = vec![(block, content)],
            Err(place) => self.blocks.insert(place, (block, content)),
        }
    }

    pub(crate) fn clear(&mut self, position: LogPosition, from: u32, to: u32) {
        self.make(position, from, to, Made::Absent);
    }

    pub(crate) fn cover(&mut self, position: LogPosition, from: u32, to: u32) {
        self.make(position, from, to, Made::Hole);
    }

    /// What blocks become whatever they were.
    fn make(&mut self, position: LogPosition, from: u32, to: u32, made: Made) {
        if from >= to {
            return;
        }
        let [first, end] = [from, to].map(|bound| self.blocks.partition_point(|(block, _)| u32::from(*block) < bound));
        self.blocks.drain(first..end);
        // A newer one that covers an older mark replaces it: while the newer is unapplied, its blocks are what it says.
        self.marks.retain(|mark| !(from <= mark.from && mark.to <= to));
        self.marks.push(Mark { position, from, to, made });
    }

    pub(crate) fn fill(&mut self, position: LogPosition, from: u32, to: u32, present: PresentBlocks) {
        if present == PresentBlocks::Zero {
            return self.make(position, from, to, Made::Zero);
        }
        if from >= to {
            return;
        }
        // An older mark of another kind stays: it tells that there are zeros and not what the file has.
        self.marks.retain(|mark| !(mark.made == Made::Present && from <= mark.from && mark.to <= to));
        self.marks.push(Mark { position, from, to, made: Made::Present });
    }

    /// Forgets what a checkpoint has brought to the chunk's slot.
    pub(crate) fn applied(&mut self, to: LogPosition) {
        self.blocks.retain(|(_, b)| b.position > to);
        // A chunk that was written whole and is still in use would keep its room for good.
        self.blocks.shrink_to_fit();
        self.marks.retain(|mark| mark.position > to);
    }

    /// Follows an entry that was copied forward in the journal.
    pub(crate) fn relocate(&mut self, position: LogPosition, range: BlockRange, lap: u32, data_offset: u32) {
        for (at, block) in range.blocks().enumerate() {
            let Ok(place) = self.place_of(block.0) else { continue };
            let found = &mut self.blocks[place].1;
            if found.position == position {
                found.lap = lap;
                found.offset = data_offset + (at * weft_types::BLOCK_SIZE) as u32;
            }
        }
    }

    /// The blocks that the journal has, if nothing else has happened to the chunk.
    pub(crate) fn only_written(&self) -> Option<impl ExactSizeIterator<Item = u16> + Clone> {
        self.marks.is_empty().then(|| self.blocks.iter().map(|(block, _)| *block))
    }

    /// At most so many blocks have become present.
    pub(crate) fn most_added_blocks(&self) -> u64 {
        let filled = self.marks.iter().filter(|mark| matches!(mark.made, Made::Present | Made::Zero));
        self.blocks.len() as u64 + filled.map(|mark| u64::from(mark.to - mark.from)).sum::<u64>()
    }

    /// Whether nothing that is stored of the chunk counts any more.
    pub(crate) fn hides_all(&self, size: ChunkSize) -> bool {
        self.marks.iter().any(|mark| mark.made != Made::Present && mark.from == 0 && mark.to >= size.blocks().into())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.blocks.is_empty() && self.marks.is_empty()
    }
}

/// Blocks of one chunk that a truncation keeps.
pub(crate) fn keep_in_chunk(keep_blocks: u64, chunk: ChunkId, size: ChunkSize) -> u32 {
    let per_chunk = u64::from(size.blocks());
    keep_blocks.saturating_sub(u64::from(chunk.index.0) * per_chunk).min(per_chunk) as u32
}

/// Bytes of one chunk below a file size.
pub(crate) fn end_in_chunk(size_bytes: u64, chunk: ChunkId, size: ChunkSize) -> u32 {
    let per_chunk = u64::from(size.bytes());
    size_bytes.saturating_sub(u64::from(chunk.index.0) * per_chunk).min(per_chunk) as u32
}
