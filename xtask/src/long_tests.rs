//! Tests that take too long for any tier: each is ignored, and runs on the optimised program.

use crate::command::run;
use crate::packages;
use crate::test_runner::{Build, Tier, require_nextest};
use std::ffi::OsStr;
use std::process::Command;

/// Builds, and returns the command that runs the tests of a nextest filterset with no timeout and shows all that they print.
pub fn command(filterset: &str) -> Result<Command, String> {
    require_nextest()?;
    packages::ensure_for_tier(Tier::Full)?;
    Build::Checked.programs()?;
    let mut command = Build::Checked.nextest(filterset);
    command.args(["--profile", "long", "--no-capture"]).env(crate::test::TIME_LIMITS_VARIABLE, "1");
    Ok(command)
}

/// Runs the ignored cluster tests of these modules whose names contain `name`.
pub fn run_ignored(modules: &[&str], name: &str, environment: &[(&str, &OsStr)]) -> Result<(), String> {
    let filterset = format!("test(/_tier::({})::.*{name}/)", modules.join("|"));
    run(command(&filterset)?.args(["--run-ignored", "only"]).envs(environment.iter().copied()))
}
