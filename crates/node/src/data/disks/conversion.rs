//! When a disk takes the next step of its conversion to format 5, and how large that step is (design 6.4).
//!
//! Guarantees: no step before the cluster's feature level allows it; the steps take at most a quarter of the disk's time. Must not know: which
//! node's turn it is, and what a step does.

use crate::mutants::{Mutant, planted};
use serde::Serialize;
use std::time::Duration;
use weft_store::Conversion;
use weft_types::{BootTime, FeatureLevel};

/// A checkpoint that becomes due waits for the running step.
const STEP_TIME: Duration = Duration::from_millis(500);
const PAUSE_FACTOR: u32 = 3;
/// The first step is a quarter of a journal segment, and the largest is 16 times that.
const MOST_DOUBLINGS: u32 = 4;
const RETRY_WITHOUT_SPACE: Duration = Duration::from_secs(10);

/// What the cluster allows this node.
#[derive(Clone, Copy, Default)]
pub(crate) struct Permit {
    pub(crate) features: FeatureLevel,
    pub(crate) has_turn: bool,
}

/// The numbers are in the counters of a node's report.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum ConversionState {
    Running = 1,
    WaitsForTurn = 2,
    WaitsForUpgrade = 3,
    WaitsForSpace = 4,
    InQuarantine = 5,
}

impl ConversionState {
    pub(crate) const ALL: [Self; 5] =
        [Self::Running, Self::WaitsForTurn, Self::WaitsForUpgrade, Self::WaitsForSpace, Self::InQuarantine];

    pub(crate) fn of(conversion: Conversion, permit: Permit, is_quarantined: bool) -> Self {
        match () {
            () if permit.features < FeatureLevel::SLOTS && !planted(Mutant::ConvertBeforeLevel) => {
                Self::WaitsForUpgrade
            }
            () if conversion.lacking_bytes > 0 => Self::WaitsForSpace,
            () if is_quarantined => Self::InQuarantine,
            // A new disk has nothing to lose and nothing to copy.
            () if permit.has_turn || conversion.chunks == 0 => Self::Running,
            () => Self::WaitsForTurn,
        }
    }
}

#[derive(Default)]
pub(super) struct ConversionPace {
    pub(super) is_running: bool,
    next_step: BootTime,
    doublings: u32,
}

impl ConversionPace {
    /// `None` while no step is due.
    pub(super) fn budget_bytes(&self, segment_bytes: u64, now: BootTime) -> Option<u64> {
        (self.is_running && now >= self.next_step).then_some((segment_bytes / 4) << self.doublings)
    }

    pub(super) fn step_ended(&mut self, took: Duration, had_space: bool, now: BootTime) {
        self.next_step = now + if had_space { took * PAUSE_FACTOR } else { RETRY_WITHOUT_SPACE };
        if took > STEP_TIME {
            self.doublings = self.doublings.saturating_sub(1);
        } else if took < STEP_TIME / 2 {
            self.doublings = MOST_DOUBLINGS.min(self.doublings + 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_disk_is_converted_while_a_downgrade_is_possible_and_only_an_empty_one_out_of_turn() {
        let runs = |(features, has_turn, chunks)| {
            let conversion = Conversion { has_begun: false, chunks, chunks_left: chunks, lacking_bytes: 0 };
            ConversionState::of(conversion, Permit { features, has_turn }, false) == ConversionState::Running
        };
        let (before, after) = (weft_meta::replay::SAFEGUARDS, FeatureLevel::SLOTS);
        assert_eq!(
            [(before, true, 0), (after, false, 9), (after, true, 9), (after, false, 0)].map(runs),
            [false, false, true, true]
        );
        crate::mutants::plant(Some(Mutant::ConvertBeforeLevel));
        assert!(runs((before, true, 0)));
    }

    #[test]
    fn steps_stay_short_and_take_a_quarter_of_the_time_of_a_slow_or_a_fast_disk() {
        for bytes_per_ms in [60_000, 600_000] {
            let mut pace = ConversionPace { is_running: true, ..ConversionPace::default() };
            let (mut now_ms, mut busy_ms) = (0, 0);
            while now_ms < 600_000 {
                now_ms += 10;
                if let Some(bytes) = pace.budget_bytes(64 << 20, BootTime::from_millis(now_ms)) {
                    let took_ms = bytes / bytes_per_ms;
                    assert!(took_ms <= 500);
                    (now_ms, busy_ms) = (now_ms + took_ms, busy_ms + took_ms);
                    pace.step_ended(Duration::from_millis(took_ms), true, BootTime::from_millis(now_ms));
                }
            }
            assert!((140_000..151_000).contains(&busy_ms), "{busy_ms}");
        }
    }
}
