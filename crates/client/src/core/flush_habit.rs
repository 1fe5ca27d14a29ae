//! Notices a program that flushes after every write, so that its writes can be sent as durable at once (design 9.8).
//!
//! This saves the flush its round trip. A flush never relies on it: it goes by what the groups have reported as durable.

/// A journal commit has two such writes in a row, and a wrong guess makes one write wait for the disks.
const FLUSHED_WRITES: u8 = 8;

#[derive(Clone, Copy, Default, Debug)]
pub struct FlushHabit {
    flushed_in_a_row: u8,
    has_unflushed_write: bool,
}

impl FlushHabit {
    /// Counts a write, and says whether a flush will probably follow it.
    pub const fn write_begins(&mut self) -> bool {
        if std::mem::replace(&mut self.has_unflushed_write, true) {
            self.flushed_in_a_row = 0;
        }
        self.flushed_in_a_row >= FLUSHED_WRITES
    }

    pub const fn flush_begins(&mut self) {
        if std::mem::replace(&mut self.has_unflushed_write, false) {
            self.flushed_in_a_row = self.flushed_in_a_row.saturating_add(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn durable_writes(script: &str) -> usize {
        let mut habit = FlushHabit::default();
        let mut step = |step: &char| {
            if *step == 'f' {
                habit.flush_begins();
            }
            *step == 'w' && habit.write_begins()
        };
        script.chars().filter(&mut step).count()
    }

    #[test]
    fn writes_become_durable_after_eight_flushed_ones_until_one_is_not_flushed() {
        assert_eq!(durable_writes(&"wf".repeat(300)), 292);
        assert_eq!(durable_writes(&("wf".repeat(8) + "wwwf" + &"wf".repeat(7))), 1);
        assert_eq!(durable_writes(&"wwfwf".repeat(20)), 0);
        assert_eq!(durable_writes(&("f".repeat(20) + "w")), 0);
    }
}
