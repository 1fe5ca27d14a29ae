//! Counts each damaged block once, however often reads, retries and the scrub meet it, and notes its chunk for the end of the turn.
//!
//! Guarantees: bounded; no data depend on it. Must not know: how a block is repaired.

use super::group_key::GroupKey;
use std::collections::{BTreeMap, BTreeSet};
use weft_types::{BlockIndex, ChunkId};

/// When a disk has more, all are forgotten, and are counted again when they are met.
const MOST_REMEMBERED: usize = 16 << 10;

pub(crate) type BlockPlace = (GroupKey, ChunkId, BlockIndex);

#[derive(Clone, Debug, Default)]
pub(crate) struct Damage {
    /// Not repaired yet, and whether each was counted as unrepairable.
    known: BTreeMap<BlockPlace, bool>,
    /// The chunks in which reads of this turn have met bad blocks.
    met: BTreeSet<(GroupKey, ChunkId)>,
    bad: u64,
    repaired: u64,
    unrepairable: u64,
}

impl Damage {
    pub(crate) fn found(&mut self, place: BlockPlace) {
        self.met.insert((place.0, place.1));
        if self.known.contains_key(&place) {
            return;
        }
        if self.known.len() >= MOST_REMEMBERED {
            self.known.clear();
        }
        self.known.insert(place, false);
        self.bad += 1;
    }

    pub(crate) fn repaired(&mut self, place: BlockPlace) {
        self.known.remove(&place);
        self.repaired += 1;
    }

    /// Whether that is news.
    pub(crate) fn unrepairable(&mut self, place: BlockPlace) -> bool {
        self.found(place);
        let is_news = self.known.insert(place, true) != Some(true);
        self.unrepairable += u64::from(is_news);
        is_news
    }

    pub(crate) fn take_met(&mut self) -> BTreeSet<(GroupKey, ChunkId)> {
        std::mem::take(&mut self.met)
    }

    /// The chunk was verified after its bad blocks were met.
    pub(crate) fn acquit(&mut self, key: GroupKey, chunk: ChunkId) {
        self.met.remove(&(key, chunk));
    }

    pub(crate) fn list(&self, into: &mut Vec<(String, u64)>) {
        let counts =
            [("blocks_bad", self.bad), ("blocks_repaired", self.repaired), ("blocks_unrepairable", self.unrepairable)];
        into.extend(counts.map(|(name, count)| (name.to_owned(), count)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_types::{ChunkIndex, DiskId, ObjectId, PgId, VolumeId};

    fn place(index: usize) -> BlockPlace {
        let key = GroupKey { pg: PgId { volume: VolumeId(1), index: 0 }, disk: DiskId(1) };
        (key, ChunkId { object: ObjectId(1), index: ChunkIndex(index as u32) }, BlockIndex(0))
    }

    #[test]
    fn a_block_counts_once_until_it_is_repaired() {
        let mut damage = Damage::default();
        for _ in 0..3 {
            damage.found(place(0));
            damage.unrepairable(place(0));
        }
        assert_eq!([damage.bad, damage.unrepairable], [1, 1]);
        damage.repaired(place(0));
        damage.found(place(0));
        assert_eq!([damage.bad, damage.repaired, damage.unrepairable], [2, 1, 1]);
    }

    #[test]
    fn a_ruined_disk_is_counted_within_bounded_memory() {
        let mut damage = Damage::default();
        (0..3 * MOST_REMEMBERED).for_each(|index| damage.found(place(index)));
        assert_eq!(damage.bad, 3 * MOST_REMEMBERED as u64);
        assert!(damage.known.len() <= MOST_REMEMBERED);
    }
}
