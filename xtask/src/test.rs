//! `cargo xtask test` and `cargo xtask ci`: the first two tiers, and tests by name. `gate` runs the full tier (docs/internals/TESTING.md).
//!
//! No cluster competes with the compiler. After a failed phase the others still run, unless it was a lint or the build.

use crate::command::{capture, cargo, run, target_directory, workspace};
use crate::gate::{Sources, Start, run_gate};
use crate::phases::Phases;
use crate::search::{self, SearchArguments, run_search};
use crate::test_notes::{self, NotesFile};
use crate::test_runner::{ALL_FEATURES, Build, Tier, has_nextest, require_nextest};
use crate::{linters, packages, passed, planted_bugs, posix_suite};
use clap::Args;
use std::path::PathBuf;
use std::process::Command;

/// As in `weft_types::time_limits`.
pub const TIME_LIMITS_VARIABLE: &str = "WEFT_TIME_LIMITS";

// Filtersets of nextest.
const SIMULATOR: &str = "package(weft-sim)";
pub const CLUSTERS: &str = "(binary_id(weft-tests::cluster) | binary_id(weft-jepsen::lifetime))";
const SECOND_TIER: &str = "test(second_tier::)";
const FULL_TIER: &str = "test(full_tier::)";
/// For cargo's own runner.
const LATER_TIERS: [&str; 4] = ["--skip", "second_tier::", "--skip", "full_tier::"];

#[derive(Args)]
pub struct TestArguments {
    /// Only tests whose name contains this, of any tier
    name: Option<String>,
    /// Only the tests of this package, of any tier
    #[arg(long, short)]
    package: Option<String>,
    /// The full tier: an optimised program, time limits, fixed seeds. With NAME: those cluster tests, run in that way
    #[arg(long, conflicts_with = "package")]
    full: bool,
    /// The cluster tests whose name contains NAME, the ignored ones too: as with --full, but with no timeout and all their output
    #[arg(long, requires = "name", conflicts_with_all = ["package", "full"])]
    long: bool,
    /// Run only those tests of the full tier that have not passed with this program and their present source
    #[arg(long, requires = "full", conflicts_with = "name")]
    resume: bool,
    /// After the full tier, `cargo xtask search` with so many seeds
    #[arg(long, requires = "full", hide = true)]
    seeds: Option<u64>,
    /// Likewise, for so many minutes
    #[arg(long, requires = "full", hide = true)]
    lifetime_minutes: Option<u64>,
}

pub fn run_tests(arguments: &TestArguments) -> Result<(), String> {
    if let Some(name) = arguments.name.as_deref().filter(|_| arguments.long) {
        return crate::workloads::run_long(name);
    }
    if arguments.full && arguments.name.is_none() {
        return full_tier(arguments);
    }
    let mut run = TestRun::new()?;
    if arguments.name.is_some() || arguments.package.is_some() {
        run.selected(arguments)?;
    } else if run.prepare(|| packages::ensure_for_tier(Tier::First), || Build::Quick.programs()) {
        if packages::is_root()? {
            first_tier(&mut run.phases, &run.environment);
        } else {
            run.without_clusters(Build::Quick, "first_tier::", &LATER_TIERS)?;
        }
    }
    run.notes.read()?.skipped.iter().for_each(|skipped| println!("skipped: {skipped}"));
    run.phases.report()
}

fn full_tier(&TestArguments { resume, seeds, lifetime_minutes, .. }: &TestArguments) -> Result<(), String> {
    run_gate(if resume { Start::Resume } else { Start::Fresh })?;
    if seeds.or(lifetime_minutes).is_none() {
        return Ok(());
    }
    let lifetime_minutes = lifetime_minutes.unwrap_or(search::LIFETIME_MINUTES);
    run_search(&SearchArguments { seed: None, seeds: seeds.unwrap_or(search::SEEDS), lifetime_minutes })
}

pub fn run_ci() -> Result<(), String> {
    require_nextest()?;
    passed::noting(&workspace(), &target_directory().join("passed"), || {
        let mut test_run = TestRun::new()?;
        let mut is_clean = test_run.phases.run("format", || run(cargo().args(["fmt", "--all", "--check"])));
        test_run.phases.run_beside("beside that, workflows, compose file and units", linters::check_all, |phases| {
            is_clean = is_clean && phases.run("clippy", || run(clippy().args(["--", "-D", "warnings"])));
        });
        if is_clean {
            test_run.first_two_tiers();
        }
        test_run.phases.report()
    })
}

/// In the profile of the tests, which then reuse its macros and build scripts.
pub fn clippy() -> Command {
    let mut command = cargo();
    command.args(["clippy", "--profile", "test", "--workspace", "--all-targets", "--features", ALL_FEATURES]);
    command
}

fn run_with(environment: &[(&'static str, PathBuf)], tests: &mut Command) -> Result<(), String> {
    run(tests.envs(environment.iter().cloned()))
        .map_err(|_| "not all tests passed; the output above names them".to_owned())
}

fn first_tier(phases: &mut Phases, environment: &[(&'static str, PathBuf)]) {
    let mut test = |name, command: &mut Command| phases.run(name, || run_with(environment, command));
    if has_nextest() {
        let later = format!("{SECOND_TIER} - {FULL_TIER}");
        test("tests of the crates", &mut Build::Quick.nextest(&format!("all() - {CLUSTERS} - {later}")));
        test("clusters of the first tier", &mut Build::Quick.nextest(&format!("{CLUSTERS} - {later}")));
    } else {
        test("tests of the crates, and clusters", Build::Quick.cargo_test().args(LATER_TIERS));
    }
}

struct TestRun {
    phases: Phases,
    notes: NotesFile,
    /// For every test.
    environment: Vec<(&'static str, PathBuf)>,
}

impl TestRun {
    fn new() -> Result<Self, String> {
        let notes = NotesFile::create()?;
        let environment = vec![(test_notes::FILE_VARIABLE, notes.0.clone())];
        Ok(Self { phases: Phases::new(), notes, environment })
    }

    /// Installs packages while `build` compiles.
    fn prepare(
        &mut self,
        install: impl FnOnce() -> Result<(), String> + Send + 'static,
        build: impl FnOnce() -> Result<(), String>,
    ) -> bool {
        self.phases.run("packages and build", || {
            let packages = std::thread::spawn(install);
            let built = build();
            packages.join().map_err(|_| "the installation of packages panicked".to_owned())?.and(built)
        })
    }

    /// For a user who is not root: lists the cluster tests whose names contain `clusters`, and runs the other tests that `words` select.
    fn without_clusters(&mut self, build: Build, clusters: &str, words: &[&str]) -> Result<(), String> {
        let listed = capture(build.cargo_test().args(["--list", clusters]))?.stdout;
        let listed = String::from_utf8_lossy(&listed);
        let names = listed.lines().filter_map(|line| line.strip_suffix(": test"));
        let is_cluster =
            |name: &&str| ["first_tier::", "second_tier::", "full_tier::"].iter().any(|tier| name.starts_with(tier));
        let skipped: Vec<&str> = names.filter(is_cluster).collect();
        self.notes.add_skipped(&skipped, "a cluster needs root")?;
        self.test(
            "tests that need no cluster",
            build.cargo_test().args(words).args(skipped.iter().flat_map(|name| ["--skip", name])),
        );
        Ok(())
    }

    fn test(&mut self, name: &'static str, command: &mut Command) -> bool {
        self.phases.run(name, || run_with(&self.environment, command))
    }

    fn first_two_tiers(&mut self) {
        let build = Build::WithSimulator;
        let install = || packages::ensure_for_tier(Tier::Second);
        if !self.prepare(install, || build.programs().and_then(|()| Build::Quick.programs())) {
            return;
        }
        let tests = |tier: &str| build.nextest(&format!("{tier} - {FULL_TIER}"));
        self.phases.run_beside(
            "beside those, simulator",
            // Its tests may get no processor for minutes, which must not count as a hang.
            || run_with(&self.environment, tests(SIMULATOR).args(["--profile", "beside"])),
            |phases| {
                first_tier(phases, &self.environment);
                phases.run("clusters of the second tier", || run_with(&self.environment, &mut tests(SECOND_TIER)));
            },
        );
        self.phases.run("no test skipped, and every planted bug caught", || {
            let (notes, list) = (self.notes.read()?, target_directory().join("planted-bugs.txt"));
            notes.require_no_skip()?;
            let count = planted_bugs::check(&notes.catches, &workspace(), &list)?;
            println!("{count} planted bugs, each caught by a test: {}", list.display());
            Ok(())
        });
    }

    fn selected(&mut self, TestArguments { name, package, full, .. }: &TestArguments) -> Result<(), String> {
        let build = if *full { Build::Checked } else { Build::WithSimulator };
        if *full {
            self.environment.push((TIME_LIMITS_VARIABLE, "1".into()));
        }
        let mut command = if has_nextest() || package.is_some() {
            require_nextest()?;
            let mut command = build.nextest(&format!("package({})", package.as_deref().unwrap_or("*")));
            command.args(name.is_some().then_some("--success-output=final")).arg("--");
            command
        } else {
            let mut command = build.cargo_test();
            command.arg("--show-output");
            command
        };
        let (name, directory) = (name.as_deref(), package.as_deref().map(directory_of));
        let (code, needs_cluster) = Sources::read()?.code_for(name.unwrap_or_default(), directory.as_deref());
        if posix_suite::is_named_in(&code) {
            self.environment.extend(posix_suite::ensure());
        }
        if !self.prepare(move || packages::ensure_for_code(&code, needs_cluster), || build.programs()) {
            return Ok(());
        }
        if needs_cluster && !packages::is_root()? {
            let name = name.unwrap_or("_tier::");
            return self.without_clusters(build, name, &[name]);
        }
        self.test("selected tests", command.args(name));
        Ok(())
    }
}

fn directory_of(package: &str) -> String {
    match package.trim_start_matches("weft-") {
        name @ ("tests" | "jepsen" | "xtask") => format!("{name}/"),
        "bench" => "xtask/bench/".to_owned(),
        name => format!("crates/{name}/"),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_full_tier_sets_the_variable_that_enforces_time_limits() {
        assert_eq!(super::TIME_LIMITS_VARIABLE, weft_types::time_limits::ENFORCE_VARIABLE);
    }
}
