//! `cargo xtask upgrade-test`: builds an earlier release, starts a cluster with it, and makes that one of this release.

use crate::command::{CHECKED, cargo, run, target_directory, workspace};
use crate::long_tests::run_ignored;
use clap::Args;
use std::path::{Path, PathBuf};
use std::process::Command;

const ONE_BY_ONE: &str = "one_box_after_the_other";
const ALL_AT_ONCE: &str = "a_stopped_cluster";

#[derive(Args)]
pub struct UpgradeArguments {
    /// The earlier release, as git names it
    #[arg(long, value_name = "COMMIT")]
    from: String,
    /// Stop all boxes and start them anew; otherwise one box after the other
    #[arg(long)]
    all_at_once: bool,
}

pub fn run_upgrade_test(arguments: &UpgradeArguments) -> Result<(), String> {
    let earlier = build(&arguments.from)?;
    let how = if arguments.all_at_once { ALL_AT_ONCE } else { ONE_BY_ONE };
    run_ignored(&["earlier_releases"], how, &[("WEFT_EARLIER", earlier.as_ref())])
}

/// The program of a commit, from a checkout of its own that stays for the next time.
pub fn build(commit: &str) -> Result<PathBuf, String> {
    let source = target_directory().join("earlier");
    if !source.exists() {
        run(Command::new("git").args(["clone", "--quiet", "--no-checkout"]).arg(workspace()).arg(&source))?;
    }
    let git = |words: &[&str]| run(Command::new("git").arg("-C").arg(&source).args(words));
    git(&["fetch", "--quiet", "origin"])?;
    git(&["checkout", "--quiet", "--detach", commit])?;
    build_in(&source)?;
    Ok(source.join("target").join(CHECKED).join("weft"))
}

fn build_in(source: &Path) -> Result<(), String> {
    let mut command = cargo();
    command.current_dir(source).env("CARGO_TARGET_DIR", source.join("target"));
    // Earlier releases optimise this profile for speed, which takes twice as long to compile.
    command.env("CARGO_PROFILE_CHECKED_OPT_LEVEL", "s");
    run(command.args(["build", "--profile", CHECKED, "--package", "weft-cli"]))
}
