//! Entries that have their place in the log and have not left yet.
//!
//! Guarantees: they leave together, as one append here and one message to each member.

use crate::core::Context;
use std::sync::Arc;
use weft_types::{DiskId, Effect, Entry, LogPosition, ObjectId, TruncateGeneration};

struct Queued {
    /// As the journal here and every member stores it.
    entry: Arc<Entry>,
    /// As this one member stores it (a resync copy).
    only: Option<(DiskId, Arc<Entry>)>,
}

#[derive(Default)]
pub(super) struct Batch {
    queued: Vec<Queued>,
    pub room_bytes: u64,
    /// Entries whose clients get their answer only when the entry is durable.
    pub durable_entries: usize,
    /// Truncate generations that it brings and the store does not know yet.
    new_generations: Vec<(ObjectId, TruncateGeneration)>,
}

impl Batch {
    pub const fn is_empty(&self) -> bool {
        self.queued.is_empty()
    }

    pub fn push(&mut self, entry: Arc<Entry>, room_bytes: u64) {
        self.room_bytes += room_bytes;
        self.queued.push(Queued { entry, only: None });
    }

    pub fn push_copy(&mut self, entry: Arc<Entry>, target: DiskId, copy: Arc<Entry>) {
        self.queued.push(Queued { entry, only: Some((target, copy)) });
    }

    /// Remembers what an entry says of its object that the store cannot know yet.
    pub fn note_generation(&mut self, cx: &Context<'_>, effect: &Effect) {
        if let Some((object, generation)) = generation_of(effect)
            && cx.view.object_generation(object).is_none_or(|known| known < generation)
        {
            self.new_generations.push((object, generation));
        }
    }

    /// The latest truncate generation that it brings for an object.
    pub fn generation(&self, object: ObjectId) -> Option<TruncateGeneration> {
        self.new_generations.iter().filter(|(o, _)| *o == object).map(|(_, generation)| *generation).max()
    }

    /// Moves `appended` behind the last entry, if there is any.
    pub fn end(&mut self, appended: &mut LogPosition) -> Option<SentBatch> {
        let last = self.queued.last()?.entry.header.position;
        let queued = std::mem::take(&mut self.queued);
        self.room_bytes = 0;
        self.new_generations.clear();
        let entries = queued.iter().map(|queued| Arc::clone(&queued.entry)).collect();
        let is_all_durable = std::mem::take(&mut self.durable_entries) == queued.len();
        Some(SentBatch { previous: std::mem::replace(appended, last), queued, entries, is_all_durable })
    }
}

/// A batch on its way to the journal and to the members.
pub(crate) struct SentBatch {
    /// The last entry before it.
    pub previous: LogPosition,
    queued: Vec<Queued>,
    /// As the journal here stores them.
    pub entries: Vec<Arc<Entry>>,
    /// No client gets an answer for one of them before it is durable.
    pub is_all_durable: bool,
}

impl SentBatch {
    /// Whether something in it is for this member alone.
    pub fn has_copies_for(&self, disk: DiskId) -> bool {
        self.queued.iter().any(|queued| queued.only.as_ref().is_some_and(|(only, _)| *only == disk))
    }

    /// As the target of a resync stores it.
    pub fn with_copies_for(&self, disk: DiskId) -> Vec<Arc<Entry>> {
        let mine = |queued: &Queued| match &queued.only {
            Some((only, copy)) if *only == disk => Arc::clone(copy),
            _ => Arc::clone(&queued.entry),
        };
        self.queued.iter().map(mine).collect()
    }

    /// Room that its fills take at most.
    pub fn most_filled_bytes(&self) -> usize {
        self.entries.iter().map(|entry| entry.header.effect.most_filled_bytes()).sum()
    }
}

fn generation_of(effect: &Effect) -> Option<(ObjectId, TruncateGeneration)> {
    match effect {
        Effect::Write { chunk, generation, .. }
        | Effect::Cover { chunk, generation, .. }
        | Effect::Fill { chunk, generation, .. } => Some((chunk.object, *generation)),
        Effect::Truncate { object, generation, .. } => Some((*object, *generation)),
        _ => None,
    }
}
