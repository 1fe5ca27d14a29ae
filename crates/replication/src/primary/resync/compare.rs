//! What a resync target lacks of one chunk, by hash.

use crate::tuning::RESYNC_COPY_BYTES;
use std::collections::VecDeque;
use weft_proto::replication::{ChunkDigest, ChunkHealth};
use weft_types::{BLOCK_SIZE, BlockIndex, BlockRange, BlockState};

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Difference {
    /// Our own hashes cannot be believed.
    Unknown,
    /// These blocks differ; none if the chunks are equal.
    Blocks(VecDeque<BlockRange>),
    /// The target's chunk has to go first: it is absent here, or the target's end or generation is past ours.
    DeleteThen(VecDeque<BlockRange>),
}

/// Compares our chunk with the target's. Also tells how many blocks were equal.
pub(crate) fn compare(ours: Option<&ChunkDigest>, theirs: Option<&ChunkDigest>) -> (Difference, u64) {
    let (ours, theirs) = match (ours, theirs) {
        (None, None) => return (Difference::Blocks(VecDeque::new()), 0),
        (None, Some(_)) => return (Difference::DeleteThen(VecDeque::new()), 0),
        (Some(ours), _) if ours.health() != ChunkHealth::Good => return (Difference::Unknown, 0),
        (Some(ours), None) => return (Difference::Blocks(grouped(present(ours))), 0),
        (Some(ours), Some(theirs)) => (ours, theirs),
    };
    if theirs.health() == ChunkHealth::AllUnknown
        || theirs.end_bytes > ours.end_bytes
        || theirs.generation > ours.generation
    {
        return (Difference::DeleteThen(grouped(present(ours))), 0);
    }
    let blocks = ours.listed().len().max(theirs.listed().len());
    let mut equal = 0;
    let mut different = Vec::new();
    for block in (0..blocks).map(|b| BlockIndex(b as u16)) {
        match (ours.block(block), theirs.block(block)) {
            (BlockState::Absent, BlockState::Absent) => {}
            (BlockState::Unknown, _) => return (Difference::Unknown, 0),
            (a, b) if a == b => equal += 1,
            _ => different.push(block),
        }
    }
    if different.is_empty() && (theirs.end_bytes, theirs.generation) != (ours.end_bytes, ours.generation) {
        // The end and the generation travel with a block; without any, a discard still carries the generation.
        let last_data = ours.listed().rfind(|(_, state)| matches!(state, BlockState::Data(_)));
        different.push(last_data.map_or(BlockIndex(0), |(block, _)| block));
    }
    (Difference::Blocks(grouped(different.into_iter())), equal)
}

/// Whether the target's chunk grows when it becomes ours. A damaged one is replaced, which frees what it had.
pub(crate) fn adds_blocks(ours: Option<&ChunkDigest>, theirs: Option<&ChunkDigest>) -> bool {
    let blocks = |digest: Option<&ChunkDigest>| digest.map_or(0, |digest| present(digest).count());
    theirs.is_none_or(|theirs| theirs.health() == ChunkHealth::Good) && blocks(ours) > blocks(theirs)
}

fn present(digest: &ChunkDigest) -> impl Iterator<Item = BlockIndex> + '_ {
    digest.listed().filter(|(_, state)| *state != BlockState::Absent).map(|(block, _)| block)
}

/// Runs of neighbouring blocks, none longer than one copy.
fn grouped(blocks: impl Iterator<Item = BlockIndex>) -> VecDeque<BlockRange> {
    let most = (RESYNC_COPY_BYTES / BLOCK_SIZE) as u16;
    let mut runs: VecDeque<BlockRange> = VecDeque::new();
    for block in blocks {
        match runs.back_mut() {
            Some(run) if run.end() == u32::from(block.0) && run.count < most => run.count += 1,
            _ => runs.push_back(BlockRange::new(block, 1)),
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layers::runs_to_copy;
    use weft_types::{BlockHash, RunKind, TruncateGeneration};

    const LOST: u64 = u64::MAX;

    fn digest(blocks: &[u64], end_bytes: u32) -> ChunkDigest {
        let state = |hash: &u64| match *hash {
            0 => BlockState::Absent,
            LOST => BlockState::Unknown,
            hash => BlockState::Data(BlockHash(hash)),
        };
        ChunkDigest::new(blocks.iter().map(state).collect(), end_bytes, TruncateGeneration(0))
    }

    fn runs(pairs: &[(u16, u16)]) -> VecDeque<BlockRange> {
        pairs.iter().map(|(first, count)| BlockRange::new(BlockIndex(*first), *count)).collect()
    }

    #[test]
    fn only_blocks_whose_hashes_differ_are_copied() {
        let (difference, equal) = compare(Some(&digest(&[1, 2, 0, 4, 5], 9)), Some(&digest(&[1, 9, 3, 4], 9)));
        assert_eq!(difference, Difference::Blocks(runs(&[(1, 2), (4, 1)])));
        assert_eq!(equal, 2);
    }

    #[test]
    fn a_target_that_knows_which_hashes_it_has_lost_keeps_its_other_blocks() {
        let ours = digest(&[7, 8, 0, 9], 9);
        assert_eq!(compare(Some(&ours), Some(&digest(&[7, LOST, LOST, 9], 9))).0, Difference::Blocks(runs(&[(1, 2)])));
        let with_lost_hashes = compare(Some(&ours), Some(&ChunkDigest::all_unknown(9, TruncateGeneration(0)))).0;
        assert_eq!(with_lost_hashes, Difference::DeleteThen(runs(&[(0, 2), (3, 1)])));
    }

    #[test]
    fn a_chunk_that_is_absent_here_is_deleted_there() {
        assert_eq!(compare(None, Some(&digest(&[1], 4))).0, Difference::DeleteThen(runs(&[])));
    }

    #[test]
    fn an_end_past_ours_is_undone_by_deleting_first() {
        let (difference, _) = compare(Some(&digest(&[1, 2], 8)), Some(&digest(&[1, 2], 12)));
        assert_eq!(difference, Difference::DeleteThen(runs(&[(0, 2)])));
    }

    #[test]
    fn an_end_short_of_ours_travels_with_the_last_block() {
        let (difference, _) = compare(Some(&digest(&[1, 2], 8)), Some(&digest(&[1, 2], 4)));
        assert_eq!(difference, Difference::Blocks(runs(&[(1, 1)])));
    }

    #[test]
    fn absent_blocks_within_a_copy_become_discards() {
        let range = BlockRange::new(BlockIndex(0), 4);
        let split = runs_to_copy(&digest(&[1, 0, 0, 4], 4), range.blocks()).unwrap();
        let expected = [(0, 1, Some(RunKind::Data)), (1, 2, None), (3, 1, Some(RunKind::Data))];
        assert_eq!(split, expected.map(|(f, c, p)| (BlockRange::new(BlockIndex(f), c), p)));
    }
}
