//! Reads files out of any set of disks, without a cluster (design 19).
//!
//! Guarantees: it changes no disk, and no damage ends it. Every byte that it gives is what an up-to-date replica had, or lies in a range that it
//! reports. Its memory follows the number of chunks, never their data. Must not know: where disks and metadata come from, and where bytes go.
//!
//! - `volume` ranks the replicas of each group, and lists the files.
//! - `assembly` puts one chunk of a file together from layers and replicas.
//! - `copy` does that for a whole file, on several threads.

mod assembly;
mod copy;
#[cfg(test)]
mod tests;
mod volume;

pub use copy::Output;
pub use volume::{Extent, Volume};
pub use weft_meta::recovery::salvage::{End, SavedFile};

use serde::Serialize;

/// Why bytes may not be the file's. The worst comes last.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum Flaw {
    /// The file had these bytes once, and may have had newer ones since.
    Stale,
    /// They match no hash, or nothing proves that they belong to this file.
    Unverified,
    /// No disk has them.
    Missing,
}

impl std::fmt::Display for Flaw {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Stale => "stale",
            Self::Unverified => "unverified",
            Self::Missing => "missing",
        })
    }
}
