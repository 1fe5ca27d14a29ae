//! The snapshot schedules that VMs inherit from a pattern.

use super::Schedule;
use crate::error::{Error, Result};
use crate::path::TreePath;
use crate::pattern::{Job, Origin};
use crate::settings::{self, Setting};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use weft_types::limits::MAX_SNAPSHOTS;
use weft_volume::Volume;

#[derive(Serialize, Deserialize)]
struct Pattern(Schedule);

impl Setting for Pattern {
    const KIND: &str = "since.pattern.schedule";

    fn path(&self) -> &TreePath {
        &self.0.path
    }
}

impl Schedule {
    /// # Errors
    /// When the cluster does not answer.
    pub async fn patterns(volume: &Volume) -> Result<Vec<Self>> {
        Ok(settings::all(volume).await?.into_iter().map(|Pattern(schedule)| schedule).collect())
    }

    pub(super) async fn pattern(volume: &Volume, pattern: &TreePath) -> Result<Option<Self>> {
        Ok(settings::find(volume, pattern).await?.map(|Pattern(schedule)| schedule))
    }

    /// The schedule that the path would inherit.
    ///
    /// # Errors
    /// When the cluster does not answer.
    pub async fn inheritable(volume: &Volume, path: &TreePath) -> Result<Option<Self>> {
        let Some(pattern) = path.pattern().filter(|pattern| pattern != path) else { return Ok(None) };
        Ok(Self::pattern(volume, &pattern).await?.map(|pattern| pattern.for_vm(path)))
    }

    fn for_vm(&self, path: &TreePath) -> Self {
        Self { path: path.clone(), origin: Origin::Inherited, ..self.clone() }
    }

    pub(super) async fn set_pattern(&self, volume: &Volume) -> Result {
        // A volume at its limit would also refuse the snapshots of backups.
        let vms = Job::Schedule.covered(volume, &self.path).await?.len();
        let snapshots = vms as u64 * self.keep.most_kept();
        if snapshots > MAX_SNAPSHOTS {
            return Err(Error::TooManyKept { vms, snapshots });
        }
        settings::store_value(volume, &Pattern(self.clone())).await?;
        self.hand_down(volume).await
    }

    pub(super) async fn remove_pattern(&self, volume: &Volume) -> Result {
        // The pattern goes last, so that the command can be repeated after an interruption.
        for schedule in Self::all(volume).await? {
            if schedule.origin == Origin::Inherited && schedule.path.matches(&self.path) {
                schedule.end(volume).await?;
            }
        }
        Job::Schedule.end_exemptions(volume, &self.path).await?;
        settings::remove(volume, &Pattern(self.clone())).await
    }

    /// Gives each VM that this pattern covers its schedule, and ends those of deleted VMs.
    ///
    /// # Errors
    /// When the pattern's directory is missing, or the cluster does not answer.
    pub async fn hand_down(&self, volume: &Volume) -> Result {
        let below = Self::all(volume).await?.into_iter().filter(|schedule| schedule.path.matches(&self.path));
        let mut stored: BTreeMap<TreePath, Self> = below.map(|schedule| (schedule.path.clone(), schedule)).collect();
        for path in Job::Schedule.covered(volume, &self.path).await? {
            let wanted = self.for_vm(&path);
            let is_due = |old: Option<Self>| old.is_none_or(|old| old.origin == Origin::Inherited && old != wanted);
            // An administrator may have given the VM its own schedule since the listing.
            if is_due(stored.remove(&path)) && is_due(settings::find(volume, &path).await?) {
                settings::store(volume, &wanted).await?;
            }
        }
        for gone in stored.values().filter(|schedule| schedule.origin == Origin::Inherited) {
            gone.end(volume).await?;
        }
        Ok(())
    }
}
