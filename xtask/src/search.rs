//! `cargo xtask search`: the simulator, jepsen and the lifetime test with fresh seeds.
//!
//! No change has to pass it, because no two runs are the same test. What it finds becomes a scripted test.

use crate::fuzz::{FuzzArguments, run_fuzz};
use crate::jepsen::{JepsenArguments, run_jepsen};
use crate::lifetime::{LifetimeArguments, run_lifetime};
use crate::phases::Phases;
use clap::Args;
use std::time::SystemTime;

const JEPSEN_SECONDS: u64 = 60;
pub const SEEDS: u64 = 200;
pub const LIFETIME_MINUTES: u64 = 5;

#[derive(Args)]
pub struct SearchArguments {
    /// The first seed [default: a fresh one]
    #[arg(long)]
    pub seed: Option<u64>,
    /// Seeds for the simulator
    #[arg(long, default_value_t = SEEDS)]
    pub seeds: u64,
    /// Minutes for which the lifetime test starts new clusters
    #[arg(long, default_value_t = LIFETIME_MINUTES)]
    pub lifetime_minutes: u64,
}

pub fn run_search(arguments: &SearchArguments) -> Result<(), String> {
    let seed = arguments.seed.unwrap_or_else(|| SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_secs()));
    let jobs = std::thread::available_parallelism().map_or(1, usize::from);
    let words = format!("--seed {seed} --seeds {} --jobs {jobs} --keep-going", arguments.seeds);
    let mut phases = Phases::new();
    phases.run("simulator", || run_fuzz(&FuzzArguments { arguments: words.split(' ').map(str::to_owned).collect() }));
    phases.run("jepsen", || run_jepsen(&JepsenArguments { seconds: JEPSEN_SECONDS, seed }));
    // An even seed begins on an earlier release.
    phases.run("lifetime", || run_lifetime(&LifetimeArguments::from_seed(seed & !1, Some(arguments.lifetime_minutes))));
    phases.report().map_err(|why| {
        format!("{why}\n`--seed {seed}` repeats this search. Turn each finding into a scripted test, as TESTING.md describes")
    })
}
