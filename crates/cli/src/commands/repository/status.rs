//! `weft backup status`: what the cluster has recorded about the backups of each path.

use super::run::PROGRAM;
use super::settings::Directory;
use super::{Context, failure};
use crate::commands::schedule::show_interval;
use crate::output::Listing;
use crate::place::Place;
use crate::sessions::{Sessions, fail_with};
use jiff::Timestamp;
use serde::Serialize;
use weft_backup::Interval;
use weft_backup::backups::{Backup, Status};
use weft_backup::status::Stored;
use weft_command::{Outcome, units};
use weft_repository::{Origin, Upkeep};
use weft_volume::Volume;

#[derive(Serialize)]
pub struct StatusRow {
    of: String,
    repository: String,
    every_seconds: Option<Interval>,
    #[serde(flatten)]
    status: Status,
}

impl StatusRow {
    pub async fn of(name: &str, volume: &Volume, backup: Backup) -> Outcome<Self> {
        Ok(Self::judged(name, &Stored::read_settings(volume).await?, backup))
    }

    fn judged(name: &str, stored: &Stored, backup: Backup) -> Self {
        let (of, status) = (Place::new(name, &backup.path).to_string(), backup.status_in(stored, Timestamp::now()));
        Self { of, repository: backup.repository, every_seconds: backup.every, status }
    }
}

/// The record with what `verify` and `prune` on this machine have found and done since it was stored.
pub async fn brought_up_to_date(
    directory: Directory<'_>,
    name: &str,
    volume: &Volume,
    backup: &Backup,
) -> Outcome<Backup> {
    let known = directory.file_of(&backup.repository).is_ok() && directory.has_changed(backup);
    let Some(settings) = known.then(|| directory.find(&backup.repository)).transpose()?.flatten() else {
        return Ok(backup.clone());
    };
    let repository = &directory.open(&settings).await?;
    backup.check_repository(&repository.identity())?;
    let origin = &Origin::of(volume, name, &backup.path).await.map_err(failure)?;
    Upkeep { repository, volume, backup, origin }.record().await.map_err(failure)
}

pub fn run(context: Context<'_>, directory: Directory<'_>, only: Option<&str>) -> Outcome {
    let mut rows = Vec::new();
    crate::rights::say_if_only_own_volumes(context.cluster, only);
    let mut troubles = Sessions::new(context, PROGRAM)?.in_each(only, async |name, volume| {
        let mut all = Vec::new();
        for backup in Backup::all(volume).await? {
            all.push(match brought_up_to_date(directory, name, volume, &backup).await {
                Ok(backup) => (backup, None),
                Err(why) => (backup, Some(why.to_string())),
            });
        }
        let stored = Stored::read_settings(volume).await?;
        // Only root can read this machine's schedules.
        for repository in directory.names().unwrap_or_default() {
            let schedules =
                directory.find(&repository).ok().flatten().into_iter().flat_map(|settings| settings.schedules);
            rows.extend(schedules.filter(|it| it.volume == name && it.path.is_pattern()).map(|pattern| StatusRow {
                of: Place::new(name, &pattern.path).to_string(),
                repository: repository.clone(),
                every_seconds: Some(pattern.every),
                status: Status { age_seconds: None, verified_age_seconds: None, trouble: None },
            }));
        }
        for (backup, unknown) in all {
            // Also of backups by hand, about which health is silent.
            let (lack, mut row) =
                (backup.lack().or_else(|| backup.lack_of_base(&stored)), StatusRow::judged(name, &stored, backup));
            row.status.trouble = row.status.trouble.or(lack).or(unknown);
            rows.push(row);
        }
        Ok(())
    })?;
    context.audience.show(&rows, |rows| {
        let mut table = Listing::new(&["of", "repository", ">every", ">age", ">verified"], "no backups");
        for row in rows {
            let every = row.every_seconds.map_or_else(|| "by hand".to_owned(), show_interval);
            let age = row.status.age_seconds.map_or_else(|| "none yet".to_owned(), units::seconds);
            let verified = row.status.verified_age_seconds.map_or_else(|| "not yet".to_owned(), units::seconds);
            let [age, verified] = if row.of.ends_with("/*") { ["-"; 2].map(str::to_owned) } else { [age, verified] };
            table.row([row.of.clone(), row.repository.clone(), every, age, verified]);
        }
        table.finish()
    })?;
    troubles.extend(rows.iter().filter_map(|row| Some(format!("{}: {}", row.of, row.status.trouble.as_ref()?))));
    fail_with(&troubles)
}
