//! What releases have learnt to do with the metadata since boxes are exchanged one after the other, in order (decision 0049).
//!
//! All boxes make the same of the same log. So what is new is done once each of them knows it, and from then on by all. Must not know: who knows what.

use serde::{Deserialize, Serialize};
use std::fmt;

/// How many features: those that a release knows, or those that a cluster uses.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, Debug)]
#[serde(transparent)]
pub struct FeatureLevel(pub u8);

impl FeatureLevel {
    /// A node compares the log of a retired replica with its group's before it deletes the replica (design 5.17).
    pub const LOG_HISTORIES: Self = Self(31);
    /// The copy of a flattening has holes over the blocks of the old layers that read as zeros (design 8.7).
    pub const COVERING_COPIES: Self = Self(31);
    /// Each image has the write locks that its QEMU has taken since it locked that image (design 14.5).
    pub const LOCK_HISTORY: Self = Self(31);
    /// Other mounts cannot take a guest's image from it (design 4.9), and commands record what they destroy (design 21).
    pub const SAFE_DEFAULTS: Self = Self(31);
    /// The metadata group records its events in the words of the manual.
    pub const REWORDED_EVENTS: Self = Self(31);
    /// The metadata group decodes the holders in a VM's record, and exempts no program from them (design 17.1).
    pub const TYPED_HOLDERS: Self = Self(31);
    /// A volume can have [`crate::limits::MAX_SNAPSHOTS`], and backups and restores are events.
    pub const PER_VM_JOBS: Self = Self(31);
    /// A disk tells the primaries of its groups when its pool holds back changes (design 6.11).
    pub const POOL_PRESSURE: Self = Self(31);
    /// Release 0.4.0. An older program is refused at its hello, and a leader raises the cluster to this level before it serves (design 3.1).
    pub const OLDEST_PEER: Self = Self(30);
    /// All that this release knows.
    pub const KNOWN: Self = Self::LOG_HISTORIES;
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
