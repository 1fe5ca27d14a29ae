//! A volume's trash, and the deleted files that can still be undeleted (design 17.2).

use serde::{Deserialize, Serialize};
use weft_types::{InodeNumber, SessionId, Timestamp};

#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct Trash {
    /// 0 when it is off.
    pub keep_seconds: u64,
    pub files: u64,
    /// The sum of their sizes when they were deleted.
    pub size_bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum WantedFiles {
    None,
    /// Those on which a guest has its lock.
    InUse,
    After(InodeNumber),
}

/// A directory on the path of a deleted file. It may be deleted too.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct PathDirectory {
    pub name: Vec<u8>,
    pub mode: u16,
    pub uid: u32,
    pub gid: u32,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum FormerPlace {
    /// The directories begin below the root.
    Path { directories: Vec<PathDirectory>, name: Vec<u8> },
    /// It has the contents that this file had before it was truncated to zero.
    ContentsOf(InodeNumber),
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DeletedFile {
    pub inode: InodeNumber,
    pub place: FormerPlace,
    pub deleted: Timestamp,
    pub size_bytes: u64,
    /// Otherwise it exists only until its last close.
    pub is_in_trash: bool,
    /// The mount of a guest that still uses it.
    pub guest: Option<SessionId>,
}

#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct DeletedFiles {
    pub trash: Trash,
    /// Of the trash of all volumes: no more than this can be freed for a writer.
    pub all_trash_bytes: u64,
    /// By inode. An empty page is the last one.
    pub files: Vec<DeletedFile>,
}

/// A file that cannot be undeleted any more.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct PurgedFile {
    /// From the directory that remembers it.
    pub path: Vec<u8>,
    pub deleted: Timestamp,
}

/// How long the trash of a new volume keeps a file.
pub const USUAL_KEEP_SECONDS: u64 = 24 * 3600;
