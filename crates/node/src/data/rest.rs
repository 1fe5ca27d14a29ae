//! Whether a node has nothing to do, so that it needs few ticks.
//!
//! Guarantees: any work ends the rest at once, and nothing that is safe depends on a tick. Must not know: what the work is.

use std::time::Duration;
use weft_types::BootTime;

/// The longest time between two ticks of a node that rests. Its leases come more often, and each brings a tick.
pub const RESTING_TICK_INTERVAL: Duration = Duration::from_millis(400);
/// Longer than the pauses of the slowest scrub, and than a journal waits for its sync.
const REST_AFTER: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Rest {
    /// The count of work at the last tick, and since when it has been that.
    quiet: Option<(u64, BootTime)>,
    has_begun: bool,
}

impl Rest {
    /// At every tick. `work` grows with all that the node does. `is_well` is asked only when nothing else speaks against a rest.
    pub(crate) fn look(&mut self, now: BootTime, work: u64, is_well: impl FnOnce() -> bool) {
        let since = self.quiet.filter(|(before, _)| *before == work).map_or(now, |(_, since)| since);
        self.quiet = Some((work, since));
        self.has_begun = now.since(since) >= REST_AFTER && is_well();
    }

    /// For work that no counter shows yet.
    pub(crate) fn end(&mut self) {
        *self = Self::default();
    }

    pub(crate) fn goes_on(&self, work: u64) -> bool {
        self.has_begun && self.quiet.is_some_and(|(before, _)| before == work)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_rests_after_two_quiet_seconds_until_there_is_work_or_trouble() {
        let mut rest = Rest::default();
        let mut look = |ms, work, is_well| {
            rest.look(BootTime::from_millis(ms), work, || is_well);
            (rest.goes_on(work), rest.goes_on(work + 1))
        };
        assert_eq!(look(5000, 7, true), (false, false));
        assert_eq!(look(6999, 7, true), (false, false));
        assert_eq!(look(7000, 7, true), (true, false), "work ends it before the next tick");
        assert_eq!(look(7400, 7, false), (false, false));
        assert_eq!(look(7450, 8, true), (false, false));
        assert_eq!(look(9450, 8, true), (true, false));
        rest.end();
        assert!(!rest.goes_on(8));
    }
}
