//! Gives a file that began as a clone its own contents, and writes only the blocks that differ.
//!
//! Guarantees: the result does not depend on what the clone had, so a wrong or damaged relative costs only space.

use bytes::Bytes;
use futures_util::future::try_join_all;
use std::ops::Range;
use weft_types::{BLOCK_SIZE, ErrorKind};
use weft_volume::File;

/// Zeros are made in steps, because a request has a part for each chunk and a deadline.
const DISCARD_STEP_BYTES: u64 = 1 << 30;

pub(crate) async fn discard(file: &File, Range { start, end }: Range<u64>) -> Result<(), ErrorKind> {
    for start in (start..end).step_by(DISCARD_STEP_BYTES as usize) {
        file.discard(start..end.min(start + DISCARD_STEP_BYTES)).await?;
    }
    Ok(())
}

/// As [`discard`], at a cost that follows the data in the range.
pub(crate) async fn clear(file: &File, range: Range<u64>) -> Result<(), ErrorKind> {
    let mut ranges = file.data_ranges(range.clone());
    while let Some(data) = ranges.next().await? {
        discard(file, data.start.max(range.start)..data.end.min(range.end)).await?;
    }
    Ok(())
}

/// Returns how many bytes it has written.
pub(crate) async fn write(file: &File, offset: u64, wanted: &[u8]) -> Result<u64, ErrorKind> {
    let found = match file.read(offset, wanted.len()).await {
        // A bad block may be the reason for this restore.
        Err(ErrorKind::Io(_)) => Bytes::new(),
        found => found?,
    };
    let runs = differing(&found, wanted);
    // A session budgets unflushed writes by their length, and a slice would hold all of `wanted`.
    let writes =
        runs.iter().map(|run| file.write(offset + run.start as u64, Bytes::copy_from_slice(&wanted[run.clone()])));
    try_join_all(writes).await?;
    Ok(runs.iter().map(|run| run.len() as u64).sum())
}

fn differing(found: &[u8], wanted: &[u8]) -> Vec<Range<usize>> {
    let mut runs: Vec<Range<usize>> = Vec::new();
    for start in (0..wanted.len()).step_by(BLOCK_SIZE) {
        let block = start..wanted.len().min(start + BLOCK_SIZE);
        match runs.last_mut() {
            _ if found.get(block.clone()) == wanted.get(block.clone()) => {}
            Some(run) if run.end == start => run.end = block.end,
            _ => runs.push(block),
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbouring_blocks_that_differ_or_are_missing_are_one_run() {
        let (found, mut wanted) = (vec![0; 5 * BLOCK_SIZE], vec![0; 5 * BLOCK_SIZE + 7]);
        for changed in [BLOCK_SIZE, 3 * BLOCK_SIZE - 1] {
            wanted[changed] = 1;
        }
        assert_eq!(differing(&found, &wanted), [BLOCK_SIZE..3 * BLOCK_SIZE, 5 * BLOCK_SIZE..wanted.len()]);
        assert!(differing(&wanted, &wanted).is_empty());
    }
}
