//! The state of each block of a chunk, as a replica reports it to itself and to its primary.
//!
//! Guarantees: a block of which the replica knows nothing is [`BlockState::Unknown`], however the loss is encoded on the wire.

use serde::{Deserialize, Serialize};
use std::fmt;
use weft_types::{BlockHash, BlockIndex, BlockState, TruncateGeneration};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Encoded", into = "Encoded")]
pub struct ChunkDigest {
    /// Up to the last block that is not absent.
    blocks: Vec<BlockState>,
    pub end_bytes: u32,
    pub generation: TruncateGeneration,
    health: ChunkHealth,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChunkHealth {
    Good,
    /// Some blocks are unknown, and rewriting them makes them known (design 5.15).
    SomeUnknown,
    /// Every block is unknown, and the chunk has to be deleted and copied whole.
    AllUnknown,
}

impl ChunkDigest {
    #[must_use]
    pub fn new(mut blocks: Vec<BlockState>, end_bytes: u32, generation: TruncateGeneration) -> Self {
        blocks.truncate(blocks.iter().rposition(|state| *state != BlockState::Absent).map_or(0, |last| last + 1));
        let health = if blocks.contains(&BlockState::Unknown) { ChunkHealth::SomeUnknown } else { ChunkHealth::Good };
        Self { blocks, end_bytes, generation, health }
    }

    #[must_use]
    pub const fn all_unknown(end_bytes: u32, generation: TruncateGeneration) -> Self {
        Self { blocks: Vec::new(), end_bytes, generation, health: ChunkHealth::AllUnknown }
    }

    #[must_use]
    pub const fn health(&self) -> ChunkHealth {
        self.health
    }

    #[must_use]
    pub fn block(&self, block: BlockIndex) -> BlockState {
        match self.health {
            ChunkHealth::AllUnknown => BlockState::Unknown,
            ChunkHealth::Good | ChunkHealth::SomeUnknown => {
                self.blocks.get(usize::from(block.0)).copied().unwrap_or(BlockState::Absent)
            }
        }
    }

    /// The blocks up to the last one that is not absent, or none with [`ChunkHealth::AllUnknown`].
    pub fn listed(&self) -> impl DoubleEndedIterator<Item = (BlockIndex, BlockState)> + ExactSizeIterator + '_ {
        let listed = if self.health == ChunkHealth::AllUnknown { &[] } else { &self.blocks[..] };
        listed.iter().enumerate().map(|(block, state)| (BlockIndex(block as u16), *state))
    }
}

/// Shows what is sent, which is what `released/` records.
impl fmt::Debug for ChunkDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Encoded { blocks, end_bytes, generation, health } = self.clone().into();
        f.debug_struct("ChunkDigest")
            .field("blocks", &blocks)
            .field("end_bytes", &end_bytes)
            .field("generation", &generation)
            .field("health", &health)
            .finish()
    }
}

#[derive(Serialize, Deserialize)]
struct Encoded {
    blocks: Vec<Option<BlockHash>>,
    end_bytes: u32,
    generation: TruncateGeneration,
    health: EncodedHealth,
}

#[derive(Serialize, Deserialize, Debug)]
enum EncodedHealth {
    Good,
    /// If no block is marked as unknown, all are.
    Damaged,
}

impl From<Encoded> for ChunkDigest {
    fn from(Encoded { blocks, end_bytes, generation, health }: Encoded) -> Self {
        let blocks: Vec<BlockState> = blocks.into_iter().map(BlockState::decode).collect();
        let health = match health {
            EncodedHealth::Good => ChunkHealth::Good,
            EncodedHealth::Damaged if blocks.contains(&BlockState::Unknown) => ChunkHealth::SomeUnknown,
            EncodedHealth::Damaged => ChunkHealth::AllUnknown,
        };
        Self { blocks, end_bytes, generation, health }
    }
}

impl From<ChunkDigest> for Encoded {
    fn from(ChunkDigest { blocks, end_bytes, generation, health }: ChunkDigest) -> Self {
        let health = match health {
            ChunkHealth::Good => EncodedHealth::Good,
            ChunkHealth::SomeUnknown | ChunkHealth::AllUnknown => EncodedHealth::Damaged,
        };
        Self { blocks: blocks.into_iter().map(BlockState::encode).collect(), end_bytes, generation, health }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use BlockState::{Absent, Data, Unknown};

    fn first_blocks(blocks: &[Option<u64>], health: EncodedHealth) -> [BlockState; 3] {
        let blocks = blocks.iter().map(|hash| hash.map(BlockHash)).collect();
        let digest = ChunkDigest::from(Encoded { blocks, end_bytes: 0, generation: TruncateGeneration(0), health });
        [0, 1, 2].map(|block| digest.block(BlockIndex(block)))
    }

    #[test]
    fn a_damaged_digest_knows_only_the_blocks_beside_its_marks() {
        let data = Data(BlockHash(7));
        assert_eq!(first_blocks(&[Some(7), None], EncodedHealth::Good), [data, Absent, Absent]);
        assert_eq!(first_blocks(&[Some(7), Some(1)], EncodedHealth::Damaged), [data, Unknown, Absent]);
        assert_eq!(first_blocks(&[Some(7), None], EncodedHealth::Damaged), [Unknown; 3]);
    }
}
