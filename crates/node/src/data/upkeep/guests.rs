//! How the guests of a node fare beside its background work, by what their mounts report (decision 0057).
//!
//! A mount reports only while its guests wait for storage much of the time. Must not know: what the background work is.

use std::collections::BTreeMap;
use std::time::Duration;
use weft_proto::data::BUSY_INTERVAL;
use weft_types::{BootTime, SessionId};

/// Background work may raise a 99th percentile by so much. The promise is 2, and the pace overshoots before it falls.
const TOLERATED: f64 = 1.6;
/// At the least pace, a percentile that is so much higher than usual comes from another workload, and not from background work.
const OTHER_WORKLOAD: f64 = 3.0;
/// What the least pace is taken to cost a guest that was never seen without background work.
const AT_LEAST_PACE: f64 = 1.3;
/// A guest that has suffered in so many reports at the least pace, five minutes of them, is taken to have another workload too.
/// Otherwise a modest change of it would hold healing at that pace for days.
const PATIENT_REPORTS: u32 = 600;
const LEARNING_RATE: f64 = 0.25;
/// A report covers the time before it, and caches take a moment to settle.
const SETTLING: Duration = Duration::from_secs(1);
const BUSY_FOR: Duration = BUSY_INTERVAL.saturating_mul(3);
const REMEMBERED_FOR: Duration = Duration::from_secs(5);

/// How much background work there is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Disturbance {
    #[default]
    None,
    LeastPace,
    More,
}

struct Guest {
    heard: BootTime,
    usual_p99_us: Option<f64>,
    reports_in_vain: u32,
}

#[derive(Default)]
pub(crate) struct Guests {
    busy: BTreeMap<SessionId, Guest>,
    disturbance: (Disturbance, BootTime),
    /// Since it was last asked.
    has_suffered: bool,
}

impl Guests {
    pub(crate) fn heard(&mut self, session: SessionId, p99_us: u32, now: BootTime) {
        let guest = self.busy.entry(session).or_insert(Guest { heard: now, usual_p99_us: None, reports_in_vain: 0 });
        guest.heard = now;
        let p99 = f64::from(p99_us.max(1));
        let settled = (now.since(self.disturbance.1) >= SETTLING).then_some(self.disturbance.0);
        // One stall must not raise what is usual by much.
        let learn = |usual: f64, seen: f64| usual + (seen.min(2.0 * usual) - usual) * LEARNING_RATE;
        guest.usual_p99_us = match (guest.usual_p99_us, settled) {
            (None, Some(Disturbance::None)) => Some(p99),
            (None, Some(Disturbance::LeastPace)) => Some(p99 / AT_LEAST_PACE),
            (Some(usual), Some(Disturbance::None)) => Some(learn(usual, p99)),
            (Some(usual), Some(Disturbance::LeastPace)) if p99 > usual * OTHER_WORKLOAD => Some(learn(usual, p99)),
            (Some(usual), _) if p99 < usual => Some(learn(usual, p99)),
            (usual, _) => usual,
        };
        let suffers = guest.usual_p99_us.is_none_or(|usual| p99 > usual * TOLERATED);
        guest.reports_in_vain += u32::from(suffers && self.disturbance.0 == Disturbance::LeastPace);
        if guest.reports_in_vain >= PATIENT_REPORTS {
            guest.usual_p99_us = guest.usual_p99_us.map(|usual| (p99 / AT_LEAST_PACE).min(2.0 * usual));
            guest.reports_in_vain = 0;
        }
        self.has_suffered |= suffers;
    }

    pub(super) fn look(&mut self, now: BootTime, disturbance: Disturbance) {
        self.busy.retain(|_, guest| now.since(guest.heard) < REMEMBERED_FOR);
        if disturbance != self.disturbance.0 {
            self.disturbance = (disturbance, now);
        }
    }

    pub(super) fn are_busy(&self, now: BootTime) -> bool {
        self.busy.values().any(|guest| now.since(guest.heard) < BUSY_FOR)
    }

    pub(super) fn take_suffering(&mut self) -> bool {
        std::mem::take(&mut self.has_suffered)
    }
}
