//! The time of day at which the intervals of a schedule begin, in a named time zone, so that all nodes agree on it.
//!
//! Guarantees: a time that a change to or from summer time skips or repeats begins exactly one interval.

use crate::series::Interval;
use jiff::Timestamp;
use jiff::civil::Time;
use jiff::tz::{Offset, TimeZone};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

const DAY_SECONDS: i64 = 86_400;
/// 1970 began on a Thursday.
const FIRST_MONDAY: i64 = 4;
const WEEKDAYS: [&str; 7] = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct TimeOfDay {
    /// Monday is 0.
    weekday: Option<u8>,
    minutes: u16,
    zone: String,
    /// Stands in for the zone on a machine that has no time zone database.
    offset_seconds: i32,
    /// When it was set. The interval that was under way then is not made up for.
    from_seconds: i64,
}

impl TimeOfDay {
    /// A time that is given again keeps the moment at which it was first set.
    #[must_use]
    pub fn unless_same_as(self, stored: Option<&Self>) -> Self {
        let is_same = |it: &&Self| (it.weekday, it.minutes, &it.zone) == (self.weekday, self.minutes, &self.zone);
        stored.filter(is_same).cloned().unwrap_or(self)
    }

    #[must_use]
    pub fn zone(&self) -> TimeZone {
        let fixed = |_| TimeZone::fixed(Offset::from_seconds(self.offset_seconds).unwrap_or(Offset::UTC));
        TimeZone::get(&self.zone).unwrap_or_else(fixed)
    }

    /// # Errors
    /// When intervals of this length do not keep to the time.
    pub fn check(&self, every: Interval) -> Result<(), &'static str> {
        let (every, day) = (every.seconds(), DAY_SECONDS.unsigned_abs());
        match self.weekday {
            Some(_) if !every.is_multiple_of(7 * day) => Err("a day of the week needs --every 7d, or a multiple"),
            _ if every.is_multiple_of(day) || day.is_multiple_of(every) => Ok(()),
            _ => Err("--at needs an interval of whole days, or one that divides a day, for example --every 6h"),
        }
    }

    fn slot(&self, every: Interval, moment: Timestamp) -> Option<Timestamp> {
        let (zone, every) = (self.zone(), i64::from(every.0.get()));
        let anchor = (FIRST_MONDAY + i64::from(self.weekday.unwrap_or(0))) * DAY_SECONDS + i64::from(self.minutes) * 60;
        // Wall-clock times are counted as if they were UTC.
        let wall = moment.as_second() + i64::from(zone.to_offset(moment).seconds());
        let latest = wall - (wall - anchor).rem_euclid(every);
        let real = |wall| zone.to_timestamp(Offset::UTC.to_datetime(Timestamp::from_second(wall).ok()?)).ok();
        [latest + every, latest, latest - every].into_iter().filter_map(real).filter(|slot| *slot <= moment).max()
    }
}

impl Interval {
    /// The beginning of the interval that a moment lies in. `None` before the first one.
    pub(crate) fn slot_at(self, at: Option<&TimeOfDay>, moment: Timestamp) -> Option<Timestamp> {
        match at {
            Some(at) => at.slot(self, moment).filter(|slot| slot.as_second() >= at.from_seconds),
            None => Some(self.slot(moment)),
        }
    }

    /// Whether an interval has begun, and `last` does not lie in it.
    pub(crate) fn is_due(self, at: Option<&TimeOfDay>, last: Option<Timestamp>, now: Timestamp) -> bool {
        self.slot_at(at, now).is_some_and(|slot| last.and_then(|last| self.slot_at(at, last)) != Some(slot))
    }
}

impl FromStr for TimeOfDay {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || "write the time as 02:30, `sat 23:00` or `02:30 Europe/Berlin`".to_owned();
        let mut words = text.split_whitespace().peekable();
        let weekday = words.next_if(|word| word.starts_with(char::is_alphabetic)).map(|word| {
            let is_meant = |day: &&str| word.len() >= 3 && day.starts_with(&word.to_lowercase());
            WEEKDAYS.iter().position(is_meant).map(|day| day as u8).ok_or_else(wrong)
        });
        let time = words.next().and_then(|time| Time::strptime("%H:%M", time).ok()).ok_or_else(wrong)?;
        let zone = match (words.next(), words.next()) {
            (None, _) => TimeZone::try_system().unwrap_or(TimeZone::UTC),
            (Some(name), None) => TimeZone::get(name).map_err(|_| {
                format!("this machine knows no time zone `{}`: {}, and install tzdata", name.escape_default(), wrong())
            })?,
            _ => return Err(wrong()),
        };
        let name =
            zone.iana_name().ok_or("this machine's time zone has no name: write it, as in `02:30 Europe/Berlin`")?;
        let now = Timestamp::now();
        Ok(Self {
            weekday: weekday.transpose()?,
            minutes: u16::from(time.hour().unsigned_abs()) * 60 + u16::from(time.minute().unsigned_abs()),
            zone: name.to_owned(),
            offset_seconds: zone.to_offset(now).seconds(),
            from_seconds: now.as_second(),
        })
    }
}

impl fmt::Display for TimeOfDay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(day) = self.weekday.and_then(|day| WEEKDAYS.get(usize::from(day))) {
            write!(f, "{} ", &day[..3])?;
        }
        write!(f, "{:02}:{:02} {}", self.minutes / 60, self.minutes % 60, self.zone.escape_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::ToSpan;

    const DAILY: Interval = Interval(std::num::NonZeroU32::new(86_400).unwrap());

    /// When a timer that fires each minute finds a run due, from noon of the first day on.
    fn runs(at: &str, every: Interval, first_day: &str, days: i64) -> Vec<String> {
        let begin: Timestamp = format!("{first_day}T12:00Z").parse().unwrap();
        let (at, mut last) = (TimeOfDay { from_seconds: begin.as_second(), ..at.parse().unwrap() }, None);
        let minutes = begin.series(1.minute()).take(days as usize * 1440);
        let due = minutes.filter(|now| every.is_due(Some(&at), last, *now) && last.insert(*now) == now);
        due.map(|now| now.to_zoned_datetime(at.zone()).strftime("%a %H:%M").to_string()).collect()
    }

    #[test]
    fn each_day_has_one_run_also_when_summer_time_skips_or_repeats_its_time() {
        assert_eq!(runs("2:30 Europe/Berlin", DAILY, "2026-03-27", 3), ["Sat 02:30", "Sun 03:30", "Mon 02:30"]);
        assert_eq!(runs("02:30 Europe/Berlin", DAILY, "2026-10-23", 3), ["Sat 02:30", "Sun 02:30", "Mon 02:30"]);
        let weekly = Interval((7 * 86_400).try_into().unwrap());
        assert_eq!(runs("Sat 23:00 America/New_York", weekly, "2026-10-23", 10), ["Sat 23:00", "Sat 23:00"]);
    }

    #[test]
    fn what_is_no_time_or_does_not_fit_the_interval_is_refused() {
        for bad in ["", "25:00", "2", "2:30pm", "2:30 pm", "s 02:30", "02:30 Mars/Base", "02:30 UTC x"] {
            assert!(bad.parse::<TimeOfDay>().is_err(), "{bad}");
        }
        let check =
            |at: &str, hours: u32| at.parse::<TimeOfDay>().unwrap().check(Interval((hours * 3600).try_into().unwrap()));
        assert!(check("02:30 UTC", 6).is_ok() && check("02:30 UTC", 48).is_ok());
        assert!(check("02:30 UTC", 5).is_err() && check("sat 02:30 UTC", 24).is_err());
    }
}
