//! What a program is told of a file.

use std::time::{Duration, SystemTime};
use weft_types::{Attributes, FileKind, Timestamp};

#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Metadata {
    pub kind: FileKind,
    pub size_bytes: u64,
    /// What it takes on each replica. Less than its size if it has holes.
    pub allocated_bytes: u64,
    /// Permission bits.
    pub mode: u16,
    pub user: u32,
    pub group: u32,
    pub modified: SystemTime,
    pub created: SystemTime,
}

impl From<Attributes> for Metadata {
    fn from(attributes: Attributes) -> Self {
        Self {
            kind: attributes.kind,
            size_bytes: attributes.size_bytes,
            allocated_bytes: attributes.allocated_bytes,
            mode: attributes.mode,
            user: attributes.uid,
            group: attributes.gid,
            modified: system_time(attributes.modified),
            created: system_time(attributes.created),
        }
    }
}

/// A time that this machine cannot express becomes the epoch.
fn system_time(time: Timestamp) -> SystemTime {
    let seconds = Duration::from_secs(time.seconds.unsigned_abs());
    let whole = if time.seconds < 0 {
        SystemTime::UNIX_EPOCH.checked_sub(seconds)
    } else {
        SystemTime::UNIX_EPOCH.checked_add(seconds)
    };
    whole
        .and_then(|whole| whole.checked_add(Duration::from_nanos(time.nanoseconds.into())))
        .unwrap_or(SystemTime::UNIX_EPOCH)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_before_the_epoch_and_beyond_the_clock_are_told() {
        let at = |seconds| system_time(Timestamp { seconds, nanoseconds: 500_000_000 });
        assert_eq!(at(1), SystemTime::UNIX_EPOCH + Duration::from_millis(1500));
        assert_eq!(at(-1), SystemTime::UNIX_EPOCH - Duration::from_millis(500));
        let beyond = Timestamp { seconds: i64::MAX, nanoseconds: u32::MAX };
        assert_eq!(system_time(beyond), SystemTime::UNIX_EPOCH);
    }
}
