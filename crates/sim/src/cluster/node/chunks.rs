//! Where the chunks of a simulated disk lie, for the faults that damage them.

use super::disks::is_chunk_file;
use crate::workloads::CHUNK_BYTES;
use weft_store::fault::SimDisk;
use weft_store::inspect::ChunkFiles;
use weft_store::{ChunkLocation, FileRange};
use weft_types::{BLOCK_SIZE, ObjectId};

pub const HASHES_FILE: &str = "hashes";
/// Faults leave the other copy alone, for a disk without both does not open.
pub const INDEX_COPY: &str = "index.a";

pub fn has_slots(disk: &SimDisk) -> bool {
    disk.files().iter().any(|path| path == HASHES_FILE)
}

/// With the object of each. Chunk files are found by their names, also while the disk has no power.
pub fn stored(disk: &SimDisk) -> Vec<(ObjectId, ChunkLocation)> {
    if has_slots(disk) {
        let Ok(files) = ChunkFiles::of(disk) else { return Vec::new() };
        let chunks = files.chunks().unwrap_or_default().into_iter();
        return chunks.filter_map(|(pg, chunk)| Some((chunk.object, files.locate(pg, chunk)?))).collect();
    }
    let locate = |path: String| {
        let object = u64::from_str_radix(path.rsplit('/').next()?.split_once('-')?.0, 16).ok()?;
        let range = |offset_bytes, length_bytes| FileRange { path: path.clone(), offset_bytes, length_bytes };
        let (data_bytes, slot_bytes) = (u64::from(CHUNK_BYTES), BLOCK_SIZE as u64);
        let hashes = [0, 1].map(|slot| range(data_bytes + slot * slot_bytes, slot_bytes)).into();
        Some((ObjectId(object), ChunkLocation { blocks: range(0, data_bytes), hashes }))
    };
    disk.files().into_iter().filter(|path| is_chunk_file(path)).filter_map(locate).collect()
}
