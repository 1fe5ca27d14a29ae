//! Truncations and deletions of large objects, kept as one record each and not in the entries of their chunks (design 6.5).
//!
//! Guarantees: a stored chunk together with the later cuts of its object is what it would be if each had been applied to it. Must not know: files.

use crate::chunk_entry::{ChunkBase, Chunks, span_of};
use crate::mutants::{Mutant, planted};
use crate::overlay::{Summary, end_in_chunk, keep_in_chunk};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use weft_types::{ChunkId, ChunkIndex, ChunkSize, Effect, LogPosition, ObjectId, TruncateGeneration};

/// It concerns the stored chunks of an object that are older than it. The order of the fields is on the disk.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Cut {
    pub position: LogPosition,
    /// The chunks that stay have at least this generation, and `position` as their version.
    pub generation: TruncateGeneration,
    /// The chunks from here on are dead. `None` once checkpoints have removed them.
    pub dead_from: Option<ChunkIndex>,
}

impl Cut {
    pub(crate) fn concerns(&self, base: &ChunkBase) -> bool {
        base.version < self.position || planted(Mutant::CutTakesLaterChunks)
    }

    pub(crate) fn removes(&self, chunk: ChunkId) -> bool {
        self.dead_from.is_some_and(|first| chunk.index >= first)
    }

    /// Those that are still stored.
    pub(crate) fn dead_chunks<'c>(
        &'c self,
        object: ObjectId,
        chunks: &'c Chunks,
    ) -> impl Iterator<Item = (&'c ChunkId, &'c ChunkBase)> + 'c {
        let behind =
            self.dead_from.into_iter().flat_map(move |first| chunks.range(span_of(object, first.0..=u32::MAX)));
        behind.filter(|(_, base)| self.concerns(base))
    }
}

/// The cuts of a replica's objects, each object's in log order.
pub(crate) type CutLists = BTreeMap<ObjectId, Vec<Cut>>;

/// What an entry that truncates or deletes an object does to each chunk.
#[derive(Clone, Copy)]
pub(crate) struct Truncation {
    pub object: ObjectId,
    pub generation: TruncateGeneration,
    keep_blocks: u64,
    size_bytes: u64,
    size: ChunkSize,
}

impl Truncation {
    pub(crate) const fn of(effect: &Effect, size: ChunkSize) -> Option<Self> {
        match *effect {
            Effect::Truncate { object, keep_blocks, size_bytes, generation } => {
                Some(Self { object, generation, keep_blocks, size_bytes, size })
            }
            Effect::DeleteObject { object } => {
                Some(Self { object, generation: TruncateGeneration(0), keep_blocks: 0, size_bytes: 0, size })
            }
            _ => None,
        }
    }

    /// The blocks and the bytes that a chunk keeps. `None`: it is deleted.
    pub(crate) fn kept_of(&self, chunk: ChunkId) -> Option<(u32, u32)> {
        let blocks = keep_in_chunk(self.keep_blocks, chunk, self.size);
        (blocks > 0).then(|| (blocks, end_in_chunk(self.size_bytes, chunk, self.size)))
    }

    /// The chunk in which the object now ends. Its own entry has to change, because a [`Cut`] tells only of whole chunks.
    pub(crate) fn edge(&self) -> RangeInclusive<ChunkId> {
        let index = u32::try_from(self.size_bytes / u64::from(self.size.bytes())).unwrap_or(u32::MAX);
        span_of(self.object, index..=index)
    }

    pub(crate) fn cut_at(&self, position: LogPosition) -> Cut {
        let dead_from = u32::try_from(self.keep_blocks.div_ceil(self.size.blocks().into())).ok().map(ChunkIndex);
        Cut { position, generation: self.generation, dead_from }
    }
}

/// Of one replica.
#[derive(Default)]
pub(crate) struct Cuts {
    lists: CutLists,
    /// All chunks that exist among dead ones, and perhaps some more. With them, no search has to pass over the dead.
    rewritten: BTreeSet<ChunkId>,
}

impl Cuts {
    /// From the state file. Replay brings back the cuts that are not applied.
    pub(crate) fn restored(lists: CutLists, applied: LogPosition, chunks: &Chunks) -> Self {
        let mut cuts = Self { lists, rewritten: BTreeSet::new() };
        cuts.forget_after(applied);
        cuts.settle(applied, chunks);
        let spans =
            cuts.lists.keys().filter_map(|object| Some(span_of(*object, cuts.dead_from(*object)?.0..=u32::MAX)));
        let living =
            spans.flat_map(|span| chunks.range(span)).filter(|(chunk, base)| cuts.summary(**chunk, base).exists);
        cuts.rewritten = living.map(|(chunk, _)| *chunk).collect();
        cuts
    }

    pub(crate) const fn lists(&self) -> &CutLists {
        &self.lists
    }

    pub(crate) fn add(&mut self, object: ObjectId, cut: Cut) {
        self.lists.entry(object).or_default().push(cut);
    }

    /// An emptied list stays: a running checkpoint may count on these entries becoming cuts again.
    pub(crate) fn forget_after(&mut self, applied: LogPosition) {
        self.lists
            .values_mut()
            .for_each(|list| list.retain(|cut| cut.position <= applied || planted(Mutant::CutOutlivesItsEntry)));
    }

    pub(crate) fn summary(&self, chunk: ChunkId, base: &ChunkBase) -> Summary {
        let mut summary = Summary::of(base);
        for cut in self.lists.get(&chunk.object).into_iter().flatten().filter(|cut| cut.concerns(base)) {
            if cut.removes(chunk) {
                return Summary::default();
            }
            summary.truncate(cut.position, cut.generation, u32::MAX);
        }
        summary
    }

    /// No stored chunk of the object before this one is dead.
    pub(crate) fn dead_from(&self, object: ObjectId) -> Option<ChunkIndex> {
        self.lists.get(&object)?.iter().filter_map(|cut| cut.dead_from).min()
    }

    pub(crate) fn is_among_dead(&self, chunk: ChunkId) -> bool {
        self.dead_from(chunk.object).is_some_and(|first| chunk.index >= first)
    }

    pub(crate) fn note_change(&mut self, chunk: ChunkId) {
        if self.is_among_dead(chunk) && !planted(Mutant::HideRewrittenChunk) {
            self.rewritten.insert(chunk);
        }
    }

    /// Of the chunk's object, from it on.
    pub(crate) fn rewritten_from(&self, from: ChunkId) -> impl DoubleEndedIterator<Item = ChunkId> {
        self.rewritten
            .range(span_of(from.object, from.index.0..=u32::MAX))
            .copied()
            .filter(|chunk| self.is_among_dead(*chunk))
    }

    pub(crate) fn has_dead_chunks(&self, applied: LogPosition) -> bool {
        self.lists.values().flatten().any(|cut| cut.dead_from.is_some() && cut.position <= applied)
    }

    /// After a checkpoint: drops what no stored chunk needs any more.
    pub(crate) fn settle(&mut self, applied: LogPosition, chunks: &Chunks) {
        self.lists.retain(|object, list| {
            let (mut kept, is_stored) =
                (Vec::<Cut>::new(), chunks.range(span_of(*object, 0..=u32::MAX)).next().is_some());
            for mut cut in list.drain(..).filter(|cut| is_stored || cut.position > applied) {
                if cut.position <= applied {
                    kept.retain(|earlier| earlier.dead_from.is_some() || earlier.generation > cut.generation);
                    if cut.dead_chunks(*object, chunks).next().is_none() || planted(Mutant::DropCutEarly) {
                        cut.dead_from = None;
                    }
                }
                kept.push(cut);
            }
            *list = kept;
            !list.is_empty()
        });
        let mut rewritten = std::mem::take(&mut self.rewritten);
        rewritten.retain(|chunk| self.is_among_dead(*chunk));
        self.rewritten = rewritten;
    }
}
