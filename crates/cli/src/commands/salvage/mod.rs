//! `weft salvage`: lists and copies the files on a set of disks, without a cluster. Changes no disk.

mod copy;
mod list;
mod sources;

use super::Context;
use clap::{Args, Subcommand};
use std::path::PathBuf;
use weft_command::Outcome;

#[derive(Subcommand)]
pub enum SalvageCommand {
    /// List the volumes, files and snapshots on the disks, and how complete and how recent each is
    List {
        /// Only this volume, or what is at or below VOLUME/PATH
        name: Option<PathBuf>,
        #[command(flatten)]
        sources: SourceArguments,
    },
    /// Write a file, or all files below a directory, out of the disks. Exit code 3: some ranges are missing, stale or
    /// unverified
    Copy {
        /// VOLUME/PATH, as `weft salvage list` shows it
        name: PathBuf,
        /// New file, or directory for the files
        target: PathBuf,
        #[command(flatten)]
        sources: SourceArguments,
    },
}

#[derive(Args)]
pub struct SourceArguments {
    /// Directory of a data disk, or of a copy of one; may be repeated
    #[arg(long = "disk", value_name = "DIR", required = true)]
    disks: Vec<PathBuf>,
    /// Directory that holds the journals of disks which had them on another device; may be repeated
    #[arg(long = "journal", value_name = "DIR")]
    journals: Vec<PathBuf>,
    /// Take the names from this file of `weft cluster backup` [default: the newest metadata.backup on the disks]
    #[arg(long, value_name = "FILE")]
    metadata: Option<PathBuf>,
}

/// # Errors
/// When a directory is no disk, a name is not found, the target cannot be written, or a copy has flawed ranges.
pub fn run(context: Context<'_>, command: &SalvageCommand) -> Outcome {
    match command {
        SalvageCommand::List { name, sources } => {
            list::run(context, &sources::Sources::open(sources)?, name.as_deref())
        }
        SalvageCommand::Copy { name, target, sources } => copy::run(context, sources, name, target),
    }
}
