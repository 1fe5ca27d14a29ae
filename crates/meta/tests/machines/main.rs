//! Tests of both machines. `world` drives them and watches the invariants; each attack is a scenario that can be run
//! with a planted bug.
//!
//! They link the library. As unit tests, they would have it optimised a second time.

mod attacks;
mod balance;
mod caps;
mod cluster;
mod decoders;
mod earlier;
mod events;
mod failure_domains;
mod features;
mod files;
mod flatten;
mod guests;
mod holders;
mod identities;
mod layers;
mod leading;
mod leases;
mod listing;
mod lock_model;
mod locks;
mod model;
mod mutants;
mod openers;
mod patience;
mod pins;
mod policies;
mod quotas;
mod recovery;
mod released;
mod served;
mod sets;
mod sickness;
mod small;
mod snapshot_steps;
mod snapshots;
mod spares;
mod survivor;
mod trash;
mod unfinished;
mod upkeep;
mod world;

/// A scenario's outcome: what went wrong, if anything.
type Outcome = Result<(), String>;

/// Ends a scenario with a reason unless the condition holds.
macro_rules! must {
    ($condition:expr, $($why:tt)+) => {
        if !$condition {
            return Err(format!($($why)+));
        }
    };
}
pub(crate) use must;
