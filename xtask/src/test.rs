//! `cargo xtask test`: every test there is. What failed, and the count, come at the very end.
//!
//! Tests in `tests` directories start clusters and wait for most of their time: for leases to end, for guests, for disks. Meanwhile the unit
//! tests are built and the simulator runs, with what they leave of the processors. Guarantees: beside a test program whose timing matters there is one other at
//! most, and nothing else that would not give way.

use crate::command::{CHECKED, cargo, checked_weft, run, target_directory, workspace};
use crate::compiler::{EXAMPLE, compile_tests_that_wait_quickly};
use crate::compose::{self, Composed};
use crate::lanes::{Aside, run_side_by_side};
use crate::packages;
use crate::passed::{Run, Tree};
use crate::posix_suite;
use crate::test_output::TestOutput;
use crate::test_programs::{Share, TestProgram, Told, build};
use clap::Args;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;
use std::sync::mpsc::{self, SyncSender};
use std::thread::JoinHandle;
use std::time::Instant;

/// Test programs named at the end as the slowest.
const SLOWEST: usize = 12;
/// Unit tests wait for timers and disks too.
const UNIT_TEST_THREADS: (&str, &str) = ("RUST_TEST_THREADS", "6");
/// The tests that need the suites of `posix_suite`.
const POSIX_TESTS: [&str; 2] = ["pjdfstest", "gateways"];
const SIMULATOR: &str = "weft-sim";
const SIMULATOR_LIBRARY: &str = "weft_sim";
/// The simulator's tests plant every bug. Everything is built with room for them, so that it is built once: what is released has none, and
/// nothing plants one in a program that runs by itself.
pub const WITH_PLANTED_BUGS: [&str; 2] = ["--features", "weft-sim/mutants"];

#[derive(Args, Default)]
pub struct TestArguments {
    /// Only tests whose name contains this
    filter: Option<String>,
    /// Only this package
    #[arg(long, short)]
    package: Option<String>,
}

impl TestArguments {
    const fn leave_nothing_out(&self) -> bool {
        self.filter.is_none() && self.package.is_none()
    }
}

/// What becomes of a test that cannot run on this machine.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Skips {
    Allowed,
    /// For CI, which has to run everything.
    Fail,
}

pub fn run_tests(arguments: &TestArguments, skips: Skips) -> Result<(), String> {
    let tree = Tree::look(&workspace(), &target_directory());
    let outcome = run_and_report(arguments).and_then(|output| judge(&output, skips));
    let passed_whole = outcome == Ok(Run::PassedWhole) && arguments.leave_nothing_out();
    eprintln!("{}", tree.note(if passed_whole { Run::PassedWhole } else { Run::Less })?);
    outcome.map(drop)
}

fn judge(output: &TestOutput, skips: Skips) -> Result<Run, String> {
    match (output.count.failed, output.skipped.len(), skips) {
        (0, 0, _) => Ok(Run::PassedWhole),
        (0, _, Skips::Allowed) => Ok(Run::Less),
        (0, skipped, Skips::Fail) => Err(format!("CI has to run every test, and {skipped} could not run: see above")),
        _ => Err("not all tests passed".to_owned()),
    }
}

fn run_and_report(arguments: &TestArguments) -> Result<TestOutput, String> {
    let began = Instant::now();
    // The compiler needs none of them.
    let packages = std::thread::spawn(packages::ensure_for_tests);
    build_programs()?;
    packages.join().map_err(|_| "the installation of packages panicked".to_owned())??;
    let mut told = Told { environment: vec![("WEFT_BIN", checked_weft())], filter: arguments.filter.clone() };
    let mut output = TestOutput::default();
    if arguments.leave_nothing_out() {
        run_everything(&mut told, &mut output)?;
        check_planted_bugs(&mut output);
    } else {
        told.environment.extend(posix_suite::ensure(Share::Full));
        let programs = build(&selection(arguments), Share::Full)?;
        run_one_by_one(&programs, &told, &mut output)?;
    }
    eprintln!("{} ignored; took {} s", output.count.ignored, began.elapsed().as_secs());
    report_slowest(&output);
    report_failures(&output);
    output.skipped.iter().for_each(|skipped| println!("skipped: {skipped}"));
    let skipped = if output.skipped.is_empty() { String::new() } else { format!(", {} skipped", output.skipped.len()) };
    println!("{} passed, {} failed{skipped}", output.count.passed, output.count.failed);
    Ok(output)
}

/// Builds what tests run. Always for the whole workspace: what all of it needs of a library is built once.
///
/// # Errors
/// When it does not compile.
pub fn build_programs() -> Result<(), String> {
    let programs = ["--bin", "weft", "--example", EXAMPLE];
    let mut command = cargo();
    command.args(["build", "--profile", CHECKED, "--workspace"]).args(programs).args(WITH_PLANTED_BUGS);
    compile_tests_that_wait_quickly(&mut command);
    run(&mut command)
}

fn selection(arguments: &TestArguments) -> Vec<&str> {
    // No documentation tests: there are none that run, and looking for them takes half a minute.
    let mut selection = vec!["--tests"];
    match arguments.package.as_deref() {
        Some(package) => selection.extend(["--package", package]),
        None => selection.push("--workspace"),
    }
    if arguments.package.as_deref().is_none_or(|package| package == SIMULATOR) {
        selection.extend(WITH_PLANTED_BUGS);
    }
    selection
}

fn run_everything(told: &mut Told, output: &mut TestOutput) -> Result<(), String> {
    let clusters = build(&[&["--workspace", "--test", "*"], &WITH_PLANTED_BUGS[..]].concat(), Share::Full)?;
    let (posix, clusters): (Vec<_>, Vec<_>) =
        clusters.into_iter().partition(|program| POSIX_TESTS.contains(&program.name.as_str()));
    // What the compiler wrote is written back now, not while the first tests wait for their fsyncs.
    run(&mut Command::new("sync"))?;
    let (built, is_built) = mpsc::sync_channel(1);
    let beside = std::thread::spawn({
        let told = told.clone();
        let ran = clusters.iter().chain(&posix).map(|program| program.source.clone()).collect();
        move || build_and_simulate(&ran, &told, &built)
    });
    run_side_by_side(&clusters, told, output)?;
    // Without an answer it has failed, and says why when it is joined.
    let Ok(left) = is_built.recv() else { return ended(beside).map(|_| ()) };
    told.environment.extend(left.posix_suite);
    // Whatever is left waits for most of its time, too, and minds no company.
    let last = std::thread::spawn({
        let told = told.clone();
        move || run_aside(&posix, &told, Share::Full)
    });
    told.environment.push((UNIT_TEST_THREADS.0, UNIT_TEST_THREADS.1.into()));
    run_one_by_one(&left.programs, told, output)?;
    ended(last)?.tell(output);
    // Its nodes fill three journals of full size. Beside that a sync can take longer than a lease.
    run_compose(output);
    ended(beside)?.tell(output);
    Ok(())
}

fn ended(beside: JoinHandle<Result<Aside, String>>) -> Result<Aside, String> {
    beside.join().map_err(|_| "what ran beside other tests panicked".to_owned())?
}

/// What was built and is still to be run.
struct Left {
    programs: Vec<TestProgram>,
    posix_suite: Vec<(&'static str, PathBuf)>,
}

fn run_compose(output: &mut TestOutput) {
    match compose::run_with_tests(&checked_weft()) {
        Ok(Composed::Passed) => output.count.passed += 1,
        Ok(Composed::NoEngine(why)) => output.skipped.push(format!("xtask compose-test: {why}")),
        Err(why) => output.fail("xtask compose-test", &why),
    }
}

fn check_planted_bugs(output: &mut TestOutput) {
    let list = target_directory().join("planted-bugs.txt");
    match output.catches.check(&workspace(), &list) {
        Ok(count) => println!("{count} planted bugs, each caught by a test: {}", list.display()),
        // Their tests may be among those that could not run.
        Err(why) if !output.skipped.is_empty() => output.skipped.push(format!("planted bugs: {why}")),
        Err(why) => output.fail("planted bugs", &why),
    }
}

fn run_aside(programs: &[TestProgram], told: &Told, share: Share) -> Result<Aside, String> {
    let mut aside = Aside::default();
    programs.iter().try_for_each(|program| aside.run(program, told, share))?;
    Ok(aside)
}

/// Whatever has tests and is not among those that `ran`.
fn build_and_simulate(ran: &BTreeSet<String>, told: &Told, built: &SyncSender<Left>) -> Result<Aside, String> {
    let mut programs = build(&[&["--workspace", "--tests"], &WITH_PLANTED_BUGS[..]].concat(), Share::Idle)?;
    programs.retain(|program| !ran.contains(&program.source));
    let (simulator, programs) =
        programs.into_iter().partition::<Vec<_>, _>(|program| program.name == SIMULATOR_LIBRARY);
    // Who no longer waits has failed himself.
    let _ = built.send(Left { programs, posix_suite: posix_suite::ensure(Share::Idle) });
    run_aside(&simulator, told, Share::Idle)
}

fn run_one_by_one(programs: &[TestProgram], told: &Told, output: &mut TestOutput) -> Result<(), String> {
    programs.iter().try_for_each(|program| program.run(told, Share::Full, output, |line| println!("{line}")))
}

fn report_slowest(output: &TestOutput) {
    let mut ran: Vec<_> = output.ran.iter().collect();
    ran.sort_by(|a, b| b.seconds.total_cmp(&a.seconds));
    for program in ran.iter().take(SLOWEST) {
        eprintln!("{:7.1} s  {}", program.seconds, program.program);
    }
}

fn report_failures(output: &TestOutput) {
    for failure in &output.failures {
        println!("\n==== failed: {} {} ====", failure.program, failure.test);
        failure.output.iter().for_each(|line| println!("{line}"));
    }
    if !output.failures.is_empty() {
        println!("\nfailed tests:");
    }
    for failure in &output.failures {
        let test = if failure.test.is_empty() { "(the program as a whole)" } else { &failure.test };
        println!("  {}: {test}", failure.program);
        failure.why.iter().for_each(|line| println!("      {line}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skipped_test_fails_ci_and_nothing_else() {
        let mut output = TestOutput::default();
        assert_eq!(judge(&output, Skips::Fail), Ok(Run::PassedWhole));
        output.skipped.push("a.rs: no root".to_owned());
        assert_eq!(judge(&output, Skips::Allowed), Ok(Run::Less));
        assert!(judge(&output, Skips::Fail).is_err());
        output.fail("b.rs", "it panicked");
        assert!(judge(&output, Skips::Allowed).is_err());
    }
}
