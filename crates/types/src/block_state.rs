//! What one layer of one replica has in a block, and how pages of hashes and digests encode that.
//!
//! Guarantees: the marks for a hole and for a lost hash exist only in this file, so no reader can take one for the hash of data.

use crate::checksum::BlockHash;

/// These hash values are reserved. A data block has one of them no more often than any other hash collision occurs.
const HOLE_MARK: BlockHash = BlockHash(u64::MAX);
const UNKNOWN_MARK: BlockHash = BlockHash(1);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BlockState {
    /// The layer below shows.
    Absent,
    /// Zeros that take no space and hide the layers below.
    Hole,
    Data(BlockHash),
    /// The hash is lost. The block may be in any of the other states.
    Unknown,
}

// A checkpoint and a digest keep one for each block of a chunk, and a node's memory plan counts on this size.
const _: () = assert!(size_of::<BlockState>() == 9);

impl BlockState {
    #[must_use]
    pub const fn decode(encoded: Option<BlockHash>) -> Self {
        match encoded {
            None => Self::Absent,
            Some(HOLE_MARK) => Self::Hole,
            Some(UNKNOWN_MARK) => Self::Unknown,
            Some(hash) => Self::Data(hash),
        }
    }

    /// Only for storing, sending and summing. Decide by the state itself.
    #[must_use]
    pub const fn encode(self) -> Option<BlockHash> {
        match self {
            Self::Absent => None,
            Self::Hole => Some(HOLE_MARK),
            Self::Unknown => Some(UNKNOWN_MARK),
            Self::Data(hash) => Some(hash),
        }
    }

    /// Whether the block's space in its slot has to be kept.
    #[must_use]
    pub const fn may_hold_data(self) -> bool {
        match self {
            Self::Data(_) | Self::Unknown => true,
            Self::Absent | Self::Hole => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_state_keeps_its_released_encoding() {
        let released = [
            (BlockState::Absent, None),
            (BlockState::Hole, Some(BlockHash(u64::MAX))),
            (BlockState::Unknown, Some(BlockHash(1))),
            (BlockState::Data(BlockHash(2)), Some(BlockHash(2))),
        ];
        for (state, encoded) in released {
            assert_eq!((state.encode(), BlockState::decode(encoded)), (encoded, state));
        }
    }
}
