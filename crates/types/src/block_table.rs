//! A block table: for each block of a chunk, the layer whose file holds it and its hash (design 15).
//!
//! A primary sends the table in the form in which a mount keeps it. Must not know: for how long a table is true.

use crate::{BlockHash, BlockIndex, ChunkSize};

/// One byte for the kind of entry or the depth, and the hash in little-endian order.
const ENTRY_BYTES: usize = 9;
const UNKNOWN: u8 = u8::MAX;
const ZEROS: u8 = u8::MAX - 1;

const _: () = assert!(crate::limits::MAX_LAYERS_WHILE_FLATTENED < ZEROS as usize);

/// 0 is the file's own object, 1 the first layer of its lineage, and so on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LayerDepth(pub u8);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BlockEntry {
    /// Only the primary can serve the block.
    Unknown,
    Zeros,
    Stored(LayerDepth, BlockHash),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BlockTable(Vec<[u8; ENTRY_BYTES]>);

impl BlockTable {
    #[must_use]
    pub fn unknown(size: ChunkSize) -> Self {
        Self(vec![[UNKNOWN; ENTRY_BYTES]; usize::from(size.blocks())])
    }

    #[must_use]
    pub const fn length_bytes(size: ChunkSize) -> usize {
        size.blocks() as usize * ENTRY_BYTES
    }

    /// `None` unless the bytes are the table of a chunk of this size.
    #[must_use]
    pub fn decode(bytes: &[u8], size: ChunkSize) -> Option<Self> {
        (bytes.len() == Self::length_bytes(size)).then(|| Self(bytes.as_chunks().0.to_vec()))
    }

    #[must_use]
    pub fn encode(self) -> Vec<u8> {
        self.0.into_flattened()
    }

    #[must_use]
    pub fn get(&self, block: BlockIndex) -> BlockEntry {
        match self.0.get(usize::from(block.0)) {
            None | Some([UNKNOWN, ..]) => BlockEntry::Unknown,
            Some([ZEROS, ..]) => BlockEntry::Zeros,
            Some([depth, hash @ ..]) => BlockEntry::Stored(LayerDepth(*depth), BlockHash(u64::from_le_bytes(*hash))),
        }
    }

    /// A block beyond the chunk stays unknown.
    pub fn set(&mut self, block: BlockIndex, entry: BlockEntry) {
        let Some([kind, hash @ ..]) = self.0.get_mut(usize::from(block.0)) else { return };
        (*kind, *hash) = match entry {
            BlockEntry::Unknown => (UNKNOWN, [UNKNOWN; 8]),
            BlockEntry::Zeros => (ZEROS, [0; 8]),
            BlockEntry::Stored(depth, hash) => (depth.0, hash.0.to_le_bytes()),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_keeps_its_bytes_on_the_wire() {
        let size = ChunkSize::new(ChunkSize::MIN_BYTES).unwrap();
        let entries = [BlockEntry::Stored(LayerDepth(2), BlockHash(0x0304)), BlockEntry::Zeros, BlockEntry::Unknown];
        let mut table = BlockTable::unknown(size);
        entries.into_iter().zip(0..).for_each(|(entry, block)| table.set(BlockIndex(block), entry));
        let bytes = table.encode();
        assert_eq!(bytes[..19], [2, 4, 3, 0, 0, 0, 0, 0, 0, 254, 0, 0, 0, 0, 0, 0, 0, 0, 255]);
        let decoded = BlockTable::decode(&bytes, size).unwrap();
        assert_eq!([0, 1, 2].map(|block| decoded.get(BlockIndex(block))), entries);
        assert_eq!(BlockTable::decode(&bytes[1..], size), None);
    }
}
