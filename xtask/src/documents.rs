//! What code and documents say of one another is there: rules, tests, planted bugs, decisions, files.

use crate::command::workspace;
use std::collections::BTreeSet;
use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};

/// Every file below these that ends so.
fn files(places: &[&str], ending: &str) -> Vec<(PathBuf, String)> {
    let mut todo: Vec<PathBuf> = places.iter().map(|place| workspace().join(place)).collect();
    let mut found = Vec::new();
    while let Some(path) = todo.pop() {
        if path.is_dir() {
            todo.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        } else if path.to_str().is_some_and(|name| name.ends_with(ending)) {
            let text = fs::read_to_string(&path).unwrap();
            found.push((path, text));
        }
    }
    assert!(!found.is_empty(), "nothing ends with {ending} in {places:?}");
    found
}

fn sources() -> Vec<(PathBuf, String)> {
    files(&["crates", "tests", "jepsen", "xtask"], ".rs")
}

fn pages() -> Vec<(PathBuf, String)> {
    files(&["docs", "README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md"], ".md")
}

/// The rules by number, each with its text.
fn rules(design: &str) -> Vec<(&str, &str)> {
    let heading = |line: &str| line.starts_with("## ") || line.starts_with("### ");
    let starts: Vec<usize> =
        design.match_indices('\n').map(|(at, _)| at + 1).filter(|at| heading(&design[*at..])).collect();
    let ends = starts.iter().skip(1).copied().chain([design.len()]);
    let sections = starts.iter().zip(ends).map(|(start, end)| &design[*start..end]);
    sections
        .filter_map(|section| {
            let number = section.trim_start_matches('#').split_whitespace().next()?;
            number.starts_with(|first: char| first.is_ascii_digit()).then_some((number, section))
        })
        .collect()
}

/// The numbers behind "design", as in `design 3, 4.1 and 4.2`.
fn cited(text: &str) -> Vec<&str> {
    let mut numbers = Vec::new();
    for (at, _) in text.match_indices("esign ") {
        let mut rest = &text[at + "esign ".len()..];
        loop {
            let end = rest.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(rest.len());
            let number = rest[..end].trim_end_matches('.');
            if number.is_empty() {
                break;
            }
            numbers.push(number);
            rest = &rest[end..];
            let Some(next) = [", ", " and ", " to "].iter().find_map(|between| rest.strip_prefix(between)) else {
                break;
            };
            rest = next;
        }
    }
    numbers
}

#[test]
fn numbers_are_found_however_they_are_cited() {
    assert_eq!(
        cited("(design 3, 4.4 and 4.5). Design 6: a; design 7, \"Size\"; the designs"),
        ["3", "4.4", "4.5", "6", "7"]
    );
}

#[test]
fn every_rule_that_is_cited_stands_in_the_design() {
    let design = fs::read_to_string(workspace().join("docs/internals/DESIGN.md")).unwrap();
    let known: BTreeSet<&str> = rules(&design).into_iter().map(|(number, _)| number).collect();
    for (path, text) in sources().iter().chain(&pages()) {
        for number in cited(text) {
            assert!(
                known.contains(number),
                "{} cites design {number}, which is not in docs/internals/DESIGN.md",
                path.display()
            );
        }
    }
}

/// Names in backticks that are a function's, a planted bug's or a constant's.
fn names(text: &str) -> impl Iterator<Item = &str> {
    let is_name = |name: &&str| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') && !name.is_empty();
    text.split('`').skip(1).step_by(2).filter(is_name)
}

fn functions(sources: &[String]) -> HashSet<&str> {
    sources.iter().flat_map(|text| text.split("fn ").skip(1)).filter_map(|rest| Some(rest.split_once('(')?.0)).collect()
}

#[test]
fn every_rule_names_a_test_and_whatever_it_names_exists() {
    let design = fs::read_to_string(workspace().join("docs/internals/DESIGN.md")).unwrap();
    let here = Path::new(file!()).file_name();
    let sources: Vec<String> =
        sources().into_iter().filter(|(path, _)| path.file_name() != here).map(|(_, text)| text).collect();
    let words: HashSet<&str> =
        sources.iter().flat_map(|text| text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_')).collect();
    let functions = functions(&sources);
    let has = |what: &str| words.contains(what) || sources.iter().any(|text| text.contains(what));
    for (number, text) in rules(&design) {
        let mut tests = 0;
        for name in names(text) {
            assert!(has(name), "rule {number} names `{name}`, which no source does");
            tests += usize::from(functions.contains(name));
        }
        // A section with rules of its own leaves the tests to them.
        assert!(tests > 0 || ["4", "5"].contains(&number), "rule {number} names no test");
    }
}

/// A name of six words and more is a test's, unless it is a metric's.
#[test]
fn every_test_that_a_page_names_exists() {
    let sources: Vec<String> = sources().into_iter().map(|(_, text)| text).collect();
    let functions = functions(&sources);
    let mut missing = Vec::new();
    for (path, text) in pages() {
        let tests = names(&text).filter(|name| name.matches('_').count() >= 5 && **name == name.to_lowercase());
        let tests = tests.filter(|name| !name.starts_with("weft_"));
        let is_missing = |name: &&str| !functions.contains(name);
        missing.extend(tests.filter(is_missing).map(|name| format!("{}: {name}", path.display())));
    }
    assert_eq!(missing, Vec::<String>::new());
}

#[test]
fn every_decision_and_page_that_is_named_exists() {
    let decisions: BTreeSet<String> = files(&["docs/internals/decisions"], ".md")
        .iter()
        .filter_map(|(path, _)| path.file_name()?.to_str()?.get(..4).map(str::to_owned))
        .collect();
    for (path, text) in sources().iter().chain(&pages()) {
        for (at, _) in text.match_indices("ecision 0") {
            let number = text[at + "ecision ".len()..].get(..4).unwrap_or_default();
            let is_number = number.chars().all(|digit| digit.is_ascii_digit());
            assert!(!is_number || decisions.contains(number), "{} names decision {number}", path.display());
        }
    }
    for (path, text) in pages() {
        for (at, _) in text.match_indices("](") {
            let target = text[at + 2..].split([')', '#']).next().unwrap_or_default();
            let is_ours = !target.is_empty() && !target.contains("://");
            assert!(!is_ours || path.parent().unwrap().join(target).exists(), "{} links to {target}", path.display());
        }
    }
}

fn anchors(page: &str) -> Vec<String> {
    let headings = page.lines().filter_map(|line| line.strip_prefix('#')?.trim_start_matches('#').strip_prefix(' '));
    let is_dropped = |c: char| !c.is_alphanumeric() && !"-_".contains(c);
    headings.map(|heading| heading.to_lowercase().replace(' ', "-").replace(is_dropped, "")).collect()
}

#[test]
fn every_section_that_is_linked_exists() {
    let mut missing = Vec::new();
    for (path, text) in pages() {
        let links = text.split("](").skip(1).filter_map(|rest| rest.split_once(')')?.0.split_once('#'));
        for (page, anchor) in links.filter(|(page, _)| !page.contains("://")) {
            let target = if page.is_empty() { path.clone() } else { path.with_file_name(page) };
            if !anchors(&fs::read_to_string(target).unwrap()).iter().any(|own| own == anchor) {
                missing.push(format!("{}: {page}#{anchor}", path.display()));
            }
        }
    }
    assert_eq!(missing, Vec::<String>::new());
}

#[test]
fn the_index_leads_to_every_page_of_the_manual() {
    let manual = workspace().join("docs");
    let index = fs::read_to_string(manual.join("INDEX.md")).unwrap();
    for (path, _) in pages().iter().filter(|(path, _)| path.parent() == Some(&manual)) {
        let name = path.file_name().unwrap().to_string_lossy();
        assert!(name == "INDEX.md" || index.contains(&format!("]({name}")), "INDEX.md lacks {name}");
    }
}

#[test]
fn every_source_file_that_the_architecture_names_exists() {
    let page = fs::read_to_string(workspace().join("docs/internals/ARCHITECTURE.md")).unwrap();
    for path in page.split('`').filter(|part| part.contains("/src/") && !part.contains(' ')) {
        assert!(workspace().join("crates").join(path.trim_start_matches("crates/")).exists(), "{path}");
    }
}

/// The code of a source file without its comments and its test module, and with continued string literals joined.
fn message_text(source: &str) -> String {
    let lines = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default().lines().map(str::trim_start);
    lines.filter(|line| !line.starts_with("//")).collect::<Vec<_>>().join("\n").replace("\\\n", "")
}

/// A row of the page begins with the fixed part of a message, in backticks.
#[test]
fn every_message_that_the_troubleshooting_page_quotes_is_in_the_product() {
    let page = fs::read_to_string(workspace().join("docs/TROUBLESHOOTING.md")).unwrap();
    let quoted: Vec<&str> = page.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next()).collect();
    assert!(!quoted.is_empty(), "docs/TROUBLESHOOTING.md has no table row that begins with a message");
    let is_product = |path: &Path| {
        let mut parts = path.strip_prefix(workspace()).unwrap().iter();
        !parts.any(|part| part == "tests" || part == "tests.rs" || part == "sim")
    };
    let sources = files(&["crates"], ".rs").into_iter().filter(|(path, _)| is_product(path));
    let texts: Vec<String> = sources.map(|(_, source)| message_text(&source)).collect();
    let is_missing = |message: &&str| !texts.iter().any(|text| text.contains(message));
    let missing: Vec<&str> = quoted.into_iter().filter(is_missing).collect();
    assert!(missing.is_empty(), "docs/TROUBLESHOOTING.md quotes messages that no source has: {missing:#?}");
}
