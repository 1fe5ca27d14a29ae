//! The load and the health of the last day, in slots of five minutes.

use super::DAY_SECONDS;
use crate::memory::Point;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

pub const SLOT_SECONDS: i64 = 300;

#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Slot {
    /// Averages over the measured time. `at` is the beginning of the slot.
    #[serde(flatten)]
    mean: Point,
    /// 0: the load is unknown.
    measured_seconds: i64,
    /// In some poll the cluster had a problem, or did not answer.
    had_problem: bool,
}

impl Slot {
    fn add(&mut self, point: Point, seconds: i64) {
        let (before, added) = (self.measured_seconds as f64, seconds as f64);
        let weighted = |(old, old_weight): (f64, f64), (new, new_weight): (f64, f64)| {
            let weight = old_weight + new_weight;
            if weight > 0.0 { (old * old_weight + new * new_weight) / weight } else { 0.0 }
        };
        let (mean, by_time) = (self.mean, |old, new| weighted((old, before), (new, added)));
        self.mean = Point {
            at: mean.at,
            reads: by_time(mean.reads, point.reads),
            writes: by_time(mean.writes, point.writes),
            read_bytes: by_time(mean.read_bytes, point.read_bytes),
            written_bytes: by_time(mean.written_bytes, point.written_bytes),
            // By requests: an idle minute does not make the others faster.
            read_ms: weighted((mean.read_ms, mean.reads * before), (point.read_ms, point.reads * added)),
            write_ms: weighted((mean.write_ms, mean.writes * before), (point.write_ms, point.writes * added)),
        };
        self.measured_seconds = self.measured_seconds.saturating_add(seconds);
    }
}

/// The oldest first.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Load(VecDeque<Slot>);

impl Load {
    /// One poll. `measured` is its point, with the seconds that the point covers.
    pub fn note(&mut self, now: i64, measured: Option<(Point, i64)>, had_problem: bool) {
        let at = now - now.rem_euclid(SLOT_SECONDS);
        self.0.retain(|slot| (at - DAY_SECONDS..=at).contains(&slot.mean.at));
        if self.0.back().is_none_or(|slot| slot.mean.at != at) {
            self.0.push_back(Slot { mean: Point { at, ..Point::default() }, ..Slot::default() });
        }
        let Some(slot) = self.0.back_mut() else { return };
        slot.had_problem |= had_problem;
        if let Some((point, seconds)) = measured {
            slot.add(point, seconds.clamp(1, SLOT_SECONDS));
        }
    }

    pub fn since(&self, seconds: i64) -> impl Iterator<Item = Slot> {
        self.0.iter().copied().filter(move |slot| slot.mean.at >= seconds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writing(writes: f64, write_ms: f64, seconds: i64) -> Option<(Point, i64)> {
        Some((Point { writes, write_ms, ..Point::default() }, seconds))
    }

    #[test]
    fn a_slot_has_the_mean_rate_over_its_time_and_the_mean_latency_over_its_requests() {
        let mut load = Load::default();
        load.note(600, writing(100.0, 4.0, 2), false);
        load.note(606, writing(0.0, 0.0, 6), true);
        load.note(608, None, false);
        load.note(900, None, false);
        let [busy, unknown] = [load.0[0], load.0[1]];
        assert_eq!((busy.mean.at, busy.mean.writes, busy.mean.write_ms, busy.had_problem), (600, 25.0, 4.0, true));
        assert_eq!((unknown.measured_seconds, unknown.had_problem), (0, false));
    }

    #[test]
    fn it_keeps_one_day_also_when_the_clock_is_set_back() {
        let mut load = Load::default();
        (0..3 * DAY_SECONDS).step_by(100).for_each(|now| load.note(now, writing(1.0, 1.0, 100), false));
        assert_eq!(load.0.len(), 289);
        load.note(2 * DAY_SECONDS + 600, None, false);
        assert_eq!(load.0.iter().map(|slot| slot.mean.at - 2 * DAY_SECONDS).collect::<Vec<_>>(), [-300, 0, 300, 600]);
    }
}
