//! Hashes of what a test's result depends on.
//!
//! All cluster tests are one program, which every change to one of them alters. So they are hashed by their sources.

use crate::command::{capture, workspace};
use blake3::{Hash, Hasher};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

const CLUSTER_TESTS: &str = "tests/tests/cluster/";

pub fn of_program(path: &Path) -> Result<Hash, String> {
    let hash = File::open(path).and_then(|file| Ok(Hasher::new().update_reader(file)?.finalize()));
    hash.map_err(|error| format!("{}: {error}", path.display()))
}

pub fn combined(hashes: impl IntoIterator<Item = Hash>) -> Hash {
    blake3::hash(&hashes.into_iter().flat_map(<[u8; 32]>::from).collect::<Vec<u8>>())
}

struct Source {
    hash: Hash,
    /// Of a Rust file, without its comments.
    code: String,
}

impl Source {
    fn new(path: &str, bytes: &[u8]) -> Self {
        let text = str::from_utf8(bytes).ok().filter(|_| path.ends_with(".rs")).unwrap_or_default();
        let code = text.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
        Self { hash: combined([path.as_bytes(), bytes].map(blake3::hash)), code }
    }
}

/// The files of the checkout, by their paths in it.
pub struct Sources(BTreeMap<String, Source>);

impl Sources {
    pub fn read() -> Result<Self, String> {
        let words = ["ls-files", "-z", "--cached", "--others", "--exclude-standard"];
        let listed = capture(Command::new("git").current_dir(workspace()).args(words))?.stdout;
        // git also lists files whose deletion is not staged.
        let read = |path: &str| Some((path.to_owned(), Source::new(path, &fs::read(workspace().join(path)).ok()?)));
        Ok(Self(String::from_utf8_lossy(&listed).split('\0').filter_map(read).collect()))
    }

    /// With the documents, if one of these files reads any.
    pub fn of_files(&self, is_input: impl Fn(&str) -> bool) -> Hash {
        let reads_documents = self.0.iter().any(|(path, source)| is_input(path) && source.code.contains(".md\""));
        let inputs = self.0.iter().filter(|(path, _)| is_input(path) || (reads_documents && path.ends_with(".md")));
        combined(inputs.map(|(_, source)| source.hash))
    }

    /// The test's module, the modules that it uses, and the rig.
    pub fn of_cluster_test(&self, name: &str) -> Hash {
        let mut used = BTreeSet::new();
        let mut open: Vec<&str> = name.split("::").nth(1).into_iter().collect();
        while let Some(module) = open.pop() {
            if used.insert(module) {
                let files = self.0.iter().filter(|(path, _)| module_of(path) == Some(module));
                open.extend(files.flat_map(|(_, source)| imported(&source.code)));
            }
        }
        self.of_files(|path| match module_of(path) {
            Some(module) => used.contains(module),
            None => path.starts_with("tests/") || path.starts_with("crates/cli/package/") || path == "Cargo.lock",
        })
    }
}

/// The module below its tier to which a file of the cluster tests belongs. A data file directly in a tier belongs to all.
fn module_of(path: &str) -> Option<&str> {
    let (_, below_tier) = path.strip_prefix(CLUSTER_TESTS)?.split_once('/')?;
    below_tier.split_once('/').map(|(directory, _)| directory).or_else(|| below_tier.strip_suffix(".rs"))
}

/// Every word of the statements that refer to other modules.
fn imported(code: &str) -> impl Iterator<Item = &str> {
    let paths = ["super::", "crate::"].into_iter().flat_map(|root| code.split(root).skip(1));
    paths
        .filter_map(|rest| rest.split(';').next())
        .flat_map(|path| path.split(|c: char| !c.is_alphanumeric() && c != '_'))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILES: [(&str, &str); 6] = [
        ("tests/tests/cluster/full_tier/a.rs", "mod part;"),
        ("tests/tests/cluster/full_tier/a/part.rs", "use super::super::{b::Rig};"),
        ("tests/tests/cluster/full_tier/b.rs", ""),
        ("tests/tests/cluster/full_tier/c.rs", "read(\"BACKUP.md\")"),
        ("tests/src/cluster.rs", ""),
        ("docs/BACKUP.md", ""),
    ];

    fn hash_after_a_change(changed: &str, module: char) -> Hash {
        let source = |(path, text): (&str, &str)| {
            (path.to_owned(), Source::new(path, format!("{text} {}", path == changed).as_bytes()))
        };
        Sources(FILES.map(source).into()).of_cluster_test(&format!("full_tier::{module}::test"))
    }

    #[test]
    fn a_change_repeats_the_tests_that_use_the_file_and_no_others() {
        let repeated = FILES.map(|(path, _)| {
            "abc"
                .chars()
                .filter(|of| hash_after_a_change(path, *of) != hash_after_a_change("", *of))
                .collect::<String>()
        });
        assert_eq!(repeated, ["a", "a", "ab", "c", "abc", "c"]);
    }
}
