//! Examines the data files that take less space than their chunks: a sparse copy has dropped their zeros, or a repair of the file system has
//! dropped their extents (design 6.8).
//!
//! Guarantees: it reads no data and changes none. Must not know: how a chunk is repaired.

use super::allocation::Sweep;
use super::reading::SlotFiles;
use crate::chunk_entry::{Catalog, Found, Home, chunks_after};
use crate::disk::{Disk, DiskFile, OpenMode, Waiting};
use crate::error::{is_device_failure, is_no_space};
use crate::layout::{ChunkKey, bytes_of_blocks};
use std::io;
use weft_types::checksum::zero_hash;
use weft_types::{BLOCK_SIZE, BlockIndex, BlockRange};

/// The time is asked for after so many entries of other files.
const ENTRIES_PER_LOOK: usize = 1024;

/// Goes on until `has_time` says no. It takes no space while less than `reserve_bytes` would stay free.
pub(super) fn examine<D: Disk>(
    files: &SlotFiles<D>,
    sweep: &mut Sweep,
    catalog: &Catalog,
    reserve_bytes: u64,
    has_time: &mut dyn FnMut() -> bool,
) -> io::Result<()> {
    for (seen, (pg, size, chunk, base)) in (1..).zip(chunks_after(catalog, sweep.last_hollow_chunk)) {
        sweep.last_hollow_chunk = Some((pg, chunk));
        let key = ChunkKey { pg, chunk, size };
        let is_in_hollow_file = base.present > 0 && sweep.hollow_files.contains(&files.place_of(key, &base.home).file);
        if is_in_hollow_file {
            match examine_chunk(files, key, &base.home, reserve_bytes) {
                Err(error) if is_device_failure(&error) => files.damage.suspect(pg, chunk),
                Err(error) if is_no_space(&error) => {}
                examined => examined?,
            }
        }
        if (is_in_hollow_file || seen % ENTRIES_PER_LOOK == 0) && !has_time() {
            return Ok(());
        }
    }
    sweep.hollow_files.clear();
    files.damage.set_hollow_files(0);
    Ok(())
}

/// A present block in a hole of the file is lost unless it has the hash of zeros. Either way it gets its space back, for overwrites count on that.
fn examine_chunk<D: Disk>(files: &SlotFiles<D>, key: ChunkKey, home: &Home, reserve_bytes: u64) -> io::Result<()> {
    let Some(slot) = files.open_by_name(key, home, OpenMode::Existing)? else { return Ok(()) };
    let start_bytes = slot.offset_in_file(0);
    let holes = slot.file().holes(start_bytes, key.size.bytes().into())?;
    if holes.is_empty() {
        return Ok(());
    }
    let hashes = files.hashes(key, home, 0..key.size.blocks().into(), Waiting::Once).map_err(io::Error::other)?;
    let block_at = |offset: u64| ((offset - start_bytes) / BLOCK_SIZE as u64) as u16;
    let in_holes =
        holes.iter().flat_map(|hole| block_at(hole.start.next_multiple_of(BLOCK_SIZE as u64))..block_at(hole.end));
    let present = in_holes.filter_map(|block| match hashes.as_ref()?.found(block) {
        Found::Content(hash) => Some((BlockIndex(block), hash)),
        _ => None,
    });
    let present: Vec<_> = present.collect();
    if present.iter().any(|&(block, hash)| hash != zero_hash(key.pg.volume, key.chunk, block)) {
        files.damage.suspect(key.pg, key.chunk);
    }
    if files.disk.usage()?.free_bytes < reserve_bytes + bytes_of_blocks(present.len() as u32) {
        return Ok(());
    }
    for (run, ()) in BlockRange::runs(present.into_iter().map(|(block, _)| (block, ()))) {
        slot.file().allocate(start_bytes + run.byte_range().start, run.byte_len() as u64)?;
    }
    Ok(())
}
