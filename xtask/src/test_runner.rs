//! The cargo and nextest commands that build and run tests.
//!
//! Guarantees: every command selects the whole workspace with the same features, so that cargo builds no library twice in a profile.

use crate::command::{CHECKED, attempt, cargo, run};
use std::process::Command;

/// A test belongs to the first tier unless a module in its path is called `second_tier` or `full_tier`. The simulator's begin in the second.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tier {
    First,
    Second,
    Full,
}

/// The simulator plants bugs in these crates. A program that runs by itself never plants one.
const MUTANTS: &str = "weft-node/mutants,weft-client/mutants,weft-fuse/mutants,weft-raft/mutants";
/// The same, and the simulator's own switch.
const ALL_MUTANTS: &str = "weft-sim/mutants";
/// The same, and the simulator's tests of the full tier.
pub const ALL_FEATURES: &str = "weft-sim/full-tier";

const PROGRAMS: [&str; 4] = ["--bin", "weft", "--example", "first_steps"];

#[derive(Clone, Copy)]
pub enum Build {
    /// The `test` profile, without the simulator.
    Quick,
    /// The `test` profile.
    WithSimulator,
    /// The optimised profile, without the unit tests, which take long to optimise.
    Checked,
    /// The simulator's tests of the full tier, in the optimised profile.
    Simulator,
}

impl Build {
    const fn profile(self) -> &'static str {
        match self {
            Self::Quick | Self::WithSimulator => "test",
            Self::Checked | Self::Simulator => CHECKED,
        }
    }

    const fn tests(self) -> &'static [&'static str] {
        match self {
            Self::Quick => &["--workspace", "--exclude", "weft-sim", "--features", MUTANTS, "--tests"],
            Self::WithSimulator => &["--workspace", "--features", ALL_MUTANTS, "--tests"],
            Self::Simulator => &["--workspace", "--features", ALL_FEATURES, "--test", "full_tier"],
            Self::Checked => &[
                "--workspace",
                "--features",
                ALL_FEATURES,
                "--test",
                "cluster",
                "--test",
                "faults",
                "--test",
                "lifetime",
            ],
        }
    }

    /// Builds only the `weft` of [`Self::Quick`]. With an example, cargo resolves features as it does for tests.
    pub fn quick_program() -> Result<(), String> {
        let libraries = Self::Quick.tests().iter().filter(|word| **word != "--tests");
        run(cargo().args(["build", "--profile", Self::Quick.profile()]).args(libraries).args(PROGRAMS))
    }

    /// Builds the tests and the programs that they run.
    pub fn programs(self) -> Result<(), String> {
        run(cargo().args(["build", "--profile", self.profile()]).args(self.tests()).args(PROGRAMS))?;
        // Otherwise the first tests' fsyncs wait until the compiler's output is written back.
        run(&mut Command::new("sync"))
    }

    /// Runs the tests that match a nextest filterset.
    pub fn nextest(self, filterset: &str) -> Command {
        let mut command = self.nextest_with("run");
        command.args(["--filterset", filterset]);
        command
    }

    pub fn nextest_with(self, subcommand: &str) -> Command {
        let mut command = cargo();
        command.args(["nextest", subcommand, "--cargo-profile", self.profile()]).args(self.tests());
        command
    }

    /// Runs the tests with cargo's own runner. Arguments that the caller adds go to the test programs.
    pub fn cargo_test(self) -> Command {
        let mut command = cargo();
        command.args(["test", "--quiet", "--no-fail-fast", "--profile", self.profile()]).args(self.tests()).arg("--");
        command
    }
}

pub fn has_nextest() -> bool {
    attempt(cargo().args(["nextest", "--version"]))
}

/// # Errors
/// When nextest is not installed.
pub fn require_nextest() -> Result<(), String> {
    if has_nextest() {
        Ok(())
    } else {
        Err("this needs nextest: run `cargo install --locked cargo-nextest`".to_owned())
    }
}
