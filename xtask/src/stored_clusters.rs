//! `cargo xtask store-clusters`: runs `tests/examples/store_clusters.rs` with the programs of the releases that it needs.

use crate::command::{cargo, run, target_directory, workspace};
use crate::upgrade;
use std::process::Command;

/// The first is the last commit with disk format 4.
const RELEASES: [&str; 3] = ["526048d8", "172b395a", "868b5efb"];

pub fn store_clusters() -> Result<(), String> {
    let programs = RELEASES.into_iter().map(upgrade::build).collect::<Result<Vec<_>, _>>()?;
    let targets = ["--example", "store_clusters", "--bin", "weft-test-guard"];
    run(cargo().args(["build", "--profile", "test", "--package", "weft-tests"]).args(targets))?;
    let example = target_directory().join("debug/examples/store_clusters");
    // The rig needs a default program, and today's must never touch these clusters.
    run(Command::new(example)
        .arg(workspace().join("tests/stored-states"))
        .args(&programs)
        .env("WEFT_BIN", &programs[2]))
}
