//! What a stream says, record by record. These types are its format: to change one is to make a new [`crate::stream::VERSION`].
//!
//! A stream names everything in its snapshot, also when it has a base. Only data are left out, so a deleted file needs no record.

use crate::path::TreePath;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use weft_types::{FileKind, Timestamp};
use weft_volume::{Snapshot, SnapshotId, Xattrs};

/// What one record carries of a file.
pub const MAX_DATA_BYTES: u64 = 1 << 20;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Record {
    Begin(Header),
    /// The root comes first, and every directory before what is in it.
    Entry(Entry),
    HardLink {
        path: TreePath,
        to: TreePath,
    },
    /// This and the next belong to the file that was named last. They do not overlap.
    Data {
        offset: u64,
        bytes: Bytes,
    },
    Zeros(Range<u64>),
    End,
    /// About the file that is named next. No stream has it: it passes only from a sender to a receiver in one process.
    #[serde(skip)]
    Sharing(Sharing),
}

/// How a clone can share its data again where it arrives (decision 0078).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Sharing {
    /// The file begins as a part of this relative, and only its changes follow. The relative lies in a snapshot of the receiver, or
    /// else has arrived just before.
    Relative(Option<Snapshot>, Earlier),
    /// Some blocks of the file with their offsets, by which the receiver may find a relative. All data follow.
    Samples(Vec<(u64, Bytes)>),
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Header {
    pub snapshot: Named,
    pub taken: Timestamp,
    pub path: TreePath,
    /// The snapshot that the receiver has to have.
    pub base: Option<Named>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Named {
    pub name: String,
    pub id: SnapshotId,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Entry {
    pub path: TreePath,
    pub contents: Contents,
    pub properties: Properties,
    pub xattrs: Xattrs,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Contents {
    Directory,
    File { size_bytes: u64, earlier: Option<Earlier> },
    Symlink { target: Vec<u8> },
    Special { kind: FileKind, device: u32 },
}

/// A file begins as so many bytes of this file of the base. Zeros follow them.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Earlier {
    pub path: TreePath,
    pub kept_bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct Properties {
    pub mode: u16,
    pub user: u32,
    pub group: u32,
    pub accessed: Timestamp,
    pub modified: Timestamp,
}

/// What a stream has carried.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Debug)]
pub struct Summary {
    pub snapshot: String,
    pub since: Option<String>,
    pub files: u64,
    pub size_bytes: u64,
    pub data_bytes: u64,
}

impl Summary {
    pub fn count(&mut self, record: &Record) {
        match record {
            Record::Begin(header) => {
                self.snapshot.clone_from(&header.snapshot.name);
                self.since = header.base.as_ref().map(|base| base.name.clone());
            }
            Record::Entry(Entry { contents: Contents::File { size_bytes, .. }, .. }) => {
                self.files += 1;
                self.size_bytes = self.size_bytes.saturating_add(*size_bytes);
            }
            Record::Data { bytes, .. } => self.data_bytes += bytes.len() as u64,
            _ => {}
        }
    }
}

/// A stream with every kind of record.
#[cfg(test)]
pub fn sample() -> Vec<Record> {
    let path = |text: &str| TreePath::try_from(text.as_bytes().to_vec()).unwrap();
    let named = |name: &str, id| Named { name: name.to_owned(), id: SnapshotId(id) };
    let time = |seconds| Timestamp { seconds, nanoseconds: 9 };
    let properties = Properties { mode: 0o640, user: 3, group: 4, accessed: time(5), modified: time(-6) };
    let xattrs = || Xattrs::from([(b"k".to_vec(), b"v".to_vec())]);
    let entry = |at, contents| Record::Entry(Entry { path: path(at), contents, properties, xattrs: xattrs() });
    vec![
        Record::Begin(Header { snapshot: named("b", 2), taken: time(7), path: path("d"), base: Some(named("a", 1)) }),
        entry("", Contents::Directory),
        entry("d", Contents::Directory),
        entry("d/f", Contents::File { size_bytes: 100, earlier: Some(Earlier { path: path("d/e"), kept_bytes: 50 }) }),
        Record::Data { offset: 96, bytes: Bytes::from_static(b"data") },
        Record::Zeros(10..20),
        Record::HardLink { path: path("d/h"), to: path("d/f") },
        entry("d/s", Contents::Symlink { target: b"/".to_vec() }),
        entry("d/n", Contents::Special { kind: FileKind::CharacterDevice, device: 259 }),
        Record::End,
    ]
}
