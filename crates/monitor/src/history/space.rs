//! The used space of disks and quotas over the last week, and when they will be full at that rate.

use super::DAY_SECONDS;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use weft_types::{DiskId, VolumeId};

const HOUR_SECONDS: i64 = 3600;
const WEEK_SECONDS: i64 = 7 * DAY_SECONDS;
/// Within the last day. Of the days before it, one sample of each hour stays.
const SAMPLE_SECONDS: i64 = 600;
/// A forecast needs samples over at least this time.
const SHORTEST_TREND_SECONDS: i64 = HOUR_SECONDS;

/// Seconds since 1970, and bytes.
pub type Sample = (i64, u64);

#[derive(Clone, Copy, Debug)]
pub enum Gauge {
    /// Used, not free: a file system that is enlarged has not emptied.
    DiskUsed(DiskId),
    QuotaUsed(VolumeId),
    Fits(VolumeId),
}

/// Its key in the file.
impl fmt::Display for Gauge {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DiskUsed(disk) => write!(formatter, "disk {disk}"),
            Self::QuotaUsed(volume) => write!(formatter, "quota {}", volume.0),
            Self::Fits(volume) => write!(formatter, "fits {}", volume.0),
        }
    }
}

/// The least of several is what holds for all of them together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(tag = "trend", rename_all = "snake_case")]
pub enum Forecast {
    Full,
    Filling { full_in_hours: u64 },
    TooLittleHistory,
    NotFilling,
}

impl Forecast {
    #[must_use]
    pub const fn hours(self) -> Option<u64> {
        match self {
            Self::Full => Some(0),
            Self::Filling { full_in_hours } => Some(full_in_hours),
            Self::TooLittleHistory | Self::NotFilling => None,
        }
    }
}

/// The samples of each gauge, the oldest first.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Space(BTreeMap<String, Vec<Sample>>);

impl Space {
    /// A gauge that is left out keeps its samples until they are a week old: its node may only be rebooting.
    pub fn note(&mut self, now: i64, gauges: impl IntoIterator<Item = (Gauge, u64)>) {
        for samples in self.0.values_mut() {
            samples.retain(|(at, _)| (now - WEEK_SECONDS..=now).contains(at));
            samples.dedup_by(|(at, _), (earlier, _)| {
                now - *at > DAY_SECONDS && *at / HOUR_SECONDS == *earlier / HOUR_SECONDS
            });
        }
        self.0.retain(|_, samples| !samples.is_empty());
        for (gauge, bytes) in gauges {
            let samples = self.0.entry(gauge.to_string()).or_default();
            // All gauges are sampled in the same poll, so that the file changes once for all.
            if samples.last().is_none_or(|(at, _)| at / SAMPLE_SECONDS < now / SAMPLE_SECONDS) {
                samples.push((now, bytes));
            }
        }
    }

    pub fn since(&self, gauge: Gauge, seconds: i64) -> impl Iterator<Item = Sample> {
        self.0.get(&gauge.to_string()).into_iter().flatten().copied().filter(move |(at, _)| *at >= seconds)
    }

    /// By the faster of the last day's and the last week's growth: a deletion some days ago must not hide what fills it today.
    pub fn forecast(&self, gauge: Gauge, (now, used_bytes): Sample, free_bytes: u64) -> Forecast {
        if free_bytes == 0 {
            return Forecast::Full;
        }
        let over = |window_seconds: i64| {
            let (began, before) = self.since(gauge, now - window_seconds).next()?;
            let (seconds, grown) = (now - began, used_bytes.saturating_sub(before));
            (seconds >= SHORTEST_TREND_SECONDS).then(|| match grown {
                0 => Forecast::NotFilling,
                _ => Forecast::Filling {
                    full_in_hours: (free_bytes as f64 / grown as f64 * seconds as f64 / HOUR_SECONDS as f64) as u64,
                },
            })
        };
        [DAY_SECONDS, WEEK_SECONDS].into_iter().filter_map(over).min().unwrap_or(Forecast::TooLittleHistory)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DISK: Gauge = Gauge::DiskUsed(DiskId(1));

    /// Of a disk of 1000 bytes, after a sample in each hour.
    fn forecast_after(hours: i64, used_at: impl Fn(i64) -> i64) -> Forecast {
        let (mut space, used_at) = (Space::default(), |hour| used_at(hour).unsigned_abs());
        (0..=hours).for_each(|hour| space.note(hour * HOUR_SECONDS, [(DISK, used_at(hour))]));
        space.forecast(DISK, (hours * HOUR_SECONDS, used_at(hours)), 1000 - used_at(hours))
    }

    #[test]
    fn a_disk_that_fills_is_full_at_some_time_and_one_that_does_not_is_not() {
        assert_eq!(forecast_after(4, |hour| 100 * hour), Forecast::Filling { full_in_hours: 6 });
        assert_eq!(forecast_after(4, |_| 500), Forecast::NotFilling);
        assert_eq!(forecast_after(4, |hour| 500 - hour), Forecast::NotFilling);
        assert_eq!(forecast_after(0, |_| 500), Forecast::TooLittleHistory);
        assert_eq!(forecast_after(0, |_| 1000), Forecast::Full);
    }

    #[test]
    fn neither_an_earlier_deletion_nor_an_idle_day_hides_that_a_disk_fills() {
        let emptied = |hour| if hour < 76 { 900 } else { 20 * (hour - 76) };
        assert_eq!(forecast_after(100, emptied), Forecast::Filling { full_in_hours: 26 });
        assert_eq!(forecast_after(100, |hour| 10 * hour.min(50)), Forecast::Filling { full_in_hours: 100 });
    }

    #[test]
    fn samples_outlast_a_silent_node_and_end_after_a_week() {
        let mut space = Space::default();
        (0..2 * WEEK_SECONDS).step_by(300).for_each(|now| space.note(now, [(DISK, 1)]));
        let count = |space: &Space| space.since(DISK, 0).count();
        assert!((288..=290).contains(&count(&space)), "{}", count(&space));
        space.note(2 * WEEK_SECONDS, []);
        assert!(count(&space) >= 288);
        space.note(3 * WEEK_SECONDS, []);
        assert_eq!(space, Space::default());
    }
}
