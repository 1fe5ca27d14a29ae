//! What the store knows of damage on its disk, for health and for whoever repairs it. Nothing here reads from the device.

use super::Store;
use crate::damage::Verdict;
use crate::disk::Disk;
use std::ops::Bound;
use weft_types::{ChunkId, PgId};

/// Of one disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct KnownDamage {
    /// Chunks with bad blocks or lost hashes. One with both counts twice.
    pub chunks: u64,
    /// Data files that take less space than their chunks, and have yet to be examined.
    pub hollow_files: u64,
}

impl<D: Disk> Store<D> {
    #[must_use]
    pub fn known_damage(&self) -> KnownDamage {
        let damage = self.damage();
        let with_lost_hashes: usize = self.pgs().map(|pg| self.with_lost_hashes(pg, ChunkId::FIRST).count()).sum();
        let chunks = with_lost_hashes + damage.suspects().len();
        KnownDamage { chunks: chunks as u64, hollow_files: damage.hollow_files() as u64 }
    }

    fn with_lost_hashes(&self, pg: PgId, from: ChunkId) -> impl Iterator<Item = ChunkId> {
        let lost = self.damage().lost_from(pg, from).filter(|(_, verdict)| *verdict != Verdict::Mended);
        lost.map(|(chunk, _)| chunk).filter(move |chunk| self.chunk_info(pg, *chunk).is_some())
    }

    /// At most `limit` chunks from this one on, in order, of which hashes seem to be lost.
    #[must_use]
    pub fn chunks_with_lost_hashes(&self, pg: PgId, from: ChunkId, limit: usize) -> Vec<ChunkId> {
        if self.seems_damaged(pg) { self.with_lost_hashes(pg, from).take(limit).collect() } else { Vec::new() }
    }

    /// Renews the verdict on a chunk that had lost hashes, and may have been rewritten since. It reads nothing after [`Self::has_hashes`].
    pub fn review_lost_hashes(&self, pg: PgId, chunk: ChunkId) {
        if let Some(group) = self.groups.get(&pg) {
            self.judge_damage(group, chunk);
        }
    }

    /// A block of this chunk did not verify. The chunk counts as damaged until [`Self::clear_suspect`].
    pub fn suspect(&self, pg: PgId, chunk: ChunkId) {
        if self.groups.contains_key(&pg) {
            self.damage().suspect(pg, chunk);
        }
    }

    /// All blocks of this chunk have been verified or repaired since.
    pub fn clear_suspect(&self, pg: PgId, chunk: ChunkId) {
        self.damage().suspects().remove(&(pg, chunk));
    }

    #[must_use]
    pub fn is_suspect(&self, pg: PgId, chunk: ChunkId) -> bool {
        self.damage().suspects().contains(&(pg, chunk))
    }

    #[must_use]
    pub fn has_suspects(&self, pg: PgId) -> bool {
        self.damage().suspects().range((pg, ChunkId::FIRST)..=(pg, ChunkId::LAST)).next().is_some()
    }

    /// At most `limit` of them, in order.
    #[must_use]
    pub fn suspects_after(&self, last: Option<(PgId, ChunkId)>, limit: usize) -> Vec<(PgId, ChunkId)> {
        let from = last.map_or(Bound::Unbounded, Bound::Excluded);
        self.damage().suspects().range((from, Bound::Unbounded)).take(limit).copied().collect()
    }
}
