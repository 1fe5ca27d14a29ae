//! Lists the tests that nextest would run, and runs chosen ones while reporting each pass.

use crate::command::capture;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Listing {
    rust_suites: BTreeMap<String, Suite>,
}

/// One test program.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Suite {
    pub binary_id: String,
    pub binary_path: PathBuf,
    /// The directory of its package.
    pub cwd: PathBuf,
    testcases: BTreeMap<String, serde_json::Value>,
}

impl Suite {
    pub fn tests(&self) -> impl Iterator<Item = &str> {
        self.testcases.iter().filter(|(_, case)| case["filter-match"]["status"] == "matches").map(|(name, _)| &**name)
    }
}

pub fn list(command: &mut Command, filterset: &str) -> Result<Vec<Suite>, String> {
    let listed = capture(command.args(["--message-format", "json", "--filterset", filterset]))?;
    let listing: Listing =
        serde_json::from_slice(&listed.stdout).map_err(|error| format!("nextest's list: {error}"))?;
    let suites: Vec<Suite> = listing.rust_suites.into_values().filter(|suite| suite.tests().next().is_some()).collect();
    if suites.is_empty() { Err(format!("no test matches {filterset}")) } else { Ok(suites) }
}

/// `passed` gets the binary id and the name of each test that passes.
pub fn run(command: &mut Command, mut passed: impl FnMut(&str, &str)) -> Result<(), String> {
    let failed = |error| format!("running nextest: {error}");
    command.args(["--color", "never", "--status-level", "pass", "--failure-output", "immediate"]);
    let mut child = command.stderr(Stdio::piped()).spawn().map_err(failed)?;
    for line in child.stderr.take().into_iter().flat_map(|said| BufReader::new(said).split(b'\n').map_while(Result::ok))
    {
        let line = String::from_utf8_lossy(&line);
        eprintln!("{line}");
        if let Some((binary_id, name)) = pass_in(&line) {
            passed(binary_id, name);
        }
    }
    child.wait().map(drop).map_err(failed)
}

/// nextest's only stable report for programs comes at the end of a run. A line that is not understood leaves its test open.
fn pass_in(line: &str) -> Option<(&str, &str)> {
    match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["PASS" | "LEAK", time, .., binary_id, name] if time.starts_with('[') => Some((binary_id, name)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::pass_in;

    #[test]
    fn only_a_test_that_has_ended_well_counts() {
        assert_eq!(
            pass_in("        PASS [   0.012s] (  3/210) weft-meta tests::one"),
            Some(("weft-meta", "tests::one"))
        );
        for status in ["FAIL", "SLOW", "TIMEOUT", "LEAK-FAIL", "SIGABRT", "FAIL + LEAK"] {
            assert_eq!(pass_in(&format!("  {status} [ 60.000s] (  3/210) weft-meta tests::one")), None);
        }
    }
}
