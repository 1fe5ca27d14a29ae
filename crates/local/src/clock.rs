//! The clocks of this machine.
//!
//! Responsible for: what leases run by, and what file times come from. Guarantees: leases run out while the machine sleeps, and whatever
//! somebody sets a clock to (design 4.1). Must not know: leases. Crates that are PURE (docs/internals/ARCHITECTURE.md) do not use it: their time
//! comes with the event.

use rustix::time::{ClockId, Timespec, clock_gettime};
use std::sync::LazyLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use weft_types::{BootTime, Timestamp};

/// It goes on counting while the machine sleeps, so a sleeper wakes without its leases.
const LEASE_CLOCK: ClockId = ClockId::Boottime;

/// CLOCK_BOOTTIME, by which leases run.
#[must_use]
pub fn boot_time() -> BootTime {
    time_of(clock_gettime(LEASE_CLOCK))
}

fn time_of(clock: Timespec) -> BootTime {
    let seconds = u64::try_from(clock.tv_sec).unwrap_or(0);
    let nanoseconds = u64::try_from(clock.tv_nsec).unwrap_or(0);
    BootTime { nanoseconds: seconds.saturating_mul(1_000_000_000).saturating_add(nanoseconds) }
}

/// For file times only.
#[must_use]
pub fn wall_clock() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp { seconds: i64::try_from(since.as_secs()).unwrap_or(i64::MAX), nanoseconds: since.subsec_nanos() }
}

/// Machines whose clocks agree send their heartbeats at the same moment, so that they share quorum rounds and wake everybody once.
/// Whatever the clock says, this is no longer than the interval.
#[must_use]
pub fn until_multiple_of(interval: Duration) -> Duration {
    let past = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() % interval.as_nanos();
    interval - Duration::from_nanos(past as u64)
}

/// The hour by which keys age. `WEFT_TEST_HOUR_MS` shortens it, so that a test of real processes sees keys expire.
#[must_use]
pub fn key_hour() -> Duration {
    static HOUR: LazyLock<Duration> = LazyLock::new(|| {
        let hour_ms = std::env::var("WEFT_TEST_HOUR_MS").ok().and_then(|text| text.parse().ok());
        Duration::from_millis(hour_ms.unwrap_or(HOUR_MS).clamp(1, HOUR_MS))
    });
    const HOUR_MS: u64 = 3_600_000;
    *HOUR
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_types::limits::{NODE_LEASE, SESSION_TTL};

    /// What a clock of a machine says that was awake for so long, and slept for so long.
    fn says(clock: ClockId, awake_s: i64, asleep_s: i64) -> BootTime {
        let counted_s = if clock == ClockId::Boottime { asleep_s } else { 0 };
        time_of(Timespec { tv_sec: awake_s + counted_s, tv_nsec: 0 })
    }

    /// A machine that sleeps longer than its leases last wakes without them.
    #[test]
    fn attack_suspend() {
        let passed = |clock| says(clock, 101, 60).since(says(clock, 100, 0));
        for lease in [NODE_LEASE, SESSION_TTL] {
            assert!(passed(LEASE_CLOCK) > lease);
            assert!(passed(ClockId::Monotonic) < lease, "the planted bug has no effect: a clock that stops in sleep");
        }
    }

    #[test]
    fn the_boot_clock_advances() {
        let before = boot_time();
        std::thread::sleep(Duration::from_millis(2));
        assert!(boot_time().since(before) >= Duration::from_millis(2));
    }
}
