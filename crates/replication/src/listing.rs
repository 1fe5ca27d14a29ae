//! Goes through the chunks of a replica in bounded steps, for a resync (design 5.7).
//!
//! A chunk may be removed between two steps, so whoever lists changes has to read the removals after the last step.

use crate::tuning::CHUNKS_PER_STEP;
use crate::view::StoreView;
use std::collections::BTreeMap;
use weft_proto::replication::RemovedChunks;
use weft_types::{ChunkId, ChunkIndex, LogPosition, ObjectId};

/// Which chunks are listed. The default is none.
#[derive(Default)]
pub(crate) struct Selection {
    pub is_all: bool,
    pub changed_since: Option<LogPosition>,
    /// Of these objects, also the chunks from this index on.
    pub tails: BTreeMap<ObjectId, ChunkIndex>,
}

impl Selection {
    pub fn add_tail(&mut self, RemovedChunks { object, from }: RemovedChunks) {
        self.tails.entry(object).and_modify(|first| *first = from.min(*first)).or_insert(from);
    }

    /// The selected ones of the next chunks behind `after`, and the last chunk that it has seen if more follow.
    pub fn step(&self, view: &dyn StoreView, after: Option<ChunkId>) -> (Vec<ChunkId>, Option<ChunkId>) {
        if !self.is_all && self.changed_since.is_none() && self.tails.is_empty() {
            return (Vec::new(), None);
        }
        let mut seen = view.chunks_from(after.unwrap_or(ChunkId::FIRST), CHUNKS_PER_STEP + 2);
        seen.retain(|(chunk, _)| Some(*chunk) != after);
        let last = (seen.len() > CHUNKS_PER_STEP).then(|| seen[CHUNKS_PER_STEP - 1].0);
        let is_selected = |(chunk, version): &(ChunkId, LogPosition)| {
            self.is_all
                || self.changed_since.is_some_and(|since| *version > since)
                || self.tails.get(&chunk.object).is_some_and(|first| chunk.index >= *first)
        };
        (seen.into_iter().take(CHUNKS_PER_STEP).filter(is_selected).map(|(chunk, _)| chunk).collect(), last)
    }
}
