//! Assertions that stay on in released programs, where a wrong state would next overwrite, free or acknowledge data (design 18).

use std::cell::Cell;

thread_local! {
    /// The crates that have a bug planted on this thread.
    static PLANTED: Cell<u32> = const { Cell::new(0) };
}

/// Panics unless the condition holds, which ends a node's worker.
///
/// The condition has to take constant time. Bytes from a disk or a peer must not be able to make it false: check those where they enter, and
/// return an error.
#[macro_export]
macro_rules! invariant {
    ($holds:expr, $($what:tt)+) => {{
        let holds: bool = $holds;
        if !holds {
            $crate::invariant::broken(format_args!($($what)+));
        }
    }};
}

#[doc(hidden)]
#[cold]
#[track_caller]
pub fn broken(what: std::fmt::Arguments<'_>) {
    // A planted bug has to be caught by the test that is meant for it.
    assert!(PLANTED.get() > 0, "an invariant is broken: {what}");
}

#[doc(hidden)]
pub fn count_planted(had_one: bool, has_one: bool) {
    PLANTED.set(PLANTED.get() + u32::from(has_one) - u32::from(had_one));
}

#[cfg(test)]
mod tests {
    use super::count_planted;

    #[test]
    fn a_broken_invariant_panics_unless_a_bug_is_planted() {
        let survives = |pages: u32| std::panic::catch_unwind(|| invariant!(pages > 0, "no page is free")).is_ok();
        assert_eq!([survives(1), survives(0)], [true, false]);
        count_planted(false, true);
        assert!(survives(0));
        count_planted(true, false);
        assert!(!survives(0));
    }
}
