//! How long the hops of a mount's reads and writes take. Counted in place, read as text by whoever asks.
//!
//! A hop is kept in nanoseconds and told in microseconds, under the names that nodes use for theirs.

use crate::core::Fallback;
use std::cell::Cell;
use std::fmt::Write;
use std::time::Duration;

/// Upper bounds of the latency histograms. A counter has its bound in its name, so a release may choose other ones.
const BUCKETS_US: [u64; 16] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000,
    5_000_000, 10_000_000,
];

/// Number and total time of one hop.
#[derive(Debug, Default)]
pub struct Hop {
    count: Cell<u64>,
    nanoseconds: Cell<u64>,
    /// Not cumulative, so that a request adds to one of them.
    buckets: [Cell<u64>; BUCKETS_US.len()],
}

impl Hop {
    pub fn took(&self, time: Duration) {
        let nanoseconds = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.count.set(self.count.get() + 1);
        self.nanoseconds.set(self.nanoseconds.get().saturating_add(nanoseconds));
        if let Some(bucket) = self.buckets.get(BUCKETS_US.partition_point(|us| us * 1000 < nanoseconds)) {
            bucket.set(bucket.get() + 1);
        }
    }
}

#[derive(Debug, Default)]
pub struct Statistics {
    /// From the moment a write was taken from the kernel to the moment it was answered.
    pub mount_write: Hop,
    pub mount_read: Hop,
    pub mount_flush: Hop,
    /// From the moment a request was given to the transport to the moment its answer came out of it.
    pub write_exchange: Hop,
    pub read_exchange: Hop,
    pub flush_exchange: Hop,
    fallbacks: [Cell<u64>; Fallback::ALL.len()],
}

impl Statistics {
    pub fn fell_back(&self, reason: Fallback) {
        self.fallbacks[reason as usize].update(|count| count + 1);
    }

    /// A line `NAME VALUE` for each counter.
    #[must_use]
    pub fn lines(&self) -> String {
        let hops = [
            ("mount_write", &self.mount_write),
            ("mount_read", &self.mount_read),
            ("mount_flush", &self.mount_flush),
            ("write_exchange", &self.write_exchange),
            ("read_exchange", &self.read_exchange),
            ("flush_exchange", &self.flush_exchange),
        ];
        let mut text = String::new();
        for (name, hop) in hops {
            // Writing to a String cannot fail.
            let _ = writeln!(text, "{name}_count {}", hop.count.get());
            let _ = writeln!(text, "{name}_us_sum {}", hop.nanoseconds.get() / 1000);
        }
        for (name, hop) in hops.iter().filter(|(name, _)| name.starts_with("mount_")) {
            let mut at_most = 0;
            for (bound_us, count) in BUCKETS_US.iter().zip(&hop.buckets) {
                at_most += count.get();
                let _ = writeln!(text, "{name}_us_le_{bound_us} {at_most}");
            }
        }
        for (reason, name) in Fallback::ALL {
            let _ = writeln!(text, "read_fallback_{name} {}", self.fallbacks[reason as usize].get());
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hops_shorter_than_a_microsecond_add_up() {
        let statistics = Statistics::default();
        for _ in 0..10 {
            statistics.mount_write.took(Duration::from_nanos(300));
        }
        let lines = statistics.lines();
        assert!(lines.contains("mount_write_count 10\n"), "{lines}");
        assert!(lines.contains("mount_write_us_sum 3\n"), "{lines}");
        assert!(lines.contains("mount_write_us_le_100 10\nmount_write_us_le_250 10\n"), "{lines}");
        assert!(lines.contains("read_exchange_count 0\n"), "{lines}");
    }
}
