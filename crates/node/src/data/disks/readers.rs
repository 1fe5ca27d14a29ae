//! The threads of a disk that may wait for its device, and the jobs that wait for them.
//!
//! Guarantees: no job runs on the data thread. While the threads' queue is full, a replica that wants to read is suspended, which bounds the rest.

use crate::data::host::{Job, NoRoom, Pool};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use weft_types::BootTime;

pub(crate) struct Readers<P> {
    pool: P,
    overflow: RefCell<VecDeque<Job>>,
    /// The node's clock at its last tick, for jobs.
    ticked_nanoseconds: Arc<AtomicU64>,
}

impl<P: Pool> Readers<P> {
    pub(crate) fn new(pool: P) -> Self {
        Self { pool, overflow: RefCell::default(), ticked_nanoseconds: Arc::default() }
    }

    pub(crate) fn run(&self, job: Job) {
        self.overflow.borrow_mut().push_back(job);
        self.hand_over();
    }

    /// Gives the threads as many of the waiting jobs as they take.
    pub(crate) fn hand_over(&self) {
        let mut overflow = self.overflow.borrow_mut();
        while let Some(job) = overflow.pop_front() {
            if let Err(NoRoom(job)) = self.pool.submit(job) {
                return overflow.push_front(job);
            }
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        !self.overflow.borrow().is_empty()
    }

    pub(crate) fn tick(&self, now: BootTime) {
        self.ticked_nanoseconds.store(now.nanoseconds, Ordering::Relaxed);
    }

    /// Tells a job whether its asker may still be waiting.
    pub(crate) fn is_before(&self, deadline: BootTime) -> impl Fn() -> bool + Send + use<P> {
        let ticked = Arc::clone(&self.ticked_nanoseconds);
        move || ticked.load(Ordering::Relaxed) < deadline.nanoseconds
    }
}
