//! Sizes and times as people write and read them. Binary units only, named as such.

use std::time::Duration;
pub use weft_local::size::{bytes as parse_bytes, disk_bytes as parse_disk_bytes, mebibytes as parse_mebibytes};

const UNITS: [(&str, u64); 5] = [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];

/// `1536` becomes `1.5 KiB`.
#[must_use]
pub fn bytes(count: u64) -> String {
    let (unit, scale) = UNITS.iter().find(|(_, scale)| count >= *scale).copied().unwrap_or(("B", 1));
    if scale == 1 {
        return format!("{count} B");
    }
    let tenths = u128::from(count) * 10 / u128::from(scale);
    if tenths >= 1000 { format!("{} {unit}", count / scale) } else { format!("{}.{} {unit}", tenths / 10, tenths % 10) }
}

/// Reads `30s`, `15 min`, `1h30m`, `7 days`, `2w`.
///
/// # Errors
/// One sentence that says what is accepted.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let span = text.trim().parse::<jiff::Span>();
    let length = span.and_then(|span| span.to_duration(jiff::SpanRelativeTo::days_are_24_hours()));
    // Settings are stored in seconds.
    let length = length.ok().filter(|length| length.is_positive() && length.subsec_nanos() == 0);
    length.map(jiff::SignedDuration::unsigned_abs).ok_or_else(|| {
        let text = text.escape_debug();
        format!("`{text}` is not a duration: write numbers with s, m, h, d or w, for example 2h or 1h30m")
    })
}

/// `3725` seconds become `1h 2m`.
#[must_use]
pub fn seconds(count: u64) -> String {
    match count {
        0..60 => format!("{count}s"),
        60..3600 => format!("{}m {}s", count / 60, count % 60),
        3600..86_400 => format!("{}h {}m", count / 3600, count % 3600 / 60),
        _ => format!("{}d {}h", count / 86_400, count % 86_400 / 3600),
    }
}

/// A moment given as seconds since 1970, in UTC: `2025-03-09 14:05:59`. One that no calendar has is shown as it came.
#[must_use]
pub fn utc(seconds_since_1970: i64) -> String {
    match jiff::Timestamp::from_second(seconds_since_1970) {
        Ok(moment) => moment.strftime("%Y-%m-%d %H:%M:%S").to_string(),
        Err(_) => format!("{seconds_since_1970} s since 1970"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_read_back_in_binary_units() {
        assert_eq!(parse_bytes("4MiB"), Ok(4 << 20));
        assert_eq!(parse_bytes("64k"), Ok(64 << 10));
        assert_eq!(parse_bytes("1.5G"), Ok(3 << 29));
        assert_eq!(parse_bytes("17"), Ok(17));
        for bad in ["", "x", "4MB/s", "-1", "99999999999T"] {
            assert!(parse_bytes(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn sizes_are_shown_with_three_digits_at_most_before_the_unit() {
        assert_eq!(bytes(0), "0 B");
        assert_eq!(bytes(1023), "1023 B");
        assert_eq!(bytes(1536), "1.5 KiB");
        assert_eq!([65_536, 102_399].map(bytes), ["64.0 KiB", "99.9 KiB"]);
        assert_eq!(bytes(4 << 20), "4.0 MiB");
        assert_eq!(bytes(300 << 20), "300 MiB");
    }

    #[test]
    fn a_duration_needs_a_unit_and_is_not_zero() {
        assert_eq!(parse_duration("2h"), Ok(Duration::from_secs(7200)));
        for text in ["2w", "14d", "14 days", "1 week 7d", "336h", "1209600s"] {
            assert_eq!(parse_duration(text), Ok(Duration::from_secs(14 * 86_400)), "{text}");
        }
        for text in ["90m", "90 min", "1h30m", " 1 hour 30 minutes ", "1h 1800s", "1.5h"] {
            assert_eq!(parse_duration(text), Ok(Duration::from_secs(5400)), "{text}");
        }
        for wrong in
            ["", "2", "0s", "h", "1h30", "1:30", "1.5s", "1M", "1mo", "1h ago", "500ms", "-1s", "99999999999999999w"]
        {
            assert!(parse_duration(wrong).is_err(), "{wrong}");
        }
        assert_eq!(seconds(3725), "1h 2m");
    }

    #[test]
    fn moments_are_shown_in_the_civil_calendar() {
        assert_eq!(utc(0), "1970-01-01 00:00:00");
        assert_eq!(utc(951_782_400), "2000-02-29 00:00:00");
        assert_eq!(utc(1_741_529_159), "2025-03-09 14:05:59");
        assert_eq!(utc(-1), "1969-12-31 23:59:59");
        assert_eq!(utc(i64::MAX), "9223372036854775807 s since 1970");
    }
}
