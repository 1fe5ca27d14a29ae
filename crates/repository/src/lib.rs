//! Backups of snapshots in an S3 bucket or a directory: incremental for ever, compressed and encrypted (decision 0061).
//!
//! Nodes know nothing of it. Only `job` needs a cluster. The manual is `docs/BACKUP.md`, and the format is in `docs/internals/ON-DISK.md`.
//!
//! | file | subject |
//! |---|---|
//! | `bucket` | where the objects are, and requests for them |
//! | `parity`, `keys` | what is put around the bytes of every object |
//! | `format` | the kinds of objects, their names and their contents |
//! | `repository` | creating and opening one; objects that are read and written whole |
//! | `packs`, `upload` | how changed segments get into packs, and pages that index them |
//! | `run` | one backup, from its intent to its commit |
//! | `job` | which snapshot is backed up, on which base |
//! | `restore`, `verify`, `prune` | the other commands |

mod bucket;
mod error;
mod format;
mod job;
mod keys;
mod mutants;
mod packs;
mod parity;
mod prune;
mod repository;
mod restore;
mod run;
#[cfg(test)]
mod tests;
mod upload;
mod verify;

pub use bucket::{Location, S3};
pub use error::{Error, Result};
pub use format::{BackupId, Origin, Summary};
pub use job::Job;
pub use prune::{Pruned, Sweep, expired};
pub use repository::{Listing, Opened, Repository};
pub use upload::Progress;
pub use verify::{Damage, Verdict};
