//! The damage that jobs on any thread have found in stored chunks, until the store's owner asks for it.

use crate::segment::MAX_UNREADABLE;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use weft_types::{BlockHash, BlockIndex, ChunkId, PgId};

/// A block that a checkpoint could not read. Its new place has zeros, and the hash of what belongs there.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UncopiedBlock {
    pub pg: PgId,
    pub chunk: ChunkId,
    pub block: BlockIndex,
    pub expected: BlockHash,
}

#[derive(Default)]
pub(crate) struct Damage {
    /// Chunks that were found without their hashes, and whether there are any.
    lost: Mutex<BTreeSet<(PgId, ChunkId)>>,
    any_lost: AtomicBool,
    /// Bounded. The scrub finds those that do not fit.
    uncopied: Mutex<Vec<UncopiedBlock>>,
}

impl Damage {
    fn lost(&self) -> std::sync::MutexGuard<'_, BTreeSet<(PgId, ChunkId)>> {
        self.lost.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Hashes of this chunk are lost, or its data have not all been written since they were.
    pub(crate) fn note_lost(&self, pg: PgId, chunk: ChunkId) {
        self.lost().insert((pg, chunk));
        self.any_lost.store(true, Ordering::Release);
    }

    /// What was noted of a group and not found again since. Asked often: costs next to nothing while nothing is lost.
    pub(crate) fn lost_of(&self, pg: PgId) -> Vec<ChunkId> {
        if !self.any_lost.load(Ordering::Acquire) {
            return Vec::new();
        }
        self.lost().iter().filter(|(group, _)| *group == pg).map(|(_, chunk)| *chunk).collect()
    }

    pub(crate) fn found_again(&self, pg: PgId, chunk: ChunkId) {
        let mut lost = self.lost();
        lost.remove(&(pg, chunk));
        self.any_lost.store(!lost.is_empty(), Ordering::Release);
    }

    pub(crate) fn all_lost(&self) -> Vec<(PgId, ChunkId)> {
        self.lost().iter().copied().collect()
    }

    pub(crate) fn forget_group(&self, pg: PgId) {
        self.lost().retain(|(group, _)| *group != pg);
    }

    pub(crate) fn note_uncopied(&self, block: UncopiedBlock) {
        let mut blocks = self.uncopied.lock().unwrap_or_else(PoisonError::into_inner);
        if blocks.len() < MAX_UNREADABLE {
            blocks.push(block);
        }
    }

    pub(crate) fn take_uncopied(&self) -> Vec<UncopiedBlock> {
        std::mem::take(&mut *self.uncopied.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
