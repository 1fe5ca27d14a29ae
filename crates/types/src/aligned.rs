//! Buffers that direct I/O accepts: their blocks begin at multiples of the block size in memory.

use crate::BLOCK_SIZE;
use bytes::{Buf, BytesMut};

/// An empty buffer with room for `lead_bytes` and then `block_bytes`, of which the latter are aligned.
#[must_use]
pub fn with_capacity(lead_bytes: usize, block_bytes: usize) -> BytesMut {
    let mut buffer = BytesMut::with_capacity(BLOCK_SIZE + lead_bytes + block_bytes);
    let blocks_at = buffer.as_ptr().addr() + lead_bytes;
    let padding_bytes = blocks_at.next_multiple_of(BLOCK_SIZE) - blocks_at;
    buffer.resize(padding_bytes, 0);
    buffer.advance(padding_bytes);
    buffer
}

#[must_use]
pub fn zeroed(length_bytes: usize) -> BytesMut {
    let mut buffer = with_capacity(0, length_bytes);
    buffer.resize(length_bytes, 0);
    buffer
}

#[must_use]
pub fn copy_of(bytes: &[u8]) -> BytesMut {
    let mut buffer = with_capacity(0, bytes.len());
    buffer.extend_from_slice(bytes);
    buffer
}

#[must_use]
pub fn is_aligned(bytes: &[u8]) -> bool {
    bytes.as_ptr().addr().is_multiple_of(BLOCK_SIZE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_blocks_behind_a_lead_of_any_length_are_aligned_and_stay_so_when_frozen() {
        for lead_bytes in [0, 1, 700, BLOCK_SIZE, BLOCK_SIZE + 9] {
            let mut buffer = with_capacity(lead_bytes, 3 * BLOCK_SIZE);
            buffer.resize(lead_bytes + 3 * BLOCK_SIZE, 7);
            let frozen = buffer.freeze();
            assert!(is_aligned(&frozen[lead_bytes..]) && !is_aligned(&frozen[lead_bytes + 1..]), "{lead_bytes}");
        }
    }
}
