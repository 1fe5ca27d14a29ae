//! Where the chunks of a simulated disk lie, for the faults that damage them.

use weft_store::ChunkLocation;
use weft_store::fault::SimDisk;
use weft_store::inspect::StoredChunks;
use weft_types::ObjectId;

pub const HASHES_FILE: &str = "hashes";
/// Faults leave the other copy alone, for a disk without both does not open.
pub const INDEX_COPY: &str = "index.a";

/// With the object of each. Empty while the disk has no power.
pub fn stored(disk: &SimDisk) -> Vec<(ObjectId, ChunkLocation)> {
    let Ok(files) = StoredChunks::of(disk) else { return Vec::new() };
    let chunks = files.chunks().into_iter();
    chunks.filter_map(|(pg, chunk)| Some((chunk.object, files.locate(pg, chunk)?))).collect()
}
