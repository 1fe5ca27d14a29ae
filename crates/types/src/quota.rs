//! A volume's quota, and how much of it the files use (decision 0063).

use serde::{Deserialize, Serialize};

/// Health warns from this share of the limit on.
pub const QUOTA_WARNING_PERCENT: u64 = 90;

/// In provisioned bytes: the sizes of the files outside snapshots, and the space that mounts were granted behind their ends.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Quota {
    pub limit_bytes: u64,
    pub used_bytes: u64,
    /// The files that were there before the quota are still being added up, so `used_bytes` is too low.
    pub is_counting: bool,
}

impl Quota {
    #[must_use]
    pub const fn free_bytes(self) -> u64 {
        self.limit_bytes.saturating_sub(self.used_bytes)
    }

    #[must_use]
    pub fn used_percent(self) -> u64 {
        let percent = (u128::from(self.used_bytes) * 100).checked_div(self.limit_bytes.into());
        percent.map_or(100, |percent| u64::try_from(percent).unwrap_or(u64::MAX))
    }
}
