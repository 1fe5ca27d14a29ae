//! `cargo xtask fuzz`: builds the simulator and runs seeds with it.

use crate::command::{CHECKED, cargo, run, target_directory};
use crate::test_runner::ALL_FEATURES;
use std::process::Command;

#[derive(clap::Args, Debug, Default)]
pub struct FuzzArguments {
    /// For the simulator: `--seeds N --jobs J`, `--seed S` to replay one, `--mutants` to hunt for planted bugs
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub arguments: Vec<String>,
}

pub fn run_fuzz(arguments: &FuzzArguments) -> Result<(), String> {
    build()?;
    run(Command::new(target_directory().join(CHECKED).join("weft-fuzz")).args(&arguments.arguments))
}

/// With an example, cargo resolves features as it does for tests, so the libraries of the full tier are not built again.
fn build() -> Result<(), String> {
    let targets = ["--bin", "weft-fuzz", "--example", "first_steps"];
    run(cargo().args(["build", "--profile", CHECKED, "--workspace", "--features", ALL_FEATURES]).args(targets))
}
