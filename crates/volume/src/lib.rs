//! Files of Weft volumes for programs: connect, open by path, read, write, flush, list. No mount is needed.
//!
//! A [`Volume`] is one session with the cluster, as a mount is one: what it writes is replicated and checksummed, other hosts
//! see it at once, and locks exclude theirs. [`Volume`] and [`File`] are `Send` and `Sync`; clones are the same session and
//! the same open file. Their futures run on any executor. The session has a thread of its own.
//!
#![doc = concat!("```no_run\n", include_str!("../examples/first_steps.rs"), "```")]
//!
//! # What a program can count on
//!
//! - **Writes** are answered when every replica that is in sync has them, or when they are on its disk if the volume is set so.
//!   [`File::flush`] makes everything durable that was written to the file, by any host.
//! - **Reads** return what was last written, wherever that was.
//! - **Time**: a request that gets no answer ends with [`Error::TimedOut`] after [`Options::deadline`]. It may still take
//!   effect; the next request to the same file waits for it.
//! - **Memory**: data under way is bounded by [`Options::memory`]; further requests wait for room. One request carries up to
//!   [`MAX_REQUEST_BYTES`].
//! - **Dropping a future** does not call its request back: a write may still land.
//! - **[`Error::Fenced`]**: the cluster has not heard of this program for longer than its lease, and others may have taken its
//!   locks. Nothing of the session works any more; connect again.
//!
//! Names are paths from the root of the volume, with or without a `/` in front. `..` and symbolic links are not followed.
//! The program has all rights that its machine's identity has; owners and modes of files are not looked at.

mod changes;
mod deleted;
mod file;
mod inodes;
mod layers;
mod listing;
mod metadata;
mod options;
mod path;
mod session;
mod snapshots;
mod trees;
mod volume;

#[cfg(test)]
mod tests;

pub use changes::Changes;
pub use file::{DataRanges, File};
pub use inodes::Xattrs;
pub use listing::{Entries, Entry};
pub use metadata::Metadata;
pub use options::Options;
pub use session::MAX_REQUEST_BYTES;
pub use volume::Volume;

pub use weft_client::{
    Access, Change, Compression, ConnectError, FileLineage, LayeredFile, ListedFile, MemoryLimit, ObjectSpace, Sealed,
    VolumeSpace,
};
pub use weft_proto::namespace::{AttributeChange, NewInode, TimeChange, Writer, XattrMode};
pub use weft_proto::snapshots::{
    GATEWAYS_DIRECTORY, HA_DIRECTORY, NewSnapshot, RECEIVING_DIRECTORY, SNAPSHOTS_DIRECTORY, Snapshot, SnapshotMark,
    is_import_draft,
};
pub use weft_types::ErrorKind as Error;
pub use weft_types::{Attributes, EventKind, FileKind, RunKind, SnapshotId};
