//! The requests that a hand-over has to wait for, and those that it leaves to the next process.
//!
//! A request for a lock may wait for any time. It gets no answer here, and the kernel sends it again.

use std::cell::Cell;
use std::rc::Rc;
use tokio::sync::watch;

#[derive(Default)]
pub struct Unanswered {
    /// Each request under way on the client's thread holds a clone.
    pub running: Rc<()>,
    pub leaves_lock_waits: watch::Sender<bool>,
    /// Requests that get no answer from this process.
    pub left: Cell<u64>,
}

impl Unanswered {
    pub async fn until_lock_waits_are_left(&self) {
        drop(self.leaves_lock_waits.subscribe().wait_for(|leaves| *leaves).await);
    }
}
