//! A queue of requests that wait for a newer map, for the end of a delay, or for their turn.
//!
//! Guarantees: a request that names a newer map than the applied one is not looked at before that map is (design 4.2);
//! the queue is bounded in number, bytes and time. Must not know: what a request is.

use std::collections::VecDeque;
use weft_types::limits::MAX_HELD_REQUESTS;
use weft_types::{BootTime, MapVersion};

/// What a held request waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Until {
    Map(MapVersion),
    Time(BootTime),
    Turn,
}

/// Where a request joins the queue.
#[derive(Clone, Copy)]
pub(super) enum End {
    Front,
    Back,
}

struct Held<T> {
    until: Until,
    deadline: BootTime,
    bytes: usize,
    item: T,
}

/// Requests set aside, oldest first.
pub(crate) struct Waiting<T> {
    held: VecDeque<Held<T>>,
    bytes: usize,
    limit_bytes: usize,
}

/// There is no room; the request comes back.
pub(crate) struct Full<T>(pub(crate) T);

impl<T> Waiting<T> {
    pub(crate) const fn new(limit_bytes: usize) -> Self {
        Self { held: VecDeque::new(), bytes: 0, limit_bytes }
    }

    pub(crate) fn for_map(
        &mut self,
        version: MapVersion,
        deadline: BootTime,
        bytes: usize,
        item: T,
    ) -> Result<(), Full<T>> {
        self.hold(End::Back, Held { until: Until::Map(version), deadline, bytes, item })
    }

    pub(crate) fn for_time(&mut self, release: BootTime, bytes: usize, item: T) -> Result<(), Full<T>> {
        // It is released by time, so its deadline is the release itself.
        self.hold(End::Back, Held { until: Until::Time(release), deadline: release, bytes, item })
    }

    pub(super) fn for_turn(&mut self, end: End, deadline: BootTime, bytes: usize, item: T) -> Result<(), Full<T>> {
        self.hold(end, Held { until: Until::Turn, deadline, bytes, item })
    }

    pub(super) fn first_if_fits(&mut self, fits: impl FnOnce(usize) -> bool) -> Option<T> {
        self.first_if(|held| fits(held.bytes))
    }

    pub(super) fn first_if_expired(&mut self, now: BootTime) -> Option<T> {
        self.first_if(|held| held.deadline <= now)
    }

    fn first_if(&mut self, wanted: impl FnOnce(&mut Held<T>) -> bool) -> Option<T> {
        let held = self.held.pop_front_if(wanted)?;
        self.bytes -= held.bytes;
        Some(held.item)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    fn hold(&mut self, end: End, held: Held<T>) -> Result<(), Full<T>> {
        if self.held.len() >= MAX_HELD_REQUESTS || self.bytes + held.bytes > self.limit_bytes {
            return Err(Full(held.item));
        }
        self.bytes += held.bytes;
        match end {
            End::Front => self.held.push_front(held),
            End::Back => self.held.push_back(held),
        }
        Ok(())
    }

    /// Takes out what may go on at this map version and time.
    pub(crate) fn released(&mut self, applied: MapVersion, now: BootTime) -> Vec<T> {
        self.take(|held| match held.until {
            Until::Map(version) => version <= applied,
            Until::Time(release) => release <= now,
            Until::Turn => false,
        })
    }

    /// Takes out what has waited too long.
    pub(crate) fn expired(&mut self, now: BootTime) -> Vec<T> {
        self.take(|held| matches!(held.until, Until::Map(_)) && held.deadline <= now)
    }

    /// Takes out everything.
    pub(crate) fn all(&mut self) -> Vec<T> {
        self.take(|_| true)
    }

    /// When the next one is released by time.
    pub(crate) fn next_release(&self) -> Option<BootTime> {
        let time = |held: &Held<T>| match held.until {
            Until::Time(release) => Some(release),
            Until::Map(_) | Until::Turn => None,
        };
        self.held.iter().filter_map(time).min()
    }

    fn take(&mut self, wanted: impl Fn(&Held<T>) -> bool) -> Vec<T> {
        if !self.held.iter().any(&wanted) {
            return Vec::new();
        }
        let mut taken = Vec::new();
        for held in std::mem::take(&mut self.held) {
            if wanted(&held) {
                self.bytes -= held.bytes;
                taken.push(held.item);
            } else {
                self.held.push_back(held);
            }
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: usize = 1 << 20;
    const V: fn(u64) -> MapVersion = MapVersion;
    const MS: fn(u64) -> BootTime = BootTime::from_millis;

    #[test]
    fn a_request_waits_until_its_map_version_is_applied() {
        let mut waiting = Waiting::new(LIMIT);
        for version in [5, 7, 6] {
            assert!(waiting.for_map(V(version), MS(100), 1, version).is_ok());
        }
        assert!(waiting.released(V(4), MS(0)).is_empty());
        assert_eq!(waiting.released(V(6), MS(0)), [5, 6]);
        assert!(waiting.expired(MS(99)).is_empty());
        assert_eq!(waiting.expired(MS(100)), [7]);
    }

    #[test]
    fn bytes_and_number_are_bounded_and_given_back() {
        let mut waiting = Waiting::new(LIMIT);
        assert!(waiting.for_map(V(1), MS(1), LIMIT, ()).is_ok());
        assert!(waiting.for_map(V(1), MS(1), 1, ()).is_err());
        assert_eq!(waiting.all().len(), 1);
        for _ in 0..MAX_HELD_REQUESTS {
            assert!(waiting.for_map(V(1), MS(1), 0, ()).is_ok());
        }
        assert!(waiting.for_map(V(1), MS(1), 0, ()).is_err());
    }

    #[test]
    fn a_slowed_write_is_released_by_time_and_never_expires() {
        let mut waiting = Waiting::new(LIMIT);
        assert!(waiting.for_time(MS(30), 1, 'b').is_ok());
        assert!(waiting.for_time(MS(20), 1, 'a').is_ok());
        assert_eq!(waiting.next_release(), Some(MS(20)));
        assert!(waiting.expired(MS(1000)).is_empty());
        assert_eq!(waiting.released(V(0), MS(20)), ['a']);
    }

    #[test]
    fn a_turn_comes_only_to_the_first_in_the_queue() {
        let mut waiting = Waiting::new(LIMIT);
        for (end, bytes) in [(End::Back, 2), (End::Back, 1), (End::Front, 3)] {
            assert!(waiting.for_turn(end, MS(100), bytes, bytes).is_ok());
        }
        assert_eq!(waiting.first_if_fits(|bytes| bytes < 3), None);
        assert_eq!(waiting.first_if_fits(|bytes| bytes == 3), Some(3));
        assert_eq!([99, 100].map(|ms| waiting.first_if_expired(MS(ms))), [None, Some(2)]);
        assert!(waiting.for_turn(End::Back, MS(100), LIMIT - 1, 0).is_ok(), "bytes were not given back");
    }
}
