//! Divides the removals that a replica remembers between the state file and the archive.

use super::Group;
use crate::removal_archive::{Archived, ArchivedRemovals};
use crate::state::RemovedChunks;
use weft_types::LogPosition;

impl Group {
    /// A floor that has risen past the archive's end leaves the state file no way to name it.
    fn counts_on(&self, archived: &Archived) -> bool {
        archived.to > LogPosition::ZERO && self.removed_floor <= archived.to
    }

    fn first_removal_after(&self, position: LogPosition) -> usize {
        self.removed.partition_point(|removal| removal.position <= position)
    }

    /// The removals and their floor, as the state file has them.
    pub(super) fn unarchived(&self, archived: &Archived) -> (Vec<RemovedChunks>, LogPosition) {
        if !self.counts_on(archived) {
            return (self.removed.clone(), self.removed_floor);
        }
        let mut removed = [&archived.late, &self.removed[self.first_removal_after(archived.to)..]].concat();
        removed.sort_by_key(|removal| removal.position);
        (removed, archived.to)
    }

    /// Whether a new archive would have this replica. It takes only what is applied, for nothing cuts that from the log.
    fn is_archivable(&self) -> bool {
        self.applied > LogPosition::ZERO && self.removed_floor <= self.applied
    }

    /// How many removals a new archive would take out of the state file.
    pub(crate) fn removals_to_archive(&self) -> usize {
        let applied = if self.is_archivable() { self.first_removal_after(self.applied) } else { 0 };
        if self.counts_on(&self.archived) {
            applied.saturating_sub(self.first_removal_after(self.archived.to)) + self.archived.late.len()
        } else {
            applied
        }
    }

    pub(crate) fn removals_for_archive(&self) -> Option<ArchivedRemovals> {
        let removed = || self.removed[..self.first_removal_after(self.applied)].to_vec();
        self.is_archivable().then(|| ArchivedRemovals {
            floor: self.removed_floor,
            to: self.applied,
            removed: removed(),
        })
    }

    /// A checkpoint has committed an archive that ends here.
    pub(crate) fn note_archived(&mut self, to: LogPosition) {
        self.archived = Archived { to, late: Vec::new() };
    }

    /// At an opening, before the journal is replayed.
    pub(crate) fn add_archived(&mut self, ArchivedRemovals { floor, to, mut removed }: ArchivedRemovals) {
        let late = self.removed[..self.first_removal_after(to)].to_vec();
        removed.append(&mut self.removed);
        removed.sort_by_key(|removal| (removal.position, removal.object, removal.first));
        removed.dedup();
        (self.removed, self.removed_floor, self.archived) = (removed, floor, Archived { to, late });
        self.forget_old_removals();
    }
}
