//! The I/O and the space of each VM over the last day, in slots of a quarter of an hour.

use super::DAY_SECONDS;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use weft_health::vms::Io;

pub const SLOT_SECONDS: i64 = 900;

/// One poll of one VM. `None` is unknown.
#[derive(Clone, Copy)]
pub struct Measured {
    pub io: Option<Io>,
    /// Its own and that of its snapshots.
    pub space_bytes: Option<u64>,
}

/// Its beginning; the mean reads, writes, bytes read and bytes written per second; the last space. A tuple keeps the file small.
pub type Slot = (i64, Option<[f32; 4]>, Option<u64>);

#[derive(Clone, Copy, PartialEq, Debug, Default)]
struct Sum {
    rates: [f64; 4],
    polls: u32,
    space_bytes: Option<u64>,
}

impl Sum {
    fn slot(&self, at: i64) -> Slot {
        (at, (self.polls > 0).then(|| self.rates.map(|sum| (sum / f64::from(self.polls)) as f32)), self.space_bytes)
    }
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Ended(BTreeMap<String, Vec<Slot>>);

#[derive(Clone, PartialEq, Debug, Default)]
pub struct Days {
    /// Only these are saved, so the file changes once in each slot.
    pub(super) ended: Ended,
    current_at: i64,
    current: BTreeMap<String, Sum>,
}

impl Days {
    pub fn note<'a>(&mut self, now: i64, vms: impl Iterator<Item = (&'a str, Measured)>) {
        let at = now - now.rem_euclid(SLOT_SECONDS);
        if at != self.current_at {
            for (vm, sum) in std::mem::take(&mut self.current) {
                self.ended.0.entry(vm).or_default().push(sum.slot(self.current_at));
            }
            self.ended.0.values_mut().for_each(|slots| slots.retain(|slot| (at - DAY_SECONDS..at).contains(&slot.0)));
            self.ended.0.retain(|_, slots| !slots.is_empty());
            self.current_at = at;
        }
        for (vm, Measured { io, space_bytes }) in vms {
            let sum = self.current.entry(vm.to_owned()).or_default();
            sum.space_bytes = space_bytes.or(sum.space_bytes);
            if let Some(Io { reads_per_second, writes_per_second, read_bytes_per_second, written_bytes_per_second }) =
                io
            {
                let rates = [
                    reads_per_second,
                    writes_per_second,
                    read_bytes_per_second as f64,
                    written_bytes_per_second as f64,
                ];
                sum.rates.iter_mut().zip(rates).for_each(|(sum, rate)| *sum += rate);
                sum.polls += 1;
            }
        }
    }

    /// The oldest first, with the one that has not ended.
    pub fn of(&self, vm: &str) -> Vec<Slot> {
        let current = self.current.get(vm).map(|sum| sum.slot(self.current_at));
        self.ended.0.get(vm).into_iter().flatten().copied().chain(current).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_has_the_mean_of_what_was_known_and_a_deleted_vm_goes_after_a_day() {
        let mut days = Days::default();
        for (now, writes, space_bytes) in
            [(900, Some(10.0), Some(5)), (902, Some(30.0), None), (904, None, None), (1800, None, None)]
        {
            let io = writes.map(|writes_per_second| Io { writes_per_second, ..Io::default() });
            days.note(now, [("web", Measured { io, space_bytes })].into_iter());
        }
        assert_eq!(days.of("web"), [(900, Some([0.0, 20.0, 0.0, 0.0]), Some(5)), (1800, None, None)]);
        days.note(2700 + DAY_SECONDS, std::iter::empty());
        assert_eq!(days.ended, Ended::default());
    }
}
