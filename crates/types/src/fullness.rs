//! How full a disk is, and from when on a person should hear of it.

use crate::limits::{DISK_FILLING_PERCENT, DISK_FULLNESS_MARGIN_PERCENT, DISK_NEARLY_FULL_PERCENT};

/// Rises with what is used.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Fullness {
    #[default]
    Ample,
    /// A warning: there is time to make room.
    Filling,
    /// An error: writes are about to fail.
    NearlyFull,
}

impl Fullness {
    #[must_use]
    pub const fn of(used_percent: u8) -> Self {
        if used_percent >= DISK_NEARLY_FULL_PERCENT {
            Self::NearlyFull
        } else if used_percent >= DISK_FILLING_PERCENT {
            Self::Filling
        } else {
            Self::Ample
        }
    }

    /// What follows on this one. It rises at once and falls with a margin, so that who is told of each change is told once.
    #[must_use]
    pub fn after(self, used_percent: u8) -> Self {
        let falls_to = Self::of(used_percent.saturating_add(DISK_FULLNESS_MARGIN_PERCENT));
        Self::of(used_percent).max(self.min(falls_to))
    }
}

/// Rounded down. A disk without any room that can be used is full.
#[must_use]
pub fn used_percent(capacity_bytes: u64, free_bytes: u64) -> u8 {
    let used = u128::from(capacity_bytes.saturating_sub(free_bytes));
    (used * 100).checked_div(u128::from(capacity_bytes)).map_or(100, |percent| percent as u8)
}

/// The free space that a rebuild or a move leaves on its target, for the writes to the disk's other replicas (design 5.12).
#[must_use]
pub const fn rebuild_headroom_bytes(capacity_bytes: u64) -> u64 {
    capacity_bytes / 10
}

/// The same for a replica that returns. It is smaller, so that a reboot does not leave a well-filled disk's replicas out of sync.
#[must_use]
pub const fn catch_up_headroom_bytes(capacity_bytes: u64) -> u64 {
    capacity_bytes / 50
}

/// The free space at which a stopped resync begins again. Free space varies with every checkpoint, and each new resync compares all chunks again.
#[must_use]
pub const fn resume_at_bytes(headroom_bytes: u64) -> u64 {
    headroom_bytes + headroom_bytes / 4
}

#[cfg(test)]
mod tests {
    use super::*;
    use Fullness::{Ample, Filling, NearlyFull};

    /// What is told while a disk fills up, hovers and empties.
    fn told(follows: fn(Fullness, u8) -> Fullness) -> Vec<(u8, Fullness)> {
        let used = [84, 85, 84, 86, 81, 85, 95, 94, 96, 91, 89, 92, 95, 90, 80, 79, 84, 100, 0];
        let mut level = Ample;
        let changes = used.into_iter().filter_map(|percent| {
            let before = level;
            level = follows(before, percent);
            (before != level).then_some((percent, level))
        });
        changes.collect()
    }

    #[test]
    fn each_change_is_told_once_and_late_on_the_way_down() {
        let right = [
            (85, Filling),
            (95, NearlyFull),
            (89, Filling),
            (95, NearlyFull),
            // 90 is within the margin.
            (80, Filling),
            (79, Ample),
            (100, NearlyFull),
            (0, Ample),
        ];
        assert_eq!(told(Fullness::after), right);
        assert_ne!(told(|_, percent| Fullness::of(percent)), right, "the planted bug goes unnoticed: no margin");
    }

    #[test]
    fn what_cannot_be_used_is_full_and_nothing_overflows() {
        assert_eq!([used_percent(0, 0), used_percent(100, 0), used_percent(100, 200)], [100, 100, 0]);
        assert_eq!([used_percent(u64::MAX, 1), used_percent(1000, 151), used_percent(1000, 150)], [99, 84, 85]);
    }
}
