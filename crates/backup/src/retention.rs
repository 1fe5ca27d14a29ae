//! Which snapshots of a series stay. This decides and does nothing.
//!
//! Only periods that have a snapshot count, so nothing expires while no new ones come. Of a period the first one stays: that choice
//! never changes, so boxes that decide at different moments agree.

use crate::time_of_day::TimeOfDay;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

/// So many snapshots of one file are always possible.
const MAX_KEPT: usize = 60;
const DAY_SECONDS: i64 = 86_400;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Period {
    Each,
    Hour,
    Day,
    Week,
    Month,
    Year,
}

impl Period {
    const ALL: [Self; 6] = [Self::Each, Self::Hour, Self::Day, Self::Week, Self::Month, Self::Year];

    const fn unit(self) -> &'static str {
        match self {
            Self::Each => "",
            Self::Hour => "h",
            Self::Day => "d",
            Self::Week => "w",
            Self::Month => "mo",
            Self::Year => "y",
        }
    }

    /// A number that all moments of one period have.
    fn of(self, moment: Timestamp, zone: &TimeZone) -> i128 {
        let (seconds, date) =
            (moment.as_second() + i64::from(zone.to_offset(moment).seconds()), zone.to_datetime(moment));
        match self {
            Self::Each => moment.as_nanosecond(),
            Self::Hour => moment.as_second().div_euclid(3600).into(),
            Self::Day => seconds.div_euclid(DAY_SECONDS).into(),
            // Weeks begin on Monday, and 1970 began on a Thursday.
            Self::Week => (seconds + 3 * DAY_SECONDS).div_euclid(7 * DAY_SECONDS).into(),
            Self::Month => i128::from(date.year()) * 12 + i128::from(date.month()),
            Self::Year => date.year().into(),
        }
    }
}

/// `3,24h,7d`: the last three, and one of each of the last 24 hours and 7 days. The newest always stays.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(try_from = "String", into = "String")]
pub struct Retention(BTreeMap<Period, u16>);

impl Retention {
    /// How many snapshots stay at most.
    #[must_use]
    pub fn most_kept(&self) -> u64 {
        self.0.values().copied().map(u64::from).sum()
    }

    /// The moments whose snapshots stay. Days are those of the zone of `at`, or else of UTC.
    #[must_use]
    pub fn kept(&self, moments: &BTreeSet<Timestamp>, at: Option<&TimeOfDay>) -> BTreeSet<Timestamp> {
        let zone = at.map_or(TimeZone::UTC, TimeOfDay::zone);
        let mut kept: BTreeSet<_> = moments.last().copied().into_iter().collect();
        for (period, count) in &self.0 {
            let mut firsts: Vec<_> = moments.iter().copied().collect();
            firsts.dedup_by_key(|moment| period.of(*moment, &zone));
            kept.extend(firsts.iter().rev().take(usize::from(*count)));
        }
        kept
    }
}

/// The same for backups, of which any number can stay.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(try_from = "String", into = "String")]
pub struct LongRetention(pub Retention);

impl TryFrom<String> for LongRetention {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<LongRetention> for String {
    fn from(retention: LongRetention) -> Self {
        retention.0.to_string()
    }
}

impl FromStr for LongRetention {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || "write counts with h, d, w, mo, y or no unit, each once, for example 24h,7d,4w".to_owned();
        let mut rules = BTreeMap::new();
        for rule in text.split(',') {
            let (count, unit) = rule.split_at(rule.find(|c: char| !c.is_ascii_digit()).unwrap_or(rule.len()));
            let period = Period::ALL.into_iter().find(|period| period.unit() == unit).ok_or_else(wrong)?;
            let count: u16 = count.parse().map_err(|_| wrong())?;
            if count == 0 || rules.insert(period, count).is_some() {
                return Err(wrong());
            }
        }
        Ok(Self(Retention(rules)))
    }
}

impl FromStr for Retention {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let LongRetention(Self(rules)) = text.parse()?;
        match rules.values().copied().map(usize::from).sum() {
            ..=MAX_KEPT => Ok(Self(rules)),
            sum => Err(format!(
                "that keeps {sum} snapshots, and {MAX_KEPT} are possible: keep fewer, for example 24h,7d,4w"
            )),
        }
    }
}

impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rules: Vec<_> = self.0.iter().map(|(period, count)| format!("{count}{}", period.unit())).collect();
        f.write_str(&rules.join(","))
    }
}

impl TryFrom<String> for Retention {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Retention> for String {
    fn from(retention: Retention) -> Self {
        retention.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::ToSpan;

    fn at(text: &str) -> Timestamp {
        format!("2025-{text}Z").parse().unwrap()
    }

    #[test]
    fn thinning_after_each_snapshot_leaves_the_first_of_each_period() {
        let retention: Retention = "2,3h,2d,2w,2mo".parse().unwrap();
        let all: BTreeSet<_> =
            at("01-01T00:00").series(15.minutes()).take_while(|next| *next <= at("03-13T10:45")).collect();
        let mut left = BTreeSet::new();
        for moment in &all {
            left.insert(*moment);
            left = retention.kept(&left, None);
        }
        let days = ["02-01", "03-01", "03-03", "03-10", "03-12", "03-13"].map(|day| at(&format!("{day}T00:00")));
        let today = ["08:00", "09:00", "10:00", "10:30", "10:45"].map(|time| at(&format!("03-13T{time}")));
        assert_eq!(left, days.into_iter().chain(today).collect());
        assert_eq!(left, retention.kept(&all, None));
    }

    #[test]
    fn a_long_pause_expires_nothing_and_the_newest_stays() {
        let moments = ["01-01T01:00", "01-01T02:00", "09-01T00:00", "09-01T00:30"].map(at).into();
        assert_eq!("3h".parse::<Retention>().unwrap().kept(&moments, None), moments);
    }

    #[test]
    fn backups_stay_for_years_and_their_days_are_those_of_the_schedule() {
        let LongRetention(keep) = "90d,3y".parse().unwrap();
        let nights: BTreeSet<_> = at("01-01T01:00").series(24.hours()).take(2000).collect();
        assert_eq!(keep.kept(&nights, None).len(), 93);
        // 01:30 in Berlin, before and after summer time begins, lies in one day of UTC.
        let nights = ["03-30T00:30", "03-30T23:30", "03-31T23:30"].map(at).into();
        assert_eq!(keep.kept(&nights, Some(&"01:30 Europe/Berlin".parse().unwrap())), nights);
        assert_eq!(keep.kept(&nights, None).len(), 2);
    }

    #[test]
    fn rules_that_keep_nothing_or_too_much_are_refused() {
        assert_eq!("7d,24h,3".parse::<Retention>().unwrap().to_string(), "3,24h,7d");
        for bad in ["", "0", "h", "5m", "1h,2h", "1h,", "-1", "48h,13d", "99999999d"] {
            assert!(bad.parse::<Retention>().is_err(), "{bad}");
        }
    }
}
