//! The backup schedules that VMs inherit from a pattern of this machine.

use super::settings::{Schedule, Settings};
use crate::place::Place;
use std::collections::BTreeMap;
use weft_backup::backups::Backup;
use weft_backup::pattern::{Job, Origin};
use weft_backup::{Error, TreePath, snapshots};
use weft_command::Outcome;
use weft_volume::Volume;

/// The pattern of this machine that covers a place, or that the place is.
pub fn covering<'s>(settings: &'s Settings, place: &Place) -> Option<&'s Schedule> {
    settings.schedules.iter().find(|one| one.volume == place.volume && place.path.matches(&one.path))
}

async fn below(volume: &Volume, repository: &str, pattern: &TreePath) -> Outcome<BTreeMap<TreePath, Backup>> {
    let all = Backup::all(volume).await?.into_iter();
    let below = all.filter(|backup| backup.repository == repository && backup.path.matches(pattern));
    Ok(below.map(|backup| (backup.path.clone(), backup)).collect())
}

/// The schedules that run for one of this machine. For a pattern, it also ends the backups of deleted VMs.
pub async fn expand(
    volume: &Volume,
    (repository, settings): (&str, &Settings),
    schedule: &Schedule,
) -> Outcome<Vec<Schedule>> {
    if !schedule.path.is_pattern() {
        // `weft vm delete` reaches the volume, and not the machines that have the schedule.
        let is_deleted = !snapshots::exists(volume, &schedule.path).await?
            && Backup::of(volume, repository, &schedule.path).await?.every.is_none();
        return Ok(if is_deleted { Vec::new() } else { vec![schedule.clone()] });
    }
    let (mut stored, mut inherited) = (below(volume, repository, &schedule.path).await?, Vec::new());
    for path in Job::Backup(repository.to_owned()).covered(volume, &schedule.path).await? {
        // The pattern's retention must not prune the backups of a VM whose own schedule is on another machine.
        let has_own = stored.remove(&path).is_some_and(|backup| backup.every.is_some() && backup.origin == Origin::Own)
            || settings.schedules.iter().any(|own| own.volume == schedule.volume && own.path == path);
        inherited.extend((!has_own).then(|| Schedule { path, origin: Origin::Inherited, ..schedule.clone() }));
    }
    for gone in stored.values().filter(|backup| backup.origin == Origin::Inherited) {
        match gone.remove(volume).await {
            // Another machine is still at its last backup.
            Err(Error::UnderWay) => {}
            removed => removed?,
        }
    }
    Ok(inherited)
}

/// Records a schedule in the volume, so that health knows of it before its first run. Returns whether that has changed.
pub async fn record(volume: &Volume, (repository, settings): (&str, &Settings), schedule: &Schedule) -> Outcome<bool> {
    let stored = Backup::of(volume, repository, &schedule.path).await?;
    settings.identity.iter().try_for_each(|identity| stored.check_repository(identity))?;
    let mut backup = Backup {
        every: Some(schedule.every),
        verify_every: schedule.verify_every,
        repository_id: settings.identity.clone().or(stored.repository_id.clone()),
        origin: schedule.origin,
        ..stored.clone()
    };
    backup.add_host(weft_client::host_name());
    if backup != stored {
        backup.store(volume).await?;
    }
    Ok(backup != stored)
}

/// The backups that end with a pattern.
pub async fn inherited(volume: &Volume, repository: &str, pattern: &TreePath) -> Outcome<Vec<Backup>> {
    Ok(below(volume, repository, pattern)
        .await?
        .into_values()
        .filter(|backup| backup.origin == Origin::Inherited)
        .collect())
}
