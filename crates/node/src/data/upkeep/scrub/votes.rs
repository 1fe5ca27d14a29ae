//! Which replicas of a group are wrong, by the sums of their chunks, and what follows from it (decision 0059).
//!
//! Guarantees: nothing is repaired unless every chunk that differs has a majority, or a replica that the administrator trusts; the source
//! of a repair is right in every chunk. Must not know: how sums are gathered.

use crate::mutants::{Mutant, planted};
use std::collections::BTreeMap;
use weft_proto::scrub::SummedContents;
use weft_types::{ChunkId, DiskId};

/// Of one replica. More is no accident of a disk, and saving it aside could fill that disk: an administrator has to decide.
const MOST_OUTVOTED_CHUNKS: usize = 64;

pub(super) struct Votes {
    /// The primary first.
    replicas: Vec<DiskId>,
    /// How many the volume is to have. Those that are away count against a majority.
    wanted_replicas: usize,
    trust: Option<DiskId>,
    /// For each replica, how many chunks are wrong, and the first of them.
    wrong: BTreeMap<DiskId, (u64, Vec<ChunkId>)>,
    undecided: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    Equal,
    /// This replica is resynced from the primary.
    Outvoted(DiskId, Vec<ChunkId>),
    /// The primary is wrong, and this replica is not.
    GiveWay(DiskId),
    Undecided {
        chunks: u64,
    },
}

impl Votes {
    pub(super) fn new(replicas: Vec<DiskId>, wanted_replicas: usize, trust: Option<DiskId>) -> Self {
        let trust = trust.filter(|disk| replicas.contains(disk));
        Self { replicas, wanted_replicas, trust, wrong: BTreeMap::new(), undecided: 0 }
    }

    /// `sums` is in the order of the replicas.
    pub(super) fn count(&mut self, chunk: ChunkId, sums: &[SummedContents]) {
        // A replica that has lost a trailer is resynced anyway (decision 0024).
        if sums.contains(&SummedContents::Unknown) || sums.iter().all(|sum| *sum == sums[0]) {
            return;
        }
        let needed = self.wanted_replicas.max(sums.len()) / 2 + usize::from(!planted(Mutant::TieIsMajority));
        let has_majority = |sum: &&SummedContents| sums.iter().filter(|other| other == sum).count() >= needed;
        let trust = if planted(Mutant::PrimaryIsRight) { Some(self.replicas[0]) } else { self.trust };
        let trusted = self.replicas.iter().zip(sums).find(|(disk, _)| Some(**disk) == trust).map(|(_, sum)| sum);
        let Some(right) = trusted.or_else(|| sums.iter().find(has_majority)) else {
            self.undecided += 1;
            return;
        };
        for (disk, _) in self.replicas.iter().zip(sums).filter(|(_, sum)| *sum != right) {
            let (count, listed) = self.wrong.entry(*disk).or_default();
            *count += 1;
            listed.extend(Some(chunk).filter(|_| listed.len() < MOST_OUTVOTED_CHUNKS));
        }
    }

    pub(super) fn verdict(mut self) -> Verdict {
        let undecided =
            Verdict::Undecided { chunks: self.undecided + self.wrong.values().map(|wrong| wrong.0).sum::<u64>() };
        let is_too_much =
            self.trust.is_none() && self.wrong.values().any(|wrong| wrong.0 > MOST_OUTVOTED_CHUNKS as u64);
        if self.undecided > 0 || is_too_much {
            return undecided;
        }
        if planted(Mutant::ResyncFromOddPrimary) && self.wrong.len() > 1 {
            self.wrong.remove(&self.replicas[0]);
        }
        if self.wrong.contains_key(&self.replicas[0]) {
            let right = self.replicas.iter().find(|disk| !self.wrong.contains_key(disk));
            return right.map_or(undecided, |disk| Verdict::GiveWay(*disk));
        }
        self.wrong.pop_first().map_or(Verdict::Equal, |(disk, (_, chunks))| Verdict::Outvoted(disk, chunks))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::plant;
    use weft_types::{ChunkIndex, ObjectId};

    fn chunk(index: u32) -> ChunkId {
        ChunkId { object: ObjectId(1), index: ChunkIndex(index) }
    }

    /// One word for each chunk, with a letter for each replica. Disk 0 is the primary.
    fn verdict(chunks: &str, wanted_replicas: usize, trust: Option<u128>) -> Verdict {
        let replicas = (0..chunks.split(' ').next().unwrap().len() as u128).map(DiskId).collect();
        let mut votes = Votes::new(replicas, wanted_replicas, trust.map(DiskId));
        let sum = |letter| match letter {
            b'-' => SummedContents::Empty,
            b'?' => SummedContents::Unknown,
            letter => SummedContents::Sum([letter; 16]),
        };
        for (word, index) in chunks.split(' ').zip(0..) {
            votes.count(chunk(index), &word.bytes().map(sum).collect::<Vec<_>>());
        }
        votes.verdict()
    }

    fn is_judged_well() -> bool {
        let outvoted = |disk, index| Verdict::Outvoted(DiskId(disk), vec![chunk(index)]);
        let undecided = |chunks| Verdict::Undecided { chunks };
        let many = vec!["aab"; MOST_OUTVOTED_CHUNKS + 1].join(" ");
        verdict("aaa --- a?b", 3, None) == Verdict::Equal
            && verdict("aaa aba", 3, None) == outvoted(1, 1)
            && verdict("--a", 3, None) == outvoted(2, 0)
            && verdict("-aa", 3, None) == Verdict::GiveWay(DiskId(1))
            && verdict("baa aba", 3, None) == Verdict::GiveWay(DiskId(2))
            && verdict("baa aba aab", 3, None) == undecided(3)
            && verdict("abc aab", 3, None) == undecided(2)
            && verdict("ab", 2, None) == undecided(1)
            && verdict("aab", 5, None) == undecided(1)
            && verdict("ab", 2, Some(0)) == outvoted(1, 0)
            && verdict("aab", 3, Some(2)) == Verdict::GiveWay(DiskId(2))
            && verdict("ab", 2, Some(7)) == undecided(1)
            && verdict(&many, 3, None) == undecided(65)
            && matches!(verdict(&many, 3, Some(0)), Verdict::Outvoted(DiskId(2), _))
    }

    #[test]
    fn only_a_majority_or_an_administrator_decides_and_the_source_is_right_in_everything() {
        assert!(is_judged_well());
        for bug in [Mutant::PrimaryIsRight, Mutant::TieIsMajority, Mutant::ResyncFromOddPrimary] {
            plant(Some(bug));
            assert!(!is_judged_well(), "{bug:?} went unnoticed");
        }
    }
}
