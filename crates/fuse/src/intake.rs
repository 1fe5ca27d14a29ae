//! Whether requests are taken from the kernel, and how many of those that were taken are not done.
//!
//! A mount that goes over to another process takes no further requests and answers those it has. Only who waits for a lock may wait for any
//! time: he gets no answer here, and the kernel asks the next process again. Must not know: what a request wants.

use std::cell::Cell;
use std::rc::Rc;
use tokio::sync::Notify;

/// What becomes of those who wait for a lock while no requests are taken.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LockWaits {
    GoOn,
    /// They get no answer: the kernel asks again.
    AreLeft,
}

pub struct Intake {
    /// `None` while it is open.
    closed: Cell<Option<LockWaits>>,
    changed: Notify,
    /// Requests under way on the client's thread.
    running: Cell<usize>,
    /// Requests that get no answer from this process.
    left: Cell<u64>,
}

impl Intake {
    /// Takes no requests until it is opened.
    pub fn new() -> Self {
        let (closed, changed) = (Cell::new(Some(LockWaits::GoOn)), Notify::new());
        Self { closed, changed, running: Cell::new(0), left: Cell::new(0) }
    }

    pub fn is_open(&self) -> bool {
        self.closed.get().is_none()
    }

    pub fn open(&self) {
        self.closed.set(None);
        self.left.set(0);
        self.changed.notify_waiters();
    }

    pub fn close(&self, waits: LockWaits) {
        self.closed.set(Some(waits));
        self.changed.notify_waiters();
    }

    pub async fn until_open(&self) {
        while !self.is_open() {
            self.changed.notified().await;
        }
    }

    pub async fn until_closed(&self) {
        while self.is_open() {
            self.changed.notified().await;
        }
    }

    pub fn leaves_waits(&self) -> bool {
        self.closed.get() == Some(LockWaits::AreLeft)
    }

    /// Ends when whoever waits for a lock gets no answer here.
    pub async fn until_waits_are_left(&self) {
        while !self.leaves_waits() {
            self.changed.notified().await;
        }
    }

    pub fn running(&self) -> usize {
        self.running.get()
    }

    /// One more request is not answered here.
    pub fn leave(&self) {
        self.left.set(self.left.get() + 1);
    }

    pub fn left(&self) -> u64 {
        self.left.get()
    }
}

/// Something that has an intake and runs requests.
pub trait Runs {
    fn intake(&self) -> &Intake;
}

/// A request is under way until this is dropped.
pub struct Running<R: Runs>(Rc<R>);

impl<R: Runs> Running<R> {
    pub fn new(runs: Rc<R>) -> Self {
        let running = &runs.intake().running;
        running.set(running.get() + 1);
        Self(runs)
    }
}

impl<R: Runs> Drop for Running<R> {
    fn drop(&mut self) {
        let running = &self.0.intake().running;
        running.set(running.get() - 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use std::task::{Context, Waker};

    impl Runs for Intake {
        fn intake(&self) -> &Intake {
            self
        }
    }

    #[test]
    fn who_waits_for_a_lock_is_left_only_when_the_kernel_asks_again() {
        let intake = Rc::new(Intake::new());
        intake.open();
        let mut context = Context::from_waker(Waker::noop());
        let mut left = pin!(intake.until_waits_are_left());
        assert!(left.as_mut().poll(&mut context).is_pending());
        let running = Running::new(Rc::clone(&intake));
        intake.close(LockWaits::GoOn);
        assert!(left.as_mut().poll(&mut context).is_pending() && !intake.is_open());
        intake.close(LockWaits::AreLeft);
        assert!(left.as_mut().poll(&mut context).is_ready());
        intake.leave();
        assert_eq!((intake.running(), intake.left()), (1, 1));
        drop(running);
        intake.open();
        assert_eq!((intake.running(), intake.left()), (0, 0));
    }
}
