//! Which chown needs no commit (design 9.6).
//!
//! Programs that copy files give each one its owner, and mostly it has that owner already. Guarantees: such a chown would move nothing but
//! the ctime, and that by less than a tick of a kernel's clock. Must not know: how the attributes are known to be current.

use crate::mutants::{Mutant, planted};
use std::time::Duration;
use weft_proto::namespace::AttributeChange;
use weft_types::Attributes;

/// Linux stamps the times of local files by a clock that may be so coarse.
const CTIME_TICK: Duration = Duration::from_millis(10);
/// A chown may take these away.
const SET_ID_BITS: u16 = 0o6000;

/// `ctime_age` is at least as long as the ctime is old.
#[must_use]
pub fn keeps_all(change: &AttributeChange, current: &Attributes, ctime_age: Duration) -> bool {
    let same_owner = AttributeChange {
        uid: change.uid.and(Some(current.uid)),
        gid: change.gid.and(Some(current.gid)),
        ..AttributeChange::default()
    };
    *change == same_owner
        && (current.mode & SET_ID_BITS == 0 || planted(Mutant::SameOwnerKeepsSetId))
        && (ctime_age < CTIME_TICK || planted(Mutant::SameOwnerKeepsOldCtime))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::plant;
    use weft_proto::namespace::TimeChange;
    use weft_types::{FileKind, InodeNumber, Timestamp};

    const JUST_NOW: Duration = Duration::from_millis(2);

    fn file(mode: u16) -> Attributes {
        let time = Timestamp::default();
        Attributes {
            inode: InodeNumber(5),
            kind: FileKind::Regular,
            size_bytes: 0,
            allocated_bytes: 0,
            mode,
            links: 1,
            uid: 7,
            gid: 8,
            device: 0,
            accessed: time,
            modified: time,
            changed: time,
            created: time,
        }
    }

    fn chown(uid: Option<u32>, gid: Option<u32>) -> AttributeChange {
        AttributeChange { uid, gid, ..AttributeChange::default() }
    }

    #[test]
    fn only_the_same_owner_right_after_another_change_needs_no_commit() {
        let same = chown(Some(7), Some(8));
        for change in [&same, &chown(Some(7), None), &chown(None, Some(8))] {
            assert!(keeps_all(change, &file(0o644), JUST_NOW));
            assert!(!keeps_all(change, &file(0o644), CTIME_TICK));
        }
        let others = [
            chown(Some(8), Some(8)),
            chown(Some(7), Some(7)),
            AttributeChange { mode: Some(0o600), ..same.clone() },
            AttributeChange { size_bytes: Some(0), ..same.clone() },
            AttributeChange { accessed: Some(TimeChange::Now), ..same.clone() },
            AttributeChange { modified: Some(TimeChange::Now), ..same },
        ];
        for change in others {
            assert!(!keeps_all(&change, &file(0o644), JUST_NOW), "{change:?}");
        }
    }

    #[test]
    fn a_ctime_that_is_a_tick_old_is_moved() {
        let holds = || !keeps_all(&chown(Some(7), None), &file(0o644), CTIME_TICK);
        assert!(holds());
        plant(Some(Mutant::SameOwnerKeepsOldCtime));
        assert!(!holds());
    }

    #[test]
    fn a_file_with_a_set_id_bit_is_always_committed() {
        let holds = || [0o4755, 0o2755].iter().all(|mode| !keeps_all(&chown(Some(7), None), &file(*mode), JUST_NOW));
        assert!(holds());
        plant(Some(Mutant::SameOwnerKeepsSetId));
        assert!(!holds());
    }
}
