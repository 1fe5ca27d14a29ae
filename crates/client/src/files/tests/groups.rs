//! The placement groups of the rig: whole blocks in layers, each full of one byte, which a loss of power takes unless they were flushed.

use crate::core::{Operation, Outcome, Placement};
use std::collections::BTreeMap;
use weft_meta::records::{ReclaimItem, ReclaimWhat};
use weft_proto::data::Survey;
use weft_types::map::VolumeRecord;
use weft_types::{
    BLOCK_SIZE, BlockIndex, BlockRange, ChunkId, ChunkIndex, ChunkSize, Lineage, ObjectId, PgId, PresentBlocks,
    RunKind, SessionId,
};

type Place = (ChunkId, BlockIndex);

#[derive(Clone, Copy)]
struct Block {
    /// `None` for a hole, which hides what lies below.
    byte: Option<u8>,
    unflushed_by: Option<SessionId>,
}

pub struct Groups {
    placement: Placement,
    chunk_size: ChunkSize,
    blocks: BTreeMap<Place, Block>,
}

fn whole_blocks(offset_bytes: u32, length_bytes: u32) -> impl Iterator<Item = BlockIndex> {
    let range = BlockRange::covering(&(offset_bytes..offset_bytes + length_bytes));
    assert_eq!(range.byte_len(), length_bytes as usize, "parts of blocks are not modelled");
    range.blocks()
}

impl Groups {
    pub fn of(volume: &VolumeRecord) -> Self {
        Self { placement: Placement::of(volume), chunk_size: volume.chunk_size, blocks: BTreeMap::new() }
    }

    pub fn block_count(&self) -> usize {
        self.blocks.len()
    }

    pub fn lose_power(&mut self) {
        self.blocks.retain(|_, block| block.unflushed_by.is_none());
    }

    /// Only the group of its first chunk hears of a small file (design 9.2).
    pub fn reclaim(&mut self, item: &ReclaimItem) {
        let placement = self.placement;
        let only = match item.what {
            ReclaimWhat::Object => None,
            ReclaimWhat::Small { .. } => {
                Some(placement.group_of(ChunkId { object: item.object, index: ChunkIndex(0) }))
            }
            other => panic!("{other:?} is not modelled"),
        };
        let is_asked = |chunk| only.is_none_or(|pg| pg == placement.group_of(chunk));
        self.blocks.retain(|(chunk, _), _| chunk.object != item.object || !is_asked(*chunk));
    }

    pub fn carry_out(&mut self, session: SessionId, operation: &Operation) -> Outcome {
        let lineage = if let Operation::Layered { lineage, .. } = operation { lineage.clone() } else { Lineage::NONE };
        let block_of = |byte| Block { byte, unflushed_by: Some(session) };
        match *operation.bare() {
            Operation::Write { chunk, offset_bytes, ref data, .. } => {
                for (block, bytes) in whole_blocks(offset_bytes, data.len() as u32).zip(data.chunks(BLOCK_SIZE)) {
                    self.blocks.insert((chunk, block), block_of(Some(bytes[0])));
                }
            }
            Operation::Discard { chunk, offset_bytes, length_bytes, .. } => {
                self.blocks
                    .extend(whole_blocks(offset_bytes, length_bytes).map(|block| ((chunk, block), block_of(None))));
            }
            Operation::Fill { chunk, offset_bytes, length_bytes, present: PresentBlocks::Keep, .. } => {
                for block in whole_blocks(offset_bytes, length_bytes) {
                    self.blocks.entry((chunk, block)).or_insert(block_of(Some(0)));
                }
            }
            Operation::Truncate { object, size_bytes, .. } => {
                let chunk_bytes = u64::from(self.chunk_size.bytes());
                self.blocks.retain(|(chunk, block), _| {
                    let start = u64::from(chunk.index.0) * chunk_bytes + u64::from(block.0) * BLOCK_SIZE as u64;
                    chunk.object != object || start < size_bytes
                });
            }
            Operation::Read { chunk, offset_bytes, length_bytes, .. } => {
                let layers = lineage.with_top(chunk.object);
                let byte = |block| self.shown((chunk, block), &layers).and_then(|shown| shown.byte).unwrap_or(0);
                let bytes = whole_blocks(offset_bytes, length_bytes).flat_map(|block| [byte(block); BLOCK_SIZE]);
                return Outcome::Read(bytes.collect());
            }
            Operation::Survey { pg, from, ref layers } => return Outcome::Surveyed(self.survey(pg, from, layers)),
            Operation::ObjectExtent { pg, object } => return self.extent(pg, object, &lineage.with_top(object)),
            Operation::Flush { .. } => return self.flush(|_| true),
            Operation::FlushOwn => return self.flush(|writer| writer == session),
            // Nothing is ever under way.
            Operation::Settle | Operation::SettleOlder { .. } => {}
            ref other => panic!("{other:?} is not modelled"),
        }
        Outcome::Done
    }

    fn flush(&mut self, covers: impl Fn(SessionId) -> bool) -> Outcome {
        for block in self.blocks.values_mut() {
            block.unflushed_by.take_if(|writer| covers(*writer));
        }
        Outcome::Flushed(Vec::new())
    }

    fn extent(&self, pg: PgId, object: ObjectId, layers: &Lineage) -> Outcome {
        let runs = self.survey(pg, ChunkId { object, index: ChunkIndex(0) }, layers).runs;
        let blocks = runs.iter().filter(|(.., kind)| *kind == RunKind::Data).count();
        // No script recovers a size.
        Outcome::Extent { end_bytes: 0, allocated_bytes: (blocks * BLOCK_SIZE) as u64 }
    }

    /// What the nearest of the layers has.
    fn shown(&self, (chunk, block): Place, layers: &Lineage) -> Option<Block> {
        let is_reached = |(_, bytes): &(ChunkId, u32)| BlockRange::covering(&(0..*bytes)).contains(block);
        let mut reached = layers.chunks(chunk, self.chunk_size).filter(is_reached);
        reached.find_map(|(layer, _)| self.blocks.get(&(layer, block)).copied())
    }

    /// All in one page.
    fn survey(&self, pg: PgId, from: ChunkId, layers: &Lineage) -> Survey {
        let last = self.blocks.keys().map(|(chunk, _)| chunk.index.0).max().unwrap_or(0);
        let chunks = (from.index.0..=last).map(|index| ChunkId { index: ChunkIndex(index), ..from });
        let mut runs = Vec::new();
        for chunk in chunks.filter(|chunk| self.placement.group_of(*chunk) == pg) {
            for block in (0..self.chunk_size.blocks()).map(BlockIndex) {
                let Some(shown) = self.shown((chunk, block), layers) else { continue };
                let kind = if shown.byte.is_some() { RunKind::Data } else { RunKind::Zeros };
                runs.push((chunk.index, BlockRange::new(block, 1), kind));
            }
        }
        Survey { runs, next: None }
    }
}
