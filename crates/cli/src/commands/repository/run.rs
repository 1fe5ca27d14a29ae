//! `weft backup run`, `schedule`, `remove` and `status`: making backups, by hand and by the clock.

use super::settings::{Directory, Schedule, Settings};
use super::{Context, Row, failure, with_bar};
use crate::commands::schedule::{parse_interval, parse_limit, show_interval};
use crate::commands::{Consent, Decision, links};
use crate::output::Listing;
use crate::place::Place;
use crate::sessions::{Sessions, fail_with, until_interrupted};
use clap::Args;
use jiff::Timestamp;
use serde::Serialize;
use serde_json::json;
use std::ffi::OsString;
use std::num::NonZeroU64;
use weft_backup::backups::{Backup, Status};
use weft_backup::{Error, Interval, Retention, TreePath, snapshots};
use weft_command::{Failure, Outcome, units};
use weft_repository::{Job, Progress, Sweep, expired};
use weft_volume::Volume;

const PROGRAM: &str = "weft backup";

#[derive(Args)]
pub struct Options {
    /// Upload at most this many bytes per second, for example 10MiB
    #[arg(long, value_name = "SIZE", value_parser = parse_limit, requires = "place")]
    limit: Option<NonZeroU64>,
    /// Freeze the file systems of running guests for the snapshot
    #[arg(long, requires = "place")]
    freeze: bool,
}

#[derive(Args)]
pub struct RunArguments {
    /// Name of the repository [default: all of this machine]
    repository: Option<String>,
    /// Back up this volume, directory or file now [default: what is due]
    #[arg(value_name = "VOLUME[/PATH]")]
    place: Option<OsString>,
    /// Back up this existing snapshot of the path instead of a new one
    #[arg(long, value_name = "NAME", requires = "place", conflicts_with = "freeze")]
    snapshot: Option<String>,
    #[command(flatten)]
    options: Options,
}

#[derive(Args)]
pub struct ScheduleArguments {
    /// Name of the repository
    repository: String,
    /// A volume, or a directory or file in it
    #[arg(value_name = "VOLUME[/PATH]")]
    place: OsString,
    /// Interval between backups, for example 1h or 1d
    #[arg(long, value_parser = parse_interval)]
    every: Interval,
    /// Which backups to keep, as for `weft schedule set`
    #[arg(long, value_name = "24h,7d,4w")]
    keep: Retention,
    #[command(flatten)]
    options: Options,
}

#[derive(Args)]
pub struct RemoveArguments {
    /// Name of the repository
    repository: String,
    /// A volume, or a directory or file in it
    #[arg(value_name = "VOLUME[/PATH]")]
    place: OsString,
    #[command(flatten)]
    consent: Consent,
}

pub fn run(context: Context<'_>, directory: Directory<'_>, arguments: &RunArguments) -> Outcome {
    let (Some(name), Some(place)) = (&arguments.repository, &arguments.place) else {
        return run_due(context, directory, arguments.repository.as_deref());
    };
    let (typed, settings, sessions) = (Place::parse(place)?, directory.load(name)?, Sessions::new(context, PROGRAM)?);
    sessions.in_volume(&typed.volume, async |volume| {
        let place = links::follow(volume, &typed).await?;
        let snapshot = match &arguments.snapshot {
            Some(name) => Some(snapshots::find(volume, name).await?),
            None => None,
        };
        if let Some(other) = snapshot.as_ref().map(TreePath::of).filter(|of| *of != place.path) {
            return Err(Failure::input(format!(
                "that snapshot is of {}: name this path",
                Place::new(&place.volume, &other)
            )));
        }
        let (backup, progress) = (Backup::of(volume, name, &place.path).await?, Progress::default());
        let job = Job {
            repository: &settings.open().await?,
            volume,
            volume_name: &place.volume,
            backup: &backup,
            snapshot: snapshot.as_ref(),
            unless_within: None,
            limit_bytes_per_second: arguments.options.limit,
            progress: &progress,
        };
        let guests = sessions.guests();
        let running = async { Ok(job.run(arguments.options.freeze.then_some(&guests)).await) };
        let made = match with_bar(&progress, &place.to_string(), until_interrupted(running)).await? {
            Err(weft_repository::Error::Volume(Error::UnderWay)) => {
                return Err(Failure::failed(format!(
                    "another backup of {place} to {name} is under way: wait for it, and try again"
                )));
            }
            made => made.map_err(failure)?,
        };
        backup.report(volume, None).await?;
        links::tell_if_followed(&typed, &place);
        links::warn_of_outside(volume, &place.path, "is not backed up").await;
        show_made(context, &made.iter().map(Row::of).collect::<Vec<_>>())
    })
}

fn show_made(context: Context<'_>, made: &[Row]) -> Outcome {
    let line = |row: &Row| {
        let what = if row.parent.is_some() { "of changes" } else { "in full" };
        format!(
            "{}: backup {} of {} UTC, {} {what}",
            row.of,
            row.id,
            units::utc(row.taken_seconds),
            units::bytes(row.added_bytes)
        )
    };
    context.audience.show(&made, |made| {
        if made.is_empty() {
            "no backup was due".to_owned()
        } else {
            made.iter().map(line).collect::<Vec<_>>().join("\n")
        }
    })
}

fn run_due(context: Context<'_>, directory: Directory<'_>, only: Option<&str>) -> Outcome {
    let (sessions, mut made, mut troubles) = (Sessions::new(context, PROGRAM)?, Vec::new(), Vec::new());
    let mut all = Vec::new();
    for name in only.map_or_else(|| directory.names(), |name| Ok(vec![name.to_owned()]))? {
        match directory.load(&name) {
            Err(failure) if only.is_none() => troubles.push(failure.to_string()),
            settings => all.push((name, settings?)),
        }
    }
    let mut volumes: Vec<String> =
        all.iter().flat_map(|(_, settings)| &settings.schedules).map(|one| one.volume.clone()).collect();
    volumes.sort_unstable();
    volumes.dedup();
    let unopened = sessions.in_these(&volumes, async |volume_name, volume| {
        for (name, settings) in &all {
            for schedule in settings.schedules.iter().filter(|schedule| schedule.volume == volume_name) {
                let outcome = run_schedule(&sessions, volume, (name, settings), schedule, &mut made).await;
                troubles.extend(
                    outcome.err().map(|why| format!("{} to {name}: {why}", Place::new(volume_name, &schedule.path))),
                );
            }
        }
        Ok(())
    })?;
    show_made(context, &made)?;
    fail_with(&[unopened, troubles].concat())
}

async fn run_schedule(
    sessions: &Sessions,
    volume: &Volume,
    (name, settings): (&str, &Settings),
    schedule: &Schedule,
    made: &mut Vec<Row>,
) -> Outcome {
    let mut backup = Backup::of(volume, name, &schedule.path).await?;
    if backup.every.is_none() {
        backup.every = Some(schedule.every);
        backup.store(volume).await?;
    }
    if !backup.is_due(schedule.every, Timestamp::now()) {
        return Ok(());
    }
    let run = async {
        let repository = weft_repository::Repository::open(&settings.location, &settings.passphrase).await?;
        let job = Job {
            repository: &repository,
            volume,
            volume_name: &schedule.volume,
            backup: &backup,
            snapshot: None,
            unless_within: Some(schedule.every),
            limit_bytes_per_second: schedule.limit_bytes_per_second,
            progress: &Progress::default(),
        };
        made.extend(job.run(schedule.freeze.then_some(&sessions.guests())).await?.iter().map(Row::of));
        let (backups, now) = (repository.list_of(&job.origin().await?).await?, Timestamp::now());
        let old: Vec<_> = expired(&backups, &schedule.keep, now).iter().map(|backup| backup.id).collect();
        if old.is_empty() { Ok(()) } else { repository.prune(&old, Sweep::IfDue, now).await.map(drop) }
    };
    let outcome = match run.await {
        // The machine that is at it tells how it went.
        Err(weft_repository::Error::Volume(Error::UnderWay)) => return Ok(()),
        // The next run catches up.
        Err(weft_repository::Error::PruneRunning) => Ok(()),
        outcome => outcome.map_err(failure),
    };
    let reported = backup.report(volume, outcome.as_ref().err().map(Failure::to_string).as_deref()).await;
    outcome.and(reported.map_err(Failure::from))
}

pub fn schedule(context: Context<'_>, directory: Directory<'_>, arguments: &ScheduleArguments) -> Outcome {
    let (ScheduleArguments { repository: name, every, keep, options, .. }, typed) =
        (arguments, Place::parse(&arguments.place)?);
    directory.load(name)?;
    Sessions::new(context, PROGRAM)?.in_volume(&typed.volume, async |volume| {
        let place = links::follow(volume, &typed).await?;
        snapshots::check_source(volume, &place.path).await?;
        let backup = Backup { every: Some(*every), ..Backup::of(volume, name, &place.path).await? };
        backup.store(volume).await?;
        let schedule = Schedule {
            volume: place.volume.clone(),
            path: place.path.clone(),
            every: *every,
            keep: keep.clone(),
            limit_bytes_per_second: options.limit,
            freeze: options.freeze,
        };
        replace_schedule(directory, name, &place, Some(schedule))?;
        links::tell_if_followed(&typed, &place);
        links::warn_of_outside(volume, &place.path, "is not backed up").await;
        context.audience.show(&StatusRow::of(&place.volume, volume, backup).await?, |_| {
            let every = show_interval(*every);
            format!("{place} is backed up to {name} every {every} and keeps {keep}\nenable the timer on this machine: systemctl enable --now weft-backup.timer")
        })
    })
}

/// Returns whether this machine had one.
fn replace_schedule(directory: Directory<'_>, name: &str, place: &Place, new: Option<Schedule>) -> Outcome<bool> {
    let _lock = directory.lock()?;
    let Some(mut settings) = directory.find(name)? else { return Ok(false) };
    let had = settings.schedules.extract_if(.., |old| old.volume == place.volume && old.path == place.path).count() > 0;
    settings.schedules.extend(new);
    directory.store(name, &settings).map(|()| had)
}

pub fn remove(context: Context<'_>, directory: Directory<'_>, arguments: &RemoveArguments) -> Outcome {
    let (name, typed) = (&arguments.repository, Place::parse(&arguments.place)?);
    directory.file_of(name)?;
    if arguments
        .consent
        .decide(context, &format!("ends the backups of {typed} to {name}, so that the next one is a full one"))?
        == Decision::OnlySay
    {
        return Ok(());
    }
    // First, because the volume may be gone.
    let was_scheduled = replace_schedule(directory, name, &typed, None)?;
    Sessions::new(context, PROGRAM)?.in_volume(&typed.volume, async |volume| {
        let all = Backup::all(volume).await?;
        let place = links::among(volume, &typed, all.iter().map(|backup| &backup.path)).await?;
        let backup = Backup::of(volume, name, &place.path).await?;
        let was_scheduled = replace_schedule(directory, name, &place, None)? || was_scheduled;
        backup.remove(volume).await?;
        if !was_scheduled && !all.contains(&backup) {
            return Err(Failure::input(format!("{place} has no backups to {name}: see `weft backup status`")));
        }
        context.audience.show(&json!({ "of": place.to_string(), "repository": name }), |_| {
            format!("ended the backups of {place} to {name}; those in the repository stay\ntype the same on other machines that have this schedule")
        })
    })
}

#[derive(Serialize)]
struct StatusRow {
    of: String,
    repository: String,
    every_seconds: Option<Interval>,
    #[serde(flatten)]
    status: Status,
}

impl StatusRow {
    async fn of(name: &str, volume: &Volume, backup: Backup) -> Outcome<Self> {
        let (of, status) = (Place::new(name, &backup.path).to_string(), backup.status(volume).await?);
        Ok(Self { of, repository: backup.repository, every_seconds: backup.every, status })
    }
}

pub fn status(context: Context<'_>, only: Option<&str>) -> Outcome {
    let mut rows = Vec::new();
    let mut troubles = Sessions::new(context, PROGRAM)?.in_each(only, async |name, volume| {
        for backup in Backup::all(volume).await? {
            rows.push(StatusRow::of(name, volume, backup).await?);
        }
        Ok(())
    })?;
    context.audience.show(&rows, |rows| {
        let mut table = Listing::new(&["of", "repository", ">every", ">age"], "no backups");
        for row in rows {
            let every = row.every_seconds.map_or_else(|| "by hand".to_owned(), show_interval);
            let age = row.status.age_seconds.map_or_else(|| "none yet".to_owned(), units::seconds);
            table.row([row.of.clone(), row.repository.clone(), every, age]);
        }
        table.finish()
    })?;
    troubles.extend(rows.iter().filter_map(|row| Some(format!("{}: {}", row.of, row.status.trouble.as_ref()?))));
    fail_with(&troubles)
}
