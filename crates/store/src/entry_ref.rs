//! What memory knows of the entries of a log: where each lies, and what it does.
//!
//! Guarantees: the effect of an entry that is not applied is known without the journal, so a checkpoint reads only blocks there. Must not know:
//! files, and what an effect makes of a chunk.

use crate::segment::Tag;
use crate::state::JournalPosition;
use std::collections::VecDeque;
use std::sync::Arc;
use weft_types::{
    BLOCK_SIZE, BlockHash, BlockRange, ChunkId, ChunkIndex, Effect, EntryHeader, LogPosition, ObjectId,
    TruncateGeneration,
};

/// Where an entry lies and what it touches, without its data.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryRef {
    pub position: LogPosition,
    pub object: ObjectId,
    pub lap: u32,
    pub offset: u32,
    pub index: ChunkIndex,
    pub range: BlockRange,
    /// Bytes of the record before its data.
    pub data_at: u16,
    pub kind: EffectKind,
    /// Its blocks lie in this file, and not behind its header.
    pub incoming: Option<Tag>,
    /// With these most effects need no memory of their own.
    pub first_hash: BlockHash,
    pub end_bytes: u32,
    pub generation: TruncateGeneration,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EffectKind {
    Nothing,
    Write,
    Discard,
    Truncate,
    DeleteObject,
    DeleteChunk,
    Fill,
    Cover,
}

impl EntryRef {
    pub(crate) fn new(header: &EntryHeader, at: JournalPosition, data_at: u32) -> Self {
        let none = ChunkId { object: ObjectId(0), index: ChunkIndex(0) };
        let (kind, chunk, range) = match &header.effect {
            Effect::Nothing => (EffectKind::Nothing, none, BlockRange::default()),
            Effect::Write { chunk, range, .. } => (EffectKind::Write, *chunk, *range),
            Effect::Discard { chunk, range, .. } => (EffectKind::Discard, *chunk, *range),
            Effect::Truncate { object, .. } => {
                (EffectKind::Truncate, ChunkId { object: *object, ..none }, BlockRange::default())
            }
            Effect::DeleteObject { object } => {
                (EffectKind::DeleteObject, ChunkId { object: *object, ..none }, BlockRange::default())
            }
            Effect::DeleteChunk { chunk } => (EffectKind::DeleteChunk, *chunk, BlockRange::default()),
            Effect::Fill { chunk, range, .. } => (EffectKind::Fill, *chunk, *range),
            Effect::Cover { chunk, range, .. } => (EffectKind::Cover, *chunk, *range),
        };
        let (first_hash, end_bytes, generation) = match &header.effect {
            Effect::Write { hashes, end_bytes, generation, .. } => {
                (hashes.first().copied().unwrap_or_default(), *end_bytes, *generation)
            }
            Effect::Discard { generation, .. } | Effect::Cover { generation, .. } => {
                (BlockHash::default(), 0, *generation)
            }
            _ => (BlockHash::default(), 0, TruncateGeneration(0)),
        };
        Self {
            incoming: None,
            first_hash,
            end_bytes,
            generation,
            position: header.position,
            object: chunk.object,
            lap: at.lap as u32,
            offset: at.offset,
            index: chunk.index,
            range,
            data_at: data_at as u16,
            kind,
        }
    }

    pub(crate) const fn chunk(&self) -> ChunkId {
        ChunkId { object: self.object, index: self.index }
    }

    pub(crate) const fn at(&self) -> JournalPosition {
        JournalPosition { lap: self.lap as u64, offset: self.offset }
    }

    /// The lap of the segment in which its blocks lie, or the tag of their incoming slot.
    pub(crate) fn data_lap(&self) -> u32 {
        self.incoming.unwrap_or(self.lap)
    }

    pub(crate) const fn data_offset(&self) -> u32 {
        match self.incoming {
            Some(_) => self.range.first.0 as u32 * BLOCK_SIZE as u32,
            None => self.offset + self.data_at as u32,
        }
    }

    const fn has_long_effect(&self) -> bool {
        match self.kind {
            EffectKind::Write => self.range.count > 1,
            kind => matches!(kind, EffectKind::Truncate | EffectKind::Fill),
        }
    }

    /// What it does. `long` is what [`LongEffects::of`] gave for it.
    pub(crate) fn effect(&self, long: Option<&Effect>) -> Option<Effect> {
        let (chunk, Self { object, range, first_hash, end_bytes, generation, .. }) = (self.chunk(), *self);
        Some(match self.kind {
            EffectKind::Nothing => Effect::Nothing,
            EffectKind::Write if !self.has_long_effect() => {
                Effect::Write { chunk, range, hashes: vec![first_hash], end_bytes, generation }
            }
            EffectKind::Discard => Effect::Discard { chunk, range, generation },
            EffectKind::Cover => Effect::Cover { chunk, range, generation },
            EffectKind::DeleteChunk => Effect::DeleteChunk { chunk },
            EffectKind::DeleteObject => Effect::DeleteObject { object },
            EffectKind::Write | EffectKind::Truncate | EffectKind::Fill => long?.clone(),
        })
    }

    /// Header and body, and the data unless they lie in an incoming slot.
    pub(crate) fn record_bytes(&self) -> usize {
        usize::from(self.data_at) + if self.incoming.is_some() { 0 } else { self.range_bytes() }
    }

    /// Bytes of the data that follow the header and the body.
    pub(crate) fn range_bytes(&self) -> usize {
        if self.kind == EffectKind::Write { self.range.byte_len() } else { 0 }
    }
}

/// The effects that have no room in their [`EntryRef`], of entries that are not applied. In log order.
#[derive(Default)]
pub(crate) struct LongEffects(VecDeque<(LogPosition, Arc<Effect>)>);

impl LongEffects {
    pub(crate) fn keep(&mut self, entry: &EntryRef, effect: &Effect) {
        if entry.has_long_effect() {
            self.0.push_back((entry.position, Arc::new(effect.clone())));
        }
    }

    pub(crate) fn of(&self, entry: &EntryRef) -> Option<Arc<Effect>> {
        if !entry.has_long_effect() {
            return None;
        }
        let found = self.0.binary_search_by_key(&entry.position, |(position, _)| *position).ok()?;
        self.0.get(found).map(|(_, effect)| Arc::clone(effect))
    }

    pub(crate) fn forget_through(&mut self, applied: LogPosition) {
        self.0.drain(..self.0.partition_point(|(position, _)| *position <= applied));
        // A group that was busy once would keep its room for good.
        self.0.shrink_to_fit();
    }

    #[cfg(test)]
    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }
}
