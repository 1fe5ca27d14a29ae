//! Of bytes that were sent again, the newest that came, by the place that their change had in the lost log.
//!
//! Guarantees: parts do not overlap, and a part is held by the latest change that was put there. Must not know: what the
//! changes are.

use std::collections::BTreeMap;
use std::ops::Range;
use weft_types::{ChunkId, LogPosition};

#[derive(Default)]
pub(crate) struct Newest {
    /// By its first byte: where the part ends, and of which change it is.
    chunks: BTreeMap<ChunkId, BTreeMap<u32, (u32, LogPosition)>>,
}

impl Newest {
    /// The first part of a range that neither this change nor a later one has. `None`: there is nothing left to do.
    pub fn open_part(&self, chunk: ChunkId, range: &Range<u32>, position: LogPosition) -> Option<Range<u32>> {
        let mut start = range.start;
        let parts = self.chunks.get(&chunk);
        let before = parts.and_then(|parts| parts.range(..=range.start).next_back());
        let within = parts.into_iter().flat_map(|parts| parts.range(range.start + 1..range.end));
        for (from, (until, held_by)) in before.into_iter().chain(within) {
            if *held_by < position || *until <= start {
                continue;
            }
            if *from > start {
                return Some(start..*from);
            }
            start = *until;
        }
        (start < range.end).then_some(start..range.end)
    }

    pub fn put(&mut self, chunk: ChunkId, range: &Range<u32>, position: LogPosition) {
        let parts = self.chunks.entry(chunk).or_default();
        let reaches = |(_, (until, _)): &(&u32, &(u32, LogPosition))| *until > range.start;
        let overlapped: Vec<_> =
            parts.range(..range.end).rev().take_while(reaches).map(|(from, part)| (*from, *part)).collect();
        for (from, (until, held_by)) in overlapped {
            parts.remove(&from);
            if from < range.start {
                parts.insert(from, (range.start, held_by));
            }
            if until > range.end {
                parts.insert(range.end, (until, held_by));
            }
        }
        parts.insert(range.start, (range.end, position));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::Random;
    use weft_types::{ChunkIndex, Epoch, ObjectId, Sequence};

    /// Whatever the order in which changes come, and however often, each byte ends as the latest one has it.
    #[test]
    fn the_latest_change_of_each_byte_wins_in_any_order() {
        let chunk = ChunkId { object: ObjectId(1), index: ChunkIndex(0) };
        for seed in 0..500 {
            let mut random = Random::new(seed);
            let changes: Vec<(u64, Range<u32>)> = (1..=8)
                .map(|at| {
                    let start = random.below(30) as u32;
                    (at, start..start + 1 + random.below(12) as u32)
                })
                .collect();
            let mut expected = [0; 42];
            for (at, range) in &changes {
                expected[range.start as usize..range.end as usize].fill(*at);
            }
            let (mut newest, mut bytes) = (Newest::default(), [0; 42]);
            for _ in 0..60 {
                let (at, range) = &changes[random.below(8) as usize];
                let position = LogPosition::new(Epoch(1), Sequence(*at));
                while let Some(part) = newest.open_part(chunk, range, position) {
                    assert!(part.start >= range.start && part.end <= range.end && !part.is_empty());
                    bytes[part.start as usize..part.end as usize].fill(*at);
                    newest.put(chunk, &part, position);
                }
            }
            for (at, range) in &changes {
                let position = LogPosition::new(Epoch(1), Sequence(*at));
                while let Some(part) = newest.open_part(chunk, range, position) {
                    bytes[part.start as usize..part.end as usize].fill(*at);
                    newest.put(chunk, &part, position);
                }
            }
            assert_eq!(bytes, expected, "seed {seed}");
        }
    }
}
