//! The 99th percentile of a mount's latencies, for the nodes that pace their background work by it (decision 0057).

use std::time::Duration;
use weft_proto::data::BUSY_INTERVAL;
use weft_types::BootTime;

/// A mount is busy when its requests together last a quarter of the time. Below that, latency costs its guests little.
const BUSY_PARTS: u32 = 4;
/// A uniform sample of more would give the same answer.
const MOST_SAMPLES: usize = 1 << 16;

#[derive(Default, Debug)]
pub struct Tail {
    began: BootTime,
    waited: Duration,
    samples_us: Vec<u32>,
}

impl Tail {
    /// At the end of an interval in which the mount was busy, returns its percentile in microseconds.
    pub fn answered(&mut self, took: Duration, now: BootTime) -> Option<u32> {
        self.waited += took;
        if self.samples_us.len() < MOST_SAMPLES {
            self.samples_us.push(u32::try_from(took.as_micros()).unwrap_or(u32::MAX));
        }
        let interval = now.since(self.began);
        if interval < BUSY_INTERVAL {
            return None;
        }
        let rank = self.samples_us.len() * 99 / 100;
        let p99_us = (self.waited >= interval / BUSY_PARTS).then(|| *self.samples_us.select_nth_unstable(rank).1);
        (self.began, self.waited) = (now, Duration::ZERO);
        self.samples_us.clear();
        p99_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_mount_that_waits_much_of_the_time_reports() {
        let reports = |every_ms: u64| -> Vec<u32> {
            let (mut tail, took) =
                (Tail::default(), |n: u64| Duration::from_micros(if n.is_multiple_of(50) { 3000 } else { 500 }));
            (1..=1000 / every_ms).filter_map(|n| tail.answered(took(n), BootTime::from_millis(n * every_ms))).collect()
        };
        assert_eq!(reports(1), [3000, 3000]);
        assert!(reports(20).is_empty());
    }
}
