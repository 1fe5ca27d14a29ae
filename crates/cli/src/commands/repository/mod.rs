//! `weft backup`: its arguments, and what its commands share.

mod init;
mod inside;
mod inspect;
mod mount;
mod patterns;
mod prune;
pub mod removed_node;
mod restore;
mod run;
mod settings;
mod status;
mod waive;

use super::Context;
use crate::commands::schedule::parse_interval;
use crate::moment::Moment;
use crate::place::Place;
use crate::sessions::until_interrupted;
use clap::{Args, Subcommand};
use jiff::Timestamp;
use serde::Serialize;
use settings::Directory;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::Duration;
use weft_backup::Interval;
use weft_command::{Failure, Outcome, units};
use weft_repository::{Author, BackupId, Progress, Repository, Summary};

#[derive(Args)]
pub struct BackupArguments {
    /// Directory with the keys, passphrases and schedules of this machine's repositories
    #[arg(long, global = true, env = "WEFT_REPOSITORIES", value_name = "DIR", default_value = "/etc/weft-backup")]
    repositories: PathBuf,
    /// Read a versioned bucket as it was at this time, in UTC unless it has an offset, for example "2026-03-01 18:00"
    #[arg(long, global = true, value_name = "TIME", value_parser = parse_time)]
    as_of: Option<Timestamp>,
    /// How long a request is repeated while the S3 server is away
    #[arg(long, global = true, value_name = "DURATION", default_value = "20m", value_parser = parse_interval)]
    retry_for: Interval,
    #[command(subcommand)]
    command: BackupCommand,
}

impl BackupArguments {
    pub const fn is_mount(&self) -> bool {
        matches!(self.command, BackupCommand::Mount(_))
    }
}

#[derive(Subcommand)]
enum BackupCommand {
    /// Create a repository in an S3 bucket or a directory, or connect this machine to an existing one
    Init(init::Arguments),
    /// Back up a volume or path; without arguments, run the schedules that are due, as weft-backup.timer does
    Run(run::RunArguments),
    /// Back up a volume or path regularly from this machine, and set which backups are kept; options that are left out stay
    Schedule(run::ScheduleArguments),
    /// Declare that a path needs no backup, so that health does not miss one; no backup leaves it out for that
    Waive(waive::Arguments),
    /// End the backups of a volume or path and delete their base snapshot; the backups stay
    Remove(run::RemoveArguments),
    /// Show the age of the last good backup of each path; exit code 1 when a schedule is late or failing
    Status {
        /// Only this volume [default: all volumes]
        volume: Option<String>,
    },
    /// List the backups in a repository; needs no cluster
    List(inspect::ListArguments),
    /// List the files in a backup; needs no cluster
    Files(inspect::FilesArguments),
    /// Show the backups of a repository as read-only files, until it is unmounted; needs no cluster
    Mount(mount::Arguments),
    /// Copy files out of a guest in a backup, with libguestfs; needs no cluster
    Extract(mount::extract::Arguments),
    /// Restore a backup, or one image of it, into a volume or a local file
    Restore(restore::Arguments),
    /// Check that all data of the backups exist and decrypt; needs no cluster
    Verify(inspect::VerifyArguments),
    /// Delete old backups, and the data that no backup needs; needs no cluster
    Prune(prune::Arguments),
    /// Keep a backup from being deleted by any prune or schedule; needs no cluster
    Protect(prune::ProtectArguments),
    /// End the protection of a backup; needs no cluster
    Unprotect(prune::ProtectArguments),
    /// Change the passphrase of a repository; needs no cluster
    Passphrase(init::PassphraseArguments),
}

fn parse_time(text: &str) -> Result<Timestamp, String> {
    let text = text.trim().trim_end_matches("UTC").trim_end();
    let in_utc = || jiff::tz::Offset::UTC.to_timestamp(text.parse()?);
    text.parse()
        .or_else(|_| in_utc())
        .map_err(|_| "write it as \"2026-03-01 18:00\" or 2026-03-01T19:00+01:00".to_owned())
}

/// # Errors
/// As the commands say.
pub fn run(context: Context<'_>, arguments: &BackupArguments) -> Outcome {
    let patience = Duration::from_secs(arguments.retry_for.seconds());
    let directory = Directory { path: &arguments.repositories, as_of: arguments.as_of, patience };
    let reads_only = matches!(
        arguments.command,
        BackupCommand::Init(_)
            | BackupCommand::List(_)
            | BackupCommand::Files(_)
            | BackupCommand::Mount(_)
            | BackupCommand::Extract(_)
            | BackupCommand::Restore(_)
            | BackupCommand::Verify(_)
    );
    if arguments.as_of.is_some() && !reads_only {
        return Err(failure(weft_repository::Error::InThePast));
    }
    match &arguments.command {
        BackupCommand::Init(arguments) => init::run(context, directory, arguments),
        BackupCommand::Run(arguments) => run::run(context, directory, arguments),
        BackupCommand::Schedule(arguments) => run::schedule(context, directory, arguments),
        BackupCommand::Waive(arguments) => waive::run(context, arguments),
        BackupCommand::Remove(arguments) => run::remove(context, directory, arguments),
        BackupCommand::Status { volume } => status::run(context, directory, volume.as_deref()),
        BackupCommand::List(arguments) => inspect::list(context, directory, arguments),
        BackupCommand::Restore(arguments) => restore::run(context, directory, arguments),
        BackupCommand::Verify(arguments) => inspect::verify(context, directory, arguments),
        BackupCommand::Prune(arguments) => prune::run(context, directory, arguments),
        BackupCommand::Files(arguments) => inspect::files(context, directory, arguments),
        BackupCommand::Mount(arguments) => mount::run(context, directory, arguments),
        BackupCommand::Extract(arguments) => mount::extract::run(context, directory, arguments),
        BackupCommand::Protect(arguments) => prune::protect(context, directory, arguments, true),
        BackupCommand::Unprotect(arguments) => prune::protect(context, directory, arguments, false),
        BackupCommand::Passphrase(arguments) => init::change_passphrase(context, directory, arguments),
    }
}

fn failure(error: weft_repository::Error) -> Failure {
    if error.is_of_request() { Failure::input(error.to_string()) } else { Failure::failed(error.to_string()) }
}

fn block_on<T>(work: impl Future<Output = Outcome<T>>) -> Outcome<T> {
    weft_admin::single_thread_runtime()?.block_on(until_interrupted(work))
}

async fn find(repository: &Repository, name: &str, id: &str) -> Outcome<BackupId> {
    let found = repository.find(id.trim()).await.map_err(failure)?;
    found.ok_or_else(|| {
        Failure::input(format!("there is no backup `{}`: see `weft backup list {name}`", id.escape_default()))
    })
}

/// The backup with this id, or else the newest up to the date that holds the place. `cluster` is the id of the one that the command works in.
async fn choose(
    repository: &Repository,
    name: &str,
    place: &Place,
    (id, date): (Option<&str>, Option<Moment>),
    cluster: Option<&str>,
) -> Outcome<Summary> {
    let mut listing = repository.list().await.map_err(failure)?;
    let holds = |backup: &&Summary| backup.origin.volume == place.volume && place.path.is_within(&backup.origin.path);
    if let Some(date) = date {
        let oldest = listing.backups.iter().filter(holds).map(|backup| backup.taken.seconds).min();
        if let Some(oldest) = oldest.filter(|oldest| *oldest >= date.end.as_second()) {
            let [until, oldest] = [date.end.as_second(), oldest].map(units::utc);
            return Err(Failure::input(format!(
                "{place} has no backup from before {until} UTC: its oldest is of {oldest} UTC"
            )));
        }
        listing.keep_before(date.end);
    }
    let found = match id {
        Some(id) => Some(summary_of(&listing, find(repository, name, id).await?)?),
        None => {
            weft_repository::choose(&listing, &place.volume, &place.path, cluster, Timestamp::now()).map_err(failure)?
        }
    };
    let backup = found.filter(holds).ok_or_else(|| {
        Failure::input(format!(
            "no such backup holds all of {place}: name a path that `weft backup list {name}` shows, or one below it"
        ))
    })?;
    let (short, maker) = (backup.id.short(), backup.origin.cluster());
    if id.is_none() && cluster != Some(maker) && are_of_several_clusters(listing.backups.iter().filter(holds)) {
        eprintln!(
            "weft: warning: several clusters have backed up {place}, and the newest backup, {short}, is of cluster {maker}: for another, \
             see `weft backup list {name}` and add --backup ID"
        );
    } else if cluster.is_some_and(|own| own != maker) {
        eprintln!("backup {short} was made by another cluster, {maker}");
    }
    Ok(backup.clone())
}

fn are_of_several_clusters<'s>(backups: impl IntoIterator<Item = &'s Summary>) -> bool {
    let mut clusters = backups.into_iter().map(|backup| backup.origin.cluster());
    clusters.next().is_some_and(|first| clusters.any(|other| other != first))
}

fn summary_of(listing: &weft_repository::Listing, id: BackupId) -> Outcome<&Summary> {
    let found = listing.backups.iter().chain(&listing.unconfirmed).find(|backup| backup.id == id);
    found.ok_or_else(|| Failure::failed(format!("the index of backup {} is lost: name another backup", id.short())))
}

/// Shows a bar on a terminal while the work runs.
async fn with_bar<T>(progress: &Progress, what: &str, work: impl Future<Output = T>) -> T {
    let (bar, mut work) = (weft_image::copy::progress(0, what), std::pin::pin!(work));
    loop {
        if let Ok(done) = tokio::time::timeout(Duration::from_millis(200), &mut work).await {
            bar.finish_and_clear();
            return done;
        }
        bar.set_length(progress.total_bytes.load(Ordering::Relaxed));
        bar.set_position(progress.done_bytes.load(Ordering::Relaxed));
        bar.set_message(format!(
            "{what}, {} transferred",
            units::bytes(progress.transferred_bytes.load(Ordering::Relaxed))
        ));
    }
}

#[derive(Serialize)]
struct Row {
    id: String,
    of: String,
    /// The id of the one that made it.
    cluster: String,
    snapshot: String,
    taken_seconds: i64,
    parent: Option<String>,
    files: u64,
    size_bytes: u64,
    stored_bytes: u64,
    added_bytes: u64,
    made_by: Option<Author>,
    protected: bool,
    /// Known to need an object that is lost.
    damaged: bool,
    /// That the volume could not read.
    lacks_bytes: u64,
    /// That had too many layers for the snapshot.
    lacks_files: usize,
    guests: Option<weft_backup::freeze::GuestState>,
}

impl Row {
    fn of(backup: &Summary) -> Self {
        Self {
            id: backup.id.short(),
            of: Place::new(&backup.origin.volume, &backup.origin.path).to_string(),
            cluster: backup.origin.cluster().to_owned(),
            snapshot: backup.snapshot.name.clone(),
            taken_seconds: backup.taken.seconds,
            parent: backup.parent.map(BackupId::short),
            files: backup.files,
            size_bytes: backup.size_bytes,
            stored_bytes: backup.stored_bytes,
            added_bytes: backup.added_bytes,
            guests: backup.facts.guests,
            made_by: backup.facts.author,
            protected: backup.is_protected,
            damaged: backup.is_damaged,
            lacks_bytes: backup.facts.unreadable.iter().map(|(_, bytes)| bytes).sum(),
            lacks_files: backup.left_out().count(),
        }
    }
}
