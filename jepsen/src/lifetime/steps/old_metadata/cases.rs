//! What is done to the file of each work, and what a disk then has to show of it.

use weft_history::pairs::Work;

/// Blocks are numbered within the file's only chunk, which has 64.
#[derive(Clone, Copy)]
pub enum Act {
    /// From the first block up to the second.
    Write(u64, u64),
    Discard(u64, u64),
    Snapshot(&'static str),
    DeleteSnapshot(&'static str),
    RollBack(&'static str),
    Flatten,
    /// The file goes to the trash.
    Delete,
    /// The node that is watched misses this write, and gets it by a resync.
    WriteWhileDown(u64, u64),
    /// Its disk is replaced.
    ReplaceDisk,
    /// The first block goes bad on its disk, and a scrub repairs it.
    DamageAndScrub,
}

pub struct Case {
    pub work: Work,
    /// Before the metadata are saved, with the blocks that each object of the file then has.
    pub before: (&'static [Act], &'static [u32]),
    /// Afterwards, with the blocks of the same objects, and then of the new ones.
    pub after: (&'static [Act], &'static [u32]),
}

impl Case {
    /// Whether the saved metadata lack something of the file, so that the check may block it.
    pub const fn changes_metadata(&self) -> bool {
        !matches!(self.work, Work::Checkpoint | Work::Trim | Work::Resync | Work::Move | Work::Scrub)
    }
}

use Act::*;

const PLAIN: (&[Act], &[u32]) = (&[Write(0, 48)], &[48]);
const ON_A_SNAPSHOT: (&[Act], &[u32]) = (&[Write(0, 64), Snapshot("a"), Write(0, 16)], &[64, 16]);

/// The cases that stop a node or replace a disk come last, so that the others are not disturbed.
pub const CASES: [Case; 12] = [
    Case { work: Work::Trash, before: PLAIN, after: (&[Delete], &[0]) },
    Case { work: Work::Rollback, before: ON_A_SNAPSHOT, after: (&[RollBack("a"), Write(0, 8)], &[64, 0, 8]) },
    Case { work: Work::Prune, before: ON_A_SNAPSHOT, after: (&[DeleteSnapshot("a")], &[48, 16]) },
    Case {
        work: Work::Fold,
        before: (&[Write(0, 64), Snapshot("a"), Write(0, 16), Snapshot("b")], &[64, 16]),
        after: (&[DeleteSnapshot("a")], &[64, 0]),
    },
    Case {
        work: Work::Lift,
        before: (&[Write(0, 4), Snapshot("a"), Write(16, 64), Snapshot("b")], &[4, 48]),
        after: (&[DeleteSnapshot("a")], &[0, 52]),
    },
    Case { work: Work::Flatten, before: ON_A_SNAPSHOT, after: (&[Flatten, DeleteSnapshot("a")], &[0, 0, 64]) },
    Case { work: Work::Snapshot, before: PLAIN, after: (&[Snapshot("a"), Write(0, 16)], &[48, 16]) },
    Case { work: Work::Checkpoint, before: PLAIN, after: (&[Write(32, 64)], &[64]) },
    Case { work: Work::Trim, before: PLAIN, after: (&[Discard(0, 32)], &[16]) },
    Case { work: Work::Scrub, before: PLAIN, after: (&[DamageAndScrub], &[48]) },
    Case { work: Work::Resync, before: PLAIN, after: (&[WriteWhileDown(32, 64)], &[64]) },
    Case { work: Work::Move, before: PLAIN, after: (&[ReplaceDisk], &[48]) },
];

#[cfg(test)]
mod tests {
    use super::*;
    use weft_history::pairs::{Cell, Fault, Pair};

    #[test]
    fn every_pair_that_the_table_gives_to_the_lifetime_test_has_a_case() {
        for pair in Pair::all_of(Cell::Lifetime) {
            assert!(CASES.iter().any(|case| Pair(Fault::OldMetadata, case.work) == pair), "{pair:?}");
        }
    }
}
