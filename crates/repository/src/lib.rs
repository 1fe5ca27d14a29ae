//! Backups of snapshots in an S3 bucket or a directory: incremental for ever, compressed and encrypted (decision 0061).
//!
//! Nodes know nothing of it. Only `job` and `upkeep` need a cluster. The manual is `docs/BACKUP.md`, and the format is in
//! `docs/internals/ON-DISK.md`.
//!
//! | file | subject |
//! |---|---|
//! | `bucket`, `s3`, `directory` | where the objects are, and requests for them |
//! | `parity`, `keys` | what is put around the bytes of every object |
//! | `format`, `extension` | the kinds of objects, their names and their contents |
//! | `repository`, `census` | creating and opening one; objects that are read and written whole; which backups exist |
//! | `packs`, `upload`, `sharing`, `usage` | how changed segments get into packs, and pages that index them |
//! | `run` | one backup, from its intent to its commit |
//! | `job`, `upkeep` | which snapshot is backed up, on which base; what a schedule does besides |
//! | `verify`, `repair` | finding damage, and undoing it |
//! | `choice`, `restore`, `browse` | which backup is meant, and reading it in order or at random |
//! | `prune` | deleting |

mod browse;
mod bucket;
mod census;
mod choice;
mod directory;
mod error;
mod extension;
mod format;
mod job;
mod keys;
mod mutants;
mod packs;
mod parity;
mod prune;
mod repair;
mod repository;
mod restore;
mod run;
mod s3;
mod sharing;
#[cfg(test)]
mod tests;
mod upkeep;
mod upload;
mod usage;
mod verify;

pub use browse::{Browser, Tree};
pub use bucket::{Access, Location, Powers};
pub use census::Listing;
pub use choice::choose;
pub use error::{Error, Result};
pub use format::{Author, BackupId, Origin, Summary};
pub use job::Job;
pub use prune::{Pruned, Strays, Sweep, expired};
pub use repository::{Opened, Repository};
pub use restore::{Losses, Restore};
pub use s3::S3;
pub use upkeep::{Upkeep, is_verification_due};
pub use upload::Progress;
pub use verify::{Damage, Scope, Share, Verdict};
