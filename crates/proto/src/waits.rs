//! Why the requests of a mount are not answered yet, for `weft top`.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub enum WaitReason {
    /// Nodes or a local disk are working on it.
    Storage,
    /// Its placement group refuses it, or does not answer.
    Group,
    /// It needs the right to extend the file, the end of a snapshot or truncation, or free space.
    Metadata,
    /// The mount's budget is spent.
    Memory,
    /// Its file delays another one.
    Fairness,
    /// It is written, but its file has more than its share of data under way.
    DeepQueue,
    /// Its file is ahead of its I/O limits.
    Limit,
}

impl WaitReason {
    pub const COUNT: usize = Self::Limit as usize + 1;

    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Storage => "storage",
            Self::Group => "group",
            Self::Metadata => "metadata",
            Self::Memory => "memory",
            Self::Fairness => "fairness",
            Self::DeepQueue => "deep_queue",
            Self::Limit => "limit",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct FileWaits {
    /// As in [`crate::control::FileUse`].
    pub path: Vec<u8>,
    /// How many requests have waited on average.
    pub requests: Vec<(WaitReason, u32)>,
}
