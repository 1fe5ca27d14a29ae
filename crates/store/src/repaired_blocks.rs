//! Good copies of bad blocks, held in memory until a checkpoint writes them to their slots.
//!
//! The store's owner must not write to a data file, whose lock a punch or a read may hold for seconds. Any other thread could overwrite what a
//! checkpoint has written meanwhile. Guarantees: the first checkpoint that may change a block writes its copy before anything else. Must not know:
//! where a copy comes from.

use crate::disk::Disk;
use crate::error::{IoContext, Result, is_no_space};
use crate::layout::bytes_of_blocks;
use crate::region::block_io::{self, BlockWrite};
use crate::stored::StoredChunk;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::io;
use weft_types::{BlockHash, BlockIndex, ChunkId, PgId};

/// 8 MiB.
const MOST_BLOCKS: usize = 2048;

type Blocks = BTreeMap<(PgId, ChunkId, BlockIndex), (BlockHash, Bytes)>;

#[derive(Default)]
pub(crate) struct RepairedBlocks {
    waiting: Blocks,
    /// The running checkpoint has these.
    being_written: Blocks,
}

impl RepairedBlocks {
    pub(crate) fn hold(&mut self, place: (PgId, ChunkId, BlockIndex), hash: BlockHash, bytes: &[u8]) {
        self.waiting.insert(place, (hash, Bytes::copy_from_slice(bytes)));
    }

    pub(crate) fn get(&self, place: (PgId, ChunkId, BlockIndex)) -> Option<&(BlockHash, Bytes)> {
        self.waiting.get(&place).or_else(|| self.being_written.get(&place))
    }

    pub(crate) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.being_written.is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.waiting.len() >= MOST_BLOCKS
    }

    pub(crate) fn forget_group(&mut self, pg: PgId) {
        for blocks in [&mut self.waiting, &mut self.being_written] {
            blocks.retain(|(of, ..), _| *of != pg);
        }
    }

    /// For a checkpoint that begins. `stored` tells where a chunk is now.
    pub(crate) fn to_write<D: Disk>(
        &self,
        stored: impl Fn(PgId, ChunkId) -> Option<StoredChunk<D>>,
    ) -> RepairWrites<D> {
        let blocks: Vec<_> = self.waiting.iter().collect();
        let chunks = blocks.chunk_by(|(a, _), (b, _)| (a.0, a.1) == (b.0, b.1)).filter_map(|of_chunk| {
            let blocks = of_chunk.iter().map(|((.., block), (_, bytes))| (*block, bytes.clone()));
            Some((stored(of_chunk[0].0.0, of_chunk[0].0.1)?, blocks.collect()))
        });
        RepairWrites(chunks.collect())
    }

    pub(crate) fn checkpoint_began(&mut self) {
        self.being_written = std::mem::take(&mut self.waiting);
    }

    /// However it has ended: a copy that outlived a later change of its block would hide that change.
    pub(crate) fn checkpoint_ended(&mut self) {
        self.being_written.clear();
    }
}

type BlocksOfChunk<D> = (StoredChunk<D>, Vec<(BlockIndex, Bytes)>);

/// A checkpoint's share.
pub(crate) struct RepairWrites<D: Disk>(Vec<BlocksOfChunk<D>>);

impl<D: Disk> RepairWrites<D> {
    /// Blocking. A chunk for which the space is lacking stays damaged.
    pub(crate) fn write(&self) -> Result<()> {
        for (stored, blocks) in &self.0 {
            let Some(file) = stored.open_for_writing()? else { continue };
            let writes = blocks.iter().map(|(block, bytes)| BlockWrite {
                slot: &file,
                offset: bytes_of_blocks(block.0.into()),
                bytes,
            });
            let written: io::Result<()> = block_io::write_all(&writes.collect::<Vec<_>>()).into_iter().collect();
            match written.and_then(|()| file.sync()) {
                Err(error) if is_no_space(&error) => {
                    stored.reader.files.damage.suspect(stored.key.pg, stored.key.chunk)
                }
                written => written.during("repairing a block")?,
            }
        }
        Ok(())
    }
}
