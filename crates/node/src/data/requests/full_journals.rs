//! Disks whose journal stays full while another disk of this shard takes writes (design 5.14).
//!
//! A large write that is held back for a journal keeps its part of the write budget, so the writes to such a disk are refused at once. Must not
//! know: requests, and why a journal is full.

use super::stalled_groups::STALLED_AFTER;
use crate::mutants::{Mutant, planted};
use std::collections::BTreeMap;
use weft_types::{BootTime, DiskId};

#[derive(Default)]
pub(super) struct FullJournals {
    since: BTreeMap<DiskId, BootTime>,
    is_another_free: bool,
}

impl FullJournals {
    /// At every tick, with each disk and whether its journal is full.
    pub(super) fn look(&mut self, disks: impl Iterator<Item = (DiskId, bool)>, now: BootTime) {
        let before = std::mem::take(self).since;
        for (disk, is_full) in disks {
            if is_full {
                self.since.insert(disk, before.get(&disk).copied().unwrap_or(now));
            } else {
                self.is_another_free = true;
            }
        }
    }

    pub(super) fn refuses(&self, disk: DiskId, now: BootTime) -> bool {
        self.is_another_free
            && self.since.get(&disk).is_some_and(|since| now.since(*since) >= STALLED_AFTER)
            && !planted(Mutant::FullJournalKeepsBudget)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::plant;

    #[test]
    fn writes_do_not_wait_for_a_journal_that_stays_full_unless_all_are() {
        let refused = |are_full: [bool; 2], mutant| {
            plant(mutant);
            let (mut journals, disks) = (FullJournals::default(), [DiskId(1), DiskId(2)]);
            [BootTime::ZERO, BootTime::ZERO + STALLED_AFTER].map(|now| {
                journals.look(disks.into_iter().zip(are_full), now);
                disks.map(|disk| journals.refuses(disk, now))
            })
        };
        assert_eq!(refused([true, false], None), [[false, false], [true, false]]);
        assert_eq!(refused([true, true], None), [[false; 2]; 2]);
        assert_eq!(refused([true, false], Some(Mutant::FullJournalKeepsBudget)), [[false; 2]; 2]);
    }
}
