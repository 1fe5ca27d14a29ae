//! How much longer than usual the leader waits before it declares a node dead or evicts a session (design 16).
//!
//! A node that is declared dead restarts and is resynced, which slows a slow cluster further. Guarantees: the wait is bounded, and no lease grows by it.

use crate::mutants::{Mutant, planted};
use std::time::Duration;

/// Delays the failover of a node that has really died.
const SILENT_IN_OVERLOAD: Duration = Duration::from_secs(4);
/// With the lease, still below the 30 s after which guests give up on a disk.
const LAGGING_IN_OVERLOAD: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Default, Debug)]
pub struct Patience {
    /// With a node or a session from which no heartbeat arrives.
    pub(super) silent: Duration,
    /// With one that sends heartbeats, but has not applied a map or answered a recall.
    pub(super) lagging: Duration,
}

impl Patience {
    /// `commit_allowance` is what slow syncs add to a commit. `is_overloaded` is about the processors of the leader's machine.
    #[must_use]
    pub fn new(commit_allowance: Duration, is_overloaded: bool) -> Self {
        let lagging = if planted(Mutant::BlameSlowSyncs) { Duration::ZERO } else { commit_allowance };
        if is_overloaded && !planted(Mutant::BlameOverload) {
            Self { silent: SILENT_IN_OVERLOAD, lagging: lagging.max(LAGGING_IN_OVERLOAD) }
        } else {
            Self { silent: Duration::ZERO, lagging }
        }
    }
}
