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

/// The next read from block `from` on, of a chunk that has so many `blocks` and data only in `runs`. The first and the last block are always
/// read, because the store checks the chunk's hashes and drops its cached blocks with them.
pub(super) fn next_read(from: u16, blocks: u16, runs: &[BlockRange], bytes_per_second: u64) -> BlockRange {
    let most = if bytes_per_second >= LARGE_READS_FROM { LARGE_READ_BLOCKS } else { SMALL_READ_BLOCKS };
    if blocks - from <= SMALL_READ_BLOCKS {
        return BlockRange::new(BlockIndex(from), blocks - from);
    }
    let later = runs.iter().filter(|run| run.end() > from.into());
    let first = if from == 0 { 0 } else { later.clone().next().map_or(blocks - 1, |run| run.first.0.max(from)) };
    let longest = BlockRange::new(BlockIndex(first), most.min(blocks - first));
    BlockRange::new(
        longest.first,
        later.rev().find_map(|run| run.within(longest)).map_or(1, |last| last.first.0 + last.count - first),
    )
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_cover_the_data_and_both_ends_and_pass_over_holes() {
        let reads = |runs: &[(u16, u16)]| {
            let runs: Vec<_> = runs.iter().map(|&(first, count)| BlockRange::new(BlockIndex(first), count)).collect();
            let next = |from: u32| (from < 1024).then(|| next_read(from as u16, 1024, &runs, LARGE_READS_FROM));
            std::iter::successors(next(0), |read| next(read.end()))
                .map(|read| (read.first.0, read.count))
                .collect::<Vec<_>>()
        };
        assert_eq!(reads(&[]), [(0, 1), (1023, 1)]);
        assert_eq!(reads(&[(0, 1024)]), [(0, 256), (256, 256), (512, 256), (768, 256)]);
        assert_eq!(reads(&[(300, 16), (400, 300)]), [(0, 1), (300, 256), (556, 144), (1023, 1)]);
    }
}
