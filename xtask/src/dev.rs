//! `cargo xtask dev`: `weft dev`, on the program that the tests build. It is the quickest to compile, and the tests then reuse it.

use crate::command::target_directory;
use crate::test_runner::Build;
use clap::Args;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

#[derive(Args)]
pub struct DevArguments {
    /// For `weft dev`
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

pub fn run_dev(arguments: &DevArguments) -> Result<(), String> {
    Build::quick_program()?;
    let program = target_directory().join("debug/weft");
    let error = Command::new(&program).arg("dev").args(&arguments.arguments).exec();
    Err(format!("could not run {}: {error}", program.display()))
}
