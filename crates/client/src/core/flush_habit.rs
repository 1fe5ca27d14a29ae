//! Predicts that an application will flush the write that it is making (decision 0075).
//!
//! Such a write is sent as durable, and the flush then needs no message. A wrong guess makes one write wait for a sync.
//! The prediction never decides what counts as durable.

use std::time::Duration;
use weft_types::BootTime;

/// So many flushes in a row must each have followed a single write.
const STREAK: u32 = 4;
/// An application that flushes later than this after its write does other work meanwhile, and should not wait for the sync.
const PROMPTLY: Duration = Duration::from_millis(10);

/// The recent writes and flushes of one open file.
#[derive(Clone, Copy, Debug, Default)]
pub struct FlushHabit {
    streak: u32,
    since_flush: Writes,
}

#[derive(Clone, Copy, Debug, Default)]
enum Writes {
    #[default]
    None,
    OneUnderWay,
    OneAnswered(BootTime),
    Several,
}

impl FlushHabit {
    /// A write begins. Returns whether a flush is expected to follow it.
    pub const fn write_begins(&mut self) -> bool {
        let is_first = matches!(self.since_flush, Writes::None);
        self.since_flush = if is_first { Writes::OneUnderWay } else { Writes::Several };
        is_first && self.streak >= STREAK
    }

    pub fn write_answered(&mut self, now: impl FnOnce() -> BootTime) {
        if matches!(self.since_flush, Writes::OneUnderWay) {
            self.since_flush = Writes::OneAnswered(now());
        }
    }

    pub fn flush_begins(&mut self, now: BootTime) {
        self.streak = match std::mem::take(&mut self.since_flush) {
            Writes::None => self.streak,
            Writes::OneAnswered(at) if now.since(at) < PROMPTLY => self.streak.saturating_add(1),
            Writes::OneUnderWay | Writes::OneAnswered(_) | Writes::Several => 0,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes `writes` writes and flushes after `pause`. Returns how many were sent as durable.
    fn round(habit: &mut FlushHabit, writes: usize, pause: Duration) -> usize {
        let write = |_: &usize| {
            let is_durable = habit.write_begins();
            habit.write_answered(|| BootTime::ZERO);
            is_durable
        };
        let durable = (0..writes).filter(write).count();
        habit.flush_begins(BootTime::ZERO + pause);
        durable
    }

    fn trained() -> FlushHabit {
        let mut habit = FlushHabit::default();
        (0..STREAK).for_each(|_| assert_eq!(round(&mut habit, 1, Duration::ZERO), 0));
        habit
    }

    #[test]
    fn each_write_of_a_log_is_durable_also_with_idle_flushes_between() {
        let mut habit = trained();
        assert!((0..100).all(|_| round(&mut habit, 1, Duration::ZERO) + round(&mut habit, 0, PROMPTLY) == 1));
    }

    #[test]
    fn a_change_of_habit_costs_one_sync() {
        for (writes, pause) in [(2, Duration::ZERO), (1000, Duration::ZERO), (1, PROMPTLY)] {
            let mut habit = trained();
            assert_eq!((0..100).map(|_| round(&mut habit, writes, pause)).sum::<usize>(), 1);
        }
    }

    #[test]
    fn a_flush_that_does_not_wait_for_its_write_is_no_habit() {
        let mut habit = trained();
        habit.write_begins();
        habit.flush_begins(BootTime::ZERO);
        assert!(!habit.write_begins());
    }
}
