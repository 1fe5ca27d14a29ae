//! Sums over the stored chunks of a replica, so that the size and the end of a large object are known without a walk over its chunks.

use crate::chunk_entry::{ChunkBase, Chunks, span_of};
use crate::owner_thread::note_visit;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use weft_types::{ChunkId, ChunkIndex, ObjectId};

/// The first chunks of an object belong to no section, so that a small file takes no memory here.
const HEAD_CHUNKS: u32 = 8;
/// 64 GiB with the default chunk size, of which a replica holds its group's share.
const SECTION_CHUNKS: u32 = 1 << 14;

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Total {
    pub chunks: u64,
    pub blocks: u64,
    /// The chunks in which a write has ended.
    ends: u64,
}

impl Total {
    fn of(base: &ChunkBase) -> Self {
        Self { chunks: 1, blocks: base.present.into(), ends: (base.end_bytes > 0).into() }
    }

    const fn plus(self, other: Self) -> Self {
        Self { chunks: self.chunks + other.chunks, blocks: self.blocks + other.blocks, ends: self.ends + other.ends }
    }

    const fn minus(self, other: Self) -> Self {
        Self { chunks: self.chunks - other.chunks, blocks: self.blocks - other.blocks, ends: self.ends - other.ends }
    }
}

#[derive(Default)]
pub(crate) struct Totals {
    pub all: Total,
    sections: BTreeMap<(ObjectId, u32), Total>,
}

impl Totals {
    pub(crate) fn replace(&mut self, chunk: ChunkId, old: Option<&ChunkBase>, new: Option<&ChunkBase>) {
        let [old, new] = [old, new].map(|base| base.map(Total::of).unwrap_or_default());
        self.all = self.all.plus(new).minus(old);
        if chunk.index.0 >= HEAD_CHUNKS {
            let key = (chunk.object, chunk.index.0 / SECTION_CHUNKS);
            let total = self.sections.entry(key).or_default();
            *total = total.plus(new).minus(old);
            if total.chunks == 0 {
                self.sections.remove(&key);
            }
        }
    }

    /// The parts of an object before `end`, in order. A whole section comes with its total.
    fn parts(
        &self,
        object: ObjectId,
        end: Option<ChunkIndex>,
    ) -> impl DoubleEndedIterator<Item = (RangeInclusive<ChunkId>, Option<Total>)> {
        let sections = self.sections.range((object, 0)..=(object, u32::MAX)).map(|(&(_, number), total)| {
            let first = number * SECTION_CHUNKS;
            (first.max(HEAD_CHUNKS), first + (SECTION_CHUNKS - 1), Some(*total))
        });
        std::iter::once((0, HEAD_CHUNKS - 1, None)).chain(sections).filter_map(move |(first, last, total)| match end {
            Some(ChunkIndex(end)) if end <= first => None,
            Some(ChunkIndex(end)) if end <= last => Some((span_of(object, first..=end - 1), None)),
            _ => Some((span_of(object, first..=last), total)),
        })
    }

    /// Of an object's chunks before `end`.
    pub(crate) fn before(&self, object: ObjectId, end: Option<ChunkIndex>, chunks: &Chunks) -> Total {
        let walk = |span| {
            chunks
                .range(span)
                .inspect(|_| note_visit())
                .fold(Total::default(), |sum, (_, base)| sum.plus(Total::of(base)))
        };
        self.parts(object, end)
            .map(|(span, total)| total.unwrap_or_else(|| walk(span)))
            .fold(Total::default(), Total::plus)
    }

    /// Where before `end` a chunk may have an end, the last span first.
    pub(crate) fn spans_with_ends(
        &self,
        object: ObjectId,
        end: Option<ChunkIndex>,
    ) -> impl Iterator<Item = RangeInclusive<ChunkId>> {
        self.parts(object, end)
            .rev()
            .filter(|(_, total)| total.is_none_or(|total| total.ends > 0))
            .map(|(span, _)| span)
    }
}
