//! Ends a checkpoint before the chunks that streams are still filling (design 6.1).
//!
//! A checkpoint that applies a part of an incoming slot has to copy that part, and sends the rest of the chunk through the journal.
//! Guarantees: the spared entries pin no segment that the journal would free, and hold at most half of the incoming bytes.

use super::checkpoint_extent::{Extent, apply_to};
use crate::disk::Disk;
use crate::group::Group;
use crate::segment::Tag;
use crate::store::Store;
use std::collections::BTreeSet;

/// A checkpoint spares at most so many entries of one group, because they stay in the journal's bounded index.
const MOST_SPARED_ENTRIES: usize = 256;

/// Whether a checkpoint applies the committed entries of an incoming slot that a stream is still filling.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Streams {
    Apply,
    /// The checkpoint leaves those entries in the log, so another checkpoint has to follow soon.
    Spare,
}

/// The index of the first entry that has to wait so that no incoming slot is applied in part.
fn first_spared(group: &Group, filling: &BTreeSet<Tag>) -> usize {
    let mut first = group.first_after(apply_to(group));
    let (mut spared, mut seen) = (BTreeSet::new(), Vec::new());
    for at in (group.first_after(group.applied)..group.entries.len()).rev() {
        let Some(tag) = group.entries[at].incoming else { continue };
        seen.push(tag);
        if at >= first || filling.contains(&tag) || spared.contains(&tag) {
            first = first.min(at);
            spared.extend(seen.drain(..));
        }
    }
    first
}

impl<D: Disk> Store<D> {
    pub(super) fn extent_before_streams(&self) -> Extent {
        // Spared entries keep all later ones of their groups in the journal, whose writers would wait for one more checkpoint.
        if self.incoming.bytes() <= self.journal_backlog_bytes() {
            return Extent::default();
        }
        let (filling, mut budget_bytes) = (self.incoming.filling(), self.incoming.bytes() / 2);
        let first_kept_lap = self.wanted_first_live(apply_to);
        let end_of = |group: &Group| {
            let first = first_spared(group, &filling);
            let spared = group.entries.range(first..group.first_after(apply_to(group)));
            let is_cheap = (1..=MOST_SPARED_ENTRIES).contains(&spared.len())
                && spared.clone().all(|entry| u64::from(entry.lap) >= first_kept_lap);
            // What a log held before it was reset is applied in one go.
            if !is_cheap || group.start > group.applied {
                return None;
            }
            let in_slots = spared.filter(|entry| entry.incoming.is_some());
            budget_bytes = budget_bytes.checked_sub(in_slots.map(|entry| entry.range_bytes() as u64).sum())?;
            let last = group.entries.range(..first).next_back();
            Some((group.pg, last.map_or(group.applied, |entry| entry.position.max(group.applied))))
        };
        self.groups.values().filter_map(end_of).collect()
    }
}
