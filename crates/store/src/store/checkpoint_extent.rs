//! How far the next checkpoint applies each log, and how much waits for later ones.
//!
//! A hard disk needs minutes for all that a journal can hold. Its checkpoints take the oldest entries only, so that the journal is freed
//! steadily (design 12.2). Must not know: how entries are applied.

use crate::disk::Disk;
use crate::entry_ref::EntryRef;
use crate::group::Group;
use crate::mutants::{Mutant, planted};
use crate::store::{Store, Streams};
use std::collections::BTreeMap;
use weft_types::{LogPosition, PgId};

/// The groups that a checkpoint does not apply up to their committed positions.
#[derive(Default)]
pub(crate) struct Extent(BTreeMap<PgId, LogPosition>);

impl FromIterator<(PgId, LogPosition)> for Extent {
    fn from_iter<I: IntoIterator<Item = (PgId, LogPosition)>>(ends: I) -> Self {
        Self(ends.into_iter().collect())
    }
}

impl Extent {
    pub fn end_of(&self, group: &Group) -> LogPosition {
        self.0.get(&group.pg).copied().unwrap_or_else(|| apply_to(group))
    }
}

/// How far a group may be applied.
pub(crate) fn apply_to(group: &Group) -> LogPosition {
    if planted(Mutant::ApplyUncommitted) { group.end } else { group.committed.max(group.applied) }
}

fn applicable(group: &Group) -> impl ExactSizeIterator<Item = &EntryRef> {
    group.entries.range(group.first_after(group.applied)..group.first_after(apply_to(group)))
}

impl<D: Disk> Store<D> {
    /// Whether guests can fill the journal much faster than checkpoints empty it, and have to be paced.
    pub fn checkpoints_in_steps(&self) -> bool {
        self.has_external_journal() || self.has_slow_seeks()
    }

    /// Whether checkpoints have found the data device as slow as a hard disk.
    pub fn has_slow_seeks(&self) -> bool {
        self.slots().files.seek_window().is_slow()
    }

    /// Whether checkpoints have found it as fast as flash. A disk whose guests write little is neither.
    pub fn has_fast_seeks(&self) -> bool {
        self.slots().files.seek_window().is_fast()
    }

    /// Whether a job may be punching holes. The file system then makes other reads of that file wait, even those that ask not to.
    pub fn may_be_punching(&self) -> bool {
        self.checkpoints.may_be_punching()
    }

    fn checkpoint_bytes(&self) -> u64 {
        self.segment_bytes() / 2
    }

    pub(crate) fn checkpoint_extent(&self, streams: Streams) -> Extent {
        if streams == Streams::Spare && !self.checkpoints_in_steps() && !self.checkpoints.lacked_space() {
            return self.extent_before_streams();
        }
        // On a full disk the oldest entries may fit only after a later deletion.
        let deletes = |group: &Group| group.removed.last().is_some_and(|removed| removed.position > group.applied);
        if !self.checkpoints_in_steps() || self.checkpoints.lacked_space() && self.groups.values().any(deletes) {
            return Extent::default();
        }
        let most = self.config.entries_per_slow_checkpoint;
        let places = self.groups.values().flat_map(|group| applicable(group).take(most));
        let mut places: Vec<u64> = places.map(|entry| self.place_bytes(entry)).collect();
        places.sort_unstable();
        let Some(first) = places.first() else { return Extent::default() };
        let last = places.get(most - 1).copied().unwrap_or(u64::MAX).min(first + self.checkpoint_bytes());
        let end_of = |group: &Group| {
            let taken =
                applicable(group).take(most).enumerate().filter(|(_, entry)| self.place_bytes(entry) <= last).last();
            let is_whole = taken.map_or(0, |(at, _)| at + 1) == applicable(group).len();
            // What a log held before it was reset is applied in one go, as on any disk.
            let end = taken.map_or(group.applied, |(_, entry)| entry.position).max(group.start.min(apply_to(group)));
            (!is_whole).then_some((group.pg, end))
        };
        Extent(self.groups.values().filter_map(end_of).collect())
    }

    /// From the beginning of the journal's first lap.
    fn place_bytes(&self, entry: &EntryRef) -> u64 {
        u64::from(entry.lap) * self.segment_bytes() + u64::from(entry.offset)
    }

    /// From the oldest entry that is not applied to the end of the journal. Unlike the free space it does not jump by whole segments.
    pub fn journal_backlog_bytes(&self) -> u64 {
        let oldest = self.groups.values().filter_map(|group| group.entries.get(group.first_after(group.applied)));
        let oldest = oldest.map(|entry| self.place_bytes(entry)).min();
        oldest.map_or(0, |oldest| self.journal.bytes_since(0).saturating_sub(oldest))
    }

    /// Whether such a journal holds enough for a checkpoint of the full size.
    pub fn has_checkpoint_backlog(&self) -> bool {
        self.checkpoints_in_steps()
            && (self.journal_backlog_bytes() >= self.checkpoint_bytes()
                || self.groups.values().map(|group| applicable(group).len()).sum::<usize>()
                    >= self.config.entries_per_slow_checkpoint)
    }
}
