//! What has to hold of every replica on a disk after a sync and after a checkpoint. Checked only with debug assertions.

use crate::disk::Disk;
use crate::group::Group;
use crate::store::Store;

impl<D: Disk> Store<D> {
    pub(crate) fn debug_check_invariants(&self) {
        // A planted bug has to be caught by the test that is meant for it.
        if cfg!(debug_assertions) && self.config.checks_invariants && crate::mutants::active().is_none() {
            self.groups.values().for_each(check);
        }
    }
}

fn check(group: &Group) {
    let Group { pg, start, applied, committed, committed_journalled, durable, end, .. } = group;
    assert!(applied <= committed, "{pg}: {applied} is applied, but only {committed} is committed");
    assert!(committed_journalled <= committed, "{pg}: the journal calls {committed_journalled} committed");
    for (what, position) in [("start", start), ("committed position", committed), ("durable position", durable)] {
        assert!(position <= end, "{pg}: the {what} {position} is past the log's end {end}");
    }
    let last_entry = group.entries.back().map(|entry| entry.position);
    assert!(last_entry.is_none_or(|last| last <= *end), "{pg}: entry {last_entry:?} is past the log's end {end}");
    assert!(group.history.is_sorted_by(|a, b| a.epoch < b.epoch), "{pg}: epochs do not rise in {:?}", group.history);
    assert!(group.empty.iter().all(|chunk| group.chunks.contains_key(chunk)), "{pg}: an empty chunk has no file");
}
