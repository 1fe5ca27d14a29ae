//! What a disk owes, for how long, and how long its syncs have taken (design 13.1).
//!
//! Guarantees: a read costs no look at the clock. Must not know: whether that is too long; only the leader can compare disks.

use crate::data::jobs::ReadAge;
use crate::data::rest::RESTING_TICK_INTERVAL;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::sync::oneshot;
use weft_proto::sickness::DiskWork;
use weft_proto::slow_syncs::warning::{STALL, STALL_WINDOW};
use weft_types::BootTime;

/// A read may wait in a deep queue, so it counts as stalled so much later than a sync.
const READ_ALLOWANCE: Duration = Duration::from_secs(1);
/// As the leader judges it.
pub(super) const HUNG_AFTER: Duration = Duration::from_secs(2);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Latency {
    pub(crate) work: DiskWork,
    /// The disk is in quarantine, and has no other work that could show that it is well.
    pub(crate) is_probed: bool,
    /// The part of the present stall during which the data thread ran. A paused process cannot tell whether its disk has answered.
    pub(crate) observed_stall: Duration,
    last_tick: BootTime,
    reads: BTreeMap<ReadAge, usize>,
    /// The end and duration of the long syncs within the window. Syncs do not overlap, which bounds their number.
    stalls: VecDeque<(BootTime, Duration)>,
    last_probe: BootTime,
    /// A read of the data device of a disk whose syncs go to another device.
    device_probe: Option<(ReadAge, oneshot::Receiver<()>)>,
}

impl Latency {
    pub(super) fn new(now: BootTime) -> Self {
        Self { last_tick: now, ..Self::default() }
    }

    /// `stall` is the age of the disk's oldest request.
    pub(super) fn tick(&mut self, now: BootTime, stall: Duration) {
        self.observed_stall = stall.min(self.observed_stall + now.since(self.last_tick).min(RESTING_TICK_INTERVAL));
        self.last_tick = now;
        while self.stalls.front().is_some_and(|(ended, _)| now.since(*ended) >= STALL_WINDOW) {
            self.stalls.pop_front();
        }
        let has_ended = |(_, ended): &mut (ReadAge, oneshot::Receiver<()>)| {
            ended.try_recv() != Err(oneshot::error::TryRecvError::Empty)
        };
        if let Some((age, _)) = self.device_probe.take_if(has_ended) {
            self.read_ended(age);
        }
    }

    pub(super) fn sync_took(&mut self, time: Duration) {
        self.work.syncs += 1;
        // A hang is reported as such, and must not make the disk look slow for the next minute.
        let time = time.min(HUNG_AFTER);
        self.work.sync_us += u64::try_from(time.as_micros()).unwrap_or(0);
        if time >= STALL {
            self.stalls.push_back((self.last_tick, time));
        }
    }

    /// The share of the window that long syncs took.
    pub(crate) fn stalled_percent(&self) -> u64 {
        let stalled: Duration = self.stalls.iter().map(|(_, time)| *time).sum();
        u64::try_from(stalled.as_millis() * 100 / STALL_WINDOW.as_millis()).unwrap_or(100).min(100)
    }

    pub(super) fn read_begins(&mut self) -> ReadAge {
        let age = ReadAge(self.last_tick);
        *self.reads.entry(age).or_default() += 1;
        age
    }

    pub(super) fn read_ended(&mut self, age: ReadAge) {
        if let Some(count) = self.reads.get_mut(&age) {
            *count -= 1;
            if *count == 0 {
                self.reads.remove(&age);
            }
        }
    }

    pub(super) fn reads_under_way(&self) -> usize {
        self.reads.values().sum()
    }

    pub(super) fn reads_stalled_for(&self, now: BootTime) -> Duration {
        self.reads.first_key_value().map_or(Duration::ZERO, |(age, _)| now.since(age.0).saturating_sub(READ_ALLOWANCE))
    }

    /// True once in each interval.
    pub(super) fn is_probe_due(&mut self, now: BootTime) -> bool {
        let is_due = now.since(self.last_probe) >= PROBE_INTERVAL && self.device_probe.is_none();
        if is_due {
            self.last_probe = now;
        }
        is_due
    }

    /// The probe has ended when the sender is dropped.
    pub(super) fn device_probe_begins(&mut self) -> oneshot::Sender<()> {
        let (sender, ended) = oneshot::channel();
        self.device_probe = Some((self.read_begins(), ended));
        sender
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalls_count_for_a_minute_however_many_quick_syncs_lie_between() {
        let mut latency = Latency::default();
        for second in 1..=120 {
            latency.tick(BootTime::from_millis(second * 1000), Duration::ZERO);
            latency.sync_took(Duration::from_millis(800));
            (0..200).for_each(|_| latency.sync_took(Duration::from_millis(1)));
        }
        assert_eq!((latency.stalled_percent(), latency.work.mean_sync_us().map(|us| us / 1000)), (80, Some(4)));
        latency.tick(BootTime::from_millis(180_000), Duration::ZERO);
        assert_eq!(latency.stalled_percent(), 0);
        latency.sync_took(Duration::from_secs(50));
        assert_eq!(latency.stalled_percent(), 3, "one hang");
    }

    #[test]
    fn a_pause_of_the_process_is_no_stall_of_its_disk() {
        let observed_at = |ticks_ms: &[u64]| {
            let mut latency = Latency::default();
            ticks_ms.iter().for_each(|ms| latency.tick(BootTime::from_millis(*ms), Duration::from_millis(*ms)));
            latency.observed_stall
        };
        assert_eq!(observed_at(&(50..=5000).step_by(50).collect::<Vec<_>>()), Duration::from_secs(5));
        assert!(observed_at(&[50, 4950, 5000]) < HUNG_AFTER / 2);
    }
}
