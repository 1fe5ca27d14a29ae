//! What the metadata group knows of the contents of a file: enough to tell a replica what happened while it was away.
//!
//! Responsible for: the shape. Guarantees: the cuts that are kept grow: a later one cut at more than an earlier one, because a cut at
//! less makes an earlier one at more say nothing new. Must not know: who missed what.

use crate::ids::{InodeNumber, ObjectId};
use crate::limits::MAX_PAST_CUTS;
use crate::position::TruncateGeneration;
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct KnownContents {
    pub object: ObjectId,
    /// Of the last truncation.
    pub generation: TruncateGeneration,
    pub cuts: PastCuts,
}

/// Truncations of an object, as far as they say what may not be seen any more.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct PastCuts(Vec<(TruncateGeneration, u64)>);

impl PastCuts {
    /// The object was cut at `size_bytes` by the truncation of this generation, the latest of all. Of too many the oldest is
    /// forgotten: who missed that one too keeps more than it should, and loses nothing.
    pub fn add(&mut self, generation: TruncateGeneration, size_bytes: u64) {
        self.0.retain(|(_, earlier)| *earlier < size_bytes);
        self.0.push((generation, size_bytes));
        if self.0.len() > MAX_PAST_CUTS {
            self.0.remove(0);
        }
    }

    /// Where somebody has to cut who knows of no truncation after this generation. `None`: nowhere.
    #[must_use]
    pub fn missed_since(&self, generation: TruncateGeneration) -> Option<u64> {
        // The first is the smallest.
        self.0.iter().find(|(later, _)| *later > generation).map(|(_, size_bytes)| *size_bytes)
    }
}

/// Where the next page of known contents begins. Files come before sealed layers, because an object can go from the first to the second
/// between two pages, and never back.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KnownAfter {
    File(InodeNumber),
    Layer(ObjectId),
}

impl KnownAfter {
    pub const START: Self = Self::File(InodeNumber(0));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_missed_several_cuts_cuts_at_the_smallest() {
        let mut cuts = PastCuts::default();
        for (generation, size) in [(1, 50), (2, 10), (4, 30), (7, 40)] {
            cuts.add(TruncateGeneration(generation), size);
        }
        let since = |generation| cuts.missed_since(TruncateGeneration(generation));
        assert_eq!(
            [0, 1, 2, 3, 4, 6, 7].map(since),
            [10, 10, 30, 30, 40, 40, 0].map(|size| (size > 0).then_some(size))
        );
    }

    #[test]
    fn of_too_many_the_oldest_is_forgotten() {
        let mut cuts = PastCuts::default();
        for generation in 1..=MAX_PAST_CUTS as u64 + 1 {
            cuts.add(TruncateGeneration(generation), 10 * generation);
        }
        assert_eq!(cuts.0.len(), MAX_PAST_CUTS);
        assert_eq!(cuts.missed_since(TruncateGeneration(0)), Some(20));
    }
}
