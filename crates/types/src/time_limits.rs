//! Upper limits on real time in tests. Only the full tier enforces them, because a busy machine can exceed any of them.

use std::time::Duration;

/// The full tier sets this variable.
pub const ENFORCE_VARIABLE: &str = "WEFT_TIME_LIMITS";

/// A test that has waited so long for a condition hangs, however busy the machine is.
const HANG: Duration = Duration::from_secs(120);

/// Whether this run enforces time limits.
#[must_use]
pub fn are_enforced() -> bool {
    std::env::var_os(ENFORCE_VARIABLE).is_some()
}

/// Prints how long something took if that exceeds `limit`.
///
/// # Panics
/// Instead of printing, when limits are enforced.
#[track_caller]
pub fn check(what: &str, took: Duration, limit: Duration) {
    if took >= limit {
        assert!(!are_enforced(), "{what} took {took:?}, and the limit is {limit:?}");
        println!("{what} took {took:?}; the full tier's limit is {limit:?}");
    }
}

/// How long to wait for a condition: `limit` when limits are enforced, and otherwise until the test must be hanging.
#[must_use]
pub fn patience(limit: Duration) -> Duration {
    if are_enforced() { limit } else { limit.max(HANG) }
}
