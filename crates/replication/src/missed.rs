//! What a replica missed that was made to lead although others had gone on without it (design 5.9, decision 0033).
//!
//! Responsible for: comparing what it holds with what the metadata group knows of the files. Guarantees: nothing stays of a deleted
//! object; no object stays at a truncate generation at which nobody works any more; what was cut off comes back only where more
//! truncations were missed than are remembered. Must not know: how a deletion or a truncation is carried out.

use crate::view::StoreView;
use std::collections::BTreeMap;
use weft_types::limits::MAX_FILE_BYTES;
use weft_types::{ChunkId, KnownContents, ObjectId, TruncateGeneration};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Missed {
    Deletion,
    /// `size_bytes` lies past everything when no truncation cut anything off.
    Truncation {
        size_bytes: u64,
        generation: TruncateGeneration,
    },
}

/// The objects of a replica that nothing is known of yet.
#[derive(Debug, Default)]
pub struct Unheard {
    held: BTreeMap<ObjectId, TruncateGeneration>,
}

impl Unheard {
    /// Every object of which the replica holds something.
    #[must_use]
    pub fn of(view: &dyn StoreView) -> Self {
        let mut held = BTreeMap::new();
        let mut from = Some(ObjectId(0));
        while let Some((chunk, _)) =
            from.and_then(|object| view.chunks_from(ChunkId { object, ..ChunkId::FIRST }, 1).pop())
        {
            held.insert(chunk.object, view.object_generation(chunk.object).unwrap_or_default());
            from = chunk.object.0.checked_add(1).map(ObjectId);
        }
        Self { held }
    }

    /// A file is there: what the replica missed of it, if anything.
    pub fn hear(&mut self, known: &KnownContents) -> Option<(ObjectId, Missed)> {
        let held = self.held.remove(&known.object)?;
        let size_bytes = known.cuts.missed_since(held).unwrap_or(MAX_FILE_BYTES);
        let missed = Missed::Truncation { size_bytes, generation: known.generation };
        (held < known.generation).then_some((known.object, missed))
    }

    /// All files have been heard of: whatever is left belongs to none.
    pub fn deleted(self) -> impl Iterator<Item = (ObjectId, Missed)> {
        self.held.into_keys().map(|object| (object, Missed::Deletion))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_types::PastCuts;

    #[test]
    fn a_forced_replica_hears_of_what_was_deleted_and_cut() {
        let generation = TruncateGeneration;
        let held =
            [(1, 0), (2, 3), (3, 1), (4, 2), (5, 0)].map(|(object, known)| (ObjectId(object), generation(known)));
        let mut unheard = Unheard { held: held.into() };
        let mut cuts = PastCuts::default();
        cuts.add(generation(2), 4096);
        cuts.add(generation(3), 8192);
        let file = |object, now, cuts: &PastCuts| KnownContents {
            object: ObjectId(object),
            generation: generation(now),
            cuts: cuts.clone(),
        };
        let truncation = |object, size_bytes, now| {
            Some((ObjectId(object), Missed::Truncation { size_bytes, generation: generation(now) }))
        };
        assert_eq!(unheard.hear(&file(1, 3, &cuts)), truncation(1, 4096, 3), "it missed both");
        assert_eq!(unheard.hear(&file(2, 3, &cuts)), None, "it knows of all");
        assert_eq!(unheard.hear(&file(4, 4, &cuts)), truncation(4, 8192, 4), "it missed the second");
        assert_eq!(
            unheard.hear(&file(5, 1, &PastCuts::default())),
            truncation(5, MAX_FILE_BYTES, 1),
            "there was nothing to cut"
        );
        assert_eq!(unheard.hear(&file(9, 1, &cuts)), None, "it holds nothing of it");
        assert_eq!(unheard.deleted().collect::<Vec<_>>(), [(ObjectId(3), Missed::Deletion)]);
    }
}
