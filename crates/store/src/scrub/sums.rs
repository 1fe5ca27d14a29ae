//! One sum over the block hashes of a chunk. No data are read.
//!
//! Guarantees: replicas with the same blocks have the same sum, whether a block is in the journal or in its slot.

use crate::chunk_entry::Found;
use crate::disk::{Disk, Waiting};
use crate::error::Result;
use crate::overlay::ChunkOverlay;
use crate::store::Store;
use crate::stored::{StoredChunk, found_in};
use weft_types::{BlockHash, BlockIndex, BlockRange, ChunkId, ChunkSize, PgId};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ContentSum {
    Empty,
    Of([u8; 16]),
    /// Hashes are lost, or cannot be read.
    Unknown,
}

/// Knows the journal as it was when the job was made. May run on any thread.
pub struct SumJob<D: Disk> {
    pg: PgId,
    chunk: ChunkId,
    size: ChunkSize,
    stored: Option<StoredChunk<D>>,
    overlay: Option<ChunkOverlay>,
}

impl<D: Disk> SumJob<D> {
    /// The encoded state of each block that is not absent. `None` when a hash is lost, for the contents are then not known.
    ///
    /// # Errors
    /// When the chunk's hashes cannot be read.
    pub fn hashes(&self) -> Result<Option<Vec<(BlockIndex, BlockHash)>>> {
        let whole = BlockRange::new(BlockIndex(0), self.size.blocks());
        let found = found_in(self.stored.as_ref(), self.overlay.as_ref(), whole, Waiting::Once)?;
        if found.contains(&Found::Unknown) {
            return Ok(None);
        }
        let encoded = |(block, found): (BlockIndex, Found)| {
            Some((block, found.state(self.pg.volume, self.chunk, block).encode()?))
        };
        Ok(Some(whole.blocks().zip(found).filter_map(encoded).collect()))
    }

    #[must_use]
    pub fn run(&self) -> ContentSum {
        let Ok(Some(hashes)) = self.hashes() else { return ContentSum::Unknown };
        let mut listed = Vec::new();
        for (block, hash) in hashes {
            listed.extend_from_slice(&block.0.to_le_bytes());
            listed.extend_from_slice(&hash.0.to_le_bytes());
        }
        if listed.is_empty() {
            return ContentSum::Empty;
        }
        let mut sum = [0; 16];
        blake3::Hasher::new().update(&listed).finalize_xof().fill(&mut sum);
        ContentSum::Of(sum)
    }
}

impl<D: Disk> Store<D> {
    /// # Errors
    /// When there is no such replica.
    pub fn prepare_sum(&self, pg: PgId, chunk: ChunkId) -> Result<SumJob<D>> {
        let group = self.group(pg)?;
        Ok(SumJob {
            pg,
            chunk,
            size: group.chunk_size,
            stored: self.stored(group, chunk),
            overlay: group.overlay.get(&chunk).cloned(),
        })
    }

    /// What a scrub of the replica reads at most. Costs nothing.
    #[must_use]
    pub fn bytes_to_scrub(&self, pg: PgId) -> u64 {
        self.group(pg).map_or(0, |group| group.chunks.len() as u64 * u64::from(group.chunk_size.bytes()))
    }
}
