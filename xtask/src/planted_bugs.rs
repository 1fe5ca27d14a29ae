//! Checks that every planted bug has a test, and lists the tests of each.
//!
//! A test reports each bug that it plants, and fails unless it detects it. So in a run that passed, each reported bug was caught.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// For each bug, as its file, a space and its name: the tests that planted it.
pub type Catches = BTreeMap<String, BTreeSet<String>>;

/// Writes each bug of the workspace with its tests to `list`, and returns the number of bugs.
///
/// # Errors
/// When a bug has no test.
pub fn check(catches: &Catches, workspace: &Path, list: &Path) -> Result<usize, String> {
    let mut bugs = Vec::new();
    find_bugs(workspace, Path::new("crates"), &mut bugs).map_err(|error| format!("reading the sources: {error}"))?;
    bugs.sort();
    let entry = |bug: &String| {
        let tests: String = catches.get(bug).into_iter().flatten().map(|test| format!("    {test}\n")).collect();
        format!("{bug}\n{tests}")
    };
    fs::write(list, bugs.iter().map(entry).collect::<String>())
        .map_err(|error| format!("{}: {error}", list.display()))?;
    let untested: Vec<&str> = bugs.iter().filter(|bug| !catches.contains_key(*bug)).map(String::as_str).collect();
    match untested[..] {
        _ if bugs.is_empty() => Err("the sources define no planted bug".to_owned()),
        [] => Ok(bugs.len()),
        _ => Err(format!("no test plants: {}", untested.join(", "))),
    }
}

fn find_bugs(workspace: &Path, directory: &Path, bugs: &mut Vec<String>) -> std::io::Result<()> {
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

    /// With more, the switches hide the rule that the function enforces.
    const MOST_IN_A_FUNCTION: usize = 2;

    /// The first lines of the functions that have too many. rustfmt ends a function at the indentation of its first line.
    fn crowded_functions(source: &str) -> Vec<&str> {
        let lines: Vec<&str> = source.lines().collect();
        let is_crowded = |(at, first): &(usize, &&str)| {
            let end = format!("{}}}", &first[..first.len() - first.trim_start().len()]);
            let body = lines[*at..].iter().take_while(|line| **line != end);
            let switches = body.flat_map(|line| line.split("planted(Mutant::").skip(1));
            switches.filter_map(|rest| rest.split(')').next()).collect::<BTreeSet<_>>().len() > MOST_IN_A_FUNCTION
        };
        let begins_function =
            |line: &str| line.split_whitespace().take(4).any(|word| word == "fn") && !line.ends_with([';', '}']);
        let functions = lines.iter().enumerate().filter(|(_, line)| begins_function(line));
        functions.filter(is_crowded).map(|(_, line)| line.trim()).collect()
    }

    #[test]
    fn no_function_has_more_than_two_planted_bugs() {
        let switches = "planted(Mutant::A) planted(Mutant::B) planted(Mutant::A)";
        let sample = format!("fn two() {{\n{switches}\n}}\npub fn three() {{\n{switches} planted(Mutant::C)\n}}\n");
        assert_eq!(crowded_functions(&sample), ["pub fn three() {"]);

        let mut directories = vec![crate::command::workspace().join("crates")];
        while let Some(directory) = directories.pop() {
            for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
                if path.is_dir() {
                    directories.push(path);
                } else if path.extension().is_some_and(|extension| extension == "rs") {
                    let source = fs::read_to_string(&path).unwrap();
                    assert_eq!(crowded_functions(&source), [""; 0], "{}", path.display());
                }
            }
        }
    }

    #[test]
    fn a_bug_that_no_test_plants_fails_the_check() {
        let workspace = tempfile::tempdir().unwrap();
        fs::create_dir_all(workspace.path().join("crates/a")).unwrap();
        let source = "weft_types::planted_bugs! {\n    /// A rule.\n    One,\n    Two,\n}\nfn other() {\n}\n";
        fs::write(workspace.path().join("crates/a/m.rs"), source).unwrap();
        let list = workspace.path().join("list");
        let mut catches = Catches::from([("crates/a/m.rs One".to_owned(), ["first".to_owned()].into())]);
        assert_eq!(check(&catches, workspace.path(), &list), Err("no test plants: crates/a/m.rs Two".to_owned()));

        catches.insert("crates/a/m.rs Two".to_owned(), ["second".to_owned()].into());
        assert_eq!(check(&catches, workspace.path(), &list), Ok(2));
        let listed = fs::read_to_string(list).unwrap();
        assert_eq!(listed, "crates/a/m.rs One\n    first\ncrates/a/m.rs Two\n    second\n");
    }
}
