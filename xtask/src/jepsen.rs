//! `cargo xtask jepsen`: a real cluster under faults, and a check of all that its hosts saw.

use crate::command::run;
use crate::long_tests;
use clap::Args;

#[derive(Args)]
pub struct JepsenArguments {
    /// How long faults strike
    #[arg(long, default_value_t = 60)]
    pub seconds: u64,
    /// Which faults, in which order
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

pub fn run_jepsen(arguments: &JepsenArguments) -> Result<(), String> {
    let mut command = long_tests::command("binary_id(weft-jepsen::faults)")?;
    command.args(["--run-ignored", "only"]);
    command.env("WEFT_JEPSEN_SECONDS", arguments.seconds.to_string());
    command.env("WEFT_JEPSEN_SEED", arguments.seed.to_string());
    run(&mut command)
}
