//! What the thread that owns stores may do in one turn: it reads from no device, and it counts the index entries that it visits (design 6.6).

use std::cell::Cell;

thread_local! {
    static MAY_READ: Cell<bool> = const { Cell::new(true) };
    static VISITS: Cell<u64> = const { Cell::new(0) };
}

/// Restores the thread's former rule when it is dropped.
#[must_use]
pub struct ReadRule(bool);

impl ReadRule {
    /// With debug assertions, a blocking read on this thread panics.
    pub fn no_blocking_reads() -> Self {
        Self(MAY_READ.replace(false))
    }

    pub fn blocking_reads() -> Self {
        Self(MAY_READ.replace(true))
    }
}

impl Drop for ReadRule {
    fn drop(&mut self) {
        MAY_READ.set(self.0);
    }
}

pub(crate) fn check_blocking_read() {
    debug_assert!(MAY_READ.get(), "the data thread reads from a device");
}

pub(crate) fn note_visit() {
    VISITS.set(VISITS.get() + 1);
}

/// How many entries of chunk indexes this thread has visited since the last call.
pub fn take_visits() -> u64 {
    VISITS.take()
}
