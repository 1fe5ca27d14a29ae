//! How long a file has been in the trash: by the wall clock, within bounds from the hours that the leaders have counted.
//!
//! Those hours cannot be set, but they miss the time without a leader, and a part of an hour with each new one.

use crate::codec::fetch;
use crate::features::feature_level;
use crate::keys;
use crate::mutants::{Mutant, planted};
use crate::namespace::deleted::Deletion;
use crate::replay;
use crate::space::Space;
use crate::txn::Fault;
use crate::view::{StateError, View};
use weft_types::{Timestamp, VolumeId};

const HOUR_SECONDS: u64 = 3600;
/// So long a file stays while any disk space is left: whoever has deleted it by mistake needs the time to notice.
const RECENT_SECONDS: u64 = HOUR_SECONDS;
/// The leader looks at a trash every 30 s at least.
const OVERDUE_SECONDS: u64 = 300;

#[derive(Clone, Copy)]
pub(super) struct Age {
    /// Negative if the clock has been set back since.
    wall_seconds: i64,
    /// `None` for a file that an earlier release has deleted.
    counted_hours: Option<u64>,
}

/// Notes the hour of a file that has none.
pub(super) fn begin(space: &mut Space<'_, '_>, number: u64) -> Result<(), Fault> {
    let key = keys::trash_hour(space.volume, number);
    if feature_level(space.txn)? >= replay::LONG_HISTORY && space.txn.get(&key)?.is_none() {
        let hour = space.txn.counter(keys::HOUR)?;
        space.txn.put(key, &hour)?;
    }
    Ok(())
}

impl Age {
    pub fn of(view: &dyn View, volume: VolumeId, deletion: &Deletion, now: Timestamp) -> Result<Self, StateError> {
        let began = deletion.number.map_or(Ok(None), |number| fetch::<u64>(view, &keys::trash_hour(volume, number)))?;
        let hour: u64 = fetch(view, keys::HOUR)?.unwrap_or(0);
        let counted_hours = began.map(|began| hour.saturating_sub(began)).filter(|_| !planted(Mutant::TrustWallClock));
        Ok(Self { wall_seconds: now.seconds.saturating_sub(deletion.at.seconds), counted_hours })
    }

    pub const fn is_unknown(self) -> bool {
        self.wall_seconds < 0 && self.counted_hours.is_none()
    }

    fn seconds(self) -> u64 {
        let wall = u64::try_from(self.wall_seconds).unwrap_or(0);
        self.counted_hours.map_or(wall, |hours| {
            let (least, most) = (hours.saturating_sub(1), hours.saturating_add(2).saturating_mul(2));
            wall.clamp(least.saturating_mul(HOUR_SECONDS), most.saturating_mul(HOUR_SECONDS))
        })
    }

    pub fn is_over(self, keep_seconds: u64) -> bool {
        self.seconds() >= keep_seconds || planted(Mutant::PurgeBeforeItsTime)
    }

    pub fn is_recent(self) -> bool {
        self.seconds() < RECENT_SECONDS && !planted(Mutant::PurgeRecentFile)
    }

    /// Not on the strength of an hour that was counted only now.
    pub fn is_overdue(self, keep_seconds: u64) -> bool {
        let late = keep_seconds.saturating_add(OVERDUE_SECONDS);
        self.seconds() >= late
            && (self.counted_hours)
                .is_none_or(|hours| Self { counted_hours: Some(hours.saturating_sub(1)), ..self }.seconds() >= late)
    }
}
