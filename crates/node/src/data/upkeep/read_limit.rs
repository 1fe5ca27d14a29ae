//! The rate limit of a task that reads a replica from end to end: the size of each read, and the pause after it.
//!
//! Must not know: who sets the rate, what is done with the blocks.

use crate::data::host::Host;
use std::time::Duration;
use weft_types::{BLOCK_SIZE, BlockIndex, BlockRange, BootTime};

/// With less than this each second it would never read anything.
pub(super) const LEAST_PACE: u64 = SMALL_READ_BLOCKS as u64 * BLOCK_SIZE as u64;
/// One read: large enough to be sequential, small enough not to delay a guest's read on the same disk.
const SMALL_READ_BLOCKS: u16 = 64;
/// From this pace on, seeks would cost a hard disk more than the reads do.
const LARGE_READS_FROM: u64 = 16 << 20;
const LARGE_READ_BLOCKS: u16 = 256;
/// After a stall the task makes up for no more than this.
const CATCH_UP: Duration = Duration::from_millis(100);

/// The read that begins at block `first` of a chunk with so many `blocks`.
pub(super) fn next_read(first: u16, blocks: u16, bytes_per_second: u64) -> BlockRange {
    let most = if bytes_per_second >= LARGE_READS_FROM { LARGE_READ_BLOCKS } else { SMALL_READ_BLOCKS };
    BlockRange::new(BlockIndex(first), most.min(blocks - first))
}

/// `due` is when this read was allowed to begin, and becomes the same of the next one.
pub(super) async fn pause_after<H: Host>(host: &H, read: BlockRange, bytes_per_second: u64, due: &mut BootTime) {
    let now = host.now();
    let cost = Duration::from_secs_f64(read.byte_len() as f64 / bytes_per_second.max(LEAST_PACE) as f64);
    *due = if now.since(*due) > CATCH_UP { now } else { *due } + cost;
    if *due > now {
        host.sleep(due.since(now)).await;
    }
}
