//! Changes a block of a stored chunk together with its hash, as bad memory or a bug may. No check of a single replica can find that.

use crate::config::StoreConfig;
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::files::chunk_file::{ChunkCache, Trailer, chunk_path};
use crate::layout::ChunkKey;
use crate::superblock::read_state;
use std::io;
use std::sync::Arc;
use weft_types::{BLOCK_SIZE, BlockIndex, ChunkId, ChunkSize, PgId, block_hash};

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
    let (state, bytes) = (read_state(disk).map_err(io::Error::other)?, [byte; BLOCK_SIZE]);
    if state.slots.is_some() {
        let unconverted = Arc::new(ChunkCache::new(disk.clone(), &StoreConfig::default()));
        return crate::slots::forge_block(disk, (state, unconverted), ChunkKey { pg, chunk, size }, block, &bytes)
            .map_err(io::Error::other);
    }
    let file = disk.open(&chunk_path(pg, chunk), OpenMode::Existing)?;
    let mut trailer = Trailer::read(&file, pg, chunk, size)?.ok_or(io::ErrorKind::InvalidData)?;
    trailer.hashes[usize::from(block.0)] = Some(block_hash(pg.volume, chunk, block, &bytes));
    file.write_at(&bytes, u64::from(block.0) * BLOCK_SIZE as u64)?;
    file.write_at(&trailer.encode(size), Trailer::slot_offset(size, trailer.mark.serial))?;
    file.sync_data()
}
