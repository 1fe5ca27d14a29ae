//! Finds a run that catches a planted bug, and prefers plans that catch it whatever their timing.

use super::{Bug, Case};
use crate::{Failure, Options, Plan, run};

/// A plan that catches the bug is run with so many other timings, to see whether it would survive a change of the protocol.
const OTHER_TIMINGS: u64 = 6;
/// The hunt ends at a plan that catches the bug in so many of those.
const ENOUGH_CATCHES: u64 = 2;

#[derive(Clone, Debug)]
pub struct Found {
    pub case: Case,
    pub failure: Failure,
    /// How many other timings of the plan catch the bug too, up to [`ENOUGH_CATCHES`].
    repeats: u64,
}

impl Found {
    /// Whether the plan catches the bug with other timings too.
    #[must_use]
    pub const fn is_robust(&self) -> bool {
        self.repeats >= ENOUGH_CATCHES
    }
}

/// Tries at most `budget` plans: the `known` one and others of its scenario, or else those that the seeds from 1 on draw under `options`.
#[must_use]
pub fn hunt(bug: Bug, known: Option<&Case>, options: &Options, budget: u64) -> Option<Found> {
    let mut best: Option<Found> = None;
    for case in (0..budget).map(|attempt| candidate(known, options, attempt)) {
        let Some(failure) = case.failure_with(bug) else { continue };
        if run(case.seed, &case.options(None)).failure.is_some() {
            continue;
        }
        let others = (1..=OTHER_TIMINGS).map(|step| Case { timing: case.timing + step, ..case.clone() });
        let repeats = others.filter_map(|other| other.failure_with(bug)).take(ENOUGH_CATCHES as usize).count() as u64;
        let found = Found { case, failure, repeats };
        if found.is_robust() {
            return Some(found);
        }
        if best.as_ref().is_none_or(|best| best.repeats < repeats) {
            best = Some(found);
        }
    }
    best
}

fn candidate(known: Option<&Case>, options: &Options, attempt: u64) -> Case {
    let Some(known) = known else {
        let Plan { scenario, features, .. } = Plan::drawn(attempt + 1, options);
        return Case { scenario, seed: attempt + 1, timing: 0, features };
    };
    if known.features.is_production() {
        return Case { seed: known.seed + attempt, ..known.clone() };
    }
    // A catch under the production settings is worth more, so each seed is tried with them first.
    let features = if attempt.is_multiple_of(2) { known.features.in_production() } else { known.features.clone() };
    Case { seed: known.seed + attempt / 2, features, ..known.clone() }
}
