//! The damage that jobs on any thread have found in stored chunks, until the store's owner asks for it.

use crate::segment::MAX_UNREADABLE;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use weft_types::{BlockHash, BlockIndex, ChunkId, LogPosition, PgId};

/// A block that a checkpoint could not read. Its new place has zeros, and the hash of what belongs there.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UncopiedBlock {
    pub pg: PgId,
    pub chunk: ChunkId,
    pub block: BlockIndex,
    pub expected: BlockHash,
}

/// What holds of a chunk that was found without its hashes, while memory does not have them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Reported,
    /// As of this version.
    Damaged(LogPosition),
    Mended,
}

#[derive(Default)]
pub(crate) struct Damage {
    /// Chunks that were found without their hashes, and whether there are any.
    lost: Mutex<BTreeMap<(PgId, ChunkId), Verdict>>,
    any_lost: AtomicBool,
    /// Bounded. The scrub finds those that do not fit.
    uncopied: Mutex<Vec<UncopiedBlock>>,
    /// Chunks that have, or may have, blocks that do not match their hashes.
    suspects: Mutex<BTreeSet<(PgId, ChunkId)>>,
    /// Data files that take less space than their chunks, until a trim job has found out why.
    hollow_files: AtomicUsize,
}

impl Damage {
    fn lost(&self) -> std::sync::MutexGuard<'_, BTreeMap<(PgId, ChunkId), Verdict>> {
        self.lost.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Hashes of this chunk are lost, or its data have not all been written since they were.
    pub(crate) fn note_lost(&self, pg: PgId, chunk: ChunkId) {
        let mut lost = self.lost();
        let verdict = lost.entry((pg, chunk)).or_insert(Verdict::Reported);
        if *verdict == Verdict::Mended {
            *verdict = Verdict::Reported;
        }
        self.any_lost.store(true, Ordering::Release);
    }

    /// What was noted of a group and not found again since. Asked often: costs next to nothing while nothing is lost.
    pub(crate) fn lost_of(&self, pg: PgId) -> impl Iterator<Item = (ChunkId, Verdict)> {
        self.lost_from(pg, ChunkId::FIRST)
    }

    pub(crate) fn lost_from(&self, pg: PgId, first: ChunkId) -> impl Iterator<Item = (ChunkId, Verdict)> {
        let mut from = Bound::Included((pg, first));
        std::iter::from_fn(move || {
            let lost = self.any_lost.load(Ordering::Acquire).then(|| self.lost())?;
            let (key, verdict) = lost.range((from, Bound::Unbounded)).next().filter(|(key, _)| key.0 == pg)?;
            from = Bound::Excluded(*key);
            Some((key.1, *verdict))
        })
    }

    pub(crate) fn is_noted(&self, pg: PgId, chunk: ChunkId) -> bool {
        self.any_lost.load(Ordering::Acquire) && self.lost().contains_key(&(pg, chunk))
    }

    /// Does nothing unless the chunk is noted.
    pub(crate) fn judge(&self, pg: PgId, chunk: ChunkId, verdict: Verdict) {
        if self.any_lost.load(Ordering::Acquire) {
            self.lost().entry((pg, chunk)).and_modify(|known| *known = verdict);
        }
    }

    pub(crate) fn found_again(&self, pg: PgId, chunk: ChunkId) {
        let mut lost = self.lost();
        lost.remove(&(pg, chunk));
        self.any_lost.store(!lost.is_empty(), Ordering::Release);
    }

    pub(crate) fn all_lost(&self) -> Vec<(PgId, ChunkId)> {
        self.lost().keys().copied().collect()
    }

    pub(crate) fn forget_group(&self, pg: PgId) {
        self.lost().retain(|(group, _), _| *group != pg);
        self.suspects().retain(|(group, _)| *group != pg);
    }

    pub(crate) fn suspects(&self) -> std::sync::MutexGuard<'_, BTreeSet<(PgId, ChunkId)>> {
        self.suspects.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn suspect(&self, pg: PgId, chunk: ChunkId) {
        self.suspects().insert((pg, chunk));
    }

    pub(crate) fn hollow_files(&self) -> usize {
        self.hollow_files.load(Ordering::Acquire)
    }

    pub(crate) fn set_hollow_files(&self, files: usize) {
        self.hollow_files.store(files, Ordering::Release);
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
