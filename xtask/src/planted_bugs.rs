//! Checks that every planted bug has a test, and lists the tests of each.
//!
//! A test announces each bug that it plants, and fails unless it detects it. So a bug that a passing test announced is caught.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// Both as in `weft_types::planted`. This program does not depend on that crate, because every build waits for it.
pub const ANNOUNCE_VARIABLE: &str = "WEFT_ANNOUNCE_PLANTED";
pub const ANNOUNCEMENT: &str = "PLANTED: ";

/// The file that defines a bug, a space, and its name.
type Bug = String;

/// The passing tests that planted each bug.
#[derive(Default)]
pub struct Catches {
    tests: BTreeMap<Bug, BTreeSet<String>>,
    /// The passing test whose output is being read.
    test: Option<String>,
    in_successes: bool,
}

impl Catches {
    /// Reads a line that a test program printed with `--show-output`.
    pub fn line(&mut self, program: &str, line: &str) {
        if line == "successes:" || line == "failures:" || line.starts_with("test result: ") {
            (self.in_successes, self.test) = (line == "successes:", None);
        } else if let Some(test) = line.strip_prefix("---- ").and_then(|rest| rest.strip_suffix(" stdout ----")) {
            self.test = self.in_successes.then(|| format!("{program} {test}"));
        } else if let (Some(bug), Some(test)) = (line.strip_prefix(ANNOUNCEMENT), &self.test) {
            self.tests.entry(bug.to_owned()).or_default().insert(test.clone());
        }
    }

    pub fn add(&mut self, other: Self) {
        for (bug, tests) in other.tests {
            self.tests.entry(bug).or_default().extend(tests);
        }
    }

    /// Writes each bug of the workspace with its tests to `list`, and returns the number of bugs.
    ///
    /// # Errors
    /// When a bug has no test.
    pub fn check(&self, workspace: &Path, list: &Path) -> Result<usize, String> {
        let mut bugs = Vec::new();
        find_bugs(workspace, Path::new("crates"), &mut bugs)
            .map_err(|error| format!("reading the sources: {error}"))?;
        bugs.sort();
        let entry = |bug: &Bug| {
            let tests: String = self.tests.get(bug).into_iter().flatten().map(|test| format!("    {test}\n")).collect();
            format!("{bug}\n{tests}")
        };
        fs::write(list, bugs.iter().map(entry).collect::<String>())
            .map_err(|error| format!("{}: {error}", list.display()))?;
        let untested: Vec<&str> =
            bugs.iter().filter(|bug| !self.tests.contains_key(*bug)).map(String::as_str).collect();
        match untested[..] {
            _ if bugs.is_empty() => Err("the sources define no planted bug".to_owned()),
            [] => Ok(bugs.len()),
            _ => Err(format!("no passing test plants: {}", untested.join(", "))),
        }
    }
}

fn find_bugs(workspace: &Path, directory: &Path, bugs: &mut Vec<Bug>) -> std::io::Result<()> {
    for entry in fs::read_dir(workspace.join(directory))? {
        let entry = entry?;
        let path = directory.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            find_bugs(workspace, &path, bugs)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let source = fs::read_to_string(entry.path())?;
            bugs.extend(defined_in(&source).map(|name| format!("{} {name}", path.display())));
        }
    }
    Ok(())
}

fn defined_in(source: &str) -> impl Iterator<Item = &str> {
    source.split("::planted_bugs! {").skip(1).flat_map(|list| {
        let lines = list.lines().map(str::trim).take_while(|line| *line != "}");
        lines.filter(|line| !line.is_empty() && !line.starts_with("//")).map(|line| line.trim_end_matches(','))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bug_that_only_a_failing_test_plants_fails_the_check() {
        let workspace = tempfile::tempdir().unwrap();
        fs::create_dir_all(workspace.path().join("crates/a")).unwrap();
        let source = "weft_types::planted_bugs! {\n    /// A rule.\n    One,\n    Two,\n}\nfn other() {\n}\n";
        fs::write(workspace.path().join("crates/a/m.rs"), source).unwrap();
        let list = workspace.path().join("list");
        let mut catches = Catches::default();
        let output = "successes:\n---- good stdout ----\nPLANTED: crates/a/m.rs One\n\
                      failures:\n---- bad stdout ----\nPLANTED: crates/a/m.rs Two";
        output.lines().for_each(|line| catches.line("a.rs", line));
        assert_eq!(catches.check(workspace.path(), &list), Err("no passing test plants: crates/a/m.rs Two".to_owned()));

        output.replace("failures:", "").lines().for_each(|line| catches.line("a.rs", line));
        assert_eq!(catches.check(workspace.path(), &list), Ok(2));
        let listed = fs::read_to_string(list).unwrap();
        assert_eq!(listed, "crates/a/m.rs One\n    a.rs good\ncrates/a/m.rs Two\n    a.rs bad\n");
    }
}
