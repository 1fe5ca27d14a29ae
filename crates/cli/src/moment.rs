//! A day or a time as an administrator types it, in UTC as all listings are.

use jiff::civil::{Date, DateTime, Weekday};
use jiff::tz::Offset;
use jiff::{SignedDuration, Timestamp};

/// A whole day, or one second.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Moment {
    pub start: Timestamp,
    /// The first instant after it.
    pub end: Timestamp,
}

impl Moment {
    /// # Errors
    /// One sentence that says what is accepted.
    pub fn parse(text: &str) -> Result<Self, String> {
        Self::seen_from(Timestamp::now(), text).ok_or_else(|| {
            "write a day such as 2026-03-01, yesterday or tuesday, a time such as \"2026-03-01 18:00\" in UTC, or an age such as 12h"
                .to_owned()
        })
    }

    fn seen_from(now: Timestamp, text: &str) -> Option<Self> {
        let text = text.trim().trim_end_matches("UTC").trim_end();
        let lasting = |start: Timestamp, length| Some(Self { start, end: start.checked_add(length).ok()? });
        let (today, word) = (Offset::UTC.to_datetime(now).date(), text.to_ascii_lowercase());
        if word == "now" {
            return lasting(now, SignedDuration::from_secs(1));
        }
        let is_named = |day: &Weekday| word.len() >= 3 && format!("{day:?}").to_ascii_lowercase().starts_with(&word);
        let day = match (word.as_str(), Weekday::Monday.cycle_forward().take(7).find(is_named)) {
            ("today", _) => Some(today),
            ("yesterday", _) => today.yesterday().ok(),
            (_, Some(weekday)) => today.nth_weekday(-1, weekday).ok(),
            _ => Date::strptime("%Y-%m-%d", text).ok(),
        };
        if let Some(day) = day {
            return lasting(Offset::UTC.to_timestamp(day.into()).ok()?, SignedDuration::from_hours(24));
        }
        let in_utc = || Offset::UTC.to_timestamp(text.parse::<DateTime>().ok()?).ok();
        // jiff would take a time of day for a duration.
        let ago =
            || now.checked_sub(weft_command::units::parse_duration(text).ok().filter(|_| !text.contains(':'))?).ok();
        lasting(text.parse().ok().or_else(in_utc).or_else(ago)?, SignedDuration::from_secs(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_lasts_until_midnight_and_a_weekday_is_the_last_before_today() {
        let tuesday: Timestamp = "2026-03-10T15:00Z".parse().unwrap();
        for (typed, start, end) in [
            ("yesterday", "03-09T00:00:00", "03-10T00:00:00"),
            ("Tuesday", "03-03T00:00:00", "03-04T00:00:00"),
            ("mon", "03-09T00:00:00", "03-10T00:00:00"),
            ("2026-03-01", "03-01T00:00:00", "03-02T00:00:00"),
            ("2026-03-01 18:00 UTC", "03-01T18:00:00", "03-01T18:00:01"),
            ("2026-03-01T19:00+01:00", "03-01T18:00:00", "03-01T18:00:01"),
            ("now", "03-10T15:00:00", "03-10T15:00:01"),
            ("12h", "03-10T03:00:00", "03-10T03:00:01"),
        ] {
            let [start, end] = [start, end].map(|time| format!("2026-{time}Z").parse().unwrap());
            assert_eq!(Moment::seen_from(tuesday, typed), Some(Moment { start, end }), "{typed}");
        }
        for typed in ["t", "01.03.2026", "18:00:00", ""] {
            assert_eq!(Moment::seen_from(tuesday, typed), None, "{typed}");
        }
    }
}
