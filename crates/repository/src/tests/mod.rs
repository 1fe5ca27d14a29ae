//! Backups of a modelled image into a bucket in memory, killed, paused and damaged at every request. Each rule's planted bug is noticed.

mod accidents;
mod contents;
mod directories;
mod model;
mod races;
mod scale;
mod server;
mod servers;
mod sharing;

use crate::mutants::{Mutant, plant};

type Verdict<T = ()> = Result<T, String>;

fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work)
}

/// The scenario holds, and fails with each of the bugs.
fn certify(bugs: &[Mutant], scenario: impl AsyncFn() -> Verdict) {
    block_on(scenario()).unwrap();
    for bug in bugs {
        plant(Some(*bug));
        let verdict = block_on(scenario());
        plant(None);
        eprintln!("with {bug:?}: {verdict:?}");
        assert!(verdict.is_err(), "{bug:?} is not noticed");
    }
}

fn require(holds: bool, otherwise: impl Into<String>) -> Verdict {
    if holds { Ok(()) } else { Err(otherwise.into()) }
}
