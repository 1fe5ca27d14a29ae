//! `weft disk move-journal`: moves the journal of a disk on this machine while its node is stopped. Needs no cluster.

use super::Context;
use clap::Args;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use serde::Serialize;
use std::path::PathBuf;
use weft_command::{Failure, Outcome, While, units};
use weft_node::journal_move::{JournalError, JournalMove};
use weft_node::place::Place;

#[derive(Args)]
pub struct MoveArguments {
    /// Directory of the disk on this machine, as `weft disk list` shows it
    path: PathBuf,
    /// A directory on the new device, which several disks may share; the disk's own directory brings the journal back
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    /// The node's directory
    #[arg(long, default_value = "/var/lib/weft")]
    dir: PathBuf,
    /// Configuration file, if it is not node.toml in the node's directory
    #[arg(long)]
    config: Option<PathBuf>,
    /// Make the checks, and change nothing; the node may run
    #[arg(long)]
    dry_run: bool,
}

#[derive(Serialize)]
struct Moved<'m> {
    bytes: u64,
    /// `None` stands for the disk's own directory.
    from: Option<&'m str>,
    to: Option<&'m str>,
}

fn failure(error: &JournalError) -> Failure {
    let sentence = format!("the journal stays where it is: {error}");
    if matches!(error, JournalError::Disk(_)) { Failure::failed(sentence) } else { Failure::input(sentence) }
}

/// # Errors
/// When the node runs, the target cannot hold the journal, or the copy fails.
pub fn move_journal(context: Context<'_>, arguments: &MoveArguments) -> Outcome {
    let place =
        Place::open(&arguments.dir, arguments.config.as_deref()).map_err(|error| Failure::input(error.to_string()))?;
    let target = std::path::absolute(&arguments.to).doing("find the target")?;
    let checked = JournalMove::check(&place, &arguments.path, &target).map_err(|error| failure(&error))?;
    if checked.from != checked.to {
        weft_node::preflight::check_writable(&target).doing("move the journal")?;
    }
    if !arguments.dry_run {
        let bar = ProgressBar::new(checked.bytes).with_finish(ProgressFinish::AndClear);
        bar.set_style(
            ProgressStyle::with_template("{bar:30} {bytes}/{total_bytes}")
                .unwrap_or_else(|_| ProgressStyle::default_bar()),
        );
        checked.run(|bytes| bar.set_position(bytes)).map_err(|error| failure(&error))?;
    }
    let moved = Moved { bytes: checked.bytes, from: checked.from.as_deref(), to: checked.to.as_deref() };
    context.audience.show(&moved, |Moved { bytes, from, to }| {
        let journal = format!("the journal of {} ({})", arguments.path.display(), units::bytes(*bytes));
        let target = to.unwrap_or("the disk's own directory");
        match (from == to, arguments.dry_run) {
            (true, _) => format!("{journal} is in {target} already"),
            (false, true) => format!("{journal} would move to {target}; nothing was changed"),
            (false, false) => format!("{journal} is in {target} now; start the node"),
        }
    })
}
