//! The file system suites pjdfstest and fsx: programs from crates.io, built once below the target directory.

use crate::command::{cargo, run, target_directory};
use std::path::PathBuf;

/// The variable that names each to the tests, its crate, and its version. Pinned: a newer suite may ask for more than docs/SEMANTICS.md
/// promises.
const SUITES: [(&str, &str, &str); 2] = [("WEFT_PJDFSTEST", "pjdfstest", "0.2.2"), ("WEFT_FSX", "fsx", "0.3.2")];

/// The variables and the programs. One that cannot be built (no network, say) is left out, with the reason on standard error.
pub fn ensure() -> Vec<(&'static str, PathBuf)> {
    SUITES.into_iter().filter_map(|(variable, name, version)| Some((variable, install(name, version)?))).collect()
}

pub fn is_named_in(code: &str) -> bool {
    SUITES.iter().any(|(variable, ..)| code.contains(&format!("\"{variable}\"")))
}

/// # Errors
/// When one of them cannot be built.
pub fn require() -> Result<(), String> {
    let missing = SUITES.into_iter().find(|(_, name, version)| install(name, version).is_none());
    missing.map_or(Ok(()), |(_, name, version)| Err(format!("{name} {version} cannot be installed from crates.io")))
}

fn install(name: &str, version: &str) -> Option<PathBuf> {
    let root = target_directory().join("tools").join(format!("{name}-{version}"));
    let program = root.join("bin").join(name);
    if program.is_file() {
        return Some(program);
    }
    let mut command = cargo();
    command.args(["install", name, "--locked", "--debug", "--version", version, "--root"]).arg(&root);
    command.arg("--target-dir").arg(target_directory().join("tools/build")).env("CARGO_PROFILE_DEV_DEBUG", "0");
    match run(&mut command) {
        Ok(()) => Some(program),
        Err(error) => {
            eprintln!("{name} is NOT RUN: {error}");
            None
        }
    }
}
