//! Which chunks of a replica exist, by its stored chunks, its cuts and its overlay.
//!
//! Guarantees: no lookup walks over the stored chunks of an object, whether they are dead or not.

use super::Group;
use crate::chunk_entry::{ChunkBase, span_of};
use crate::overlay::Summary;
use crate::owner_thread::note_visit;
use std::ops::{Bound, RangeInclusive};
use weft_types::{ChunkId, ChunkIndex, ObjectId};

impl Group {
    /// Attributes of a chunk, journalled entries included.
    pub(crate) fn summary(&self, chunk: ChunkId) -> Summary {
        note_visit();
        self.overlay.get(&chunk).map_or_else(|| self.base_summary(chunk), |overlay| overlay.summary)
    }

    pub(crate) fn base_summary(&self, chunk: ChunkId) -> Summary {
        self.chunks.get(&chunk).map_or_else(Summary::default, |base| self.cuts.summary(chunk, base))
    }

    /// What is stored of a chunk, unless that is dead.
    pub(crate) fn base(&self, chunk: ChunkId) -> Option<&ChunkBase> {
        self.chunks.get(&chunk).filter(|base| self.cuts.summary(chunk, base).exists)
    }

    /// The chunks that exist and are stored, in order.
    pub(crate) fn stored_in(&self, span: RangeInclusive<ChunkId>) -> impl Iterator<Item = ChunkId> {
        let (mut from, last) = (Bound::Included(*span.start()), *span.end());
        let candidates = std::iter::from_fn(move || {
            let mut next = *self.chunks.range((from, Bound::Unbounded)).next()?.0;
            if self.cuts.is_among_dead(next) {
                next = self.cuts.rewritten_from(next).next().unwrap_or(ChunkId { index: ChunkIndex(u32::MAX), ..next });
            }
            from = Bound::Excluded(next);
            Some(next)
        });
        candidates.take_while(move |chunk| *chunk <= last).filter(|chunk| {
            self.summary(*chunk).exists && (!self.cuts.is_among_dead(*chunk) || self.base(*chunk).is_some())
        })
    }

    /// The chunks that exist, in order.
    pub(crate) fn existing_in(&self, span: RangeInclusive<ChunkId>) -> impl Iterator<Item = ChunkId> {
        let (mut stored, mut journalled) =
            (self.stored_in(span.clone()).peekable(), self.overlay.range(span).peekable());
        std::iter::from_fn(move || {
            while let Some((chunk, overlay)) =
                journalled.next_if(|(chunk, _)| stored.peek().is_none_or(|next| *chunk <= next))
            {
                if overlay.summary.exists {
                    stored.next_if_eq(chunk);
                    return Some(*chunk);
                }
            }
            stored.next()
        })
    }

    /// The highest chunk of an object in which a write has ended.
    pub(crate) fn last_with_end(&self, object: ObjectId) -> Option<ChunkId> {
        let (all, has_end) = (span_of(object, 0..=u32::MAX), |chunk: &ChunkId| self.summary(*chunk).end_bytes > 0);
        let spans = self.totals.spans_with_ends(object, self.cuts.dead_from(object));
        let stored = spans.flat_map(|span| self.chunks.range(span).rev()).map(|(chunk, _)| *chunk).find(has_end);
        let rewritten = self.cuts.rewritten_from(*all.start()).rfind(has_end);
        self.overlay.range(all).map(|(chunk, _)| *chunk).rfind(has_end).max(rewritten).max(stored)
    }

    /// The chunks of an object that are stored and not dead, and their present blocks.
    pub(crate) fn stored_total(&self, object: ObjectId) -> (u64, u64) {
        let total = self.totals.before(object, self.cuts.dead_from(object), &self.chunks);
        let rewritten =
            self.cuts.rewritten_from(ChunkId { object, index: ChunkIndex(0) }).filter_map(|chunk| self.base(chunk));
        rewritten
            .fold((total.chunks, total.blocks), |(chunks, blocks), base| (chunks + 1, blocks + u64::from(base.present)))
    }

    pub(crate) fn dead_chunks(&self) -> u64 {
        let cut = self.cuts.lists().keys().filter(|object| self.cuts.dead_from(**object).is_some());
        cut.map(|object| self.totals.before(*object, None, &self.chunks).chunks - self.stored_total(*object).0).sum()
    }
}
