//! The table of faults against the work that changes stored data, and the count of the pairs that runs have seen meet.
//!
//! A pair meets when a run observes the fault on a chunk or file while the work is under way on it. The table names the test
//! that has to observe each pair. Must not know: how a test injects a fault, or observes work.

use std::collections::BTreeMap;
use std::fmt;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fault {
    /// A bit of a block has flipped.
    BadBlock,
    UnreadableBlock,
    /// A block or a page of hashes has the contents of another one.
    StrayWrite,
    /// A page of hashes has a flipped bit, or is unreadable.
    BadHashes,
    /// One copy of the index is damaged. That concerns every chunk on the disk.
    BadIndex,
    /// A record of the chunk in the journal is damaged.
    BadJournal,
    /// The data file is gone.
    LostFile,
    Crash,
    PowerCut,
    FullDisk,
    /// The cluster goes on from metadata that were saved before the work.
    OldMetadata,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Work {
    Prune,
    Fold,
    Lift,
    Flatten,
    /// The store frees the space of blocks that were discarded.
    Trim,
    Checkpoint,
    Resync,
    /// A replica is copied to another disk while the group has all its replicas.
    Move,
    Scrub,
    /// The data of a file that has left the trash are deleted.
    Trash,
    Snapshot,
    Rollback,
}

/// The test in which a pair has to meet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cell {
    Simulator,
    Lifetime,
    /// Why the two cannot meet.
    Cannot(&'static str),
}

const WORKS: [Work; 12] = {
    use Work::*;
    [Prune, Fold, Lift, Flatten, Trim, Checkpoint, Resync, Move, Scrub, Trash, Snapshot, Rollback]
};

/// One row for each fault, and in it one cell for each of [`WORKS`].
#[rustfmt::skip]
const TABLE: [(Fault, [Cell; WORKS.len()]); 11] = {
    use Cell::{Lifetime as L, Simulator as S};
    use Fault::*;
    [
        //                 prune fold lift flatten trim checkpoint resync move scrub trash snapshot rollback
        (BadBlock,        [S,    S,   S,   S,      S,   S,         S,     S,   S,    S,    S,       S]),
        (UnreadableBlock, [S,    S,   S,   S,      S,   S,         S,     S,   S,    S,    S,       S]),
        (StrayWrite,      [S,    S,   S,   S,      S,   S,         S,     S,   S,    S,    S,       S]),
        (BadHashes,       [S,    S,   S,   S,      S,   S,         S,     S,   S,    S,    S,       S]),
        (BadIndex,        [S,    S,   S,   S,      S,   S,         S,     S,   S,    S,    S,       S]),
        (BadJournal,      [S,    S,   S,   S,      S,   S,         S,     S,   S,    S,    S,       S]),
        (LostFile,        [S,    S,   S,   S,      S,   S,         S,     S,   S,    S,    S,       S]),
        (Crash,           [S,    S,   S,   S,      S,   S,         S,     S,   S,    S,    S,       S]),
        (PowerCut,        [S,    S,   S,   S,      S,   S,         S,     S,   S,    S,    S,       S]),
        (FullDisk,        [S,    S,   S,   S,      S,   S,         S,     S,   S,    S,    S,       S]),
        (OldMetadata,     [L,    L,   L,   L,      L,   L,         L,     L,   L,    L,    L,       L]),
    ]
};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Pair(pub Fault, pub Work);

impl Pair {
    /// The pairs that the table gives to this test, row by row.
    pub fn all_of(test: Cell) -> impl Iterator<Item = Self> {
        let cells =
            |(fault, row): (Fault, [Cell; WORKS.len()])| WORKS.map(|work| Self(fault, work)).into_iter().zip(row);
        TABLE.into_iter().flat_map(cells).filter(move |(_, cell)| *cell == test).map(|(pair, _)| pair)
    }
}

impl fmt::Display for Pair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} met {:?}", self.0, self.1)
    }
}

/// How often each pair has met.
#[derive(Clone, Default, Debug)]
pub struct Meetings(BTreeMap<Pair, u64>);

impl Meetings {
    pub fn count(&mut self, pair: Pair) {
        *self.0.entry(pair).or_default() += 1;
    }

    #[must_use]
    pub fn of(&self, pair: Pair) -> u64 {
        self.0.get(&pair).copied().unwrap_or(0)
    }

    pub fn merge(&mut self, other: &Self) {
        other.0.iter().for_each(|(pair, count)| *self.0.entry(*pair).or_default() += count);
    }

    /// The pairs that had to meet in this test, and did not.
    pub fn missing(&self, test: Cell) -> impl Iterator<Item = Pair> {
        Pair::all_of(test).filter(|pair| self.of(*pair) == 0)
    }
}

/// The table with the simulator's counts in its cells.
impl fmt::Display for Meetings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<16}", "pairs that met")?;
        WORKS.iter().try_for_each(|work| write!(f, "{:>11}", format!("{work:?}")))?;
        for (fault, row) in TABLE {
            write!(f, "\n{:<16}", format!("{fault:?}"))?;
            for (work, cell) in WORKS.into_iter().zip(row) {
                match cell {
                    Cell::Simulator => write!(f, "{:>11}", self.of(Pair(fault, work)))?,
                    Cell::Lifetime => write!(f, "{:>11}", "lifetime")?,
                    Cell::Cannot(_) => write!(f, "{:>11}", "cannot")?,
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_the_order_of_the_enums() {
        assert!(TABLE.iter().enumerate().all(|(at, (fault, _))| *fault as usize == at));
        assert!(WORKS.iter().enumerate().all(|(at, work)| *work as usize == at));
    }

    #[test]
    fn a_pair_that_never_met_is_missing_in_its_own_test_only() {
        let (mut met, left_out) = (Meetings::default(), Pair(Fault::BadHashes, Work::Prune));
        Pair::all_of(Cell::Simulator).filter(|pair| *pair != left_out).for_each(|pair| met.count(pair));
        assert_eq!(met.missing(Cell::Simulator).collect::<Vec<_>>(), [left_out]);
        assert!(met.missing(Cell::Lifetime).all(|pair| pair != left_out));
    }
}
