//! Steps that block, done at the same time.
//!
//! Guarantees: all have ended when it returns, and the results have the order of the items. Must not know: what a step does.

use std::io;
use std::panic::resume_unwind;
use std::thread::{Builder, scope};

/// Does `step` for the first item on this thread, and for each other one on a thread of its own that has this name.
///
/// # Errors
/// When a thread cannot be started.
pub fn together<I: Send, T: Send>(
    name: &str,
    items: impl IntoIterator<Item = I>,
    step: impl Fn(I) -> T + Sync,
) -> io::Result<Vec<T>> {
    scope(|threads| {
        let mut items = items.into_iter();
        let first = items.next();
        let start = |item| Builder::new().name(name.to_owned()).spawn_scoped(threads, || step(item));
        let others = items.map(start).collect::<io::Result<Vec<_>>>()?;
        let others = others.into_iter().map(|other| other.join().unwrap_or_else(|panic| resume_unwind(panic)));
        Ok(first.map(&step).into_iter().chain(others).collect())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::{Condvar, Mutex};
    use std::time::Duration;

    #[test]
    fn no_step_waits_for_an_earlier_one_and_the_results_keep_their_order() {
        // The last item ends first, and each other one only after the one behind it.
        let (turn, changed) = (Mutex::new(3), Condvar::new());
        let step = |item: i32| {
            let waited = changed.wait_timeout_while(turn.lock().unwrap(), Duration::from_secs(60), |now| *now != item);
            let (mut now, wait) = waited.unwrap();
            *now -= 1;
            changed.notify_all();
            (!wait.timed_out()).then_some(item)
        };
        assert_eq!(together("test", 0..4, step).unwrap(), [Some(0), Some(1), Some(2), Some(3)]);
        assert_eq!(together("test", 0..0, step).unwrap(), []);
    }
}
