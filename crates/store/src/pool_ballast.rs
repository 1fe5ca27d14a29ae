//! Writes the ballast of a disk on a pool, where preallocation holds no space (design 6.11).

use crate::disk::DiskFile;
use crate::pool::{Pool, PoolUse};
use std::io;

/// A pool is measured again after so much of the ballast.
const STEP_BYTES: u64 = 8 << 20;

/// Fills the ballast from its first hole on, with bytes that a pool can neither compress nor deduplicate. Blocking.
pub(crate) fn write_into_pool(file: &impl DiskFile, bytes: u64, pool: &Pool) -> io::Result<()> {
    let length = file.len()?.min(bytes);
    let start = file.holes(0, length)?.first().map_or(length, |hole| hole.start);
    let mut noise = blake3::Hasher::new_derive_key("weft ballast").finalize_xof();
    noise.set_position(start);
    for at in (start..bytes).step_by(STEP_BYTES as usize) {
        let mut step = vec![0; STEP_BYTES.min(bytes - at) as usize];
        noise.fill(&mut step);
        pool.require(PoolUse::Blocks)?;
        file.write_at(&step, at).and_then(|()| file.sync_data())?;
        file.drop_cached_pages();
    }
    Ok(())
}
