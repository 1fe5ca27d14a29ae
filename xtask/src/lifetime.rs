//! `cargo xtask lifetime`: the long run of the lifetime test, which is in `jepsen/src/lifetime`.

use crate::command::{checked_weft, run};
use crate::test_runner::{Build, Tier};
use crate::{packages, upgrade};
use clap::Args;
use std::path::PathBuf;
use std::process::Command;

const PROGRAM: &str = "weft-lifetime";

#[derive(Args)]
pub struct LifetimeArguments {
    /// Start new clusters, with consecutive seeds, until this time has passed [default: one cluster]
    #[arg(long)]
    minutes: Option<u64>,
    /// The first seed [default: a fresh one]
    #[arg(long)]
    seed: Option<u64>,
    /// The release from which clusters with an even seed are upgraded, as git names it. Not built if WEFT_EARLIER names its program
    #[arg(long, value_name = "COMMIT", default_value = upgrade::PREVIOUS_RELEASE)]
    from: String,
    /// Run these rounds instead of drawn ones, for example `rotate-ca,reboot-all,join+power-cut`
    #[arg(long, value_name = "LIST")]
    steps: Option<String>,
    /// List the steps
    #[arg(long)]
    list: bool,
    /// Go on with the next seed after one has failed
    #[arg(long)]
    keep_going: bool,
}

impl LifetimeArguments {
    /// Clusters with consecutive seeds, until `minutes` have passed. Without those, one cluster.
    pub fn from_seed(seed: u64, minutes: Option<u64>) -> Self {
        let from = upgrade::PREVIOUS_RELEASE.to_owned();
        Self { minutes, seed: Some(seed), from, steps: None, list: false, keep_going: false }
    }

    /// Builds it if need be.
    pub fn earlier_program(&self) -> Result<PathBuf, String> {
        std::env::var_os("WEFT_EARLIER").map_or_else(|| upgrade::build(&self.from), |given| Ok(given.into()))
    }
}

pub fn run_lifetime(arguments: &LifetimeArguments) -> Result<(), String> {
    packages::ensure_for_tier(Tier::Full)?;
    Build::Checked.programs()?;

    let mut command = Command::new(checked_weft().with_file_name(PROGRAM));
    command.arg("--weft").arg(checked_weft());
    if !arguments.list && arguments.steps.as_ref().is_none_or(|steps| steps.contains("upgrade")) {
        command.arg("--earlier").arg(arguments.earlier_program()?);
    }
    command.args(arguments.minutes.map(|minutes| format!("--minutes={minutes}")));
    command.args(arguments.seed.map(|seed| format!("--seed={seed}")));
    command.args(arguments.steps.as_ref().map(|steps| format!("--steps={steps}")));
    command.args(arguments.list.then_some("--list")).args(arguments.keep_going.then_some("--keep-going"));
    run(&mut command)
}
