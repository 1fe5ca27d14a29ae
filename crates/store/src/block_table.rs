//! What a mount needs to read a chunk's slots by itself: the chunk's block table (design 15).
//!
//! Guarantees: an entry of a table describes what a read would have returned; no data are read. Must not know: who may have a table.

use crate::chunk_entry::Found;
use crate::disk::Disk;
use crate::error::Result;
use crate::mutants::{Mutant, planted};
use crate::presence::PresenceJob;
use crate::store::Store;
use weft_types::block_table::{BlockEntry, BlockTable, LayerDepth};
use weft_types::{BLOCK_SIZE, BlockIndex, BlockRange, ChunkId, ChunkSize, Lineage, PgId};

/// May run on any thread.
pub struct TableJob<D: Disk> {
    size: ChunkSize,
    /// The layers that have the chunk, the nearest first.
    layers: Vec<Layer<D>>,
}

struct Layer<D: Disk> {
    depth: LayerDepth,
    reach_bytes: u32,
    blocks: PresenceJob<D>,
}

impl<D: Disk> TableJob<D> {
    /// # Errors
    /// When there is no such replica.
    pub fn prepare(store: &Store<D>, pg: PgId, chunk: ChunkId, lineage: &Lineage) -> Result<Self> {
        let (size, mut layers) = (store.group(pg)?.chunk_size, Vec::new());
        for (below, depth) in lineage.with_top(chunk.object).0.into_iter().zip(0..=u8::MAX) {
            let chunk = ChunkId { object: chunk.object.in_layer(below.layer), ..chunk };
            let reach_bytes = below.reach.in_chunk(chunk, size);
            if reach_bytes > 0 && store.chunk_info(pg, chunk).is_some() {
                layers.push(Layer {
                    depth: LayerDepth(depth),
                    reach_bytes,
                    blocks: store.prepare_presence(pg, chunk)?,
                });
            }
        }
        Ok(Self { size, layers })
    }

    /// Whether it belongs on a thread that may wait for the disk.
    #[must_use]
    pub fn may_wait(&self) -> bool {
        self.layers.iter().any(|layer| layer.blocks.may_wait())
    }

    /// After an error all blocks are unknown. The reads that follow then report it.
    #[must_use]
    pub fn run(&self) -> BlockTable {
        self.merge_layers().unwrap_or_else(|_| BlockTable::unknown(self.size))
    }

    fn merge_layers(&self) -> Result<BlockTable> {
        let mut table = BlockTable::unknown(self.size);
        (0..self.size.blocks()).for_each(|block| table.set(BlockIndex(block), BlockEntry::Zeros));
        for Layer { depth, reach_bytes, blocks } in self.layers.iter().rev() {
            let whole_blocks = *reach_bytes as usize / BLOCK_SIZE;
            for (block, found) in BlockRange::covering(&(0..*reach_bytes)).blocks().zip(blocks.found()?) {
                let is_whole = usize::from(block.0) < whole_blocks || planted(Mutant::TableShowsHiddenBytes);
                let entry = match found {
                    Found::Nothing => continue,
                    Found::Zeros | Found::Hole => BlockEntry::Zeros,
                    Found::Content(hash) if is_whole && !blocks.is_journalled(block) => {
                        BlockEntry::Stored(*depth, hash)
                    }
                    Found::Content(_) | Found::Unknown => BlockEntry::Unknown,
                };
                table.set(block, entry);
            }
        }
        Ok(table)
    }
}
