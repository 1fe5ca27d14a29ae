//! When a request is taken from the kernel, and when it is answered.
//!
//! The kernel has one queue for all files, and a write cannot be skipped without taking its data. So a guest is slowed by holding the answers
//! to its finished writes, which need no memory but keep their slots in its queue. Guarantees: what one guest has held is released in order; a
//! guest that drains its queue, as QEMU does for a migration, soon gets all of it.

use super::{REQUEST_OVERHEAD_BYTES, Scheduler};
use crate::core::FileKey;
use crate::mutants::{Mutant, planted};
use std::collections::VecDeque;
use std::time::Duration;
use weft_proto::waits::WaitReason;
use weft_types::BootTime;
use weft_types::io_limits::IoLimits;

/// A guest that has not followed an answer with a write by the second tick will not.
const TICK: Duration = Duration::from_millis(10);
/// A guest that sends nothing for so long after an answer waits for the others.
const DRAIN_AFTER: Duration = Duration::from_millis(50);

/// Stands for a task, which goes on when this is dropped.
pub type Waiter = Box<dyn std::any::Any>;

struct Held {
    until: BootTime,
    written_bytes: usize,
    _waiter: Waiter,
}

#[derive(Default)]
pub(super) struct Requests {
    pub taken: usize,
    write_bytes: usize,
    held: VecDeque<Held>,
    /// The writes that released answers will bring: of the last tick, and of this one.
    expected_bytes: [usize; 2],
    ticked_at: BootTime,
    /// When something was released that no request has followed.
    released_at: Option<BootTime>,
}

impl Requests {
    pub fn is_idle(&self) -> bool {
        self.taken == 0 && self.held.is_empty()
    }

    pub fn is_writing(&self) -> bool {
        self.write_bytes > 0 || !self.held.is_empty()
    }

    pub fn waiting(&self, now: BootTime) -> impl Iterator<Item = WaitReason> {
        self.held.iter().map(move |held| if held.until > now { WaitReason::Limit } else { WaitReason::DeepQueue })
    }

    /// A guest's share is what the others leave of half the bytes in flight, and at least an equal part.
    fn is_within_share(&self, account: &super::Account, writers: usize) -> bool {
        let (target, expected) = (account.write_target_bytes(), self.expected_bytes[0] + self.expected_bytes[1]);
        account.taken_bytes() + expected < target
            || self.write_bytes + expected < target.div_ceil(writers.max(1))
            || planted(Mutant::AnswerDeepQueueAtOnce)
    }
}

const fn with_overhead(write_bytes: usize) -> usize {
    if write_bytes == 0 { 0 } else { write_bytes + REQUEST_OVERHEAD_BYTES }
}

impl Scheduler {
    #[must_use]
    pub fn may_take(&self) -> bool {
        !self.is_paused && self.account.has_room()
    }

    /// Until the account may have room, or a pause ends.
    pub fn await_room(&mut self, waiter: Waiter) {
        self.account.await_room(waiter);
    }

    pub fn pause(&mut self) {
        self.is_paused = true;
        self.guests.values_mut().for_each(|guest| guest.requests.held.clear());
    }

    pub fn resume(&mut self) {
        self.is_paused = false;
        self.account.wake_if_room();
    }

    /// A request has come, with so much data. [`Self::give_back`] has to follow.
    pub fn take(&mut self, now: BootTime, file: FileKey, write_bytes: usize) {
        self.account.take_request(write_bytes);
        let (guest, bytes) = (self.guests.entry(file).or_default(), with_overhead(write_bytes));
        let requests = &mut guest.requests;
        if requests.taken == 0 {
            guest.progressed_at = now;
        }
        requests.taken += 1;
        requests.write_bytes += bytes;
        // A read has been here before, to be charged.
        requests.released_at.take_if(|_| bytes > 0);
        let [earlier, later] = requests.expected_bytes;
        requests.expected_bytes = [earlier.saturating_sub(bytes), later.saturating_sub(bytes.saturating_sub(earlier))];
    }

    pub fn give_back(&mut self, file: FileKey, write_bytes: usize) {
        let requests = &mut self.guests.entry(file).or_default().requests;
        requests.taken -= 1;
        requests.write_bytes -= with_overhead(write_bytes);
        self.account.give_request_back(write_bytes);
    }

    /// Charges a request to its guest's limits, and calls `waiter` if it has to wait. `written_bytes` is of a write that was given back.
    pub fn hold(
        &mut self,
        now: BootTime,
        file: FileKey,
        bytes: u64,
        written_bytes: usize,
        waiter: impl FnOnce() -> Waiter,
    ) {
        self.review(now);
        let guest = self.guests.entry(file).or_default();
        guest.is_open = true;
        let (until, requests) = (guest.rate.charge([1, bytes], now), &mut guest.requests);
        requests.released_at.take_if(|_| written_bytes == 0);
        let has_share =
            written_bytes == 0 || requests.held.is_empty() && requests.is_within_share(&self.account, self.writers);
        if !self.is_paused && (until > now || !has_share) {
            requests.held.push_back(Held { until, written_bytes: with_overhead(written_bytes), _waiter: waiter() });
            self.release(now, file);
        }
    }

    /// Releases what is due. Returns when to call this again, unless the guest has nothing held.
    pub fn release(&mut self, now: BootTime, file: FileKey) -> Option<BootTime> {
        let guest = self.guests.get_mut(&file)?;
        let requests = &mut guest.requests;
        if now.since(requests.ticked_at) >= TICK {
            (requests.ticked_at, requests.expected_bytes) = (now, [requests.expected_bytes[1], 0]);
        }
        let is_draining =
            requests.released_at.is_some_and(|at| now.since(at) >= DRAIN_AFTER) && !planted(Mutant::HoldThroughDrain);
        if is_draining {
            guest.rate.queued_until = now;
        }
        if is_draining && planted(Mutant::ForgiveDrainedDebt) {
            guest.rate.paid_until = Default::default();
        }
        while let Some(&Held { until, written_bytes, .. }) = requests.held.front() {
            if until > now && !is_draining {
                return Some(until.min(now + TICK));
            } else if written_bytes > 0 && !requests.is_within_share(&self.account, self.writers) {
                return Some(now + TICK);
            }
            requests.held.pop_front();
            requests.expected_bytes[1] += written_bytes;
            requests.released_at.get_or_insert(now);
        }
        requests.expected_bytes = [0; 2];
        None
    }

    /// Whether to look the guest's limits up now. Then [`Self::looked_up`] has to follow.
    pub fn begins_lookup(&mut self, now: BootTime, file: FileKey) -> bool {
        self.guests.get_mut(&file).is_some_and(|guest| guest.rate.begins_lookup(now))
    }

    /// `None`: the lookup has failed.
    pub fn looked_up(&mut self, now: BootTime, file: FileKey, limits: Option<IoLimits>) {
        let guest = self.guests.entry(file).or_default();
        if guest.rate.looked_up(limits, now) {
            guest.requests.held.iter_mut().for_each(|held| held.until = now);
        }
    }
}
