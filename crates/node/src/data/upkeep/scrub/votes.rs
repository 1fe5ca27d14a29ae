//! Which replicas of a group are wrong, by the sums of their chunks, and what follows from it (decision 0059).
//!
//! Guarantees: nothing is repaired unless every chunk that differs has a majority, or a replica that the administrator trusts; the source
//! of a repair is right in every chunk; the memory does not grow with the number of chunks. Must not know: how sums are gathered.

use crate::mutants::{Mutant, planted};
use std::collections::BTreeMap;
use weft_proto::scrub::SummedContents;
use weft_types::DiskId;

/// The replica that the administrator takes for right.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Trust {
    pub(super) disk: DiskId,
    pub(super) against_majority: bool,
}

/// In how many chunks a replica is wrong.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Wrong {
    pub(super) chunks: u64,
    /// Those of which it has any data.
    pub(super) to_save: u64,
}

pub(super) struct Votes {
    /// The primary first.
    replicas: Vec<DiskId>,
    /// How many the volume is to have. Those that are away count against a majority.
    wanted_replicas: usize,
    trust: Option<Trust>,
    wrong: BTreeMap<DiskId, Wrong>,
    undecided: u64,
    /// Chunks in which a majority disagrees with the trusted replica.
    contested: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    Equal,
    /// This replica is resynced from the primary.
    Outvoted(DiskId, Wrong),
    /// The primary is wrong, and this replica is not.
    GiveWay(DiskId),
    Undecided {
        chunks: u64,
    },
    MajorityAgainstTrust {
        chunks: u64,
    },
}

impl Votes {
    pub(super) fn new(replicas: Vec<DiskId>, wanted_replicas: usize, trust: Option<Trust>) -> Self {
        let trust = trust.filter(|trust| replicas.contains(&trust.disk));
        Self { replicas, wanted_replicas, trust, wrong: BTreeMap::new(), undecided: 0, contested: 0 }
    }

    /// Of one chunk. `sums` is in the order of the replicas.
    pub(super) fn count(&mut self, sums: &[SummedContents]) {
        // A replica that has lost hashes gets them back by a rewrite (decision 0073).
        if sums.contains(&SummedContents::Unknown) || sums.iter().all(|sum| *sum == sums[0]) {
            return;
        }
        let needed = self.wanted_replicas.max(sums.len()) / 2 + usize::from(!planted(Mutant::TieIsMajority));
        let has_majority = |sum: &&SummedContents| sums.iter().filter(|other| other == sum).count() >= needed;
        let majority = sums.iter().find(has_majority);
        let trust = if planted(Mutant::PrimaryIsRight) { Some(self.replicas[0]) } else { self.trust.map(|it| it.disk) };
        let trusted = self.replicas.iter().zip(sums).find(|(disk, _)| Some(**disk) == trust).map(|(_, sum)| sum);
        let Some(right) = trusted.or(majority) else {
            self.undecided += 1;
            return;
        };
        self.contested += u64::from(majority.is_some_and(|majority| majority != right));
        for (disk, sum) in self.replicas.iter().zip(sums).filter(|(_, sum)| *sum != right) {
            let wrong = self.wrong.entry(*disk).or_default();
            wrong.chunks += 1;
            wrong.to_save += u64::from(*sum != SummedContents::Empty);
        }
    }

    pub(super) fn verdict(mut self) -> Verdict {
        let heeds_majority = self.trust.is_some_and(|trust| !trust.against_majority);
        if self.contested > 0 && heeds_majority && !planted(Mutant::TrustOverMajority) {
            return Verdict::MajorityAgainstTrust { chunks: self.contested };
        }
        let undecided =
            Verdict::Undecided { chunks: self.undecided + self.wrong.values().map(|wrong| wrong.chunks).sum::<u64>() };
        if self.undecided > 0 {
            return undecided;
        }
        if planted(Mutant::ResyncFromOddPrimary) && self.wrong.len() > 1 {
            self.wrong.remove(&self.replicas[0]);
        }
        if self.wrong.contains_key(&self.replicas[0]) {
            let right = self.replicas.iter().find(|disk| !self.wrong.contains_key(disk));
            return right.map_or(undecided, |disk| Verdict::GiveWay(*disk));
        }
        self.wrong.pop_first().map_or(Verdict::Equal, |(disk, wrong)| Verdict::Outvoted(disk, wrong))
    }
}

/// Whether a resync from the primary may overwrite data that the replica with index `at` has of a chunk. Without `sums` the chunk was
/// written during the comparison, and may differ unnoticed.
pub(super) fn has_to_be_saved(sums: Option<&[SummedContents]>, at: usize) -> bool {
    match sums {
        Some(sums) => matches!(sums[at], SummedContents::Sum(_)) && sums[at] != sums[0],
        None => !planted(Mutant::SaveOnlyCompared),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::plant;

    /// A letter for each replica. Disk 0 is the primary.
    fn sums(word: &str) -> Vec<SummedContents> {
        let sum = |letter| match letter {
            b'-' => SummedContents::Empty,
            b'?' => SummedContents::Unknown,
            letter => SummedContents::Sum([letter; 16]),
        };
        word.bytes().map(sum).collect()
    }

    /// One word for each chunk.
    fn verdict(chunks: &str, wanted_replicas: usize, trust: Option<Trust>) -> Verdict {
        let replicas = (0..chunks.split(' ').next().unwrap().len() as u128).map(DiskId).collect();
        let mut votes = Votes::new(replicas, wanted_replicas, trust);
        chunks.split(' ').for_each(|word| votes.count(&sums(word)));
        votes.verdict()
    }

    fn is_judged_well() -> bool {
        let outvoted = |disk, chunks, to_save| Verdict::Outvoted(DiskId(disk), Wrong { chunks, to_save });
        let undecided = |chunks| Verdict::Undecided { chunks };
        let trust = |disk| Some(Trust { disk: DiskId(disk), against_majority: false });
        let insist = |disk| Some(Trust { disk: DiskId(disk), against_majority: true });
        let many = ["aab"; 1000].join(" ");
        verdict("aaa --- a?b", 3, None) == Verdict::Equal
            && verdict("aaa aba", 3, None) == outvoted(1, 1, 1)
            && verdict("--a aa-", 3, None) == outvoted(2, 2, 1)
            && verdict("-aa", 3, None) == Verdict::GiveWay(DiskId(1))
            && verdict("baa aba", 3, None) == Verdict::GiveWay(DiskId(2))
            && verdict("baa aba aab", 3, None) == undecided(3)
            && verdict("abc aab", 3, None) == undecided(2)
            && verdict("ab", 2, None) == undecided(1)
            && verdict("aab", 5, None) == undecided(1)
            && verdict("ab", 2, trust(0)) == outvoted(1, 1, 1)
            && verdict("abc aab", 3, trust(0)) == outvoted(1, 1, 1)
            && verdict("abc aab", 3, trust(2)) == Verdict::MajorityAgainstTrust { chunks: 1 }
            && verdict("baa", 3, trust(0)) == Verdict::MajorityAgainstTrust { chunks: 1 }
            && verdict("aab", 3, insist(2)) == Verdict::GiveWay(DiskId(2))
            && verdict("baa aba aab", 3, insist(0)) == outvoted(1, 2, 2)
            && verdict("ab", 2, trust(7)) == undecided(1)
            && verdict(&many, 3, None) == outvoted(2, 1000, 1000)
    }

    #[test]
    fn only_a_majority_or_an_administrator_decides_and_the_source_is_right_in_everything() {
        assert!(is_judged_well());
        for bug in
            [Mutant::PrimaryIsRight, Mutant::TieIsMajority, Mutant::ResyncFromOddPrimary, Mutant::TrustOverMajority]
        {
            plant(Some(bug));
            assert!(!is_judged_well(), "{bug:?} went unnoticed");
        }
    }

    #[test]
    fn a_chunk_is_saved_unless_it_is_known_to_lose_nothing() {
        let is_saved = |word| has_to_be_saved(Some(sums(word).as_slice()), 2);
        assert_eq!(["aab", "--b", "a?b", "?ab"].map(is_saved), [true; 4]);
        assert_eq!(["aaa", "aba", "aa-"].map(is_saved), [false; 3]);
        assert!(has_to_be_saved(None, 2));
        plant(Some(Mutant::SaveOnlyCompared));
        assert!(!has_to_be_saved(None, 2), "the planted bug goes unnoticed");
    }
}
