//! What the store needs from a filesystem, as one synchronous trait.
//!
//! Responsible for: the vocabulary of file and directory operations under one root directory.
//! Guarantees: a path is relative to that root; nothing is durable before `sync_data`, `sync_dir` or `sync_all` of it
//! has returned `Ok`. Must not know: what the files mean.

use crate::inodes::Inodes;
use crate::pool::{Pool, PoolSpace};
use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::sync::Arc;

/// One directory tree on one filesystem. Clones share it.
pub trait Disk: Clone + Send + Sync + 'static {
    type File: DiskFile;
    /// Held for as long as the lock is.
    type Lock: Send + Sync + 'static;

    /// Opens a file for reading and writing.
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Self::File>;
    /// Opens an existing file for reading, unless that would have to wait for the disk or fails.
    fn try_open(&self, _path: &str) -> Option<Self::File> {
        None
    }
    /// Renames a file, replacing what has the new name. Durable after `sync_dir` of the directory.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    fn remove(&self, path: &str) -> io::Result<()>;
    /// Removes a directory with all it holds. Removing what does not exist is no error.
    fn remove_tree(&self, path: &str) -> io::Result<()>;
    /// Makes a directory and its parents. Existing ones are no error.
    fn make_dirs(&self, path: &str) -> io::Result<()>;
    /// Names in a directory, sorted. A directory that does not exist is `NotFound`.
    fn list(&self, path: &str) -> io::Result<Vec<DirEntry>>;
    fn sync_dir(&self, path: &str) -> io::Result<()>;
    /// Syncs all data and names of the filesystem (syncfs).
    fn sync_all(&self) -> io::Result<()>;
    fn usage(&self) -> io::Result<Usage>;
    /// The thin or deduplicating pool below the file system. `usage` already counts it.
    fn pool(&self) -> Option<&Arc<Pool>> {
        None
    }
    fn filesystem(&self) -> io::Result<Filesystem>;
    /// Takes an exclusive lock; `None` when another process holds it.
    fn try_lock(&self, path: &str) -> io::Result<Option<Self::Lock>>;
    /// Fails if a file could not be opened for writing. Changes nothing.
    fn probe(&self, _path: &str) -> io::Result<()> {
        Ok(())
    }
    /// An existing directory of the same machine, by its absolute path.
    fn elsewhere(&self, _location: &str) -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// For messages: where the tree is.
    fn describe(&self) -> String;
}

pub trait DiskFile: Send + Sync + 'static {
    /// Reads up to the buffer's length; less only at the end of the file.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    /// As `read_at`, but `None` when it would have to wait for the disk.
    fn try_read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<Option<usize>>;
    /// For reads that the kernel carries out by itself; `None` for a file that is not the kernel's alone.
    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        None
    }
    /// The same file with `O_DIRECT`, for whole blocks. `None` where the file system has no direct I/O.
    fn direct_descriptor(&self) -> Option<BorrowedFd<'_>> {
        None
    }
    /// Reads whole blocks with `O_DIRECT`, or through the page cache on a file system without it. The read is short only at the end of the file.
    fn read_direct_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.read_at(buffer, offset)
    }
    /// For simulated files: writes that are in flight together complete in the order of this number.
    fn completion_rank(&self, _offset: u64) -> u64 {
        0
    }
    /// Writes all of it to the page cache.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Makes the contents and the length durable (fdatasync).
    fn sync_data(&self) -> io::Result<()>;
    /// Sends what was written on its way to the disk. That makes nothing durable, and an error counts as one of a sync.
    fn write_back(&self, _: WriteBack) -> io::Result<()> {
        Ok(())
    }
    /// A hint: what is read is not what comes before or after, so nothing is gained by reading ahead.
    fn expect_random_access(&self) -> io::Result<()> {
        Ok(())
    }
    /// A hint: what was synced is not read soon.
    fn drop_cached_pages(&self) {}
    /// The same for a byte range.
    fn drop_cached_range(&self, _offset: u64, _length: u64) {}
    /// A hint: this byte range is read soon. May wait for the disk.
    fn prefetch(&self, _offset: u64, _length: u64) {}
    /// The space that the file takes, if that is known.
    fn allocated_bytes(&self) -> io::Result<Option<u64>> {
        Ok(None)
    }
    /// The parts of a byte range that read as zeros because nothing was written there, as far as the file system tells.
    fn holes(&self, _offset: u64, _length: u64) -> io::Result<Vec<Range<u64>>> {
        Ok(Vec::new())
    }
    /// Gives the file blocks of its own where it shares them with a copy, so that an overwrite needs no more space.
    fn unshare(&self) -> io::Result<()> {
        Ok(())
    }
    /// Makes `was_used` true, for a caller that has read through a raw descriptor of this file.
    fn note_used(&self) {}
    /// Whether this descriptor was read from or written to. Until then the file system may have to load all extents of the file for a read.
    fn was_used(&self) -> bool {
        true
    }
    /// Reserves space for a byte range and extends the file over it. Changes no byte of the file.
    fn allocate(&self, offset: u64, length: u64) -> io::Result<()>;
    /// Takes the space of a byte range; it reads as zeros, whatever was there, and writing into it needs no more space.
    fn zero(&self, offset: u64, length: u64) -> io::Result<()>;
    /// Frees the space of a byte range, which then reads as zeros. Does nothing where the file system cannot.
    fn punch(&self, offset: u64, length: u64) -> io::Result<()>;
    /// Whether `punch` frees space on this file system. For an empty file.
    fn can_punch(&self) -> bool {
        true
    }
    fn set_len(&self, length: u64) -> io::Result<()>;
    fn len(&self) -> io::Result<u64>;

    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Reads exactly the buffer's length.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let got = self.read_at(buffer, offset)?;
        if got == buffer.len() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpenMode {
    /// It has to exist.
    Existing,
    /// It has to exist, and is not written to.
    ReadOnly,
    /// Created when absent.
    Create,
    /// Created, or emptied when it exists.
    Truncate,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct DirEntry {
    pub name: String,
    pub kind: DirEntryKind,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum DirEntryKind {
    File,
    Directory,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize)]
pub struct Usage {
    pub total_bytes: u64,
    pub free_bytes: u64,
    /// `None` when the file system sets no limit.
    #[serde(skip)]
    pub inodes: Option<Inodes>,
}

impl Usage {
    /// The lesser of a file system's space and its pool's. Other volumes of the pool count as used space.
    #[must_use]
    pub fn within(self, pool: PoolSpace) -> Self {
        let without_margin = |bytes: u64| bytes.saturating_sub(pool.margin_bytes());
        Self {
            total_bytes: self.total_bytes.min(without_margin(pool.total_bytes)),
            free_bytes: self.free_bytes.min(without_margin(pool.free_bytes)),
            ..self
        }
    }
}

/// What the tree lies on. Design 6: warn on anything but ext4 and XFS.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize)]
pub enum Filesystem {
    Ext4,
    Xfs,
    Simulated,
    Other { magic: u64 },
}

impl Filesystem {
    /// Why an operator should think again, if there is a reason.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        match self {
            Self::Ext4 | Self::Xfs | Self::Simulated => None,
            Self::Other { magic } => Some(format!(
                "the filesystem (type {magic:#x}) is neither ext4 nor XFS: Weft is tested for durability on those two"
            )),
        }
    }
}

/// The directory part of a path; empty for the root.
#[must_use]
pub fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(dir, _)| dir)
}

/// Replaces a small file so that after a crash either the old or the new contents are there, whole.
///
/// # Errors
/// When any step fails; the old contents are then still in place, or the new ones are.
pub fn replace_file<D: Disk>(disk: &D, path: &str, bytes: &[u8]) -> io::Result<()> {
    let temporary = format!("{path}{NEW_SUFFIX}");
    write_file(disk, &temporary, bytes)?.sync_data()?;
    disk.rename(&temporary, path)?;
    disk.sync_dir(parent(path))
}

/// Ending of a file that is not complete yet.
pub(crate) const NEW_SUFFIX: &str = ".new";

/// Writes a file. Nothing of it is durable yet.
pub(crate) fn write_file<D: Disk>(disk: &D, path: &str, bytes: &[u8]) -> io::Result<D::File> {
    let file = disk.open(path, OpenMode::Truncate)?;
    file.write_at(bytes, 0)?;
    Ok(file)
}

/// Reads a small file; `None` when it does not exist.
///
/// # Errors
/// When it exists and cannot be read.
pub fn read_file<D: Disk>(disk: &D, path: &str) -> io::Result<Option<Vec<u8>>> {
    let file = match disk.open(path, OpenMode::ReadOnly) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let length = file.len()?;
    let mut bytes = vec![0; usize::try_from(length).unwrap_or(usize::MAX)];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(Some(bytes))
}

/// How long [`DiskFile::write_back`] takes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriteBack {
    Begin,
    /// Until the disk has taken it.
    Finish,
}

/// Whether a lookup may wait for the device, and whether it fills the store's caches.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Waiting {
    Allowed,
    Refused,
    /// As `Allowed`, and the caches stay as they are.
    Once,
}

/// `None` when the file does not exist.
pub(crate) fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
