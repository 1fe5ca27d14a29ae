//! Writes that have arrived and wait for the write budget, in order of arrival (design 5.14).
//!
//! A refused write would pause at its client while newer ones take the budget. Guarantees: bounded in number, bytes and time. Must not know: how
//! much of the budget is free.

use super::request::Request;
use std::collections::VecDeque;
use std::time::Duration;
use weft_types::BootTime;
use weft_types::limits::MAX_HELD_REQUESTS;

/// Within the time after which a client sends a request again.
const LONGEST_WAIT: Duration = Duration::from_secs(8);

pub(super) struct BudgetQueue<R> {
    writes: VecDeque<(BootTime, Request<R>)>,
    bytes: usize,
    limit_bytes: usize,
}

impl<R> BudgetQueue<R> {
    pub(super) const fn new(limit_bytes: usize) -> Self {
        Self { writes: VecDeque::new(), bytes: 0, limit_bytes }
    }

    /// The data of the write that is next.
    pub(super) fn next_bytes(&self) -> Option<usize> {
        self.writes.front().map(|(_, request)| request.payload.len())
    }

    /// Gives the write back if the queue is full. One that a session replays goes first, because new writes wait for the end of the replay.
    pub(super) fn push(&mut self, mut request: Request<R>, now: BootTime) -> Option<Request<R>> {
        if self.writes.len() >= MAX_HELD_REQUESTS || self.bytes + request.payload.len() > self.limit_bytes {
            return Some(request);
        }
        self.bytes += request.payload.len();
        request.has_queued = true;
        if request.new_write_to().is_some() {
            self.writes.push_back((now, request));
        } else {
            self.writes.push_front((now, request));
        }
        None
    }

    pub(super) fn pop(&mut self) -> Option<Request<R>> {
        let (_, request) = self.writes.pop_front()?;
        self.bytes -= request.payload.len();
        Some(request)
    }

    /// The next write, if it has waited too long.
    pub(super) fn pop_expired(&mut self, now: BootTime) -> Option<Request<R>> {
        let is_expired = self.writes.front().is_some_and(|(since, _)| now.since(*since) >= LONGEST_WAIT);
        if is_expired { self.pop() } else { None }
    }
}
