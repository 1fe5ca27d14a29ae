//! Tests that take too long for every day: each is ignored by the test command, and a task of its own runs it.

use crate::command::{CHECKED, cargo, checked_weft, run};
use crate::compiler::compile_tests_that_wait_quickly;
use crate::packages;
use crate::test::{WITH_PLANTED_BUGS, build_programs};
use std::ffi::OsStr;

/// Runs those of these test programs whose names contain `name`, and shows all that they say.
pub fn run_ignored(programs: &[&str], name: &str, environment: &[(&str, &OsStr)]) -> Result<(), String> {
    packages::ensure_for_tests()?;
    // All as the test command builds it: nothing is built twice.
    build_programs()?;
    let mut tests = cargo();
    compile_tests_that_wait_quickly(&mut tests);
    tests.args(["test", "--profile", CHECKED, "--workspace"]).args(WITH_PLANTED_BUGS);
    for program in programs {
        tests.args(["--test", program]);
    }
    tests.args([name, "--", "--ignored", "--nocapture"]);
    run(tests.env("WEFT_BIN", checked_weft()).envs(environment.iter().copied()))
}
