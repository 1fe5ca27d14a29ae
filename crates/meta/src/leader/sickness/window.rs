//! Sums of a measurement over the last slices of time.
//!
//! Guarantees: bounded memory. Must not know: what is measured.

use std::collections::VecDeque;
use std::ops::Range;
use weft_types::BootTime;

pub(super) const SLICE_SECONDS: u64 = 5;
/// Five minutes.
pub(super) const SLICES: u64 = 60;

/// Ages of slices: 0 is the one that has not ended yet.
pub(super) const RECENT: Range<u64> = 0..2;
pub(super) const EARLIER: Range<u64> = 2..4;
pub(super) const LAST_MINUTE: Range<u64> = 0..13;

pub(super) const fn slice_of(now: BootTime) -> u64 {
    now.since(BootTime::ZERO).as_secs() / SLICE_SECONDS
}

#[derive(Debug, Default)]
pub(super) struct Window<T>(VecDeque<(u64, T)>);

impl<T: Copy + Default> Window<T> {
    pub fn update(&mut self, now: BootTime, change: impl FnOnce(T) -> T) {
        let slice = slice_of(now);
        while self.0.front().is_some_and(|(oldest, _)| oldest + SLICES <= slice) {
            self.0.pop_front();
        }
        match self.0.back_mut() {
            Some((latest, value)) if *latest == slice => *value = change(*value),
            _ => self.0.push_back((slice, change(T::default()))),
        }
    }

    /// The slices of these ages that have a value, each with its age; the latest first.
    pub fn slices(&self, now: BootTime, ages: Range<u64>) -> impl Iterator<Item = (u64, T)> + '_ {
        let aged = self.0.iter().rev().map(move |(slice, value)| (slice_of(now).saturating_sub(*slice), *value));
        aged.skip_while(move |(age, _)| *age < ages.start).take_while(move |(age, _)| *age < ages.end)
    }
}

/// Of an even number of values the lower one, so that one healthy peer of two is enough to compare with.
pub(super) fn median(values: impl Iterator<Item = u64>) -> Option<u64> {
    let mut values: Vec<u64> = values.collect();
    values.sort_unstable();
    values.get(values.len().saturating_sub(1) / 2).copied()
}
