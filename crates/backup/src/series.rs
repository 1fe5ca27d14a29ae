//! The snapshots that one schedule or one direction of a replication makes. Their names say whose they are, and of which moment.

use crate::error::{Result, While};
use crate::path::TreePath;
use crate::retention::Retention;
use crate::snapshots;
use crate::time_of_day::TimeOfDay;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::num::NonZeroU32;
use weft_volume::{Snapshot, Volume};

/// A fraction is written only where there is one.
const MOMENT_FORMAT: &str = "%Y%m%d-%H%M%S%.f";

/// Seconds from one snapshot to the next.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Interval(pub NonZeroU32);

impl Interval {
    #[must_use]
    pub fn seconds(self) -> u64 {
        self.0.get().into()
    }

    /// The beginning of the interval that a moment lies in. All boxes count from 1970, so they agree.
    pub(crate) fn slot(self, moment: Timestamp) -> Timestamp {
        let seconds = moment.as_second();
        Timestamp::from_second(seconds - seconds.rem_euclid(self.0.get().into())).unwrap_or(moment)
    }
}

/// As in "every 1d at 02:30 Europe/Berlin".
#[must_use]
pub fn show_times(every: Interval, at: Option<&TimeOfDay>) -> String {
    show_interval(every) + &at.map(|at| format!(" at {at}")).unwrap_or_default()
}

/// As it is typed.
#[must_use]
pub fn show_interval(interval: Interval) -> String {
    let seconds = interval.seconds();
    let whole = [(86_400, "d"), (3600, "h"), (60, "m")].into_iter().find(|(scale, _)| seconds.is_multiple_of(*scale));
    let (scale, unit) = whole.unwrap_or((1, "s"));
    format!("{}{unit}", seconds / scale)
}

pub struct Series {
    pub prefix: String,
    pub path: TreePath,
}

impl Series {
    pub fn name_at(&self, moment: Timestamp) -> String {
        format!("{}-{}", self.prefix, moment.strftime(MOMENT_FORMAT))
    }

    /// Its snapshots, and perhaps some with similar names.
    pub async fn list(&self, volume: &Volume) -> Result<Vec<Snapshot>> {
        volume.snapshots_named(&format!("{}-", self.prefix)).await.doing("list the snapshots")
    }

    /// `None` for a snapshot of somebody else.
    pub fn moment_of(&self, snapshot: &Snapshot) -> Option<Timestamp> {
        self.moment_in(&snapshot.name).filter(|_| TreePath::of(snapshot) == self.path)
    }

    fn moment_in(&self, name: &str) -> Option<Timestamp> {
        let text = name.strip_prefix(&self.prefix)?.strip_prefix('-')?;
        jiff::tz::Offset::UTC.to_timestamp(jiff::civil::DateTime::strptime(MOMENT_FORMAT, text).ok()?).ok()
    }

    /// Deletes those that are not to stay, and names them. What lies after `now` neither goes nor counts: a clock that was once ahead
    /// must not push out the snapshots of today.
    pub async fn thin_out(
        &self,
        volume: &Volume,
        keep: &Retention,
        at: Option<&TimeOfDay>,
        now: Timestamp,
    ) -> Result<Vec<String>> {
        let all = self.list(volume).await?;
        let own = all.iter().filter_map(|snapshot| Some((self.moment_of(snapshot)?, snapshot)));
        let mut own: Vec<_> = own.filter(|(moment, _)| *moment <= now).collect();
        let mut kept = keep.kept(&own.iter().map(|(moment, _)| *moment).collect(), at);
        if kept.len() < own.len() {
            own.sort_by_key(|(moment, _)| *moment);
            // Partial snapshots must not push out the last one that has every file.
            for (moment, snapshot) in own.iter().rev() {
                if snapshots::left_out(volume, snapshot).await?.is_none() {
                    kept.insert(*moment);
                    break;
                }
            }
        }
        let mut deleted = Vec::new();
        for (moment, snapshot) in own {
            if !kept.contains(&moment) && snapshots::delete_if_free(volume, snapshot).await? {
                deleted.push(snapshot.name.clone());
            }
        }
        Ok(deleted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_series_knows_its_own_names_and_no_others() {
        let series = Series { prefix: "auto-1".to_owned(), path: TreePath::default() };
        let now: Timestamp = "2025-03-13T10:45:07.25Z".parse().unwrap();
        let slot = Interval(NonZeroU32::new(3600).unwrap()).slot(now);
        assert_eq!(series.name_at(slot), "auto-1-20250313-100000");
        for moment in [now, slot] {
            assert_eq!(series.moment_in(&series.name_at(moment)), Some(moment));
        }
        for other in ["auto-12-20250313-100000", "auto-1-20250313-100000-before-rollback", "auto-1-mine"] {
            assert_eq!(series.moment_in(other), None, "{other}");
        }
    }
}
