//! `weft backup run`, `schedule` and `remove`: making backups, by hand and by the clock.

use super::settings::{Directory, Schedule, Settings};
use super::status::StatusRow;
use super::{Context, Row, failure, inside, patterns, with_bar};
use crate::commands::job_options::{At, Freeze, Limit, after_removal, record_retention, required, subject};
use crate::commands::schedule::{parse_interval, parse_limit, show_times};
use crate::commands::{Consent, Decision, links};
use crate::place::Place;
use crate::sessions::{Sessions, fail_with, until_interrupted};
use clap::Args;
use jiff::Timestamp;
use serde_json::json;
use std::ffi::OsString;
use std::num::NonZeroU64;
use weft_backup::backups::Backup;
use weft_backup::freeze::Guests;
use weft_backup::pattern::{self, Origin};
use weft_backup::status::Stored;
use weft_backup::{Error, Interval, LongRetention, TreePath, snapshots};
use weft_command::{Failure, Outcome, units};
use weft_repository::{Job, Progress, Summary, Upkeep, is_verification_due};
use weft_volume::Volume;

/// So soon a schedule notices what other machines have deleted or found damaged.
const COMPARED_EVERY_MILLISECONDS: i64 = 3_600_000;
pub const PROGRAM: &str = "weft backup";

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
    /// Back up this volume, directory or file now, or each VM of a pattern such as 'vms/*' [default: what is due]
    #[arg(value_name = "VOLUME[/PATH]")]
    place: Option<OsString>,
    /// Back up this existing snapshot of the path instead of a new one
    #[arg(long, value_name = "NAME", requires = "place", conflicts_with = "freeze")]
    snapshot: Option<String>,
    /// Give up an interrupted backup of the path instead of resuming it
    #[arg(long, requires = "place")]
    start_over: bool,
    #[command(flatten)]
    options: Options,
}

#[derive(Args)]
pub struct ScheduleArguments {
    /// Name of the repository
    repository: String,
    /// A volume, a directory or file in it, or a pattern such as 'vms/*' for each VM in a directory
    #[arg(value_name = "VOLUME[/PATH]")]
    place: OsString,
    /// Interval between backups, for example 1h or 1d; required at first
    #[arg(long, value_parser = parse_interval)]
    every: Option<Interval>,
    #[command(flatten)]
    at: At,
    /// How many hourly (h), daily (d), weekly (w), monthly (mo) and yearly (y) backups to keep; a plain number keeps that many of
    /// the latest. Required at first, unless the repository is append-only
    #[arg(long, value_name = "24h,7d,4w")]
    keep: Option<LongRetention>,
    /// Read all backups of the path back within this time, a share each day, or `never` [default: unchanged, at first 30d]
    #[arg(long, value_name = "DURATION", value_parser = parse_verification)]
    verify_every: Option<Verification>,
    #[command(flatten)]
    limit: Limit,
    #[command(flatten)]
    freeze: Freeze,
}

impl ScheduleArguments {
    fn has_options(&self) -> bool {
        let Self { repository: _, place: _, every, at, keep, verify_every, limit, freeze } = self;
        [every.is_some(), at.is_given(), keep.is_some(), verify_every.is_some(), limit.is_given(), freeze.is_given()]
            .contains(&true)
    }
}

#[derive(Clone, Copy)]
struct Verification(Option<Interval>);

fn parse_verification(text: &str) -> Result<Verification, String> {
    (text.trim() != "never").then(|| parse_interval(text)).transpose().map(Verification)
}

#[derive(Args)]
pub struct RemoveArguments {
    /// Name of the repository
    repository: String,
    /// A volume, a directory or file in it, or a pattern such as 'vms/*' for each VM in a directory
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
        let mut paths = vec![place.path.clone()];
        if place.path.is_pattern() && arguments.snapshot.is_none() {
            paths = pattern::Job::Backup(name.clone()).covered(volume, &place.path).await?.into_iter().collect();
        }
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
        inside::refuse(&sessions, &settings.location).await?;
        let repository = &until_interrupted(directory.open(&settings)).await?;
        let (guests, mut made, mut troubles) = (sessions.guests(), Vec::new(), Vec::new());
        for path in &paths {
            let (backup, progress) = (Backup::of(volume, name, path).await?, Progress::default());
            let job = Job {
                repository,
                volume,
                volume_name: &place.volume,
                backup: &backup,
                snapshot: snapshot.as_ref(),
                unless_within: None,
                starts_over: arguments.start_over,
                limit_bytes_per_second: arguments.options.limit,
                progress: &progress,
            };
            let of = Place::new(&place.volume, path);
            let running = async { Ok(run_by_hand(&job, &of, arguments.options.freeze.then_some(&guests)).await) };
            match with_bar(&progress, &of.to_string(), until_interrupted(running)).await? {
                // One broken VM holds up no other.
                Err(why) if place.path.is_pattern() => troubles.push(format!("{of}: {why}")),
                backups => {
                    made.extend(backups?);
                    troubles.extend(made.last().and_then(Summary::lack));
                    links::warn_of_outside(volume, path, "is not backed up").await;
                }
            }
        }
        links::tell_if_followed(&typed, &place);
        show_made(context, &made)?;
        let paths: Vec<_> = paths.into_iter().map(|path| (name, path)).collect();
        fail_with(&[troubles, lacking_bases(directory, (&place.volume, volume), &paths).await?].concat())
    })
}

async fn run_by_hand(job: &Job<'_>, place: &Place, guests: Option<&impl Guests>) -> Outcome<Vec<Summary>> {
    let Job { repository, volume, backup, .. } = *job;
    let made = match job.run(guests).await {
        Err(weft_repository::Error::Volume(Error::UnderWay)) => {
            let name = &backup.repository;
            return Err(Failure::failed(format!(
                "another backup of {place} to {name} is under way: wait for it, and try again"
            )));
        }
        made => made.map_err(failure)?,
    };
    let origin = &job.origin().await.map_err(failure)?;
    warn_of_damage(place, &Upkeep { repository, volume, backup, origin }.record().await.map_err(failure)?);
    backup.report(volume, None).await?;
    Ok(made)
}

/// Why the newest backups of these paths, each in its repository, could not be restored by themselves.
async fn lacking_bases(
    directory: Directory<'_>,
    (name, volume): (&str, &Volume),
    made: &[(&String, TreePath)],
) -> Outcome<Vec<String>> {
    let mut with_bases = Vec::new();
    for (repository, path) in made {
        with_bases.extend(Some(Backup::of(volume, repository, path).await?).filter(|backup| !backup.bases.is_empty()));
    }
    if with_bases.is_empty() {
        return Ok(Vec::new());
    }
    // A prune on this machine may have deleted the backup of a base.
    for other in Backup::all(volume).await? {
        if with_bases.iter().any(|backup| backup.repository == other.repository) {
            super::status::brought_up_to_date(directory, name, volume, &other).await?;
        }
    }
    let stored = Stored::read_settings(volume).await?;
    Ok(with_bases
        .iter()
        .filter_map(|backup| backup.lack_of_base(&stored))
        .map(|lack| format!("the backup is incomplete: {lack}"))
        .collect())
}

fn warn_of_damage(place: &Place, backup: &Backup) {
    if !backup.damaged.is_empty() {
        let (ids, name) = (backup.damaged.join(", "), &backup.repository);
        eprintln!(
            "weft: warning: these backups of {place} cannot be restored in full: {ids}; see `weft backup verify {name} --read 0%`"
        );
    }
}

/// A sentence about the files at or below `path` that the backup does not have.
pub(super) fn left_out_of(backup: &Summary, path: &TreePath) -> Option<String> {
    snapshots::name_some(backup.left_out().filter(|file| file.is_within(path)).cloned()).map(|files| {
        format!(
            "backup {} lacks {files}, which had too many layers: `weft backup list` shows the last complete one",
            backup.id.short()
        )
    })
}

/// After a deletion, an empty backup would look like one of unchanged images.
pub(super) fn warn_if_empty(backup: &Summary) {
    if backup.size_bytes == 0 {
        let Row { id, of, .. } = Row::of(backup);
        eprintln!(
            "weft: warning: backup {id} of {of} contains no data; `weft backup list` shows the sizes of earlier ones"
        );
    }
}

fn show_made(context: Context<'_>, made: &[Summary]) -> Outcome {
    made.iter().for_each(warn_if_empty);
    let made: Vec<Row> = made.iter().map(Row::of).collect();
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
        let mut backed_up = Vec::new();
        let runs = async {
            for (name, settings) in &all {
                let mut schedules = Vec::new();
                for stored in settings.schedules.iter().filter(|schedule| schedule.volume == volume_name) {
                    match patterns::expand(volume, (name, settings), stored).await {
                        Ok(expanded) => schedules.extend(expanded),
                        Err(why) => {
                            troubles.push(format!("{} to {name}: {why}", Place::new(volume_name, &stored.path)))
                        }
                    }
                }
                for schedule in &schedules {
                    let before = made.len();
                    let outcome =
                        run_schedule(&sessions, volume, (directory, name, settings), schedule, &mut made).await;
                    backed_up.extend((made.len() > before).then(|| (name, schedule.path.clone())));
                    let place = Place::new(volume_name, &schedule.path);
                    troubles.extend(outcome.err().map(|why| format!("{place} to {name}: {why}")));
                }
            }
        };
        Backup::while_running(volume, runs).await;
        // Last, because a later schedule may be that of the base.
        troubles.extend(lacking_bases(directory, (volume_name, volume), &backed_up).await?);
        Ok(())
    })?;
    show_made(context, &made)?;
    fail_with(&[unopened, troubles].concat())
}

async fn run_schedule(
    sessions: &Sessions,
    volume: &Volume,
    (directory, name, settings): (Directory<'_>, &str, &Settings),
    schedule: &Schedule,
    made: &mut Vec<Summary>,
) -> Outcome {
    let scheduled = |backup: &mut Backup| {
        if backup.every.is_none() {
            (backup.every, backup.origin) = (Some(schedule.every), schedule.origin);
        }
        backup.verify_every = backup.verify_every.or(schedule.verify_every);
        backup.add_host(weft_client::host_name());
    };
    let backup = Backup::of(volume, name, &schedule.path).await?.update(volume, scheduled).await?;
    let (at, now, before) = (schedule.at.as_ref(), Timestamp::now(), made.len());
    let (is_due, guests) = (backup.is_due(schedule.every, at, now), sessions.guests());
    let guests = schedule.freeze.then_some(&guests);
    if is_due && backup.is_left_to_others(volume, guests, (schedule.every, at), now).await? {
        return Ok(());
    }
    let verifies = schedule.verify_every.is_some_and(|every| is_verification_due(backup.verification, every, now));
    let is_old = |compared: i64| (now.as_millisecond() - compared).abs() > COMPARED_EVERY_MILLISECONDS;
    let compares = directory.has_changed(&backup) || backup.compared_milliseconds.is_none_or(is_old);
    if !is_due && !verifies && !compares && backup.damaged.is_empty() {
        return Ok(());
    }
    let mut has_opened = false;
    let run = async {
        inside::refuse(sessions, &settings.location).await?;
        let repository = &directory.open(settings).await?;
        has_opened = true;
        backup.check_repository(&repository.identity())?;
        let job = Job {
            repository,
            volume,
            volume_name: &schedule.volume,
            backup: &backup,
            snapshot: None,
            unless_within: Some((schedule.every, at)),
            starts_over: false,
            limit_bytes_per_second: schedule.limit_bytes_per_second,
            progress: &Progress::default(),
        };
        let work = async {
            let upkeep = Upkeep { repository, volume, backup: &backup, origin: &job.origin().await? };
            if !is_due && !verifies && !compares && !upkeep.is_record_outdated().await? {
                return Ok(false);
            }
            if !is_due {
                repository.repair_all().await?;
            }
            if is_due || upkeep.record().await?.is_due(schedule.every, at, now) {
                made.extend(job.run(guests).await?);
            }
            let expired = match schedule.keep.as_ref().filter(|_| made.len() > before && !settings.append_only) {
                Some(keep) => upkeep.expire(keep, at).await,
                None => Ok(()),
            };
            if let Some(every) = schedule.verify_every {
                upkeep.verify(every).await?;
            }
            warn_of_damage(&Place::new(&schedule.volume, &schedule.path), &upkeep.record().await?);
            expired.map(|()| is_due || verifies || made.len() > before)
        };
        match work.await {
            // The machine that is at it tells how it went.
            Err(weft_repository::Error::Volume(Error::UnderWay)) => Ok(false),
            // The next run catches up.
            Err(weft_repository::Error::PruneRunning) => Ok(true),
            Err(weft_repository::Error::Denied { doing, cause }) if doing.starts_with("delete") => {
                Err(Failure::failed(format!(
                    "could not {doing} ({cause}): if these keys only add objects, repeat `weft backup init` with --append-only"
                )))
            }
            outcome => outcome.map_err(failure),
        }
    };
    let outcome = run.await;
    let outcome = match outcome {
        Ok(false) => return Ok(()),
        // A disk may be connected only while it is needed.
        Err(why) if !is_due && !verifies && !has_opened => {
            eprintln!("weft: warning: {why}");
            return Ok(());
        }
        outcome => outcome.map(drop),
    };
    let reported = backup.report(volume, outcome.as_ref().err().map(Failure::to_string).as_deref()).await;
    outcome.and(reported.map_err(Failure::from))?;
    fail_with(made[before..].last().and_then(Summary::lack).as_slice())
}

pub fn schedule(context: Context<'_>, directory: Directory<'_>, arguments: &ScheduleArguments) -> Outcome {
    let (name, typed) = (&arguments.repository, Place::parse(&arguments.place)?);
    let settings = directory.load(name)?;
    if arguments.keep.is_some() && settings.append_only {
        return Err(Failure::input(format!(
            "this machine only adds to {name}: leave out --keep, and give it to `weft backup prune` on the machine that prunes"
        )));
    }
    Sessions::new(context, PROGRAM)?.in_volume(&typed.volume, async |volume| {
        let place = links::follow(volume, &typed).await?;
        let own = settings.schedules.iter().find(|old| old.volume == place.volume && old.path == place.path);
        let old = own.or_else(|| patterns::covering(&settings, &place));
        let origin = if own.is_none() && old.is_some() && !arguments.has_options() { Origin::Inherited } else { Origin::Own };
        let every = required(arguments.every, old.map(|it| it.every), "--every, for example 1d")?;
        let keep = arguments.keep.clone().or_else(|| old?.keep.clone()).filter(|_| !settings.append_only);
        let keeps = match (&keep, settings.append_only) {
            (Some(keep), _) => format!("and keeps {}", keep.0),
            (None, true) => "and another machine has to prune".to_owned(),
            (None, false) => return Err(Failure::input("say which backups stay, for example with --keep 7d,4w,12mo")),
        };
        let at = arguments.at.over(old.and_then(|it| it.at.as_ref()), every)?;
        let stored_verification = old.map_or_else(super::settings::usual_verification, |it| it.verify_every);
        let schedule = Schedule {
            volume: place.volume.clone(),
            path: place.path.clone(),
            every,
            at: at.clone(),
            keep,
            verify_every: arguments.verify_every.map_or(stored_verification, |given| given.0),
            limit_bytes_per_second: arguments.limit.over(old.and_then(|it| it.limit_bytes_per_second)),
            freeze: arguments.freeze.over(old.is_some_and(|it| it.freeze)),
            origin,
        };
        let is_new_here = origin == Origin::Own && own != Some(&schedule);
        let covered = if place.path.is_pattern() {
            patterns::expand(volume, (name, &settings), &schedule).await?
        } else {
            snapshots::check_schedulable(volume, &place.path).await?;
            pattern::Job::Backup(name.clone()).end_exemption(volume, &place.path).await?;
            vec![schedule.clone()]
        };
        let mut is_changed = is_new_here;
        for schedule in &covered {
            is_changed |= patterns::record(volume, (name, &settings), schedule).await?;
        }
        if is_new_here {
            replace_schedule(directory, name, &place, Some(schedule.clone()))?;
        }
        let backup = Backup::of(volume, name, &place.path).await?;
        if let Some(keep) = &schedule.keep {
            let kept = old.and_then(|it| it.keep.as_ref()).map(|it| &it.0);
            record_retention(context, &format!("the backups of {place} in {name}"), kept, &keep.0);
        }
        context.note_change(is_changed);
        links::tell_if_followed(&typed, &place);
        links::warn_of_outside(volume, &place.path, "is not backed up").await;
        context.audience.show(&StatusRow::of(&place.volume, volume, backup).await?, |_| {
            let (place, every) = (subject(&place), show_times(every, at.as_ref()));
            format!("{place} is backed up to {name} every {every} {keeps}\nthe schedule is stored on this machine: for redundancy, set it up on two\nunless `weft cluster deploy` has, enable the timer on this machine: systemctl enable --now weft-backup.timer")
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
    if arguments.consent.dry_run {
        check_remove(context, directory, name, &typed)?;
    }
    if arguments
        .consent
        .decide(context, &format!("ends the backups of {typed} to {name}, and deletes the snapshot that they keep"))?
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
        let (job, mut next) = (pattern::Job::Backup(name.clone()), String::new());
        let inherited = patterns::inherited(volume, name, &place.path).await?;
        if place.path.is_pattern() {
            job.end_exemptions(volume, &place.path).await?;
        } else if backup.origin == Origin::Inherited {
            job.exempt(volume, &place.path).await?;
        }
        let has_pattern = directory.find(name)?.is_some_and(|settings| patterns::covering(&settings, &place).is_some());
        if has_pattern || backup.origin == Origin::Inherited {
            next = after_removal(backup.origin, &format!("weft backup schedule {name} {place}"));
        }
        for backup in inherited.iter().chain([&backup]) {
            backup.remove(volume).await?;
        }
        if !was_scheduled && inherited.is_empty() && !all.contains(&backup) {
            return Err(Failure::input(format!("{place} has no backups to {name}: see `weft backup status`")));
        }
        context.audience.show(&json!({ "of": place.to_string(), "repository": name }), |_| {
            format!("ended the backups of {place} to {name}; those in the repository stay\ntype the same on other machines that have this schedule{next}")
        })
    })
}

/// The refusals of [`remove`], without its changes.
fn check_remove(context: Context<'_>, directory: Directory<'_>, name: &str, typed: &Place) -> Outcome {
    let schedules = directory.find(name)?.map(|settings| settings.schedules).unwrap_or_default();
    let is_scheduled = |place: &Place| schedules.iter().any(|one| one.volume == place.volume && one.path == place.path);
    Sessions::new(context, PROGRAM)?.in_volume(&typed.volume, async |volume| {
        let all = Backup::all(volume).await?;
        let place = links::among(volume, typed, all.iter().map(|backup| &backup.path)).await?;
        let backup = Backup::of(volume, name, &place.path).await?;
        crate::commands::dry_run::check_may_write(volume, &format!("end the backups of {place}")).await?;
        backup.check_idle(volume).await?;
        let has_inherited = !patterns::inherited(volume, name, &place.path).await?.is_empty();
        if is_scheduled(typed) || is_scheduled(&place) || has_inherited || all.contains(&backup) {
            return Ok(());
        }
        Err(Failure::input(format!("{place} has no backups to {name}: see `weft backup status`")))
    })
}
