//! The checksum of a block: BLAKE3 in keyed mode, truncated to 64 bits.
//!
//! The key is the block's own address (volume, object, chunk, block), so a block that a disk returns from, or writes
//! to, the wrong place fails verification even though its bytes are intact. BLAKE3 takes any 32 bytes as a key, so
//! the address is laid out in the key directly and costs no derivation.
//! Source: BLAKE3 paper, section 2.3 (keyed_hash), <https://github.com/BLAKE3-team/BLAKE3-specs>.

#[cfg(target_arch = "x86_64")]
mod lanes;

use crate::geometry::{BLOCK_SIZE, BlockIndex, BlockRange};
use crate::ids::{ChunkId, VolumeId};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

/// First 8 bytes, little endian, of a block's keyed BLAKE3 hash.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[repr(C, packed)]
pub struct BlockHash(pub u64);

// An open chunk keeps one for each of its blocks, and a node's memory plan counts on this size. Aligned it would be 16.
const _: () = assert!(size_of::<Option<BlockHash>>() == 9);

impl fmt::Debug for BlockHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BlockHash({:016x})", { self.0 })
    }
}

const DOMAIN: [u8; 14] = *b"weft block v1\0";

static BLOCKS_HASHED: AtomicU64 = AtomicU64::new(0);

/// How many this process has hashed. Only for reports: it shows a check that nothing needs.
#[must_use]
pub fn blocks_hashed() -> u64 {
    BLOCKS_HASHED.load(Ordering::Relaxed)
}

fn key_of(volume: VolumeId, chunk: ChunkId, block: BlockIndex) -> [u8; 32] {
    let mut key = [0u8; 32];
    key[0..14].copy_from_slice(&DOMAIN);
    key[14..18].copy_from_slice(&volume.0.to_le_bytes());
    key[18..26].copy_from_slice(&chunk.object.0.to_le_bytes());
    key[26..30].copy_from_slice(&chunk.index.0.to_le_bytes());
    key[30..32].copy_from_slice(&block.0.to_le_bytes());
    key
}

/// Hash of one block's bytes at its address.
#[must_use]
pub fn block_hash(volume: VolumeId, chunk: ChunkId, block: BlockIndex, bytes: &[u8]) -> BlockHash {
    BLOCKS_HASHED.fetch_add(1, Ordering::Relaxed);
    let hash = blake3::keyed_hash(&key_of(volume, chunk, block), bytes);
    let mut first = [0u8; 8];
    first.copy_from_slice(&hash.as_bytes()[..8]);
    BlockHash(u64::from_le_bytes(first))
}

/// Hash of a block of zeros.
#[must_use]
pub fn zero_hash(volume: VolumeId, chunk: ChunkId, block: BlockIndex) -> BlockHash {
    block_hash(volume, chunk, block, &[0; BLOCK_SIZE])
}

/// Hashes of a run of whole blocks. `bytes` must hold exactly the run.
#[must_use]
pub fn block_hashes(volume: VolumeId, chunk: ChunkId, range: BlockRange, bytes: &[u8]) -> Vec<BlockHash> {
    debug_assert_eq!(bytes.len(), range.byte_len());
    let (blocks, mut hashes) = (bytes.as_chunks::<BLOCK_SIZE>().0, Vec::with_capacity(range.count.into()));
    #[cfg(target_arch = "x86_64")]
    for (first, batch) in range.blocks().step_by(lanes::LANES).zip(blocks.as_chunks().0) {
        let keys = std::array::from_fn(|lane| key_of(volume, chunk, BlockIndex(first.0.saturating_add(lane as u16))));
        let Some(batch) = lanes::hash(&keys, batch) else { break };
        BLOCKS_HASHED.fetch_add(batch.len() as u64, Ordering::Relaxed);
        hashes.extend(batch.map(BlockHash));
    }
    let rest = range.blocks().zip(blocks).skip(hashes.len());
    hashes.extend(rest.map(|(block, bytes)| block_hash(volume, chunk, block, bytes)));
    hashes
}

/// For parity. It is in this crate because every profile optimises it.
#[inline(never)]
pub fn xor(bytes: &mut [u8], with: &[u8]) {
    bytes.iter_mut().zip(with).for_each(|(byte, other)| *byte ^= other);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::geometry::ChunkIndex;
    use crate::ids::ObjectId;

    #[test]
    fn a_run_of_any_length_and_alignment_has_the_hashes_of_its_blocks() {
        let (volume, chunk) =
            (VolumeId(7), ChunkId { object: crate::ObjectId(1 << 40 | 5), index: crate::ChunkIndex(9) });
        let mut noise = vec![0; 51 * BLOCK_SIZE];
        blake3::Hasher::new().finalize_xof().fill(&mut noise);
        for count in 0..50 {
            let range = BlockRange::new(BlockIndex(count * 601), count);
            let bytes = &noise[usize::from(count)..][..range.byte_len()];
            let blocks = range.blocks().zip(bytes.chunks(BLOCK_SIZE));
            let expected: Vec<BlockHash> =
                blocks.map(|(block, bytes)| block_hash(volume, chunk, block, bytes)).collect();
            assert_eq!(block_hashes(volume, chunk, range, bytes), expected, "{count} blocks");
        }
    }

    #[test]
    fn the_same_bytes_at_another_address_have_another_hash() {
        let bytes = [9u8; BLOCK_SIZE];
        let chunk = ChunkId { object: ObjectId(1), index: ChunkIndex(2) };
        let base = block_hash(VolumeId(1), chunk, BlockIndex(3), &bytes);
        assert_eq!(base, block_hash(VolumeId(1), chunk, BlockIndex(3), &bytes));
        assert_ne!(base, block_hash(VolumeId(2), chunk, BlockIndex(3), &bytes));
        assert_ne!(base, block_hash(VolumeId(1), chunk, BlockIndex(4), &bytes));
        let other = ChunkId { object: ObjectId(1), index: ChunkIndex(3) };
        assert_ne!(base, block_hash(VolumeId(1), other, BlockIndex(3), &bytes));
    }
}
