//! The blocks that differ between two snapshots of an image.
//!
//! Guarantees: the earlier image, with the dirty ranges read from the later one, equals the later one (design 11.6).

use crate::exports::is_comparable;
use crate::mutants::{Mutant, planted};
use std::ops::Range;
use weft_client::{Access, Change, Client};
use weft_export::Disk;
use weft_types::{BLOCK_SIZE, ErrorKind, RunKind, SnapshotId};

/// 4 MiB, which has a bit for each block of 128 GiB. The bits of a larger image stand for more.
const MAX_BITS: u64 = 32 << 20;

pub struct DirtyMap {
    granule_bytes: u64,
    size_bytes: u64,
    words: Vec<u64>,
}

impl DirtyMap {
    /// `kept_bytes` is how much of the earlier image no truncation has touched.
    pub fn new(size_bytes: u64, kept_bytes: u64) -> Self {
        let granule_bytes = size_bytes.div_ceil(MAX_BITS).next_power_of_two().max(BLOCK_SIZE as u64);
        let words = vec![0; size_bytes.div_ceil(granule_bytes).div_ceil(64) as usize];
        let mut map = Self { granule_bytes, size_bytes, words };
        if !planted(Mutant::DirtyWithoutCut) {
            map.mark(&(kept_bytes..size_bytes));
        }
        map
    }

    pub fn add(&mut self, change: &Change) {
        if change.kind == RunKind::Data || !planted(Mutant::DirtyWithoutZeros) {
            self.mark(&change.bytes);
        }
    }

    fn granules(&self, bytes: &Range<u64>) -> Range<u64> {
        let end = bytes.end.min(self.size_bytes);
        if bytes.start >= end { 0..0 } else { bytes.start / self.granule_bytes..end.div_ceil(self.granule_bytes) }
    }

    fn mark(&mut self, bytes: &Range<u64>) {
        for granule in self.granules(bytes) {
            self.words[(granule / 64) as usize] |= 1 << (granule % 64);
        }
    }

    /// The dirty runs within a range, in order.
    pub fn runs(&self, bytes: &Range<u64>) -> Vec<Range<u64>> {
        let mut runs: Vec<Range<u64>> = Vec::new();
        for granule in
            self.granules(bytes).filter(|granule| self.words[(granule / 64) as usize] >> (granule % 64) & 1 == 1)
        {
            let start = (granule * self.granule_bytes).max(bytes.start);
            let end = ((granule + 1) * self.granule_bytes).min(bytes.end);
            match runs.last_mut() {
                Some(last) if last.end == start => last.end = end,
                _ => runs.push(start..end),
            }
        }
        runs
    }

    pub async fn between(
        client: &Client,
        earlier: &Disk,
        later: &Disk,
        snapshots: [SnapshotId; 2],
    ) -> Result<Self, ErrorKind> {
        earlier.file(Access::Read).await?;
        let file = later.file(Access::Read).await?;
        let mut difference = file.difference_from(Some(earlier.inode())).await?;
        let mut map = Self::new(file.size_bytes(), difference.kept_bytes);
        while !difference.is_done() && difference.complete_bytes() < difference.kept_bytes {
            file.next_changes(&mut difference).await?.iter().for_each(|change| map.add(change));
        }
        let now = client.snapshots().list().await?;
        if snapshots.iter().all(|id| now.iter().any(|snapshot| snapshot.id == *id && is_comparable(snapshot))) {
            Ok(map)
        } else {
            Err(ErrorKind::Io("a snapshot was deleted or became doubtful while its changes were read".to_owned()))
        }
    }
}
