//! Changes a block of a stored chunk together with its hash, as bad memory or a bug may. No check of a single replica can find that.

use crate::disk::Disk;
use crate::layout::ChunkKey;
use crate::migrate::OldChunks;
use crate::superblock::read_state;
use std::io;
use weft_types::{BLOCK_SIZE, BlockIndex, ChunkId, ChunkSize, PgId};

/// On a disk that is not open.
///
/// # Errors
/// When the chunk is not stored, or has lost its hashes.
pub fn forge_block<D: Disk>(
    disk: &D,
    (pg, chunk, size): (PgId, ChunkId, ChunkSize),
    block: BlockIndex,
    byte: u8,
) -> io::Result<()> {
    let state = read_state(disk).map_err(io::Error::other)?;
    let slots = state.slots.ok_or(io::ErrorKind::Unsupported)?;
    let (index, groups) = OldChunks::default().load_index(disk, slots).map_err(io::Error::other)?;
    crate::slots::forge_block(disk, (state, index, groups), ChunkKey { pg, chunk, size }, block, &[byte; BLOCK_SIZE])
        .map_err(io::Error::other)
}
