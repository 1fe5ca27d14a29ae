//! `weft manual`, for whoever makes packages: manual pages and completions, from the definition of the command line itself.

use clap::{Args, Command};
use clap_complete::Shell;
use std::fs;
use std::path::PathBuf;
use weft_command::{Outcome, While};

#[derive(Args)]
pub struct ManualArguments {
    /// Directory for the files; made when it is missing
    dir: PathBuf,
}

const SHELLS: [Shell; 3] = [Shell::Bash, Shell::Fish, Shell::Zsh];

/// # Errors
/// When a file cannot be written.
pub fn run(arguments: &ManualArguments, mut line: Command) -> Outcome {
    let (pages, completions) = (arguments.dir.join("man"), arguments.dir.join("completions"));
    let what = format!("write to {}", arguments.dir.display());
    for directory in [&pages, &completions] {
        fs::create_dir_all(directory).doing(&what)?;
    }
    // First, because the completions add a command `help` to each group, which would get pages too.
    clap_mangen::generate_to(line.clone(), &pages).doing(&what)?;
    for shell in SHELLS {
        clap_complete::generate_to(shell, &mut line, "weft", &completions).doing(&what)?;
    }
    Ok(())
}
