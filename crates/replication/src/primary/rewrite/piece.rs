//! Chooses the next blocks of a chunk to rewrite, from the digests of its up-to-date replicas, and makes the entries for them.
//!
//! Guarantees: an entry gives a block exactly the hash that its source has, and changes no block that its target knows. Must not know: the log.

use crate::layers::{CopyRun, runs_to_copy};
use bytes::Bytes;
use std::collections::BTreeSet;
use weft_proto::replication::ChunkDigest;
use weft_types::checksum::block_hashes;
use weft_types::{BLOCK_SIZE, BlockIndex, BlockRange, BlockState, ChunkId, DiskId, Effect, RunKind, VolumeId};

/// What one replica has of the chunk. `None`: it has no such chunk.
pub(super) type Digest = (DiskId, Option<ChunkDigest>);

/// Blocks that one replica has lost, and another one knows.
pub(super) struct Piece {
    pub target: DiskId,
    pub source: DiskId,
    /// From the first of them to the last.
    pub range: BlockRange,
    /// With what the source has there.
    runs: Vec<CopyRun>,
}

/// What a search leaves out.
pub(super) struct Search<'a> {
    /// No source could give their data.
    pub skipped: &'a BTreeSet<BlockIndex>,
    /// These have just failed to give the first piece.
    pub failed: &'a [DiskId],
    pub most_blocks: u16,
}

pub(super) fn unknown_blocks(digest: &ChunkDigest) -> impl Iterator<Item = BlockIndex> + '_ {
    digest.listed().filter(|(_, state)| *state == BlockState::Unknown).map(|(block, _)| block)
}

impl Piece {
    /// Earlier replicas in `digests` come first, both as targets and as sources.
    pub fn next(digests: &[Digest], search: &Search<'_>) -> Option<Self> {
        let knows = |(_, digest): &Digest, block: BlockIndex| {
            digest.as_ref().is_none_or(|it| it.block(block) != BlockState::Unknown)
        };
        let (target, lost, first) = digests.iter().find_map(|(disk, digest)| {
            let lost = digest.as_ref()?;
            let is_known = |block: &BlockIndex| digests.iter().any(|other| knows(other, *block));
            Some((*disk, lost, unknown_blocks(lost).filter(|block| !search.skipped.contains(block)).find(is_known)?))
        })?;
        let source = digests.iter().find(|other| knows(other, first) && !search.failed.contains(&other.0))?;
        let following = (first.0..first.0.saturating_add(search.most_blocks)).map(BlockIndex);
        let readable = following.take_while(|block| knows(source, *block) && !search.skipped.contains(block));
        let wanted = readable.filter(|block| lost.block(*block) == BlockState::Unknown);
        let runs = match &source.1 {
            Some(digest) => runs_to_copy(digest, wanted)?,
            None => BlockRange::runs(wanted.map(|block| (block, None))),
        };
        let end = runs.last()?.0.end();
        Some(Self { target, source: source.0, range: BlockRange::new(first, (end - u32::from(first.0)) as u16), runs })
    }

    pub fn needs_data(&self) -> bool {
        self.runs.iter().any(|(_, kind)| *kind == Some(RunKind::Data))
    }

    pub fn blocks(&self) -> u64 {
        self.runs.iter().map(|(run, _)| u64::from(run.count)).sum()
    }

    /// `bytes` are those of the range. `None`: they do not have the source's hashes.
    pub fn entries(
        &self,
        volume: VolumeId,
        chunk: ChunkId,
        digests: &[Digest],
        bytes: &Bytes,
    ) -> Option<Vec<(Effect, Bytes)>> {
        let digest_of = |disk: DiskId| digests.iter().find(|(of, _)| *of == disk)?.1.as_ref();
        let &ChunkDigest { end_bytes, generation, .. } = digest_of(self.target)?;
        let entry = |&(range, kind): &CopyRun| match kind {
            None => Some((Effect::Discard { chunk, range, generation }, Bytes::new())),
            Some(RunKind::Zeros) => Some((Effect::Cover { chunk, range, generation }, Bytes::new())),
            Some(RunKind::Data) => {
                let start = usize::from(range.first.0 - self.range.first.0) * BLOCK_SIZE;
                let data =
                    (bytes.len() == self.range.byte_len()).then(|| bytes.slice(start..start + range.byte_len()))?;
                let (hashes, source) = (block_hashes(volume, chunk, range, &data), digest_of(self.source)?);
                let verifies =
                    range.blocks().zip(&hashes).all(|(block, hash)| source.block(block) == BlockState::Data(*hash));
                verifies.then_some((Effect::Write { chunk, range, hashes, end_bytes, generation }, data))
            }
        };
        self.runs.iter().map(entry).collect()
    }
}
