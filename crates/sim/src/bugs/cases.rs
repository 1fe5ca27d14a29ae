//! The file `planted-bugs.txt`: for each planted bug that the simulator catches, a scenario and a run of it that does.
//!
//! A change of the protocol shifts the events of every run, but not its plan. So when the listed run misses a bug, the same plan
//! with other timings and other seeds of the same scenario are tried, before the bug counts as missed.

use super::Bug;
use crate::{Failure, Features, Options, Oracle, Scenario, run};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

const HEADER: &str = "\
# Runs of the simulator that catch planted bugs. `cargo xtask fuzz --mutants --write` updates this file.
# bug, scenario, seed, timing, features
";

/// Runs that are tried beside the listed one.
const NEIGHBOURS: u64 = 100;

/// Bounds a run in which a bug keeps the cluster retrying. It leaves room for the 11 million events after which the liveness oracle
/// reports `store::TrustData`; a typical run has 100,000.
const MAX_EVENTS: u64 = 20_000_000;

/// One run.
#[derive(Clone, Debug)]
pub struct Case {
    pub scenario: &'static Scenario,
    pub seed: u64,
    pub timing: u64,
    pub features: Features,
}

impl Case {
    #[must_use]
    pub fn options(&self, bug: Option<Bug>) -> Options {
        let (scenario, features) = (Some(self.scenario), Some(self.features.clone()));
        Options { scenario, features, timing: self.timing, bug, ..Options::default() }
    }

    /// What fails with the bug. The caller checks that the run passes without it.
    #[must_use]
    pub fn failure_with(&self, bug: Bug) -> Option<Failure> {
        let options = Options { max_events: Some(MAX_EVENTS), ..self.options(Some(bug)) };
        run(self.seed, &options).failure.filter(|failure| failure.oracle != Oracle::Budget)
    }

    /// This run, and then in turn other timings of its plan and other seeds of its scenario.
    pub fn and_neighbours(&self) -> impl Iterator<Item = Self> {
        let near = |step| {
            [Self { timing: self.timing + step, ..self.clone() }, Self { seed: self.seed + step, ..self.clone() }]
        };
        std::iter::once(self.clone()).chain((1..=NEIGHBOURS / 2).flat_map(near))
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<28} {:>6} {:>2} {}", self.scenario.name, self.seed, self.timing, self.features)
    }
}

/// By the name of the bug.
#[derive(Default)]
pub struct Cases(BTreeMap<String, (Bug, Case)>);

impl Cases {
    pub const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/planted-bugs.txt");

    /// # Errors
    /// When the file cannot be read, or names a bug, scenario or feature that does not exist.
    pub fn load() -> Result<Self, String> {
        let text = std::fs::read_to_string(Self::PATH).map_err(|error| error.to_string());
        text.and_then(|text| text.parse()).map_err(|why| format!("{}: {why}", Self::PATH))
    }

    pub fn iter(&self) -> impl Iterator<Item = (Bug, &Case)> {
        self.0.values().map(|(bug, case)| (*bug, case))
    }

    #[must_use]
    pub fn of(&self, bug: Bug) -> Option<&Case> {
        self.0.get(&bug.name()).map(|(_, case)| case)
    }

    pub fn set(&mut self, bug: Bug, case: Case) {
        self.0.insert(bug.name(), (bug, case));
    }
}

impl FromStr for Cases {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut cases = Self::default();
        for line in text.lines().filter(|line| !line.starts_with('#') && !line.trim().is_empty()) {
            let [bug, scenario, seed, timing, features] = line.split_whitespace().collect::<Vec<_>>()[..] else {
                return Err(format!("`{line}` needs five columns: bug, scenario, seed, timing, features"));
            };
            let number = |word: &str| word.parse().map_err(|_| format!("`{word}` in `{line}` is not a number"));
            let (scenario, features) = (Scenario::named(scenario)?, features.parse()?);
            cases.set(Bug::named(bug)?, Case { scenario, seed: number(seed)?, timing: number(timing)?, features });
        }
        Ok(cases)
    }
}

impl fmt::Display for Cases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(HEADER)?;
        self.0.iter().try_for_each(|(name, (_, case))| writeln!(f, "{name:<40} {case}"))
    }
}
