//! How the inodes of a file system limit its free space (design 5.10).
//!
//! Each data file takes one. Credits, placement and health count bytes, so a disk that is short of inodes reports fewer free bytes. Must not know:
//! what is admitted by that figure.

/// For writes in flight and the node's own files: one part in so many, up to a limit.
const RESERVE_PARTS: u64 = 8;
const MAX_RESERVE: u64 = 8192;
/// Inodes are short when less than one part in so many is free. That is before any warning or headroom applies.
const SHORT_PARTS: u64 = 4;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Inodes {
    pub total: u64,
    pub free: u64,
}

impl Inodes {
    pub(crate) fn without_reserve(self) -> Self {
        let reserve = (self.total / RESERVE_PARTS).min(MAX_RESERVE);
        Self { total: self.total - reserve, free: self.free.saturating_sub(reserve) }
    }

    #[must_use]
    pub const fn are_short(self) -> bool {
        self.free < self.total / SHORT_PARTS
    }

    /// The share of `capacity_bytes` that the free inodes have of all. `None` while they are not short.
    pub(crate) fn limit_bytes(self, capacity_bytes: u64) -> Option<u64> {
        self.are_short().then(|| (u128::from(capacity_bytes) * u128::from(self.free) / u128::from(self.total)) as u64)
    }
}
