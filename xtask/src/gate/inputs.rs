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

    /// All that the `weft` program is built from.
    pub fn of_program(&self) -> Hash {
        let is_input =
            |path: &str| path.starts_with("crates/") && !path.starts_with("crates/sim/") || path.starts_with("Cargo.");
        combined(self.0.iter().filter(|(path, _)| is_input(path)).map(|(_, source)| source.hash))
    }

    /// The code that tests with `name` in their names run or use, and whether any is a cluster test. For a crate, that is all its code.
    pub fn code_for(&self, name: &str, package_directory: Option<&str>) -> (String, bool) {
        let last = name.rsplit("::").find(|part| !part.is_empty()).unwrap_or_default();
        let has_test = |(path, source): &(&String, &Source)| {
            let mut functions = source.code.split("fn ").skip(1).filter_map(|rest| rest.split('(').next());
            package_directory.is_none_or(|directory| path.starts_with(directory))
                && source.code.contains("test]")
                && (path.contains(last) || functions.any(|function| function.contains(last)))
        };
        let paths: Vec<&str> = self.0.iter().filter(has_test).map(|(path, _)| &**path).collect();
        let modules = self.modules_used_by(paths.iter().filter_map(|path| module_of(path)).collect());
        let packages: BTreeSet<&str> =
            paths.iter().filter(|path| module_of(path).is_none()).map(|path| package_of(path)).collect();
        let needs_cluster = !modules.is_empty() || packages.contains("jepsen");
        let is_used = |path: &str| match module_of(path) {
            Some(module) => modules.contains(module),
            None => packages.contains(package_of(path)) || needs_cluster && path.starts_with("tests/src/"),
        };
        (self.0.iter().filter(|(path, _)| is_used(path)).map(|(_, source)| &*source.code).collect(), needs_cluster)
    }

    /// The test's module, the modules that it uses, and the rig.
    pub fn of_cluster_test(&self, name: &str) -> Hash {
        let used = self.modules_used_by(name.split("::").nth(1).into_iter().collect());
        self.of_files(|path| match module_of(path) {
            Some(module) => used.contains(module),
            None => path.starts_with("tests/") || path.starts_with("crates/cli/package/") || path == "Cargo.lock",
        })
    }

    /// These modules of the cluster tests, and all that they use.
    fn modules_used_by<'s>(&'s self, mut open: Vec<&'s str>) -> BTreeSet<&'s str> {
        let mut used = BTreeSet::new();
        while let Some(module) = open.pop() {
            if used.insert(module) {
                let files = self.0.iter().filter(|(path, _)| module_of(path) == Some(module));
                open.extend(files.flat_map(|(_, source)| imported(&source.code)));
            }
        }
        used
    }
}

/// `crates/store` or `xtask`, for a file below them.
fn package_of(path: &str) -> &str {
    let slashes = if path.starts_with("crates/") { 1 } else { 0 };
    path.match_indices('/').nth(slashes).map_or(path, |(at, _)| &path[..at])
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
    fn a_test_by_name_brings_the_code_of_its_crate_or_of_its_modules_and_the_rig() {
        let files = [
            ("crates/a/src/lib.rs", "mkfs "),
            ("crates/a/src/tests.rs", "#[test] fn unit() "),
            ("tests/tests/cluster/full_tier/page.rs", "use super::browser; #[test] fn shows() "),
            ("tests/tests/cluster/full_tier/browser.rs", "chromium "),
            ("tests/tests/cluster/full_tier/other.rs", "virsh #[test] fn starts() "),
            ("tests/src/cluster.rs", "rig "),
        ];
        let sources = Sources(files.map(|(path, text)| (path.to_owned(), Source::new(path, text.as_bytes()))).into());
        let found = |name, package| {
            let (code, needs_cluster) = sources.code_for(name, package);
            (["mkfs", "chromium", "virsh", "rig"].map(|word| code.contains(word)), needs_cluster)
        };
        assert_eq!(found("tests::unit", None), ([true, false, false, false], false));
        assert_eq!(found("", Some("crates/a/")), found("unit", None));
        assert_eq!(found("full_tier::page::", None), ([false, true, false, true], true));
        assert_eq!(found("starts", None), ([false, false, true, true], true));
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
