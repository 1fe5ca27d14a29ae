//! Snapshots by the clock. A snapshot is named after its interval, so any number of boxes may run a schedule at once.

mod inheritance;

use crate::error::{Error, Result};
use crate::freeze::{self, Guests, Timing};
use crate::path::TreePath;
use crate::pattern::{Job, Origin};
use crate::retention::Retention;
use crate::series::{Interval, Series};
use crate::settings::{self, Setting};
use crate::snapshots;
use crate::status::Stored;
use crate::time_of_day::TimeOfDay;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use weft_volume::{Snapshot, Volume};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Schedule {
    pub path: TreePath,
    pub every: Interval,
    pub keep: Retention,
    /// Guests are frozen for each snapshot.
    #[serde(default)]
    pub freeze: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<TimeOfDay>,
    #[serde(default, skip_serializing_if = "Origin::is_own")]
    pub origin: Origin,
}

impl Setting for Schedule {
    const KIND: &str = "schedule";

    fn path(&self) -> &TreePath {
        &self.path
    }
}

/// What one run did.
#[derive(Default, Serialize, Debug)]
pub struct Run {
    pub taken: Option<String>,
    pub deleted: Vec<String>,
}

pub struct Status {
    /// Its own, the newest last.
    pub snapshots: Vec<Snapshot>,
    pub trouble: Option<String>,
}

impl Schedule {
    /// # Errors
    /// When the cluster does not answer.
    pub async fn all(volume: &Volume) -> Result<Vec<Self>> {
        settings::all(volume).await
    }

    /// # Errors
    /// When the cluster does not answer.
    pub async fn of(volume: &Volume, path: &TreePath) -> Result<Option<Self>> {
        if path.is_pattern() { Self::pattern(volume, path).await } else { settings::find(volume, path).await }
    }

    /// Replaces the schedule of its path.
    ///
    /// # Errors
    /// When the path is missing.
    pub async fn set(&self, volume: &Volume) -> Result {
        if self.path.is_pattern() {
            return self.set_pattern(volume).await;
        }
        snapshots::check_schedulable(volume, &self.path).await?;
        Job::Schedule.end_exemption(volume, &self.path).await?;
        settings::store(volume, self).await
    }

    /// Its snapshots stay. A VM that has inherited it leaves its pattern, and one with its own schedule inherits again.
    ///
    /// # Errors
    /// When the path has none.
    pub async fn remove(volume: &Volume, path: &TreePath) -> Result {
        let schedule = Self::of(volume, path).await?.ok_or_else(|| Error::NoSchedule(path.clone()))?;
        if path.is_pattern() {
            return schedule.remove_pattern(volume).await;
        }
        if schedule.origin == Origin::Inherited {
            Job::Schedule.exempt(volume, path).await?;
        }
        schedule.end(volume).await
    }

    /// For a path that is deleted.
    ///
    /// # Errors
    /// When the cluster does not answer.
    pub async fn end(&self, volume: &Volume) -> Result {
        settings::remove(volume, self).await
    }

    /// # Errors
    /// When the cluster does not answer.
    pub async fn status(&self, volume: &Volume) -> Result<Status> {
        let stored =
            Stored { root: settings::state_of(volume, self).await?, snapshots: self.series().list(volume).await? };
        Ok(self.status_in(&stored, Timestamp::now()))
    }

    /// Takes the snapshot of this interval unless it is there, and deletes those that are not to stay.
    ///
    /// # Errors
    /// What is then also kept as its trouble.
    pub async fn run(&self, volume: &Volume, now: Timestamp, guests: &impl Guests) -> Result<Run> {
        let taken = match self.every.slot_at(self.at.as_ref(), now) {
            Some(slot) => self.take(volume, self.series().name_at(slot), now, guests).await,
            None => Ok(None),
        };
        // Also after a failure: to keep fewer may be what makes room again.
        let deleted = self.series().thin_out(volume, &self.keep, self.at.as_ref(), now).await;
        let run = taken.and_then(|taken| Ok(Run { taken, deleted: deleted? }));
        let reported = settings::report(volume, self, run.as_ref().err().map(Error::to_string).as_deref()).await;
        run.and_then(|run| reported.map(|()| run))
    }

    async fn take(
        &self,
        volume: &Volume,
        name: String,
        now: Timestamp,
        guests: &impl Guests,
    ) -> Result<Option<String>> {
        let series = self.series();
        let existing = series.list(volume).await?;
        if existing.iter().any(|snapshot| snapshot.name == name) {
            return Ok(None);
        }
        let last_seconds = existing.iter().filter_map(|one| series.moment_of(one)).map(Timestamp::as_second).max();
        let timing = Timing { every: self.every, at: self.at.as_ref(), last_seconds };
        if freeze::leaves_to_others(volume, self, self.freeze.then_some(guests), (timing, now)).await? {
            return Ok(None);
        }
        snapshots::check_source(volume, &self.path).await?;
        snapshots::check_room(volume).await?;
        match freeze::take(volume, self, &name, self.freeze.then_some(guests)).await {
            // Another box was faster.
            Err(Error::NameTaken(_)) => Ok(None),
            taken => taken.map(|_| Some(name)),
        }
    }

    pub(crate) fn series(&self) -> Series {
        Series { prefix: format!("auto-{}", self.path.tag()), path: self.path.clone() }
    }
}
