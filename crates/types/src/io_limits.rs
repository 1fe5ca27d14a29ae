//! The I/O limits of an image, and their text in an extended attribute (decision 0063).
//!
//! Must not know: how a limit is enforced.

use serde::Serialize;
use std::fmt;

/// On a file, or on the volume's root as the default of all files.
pub const LIMITS_ATTRIBUTE: &str = "trusted.weft.limits";
pub const MAX_BURST_SECONDS: u64 = 3600;

/// A field that is `None` takes the volume's default. A rate of 0 means no limit, whatever the default is.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Debug, Default)]
pub struct IoLimits {
    pub iops: Option<u64>,
    pub bytes_per_second: Option<u64>,
    /// An image that was idle may use so many seconds' worth of its limits at once.
    pub burst_seconds: Option<u64>,
}

impl IoLimits {
    /// Skips what it does not understand, so that a later release can add fields.
    #[must_use]
    pub fn decode(value: &[u8]) -> Self {
        let text = String::from_utf8_lossy(value);
        let field = |name: &str| {
            let mut pairs = text.split(|c: char| c == ',' || c.is_whitespace()).filter_map(|pair| pair.split_once('='));
            pairs.find(|(key, _)| *key == name).and_then(|(_, number)| number.parse::<u64>().ok())
        };
        Self {
            iops: field("iops"),
            bytes_per_second: field("bytes_per_second"),
            burst_seconds: field("burst_seconds").map(|seconds| seconds.min(MAX_BURST_SECONDS)),
        }
    }

    /// The attribute's value; empty when nothing is set.
    #[must_use]
    pub fn encode(self) -> String {
        let fields =
            [("iops", self.iops), ("bytes_per_second", self.bytes_per_second), ("burst_seconds", self.burst_seconds)];
        let set = fields.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", value?)));
        set.collect::<Vec<_>>().join(",")
    }

    #[must_use]
    pub fn or(self, default: Self) -> Self {
        Self {
            iops: self.iops.or(default.iops),
            bytes_per_second: self.bytes_per_second.or(default.bytes_per_second),
            burst_seconds: self.burst_seconds.or(default.burst_seconds),
        }
    }

    #[must_use]
    pub fn is_unlimited(self) -> bool {
        self.iops.unwrap_or(0) == 0 && self.bytes_per_second.unwrap_or(0) == 0
    }
}

impl fmt::Display for IoLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_unlimited() {
            return f.pad("none");
        }
        let set = |value: Option<u64>| value.filter(|value| *value > 0);
        let bandwidth = |bytes: u64| match bytes {
            _ if bytes.is_multiple_of(1 << 20) => format!("{} MiB/s", bytes >> 20),
            ..0x10_0000 => format!("{} KiB/s", bytes >> 10),
            _ => format!("{:.1} MiB/s", bytes as f64 / f64::from(1 << 20)),
        };
        let parts = [
            set(self.iops).map(|iops| format!("{iops} IOPS")),
            set(self.bytes_per_second).map(bandwidth),
            set(self.burst_seconds).map(|seconds| format!("burst {seconds} s")),
        ];
        f.pad(&parts.into_iter().flatten().collect::<Vec<_>>().join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_field_falls_back_to_the_default_and_zero_lifts_it() {
        let default = IoLimits::decode(b"iops=500,bytes_per_second=1048576\n");
        let own = IoLimits::decode(b"iops=0 later=7,burst_seconds=99999,bytes_per_second=\xff");
        assert_eq!(own.or(default).to_string(), "1 MiB/s, burst 3600 s");
        assert_eq!(IoLimits::decode(default.encode().as_bytes()), default);
        assert!(own.is_unlimited() && IoLimits::default().encode().is_empty());
    }
}
