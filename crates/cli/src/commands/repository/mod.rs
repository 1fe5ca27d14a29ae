//! `weft backup`: its arguments, and what its commands share.

mod init;
mod inspect;
mod restore;
mod run;
mod settings;

use super::Context;
use crate::place::Place;
use crate::sessions::until_interrupted;
use clap::{Args, Subcommand};
use serde::Serialize;
use settings::Directory;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::Duration;
use weft_command::{Failure, Outcome, units};
use weft_repository::{BackupId, Progress, Repository, Summary};

#[derive(Args)]
pub struct BackupArguments {
    /// Directory with the keys, passphrases and schedules of this machine's repositories
    #[arg(long, global = true, env = "WEFT_REPOSITORIES", value_name = "DIR", default_value = "/etc/weft-backup")]
    repositories: PathBuf,
    #[command(subcommand)]
    command: BackupCommand,
}

#[derive(Subcommand)]
enum BackupCommand {
    /// Create a repository in an S3 bucket or a directory, or connect this machine to an existing one
    Init(init::Arguments),
    /// Back up a volume or path; without arguments, run the schedules that are due, as weft-backup.timer does
    Run(run::RunArguments),
    /// Back up a volume or path regularly from this machine, and set which backups are kept
    Schedule(run::ScheduleArguments),
    /// End the backups of a volume or path and delete their base snapshot; the backups stay
    Remove(run::RemoveArguments),
    /// Show the age of the last good backup of each path; exit code 1 when a schedule is late or failing
    Status {
        /// Only this volume [default: all volumes]
        volume: Option<String>,
    },
    /// List the backups in a repository; needs no cluster
    List(inspect::ListArguments),
    /// Restore a backup, or one image of it, into a volume or a local file
    Restore(restore::Arguments),
    /// Check that all data of the backups exist and decrypt; needs no cluster
    Verify(inspect::VerifyArguments),
    /// Delete old backups, and the data that no backup needs; needs no cluster
    Prune(inspect::PruneArguments),
}

/// # Errors
/// As the commands say.
pub fn run(context: Context<'_>, arguments: &BackupArguments) -> Outcome {
    let directory = Directory(&arguments.repositories);
    match &arguments.command {
        BackupCommand::Init(arguments) => init::run(context, directory, arguments),
        BackupCommand::Run(arguments) => run::run(context, directory, arguments),
        BackupCommand::Schedule(arguments) => run::schedule(context, directory, arguments),
        BackupCommand::Remove(arguments) => run::remove(context, directory, arguments),
        BackupCommand::Status { volume } => run::status(context, volume.as_deref()),
        BackupCommand::List(arguments) => inspect::list(context, directory, arguments),
        BackupCommand::Restore(arguments) => restore::run(context, directory, arguments),
        BackupCommand::Verify(arguments) => inspect::verify(context, directory, arguments),
        BackupCommand::Prune(arguments) => inspect::prune(context, directory, arguments),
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
    snapshot: String,
    taken_seconds: i64,
    parent: Option<String>,
    files: u64,
    size_bytes: u64,
    stored_bytes: u64,
    added_bytes: u64,
}

impl Row {
    fn of(backup: &Summary) -> Self {
        Self {
            id: backup.id.short(),
            of: Place::new(&backup.origin.volume, &backup.origin.path).to_string(),
            snapshot: backup.snapshot.name.clone(),
            taken_seconds: backup.taken.seconds,
            parent: backup.parent.map(BackupId::short),
            files: backup.files,
            size_bytes: backup.size_bytes,
            stored_bytes: backup.stored_bytes,
            added_bytes: backup.added_bytes,
        }
    }
}
