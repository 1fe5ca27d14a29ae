//! `cargo xtask upgrade-test`: builds an earlier release, starts a cluster with it, and makes that one of this release.

use crate::command::{CHECKED, capture, cargo, run, target_directory, workspace};
use crate::long_tests::run_ignored;
use clap::Args;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The release from which this one is upgraded in the tests of the package.
pub const PREVIOUS_RELEASE: &str = "868b5efb";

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

/// The program of a commit. It is built once, in a checkout of its own.
pub fn build(commit: &str) -> Result<PathBuf, String> {
    let source = check_out(commit)?;
    let id = capture(Command::new("git").arg("-C").arg(&source).args(["rev-parse", "HEAD"]))?.stdout;
    let directory = target_directory().join("earlier-programs").join(String::from_utf8_lossy(&id).trim());
    let program = directory.join("weft");
    if !program.is_file() {
        build_in(&source)?;
        // Moved, because the next commit is built in the same place.
        let built = source.join("target").join(CHECKED).join("weft");
        std::fs::create_dir_all(&directory)
            .and_then(|()| std::fs::rename(built, &program))
            .map_err(|error| format!("{}: {error}", program.display()))?;
    }
    Ok(program)
}

/// The Debian package of a commit, as that commit packs it.
pub fn package(commit: &str) -> Result<PathBuf, String> {
    let program = std::env::var_os("WEFT_EARLIER").map_or_else(|| build(commit), |given| Ok(given.into()))?;
    let source = check_out(commit)?;
    let (mut command, out) = (cargo(), source.join("target/package").join(commit));
    command.current_dir(&source).env("CARGO_TARGET_DIR", source.join("target"));
    run(command.args(["xtask", "package", "--program"]).arg(program).arg("--out").arg(&out))?;
    let mut files = std::fs::read_dir(&out).into_iter().flatten().flatten().map(|entry| entry.path());
    let package = files.find(|file| file.extension().is_some_and(|ending| ending == "deb"));
    package.ok_or_else(|| format!("{} holds no package", out.display()))
}

fn check_out(commit: &str) -> Result<PathBuf, String> {
    let source = target_directory().join("earlier");
    if !source.exists() {
        run(Command::new("git").args(["clone", "--quiet", "--no-checkout"]).arg(workspace()).arg(&source))?;
    }
    let git = |words: &[&str]| run(Command::new("git").arg("-C").arg(&source).args(words));
    git(&["fetch", "--quiet", "origin"])?;
    git(&["checkout", "--quiet", "--detach", commit])?;
    Ok(source)
}

fn build_in(source: &Path) -> Result<(), String> {
    let mut command = cargo();
    command.current_dir(source).env("CARGO_TARGET_DIR", source.join("target"));
    // Earlier releases optimise this profile for speed, which takes twice as long to compile.
    command.env("CARGO_PROFILE_CHECKED_OPT_LEVEL", "s");
    run(command.args(["build", "--profile", CHECKED, "--package", "weft-cli"]))
}
