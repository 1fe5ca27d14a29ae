//! Checks a directory that is to hold a disk's journal, and moves a journal while its node is stopped. Everything here blocks.
//!
//! Must not know: how the store makes a move safe against a crash.

use crate::data::OpenDiskError;
use crate::identity::{IdentityError, NodeIdentity};
use crate::mount_points::{NotMounted, check_mounted, resolved};
use crate::place::Place;
use crate::{devices, disk_size};
use std::path::{Path, PathBuf};
use weft_local::files::Readers;
use weft_store::{Expected, PoolKind, RealDisk, StoreError};

#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    #[error("{}: name the absolute path of an existing directory on the journal's device, in UTF-8", .0.display())]
    NoDirectory(PathBuf),
    #[error("{} is inside the disk's own directory: name a directory on a faster device", .0.display())]
    InsideDisk(PathBuf),
    #[error("{} has {free_mib} MiB free, and the journal needs {needed_mib} MiB: name another directory", path.display())]
    TooSmall { path: PathBuf, free_mib: u64, needed_mib: u64 },
    #[error("{} is not encrypted, and every write to the encrypted disk would pass it: name a directory on LUKS", .0.display())]
    NotEncrypted(PathBuf),
    #[error("{} is on dm-vdo, where the journal could not keep its space: name a directory on another device", .0.display())]
    Deduplicated(PathBuf),
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: std::io::Error },
    #[error("{} is not a disk of this node: `weft disk list` shows the paths", .0.display())]
    UnknownDisk(PathBuf),
    #[error("the node is running: begin `weft node maintenance`, stop the node, and repeat this")]
    NodeRuns,
    #[error(transparent)]
    NotMounted(#[from] NotMounted),
    #[error(transparent)]
    Volatile(#[from] crate::volatile::Volatile),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Disk(#[from] OpenDiskError),
}

fn is_deduplicated(path: &Path) -> bool {
    devices::stack_below(path).pool_kind() == Some(PoolKind::Deduplicating)
}

/// Where a new disk has its journal unless the operator names a directory: a disk on dm-vdo keeps it in the node's own. `None`: in the disk's.
pub(crate) fn default_directory(place: &Place, disk: &Path, journal_mib: u32) -> Result<Option<String>, JournalError> {
    if !is_deduplicated(disk) {
        return Ok(None);
    }
    let directory = resolved(place.layout.directory()).join("journals");
    weft_local::files::make_directory(&directory, Readers::Everybody)
        .map_err(|source| JournalError::Io { path: directory.clone(), source })?;
    Ok(Some(check_directory(disk, &directory, u64::from(journal_mib) << 20)?.to_owned()))
}

fn check_space(path: &Path, journal_bytes: u64) -> Result<(), JournalError> {
    if is_deduplicated(path) {
        return Err(JournalError::Deduplicated(path.to_owned()));
    }
    // The file system needs a little for the names and extents.
    let needed_mib = (journal_bytes >> 20) + 1;
    match disk_size::free_bytes(path).map(|bytes| bytes >> 20) {
        Ok(free_mib) if free_mib < needed_mib => {
            Err(JournalError::TooSmall { path: path.to_owned(), free_mib, needed_mib })
        }
        _ => Ok(()),
    }
}

/// Returns the directory as the store records it.
pub(crate) fn check_directory<'d>(
    disk: &Path,
    directory: &'d Path,
    journal_bytes: u64,
) -> Result<&'d str, JournalError> {
    check_mounted(directory)?;
    let location = directory.to_str().filter(|_| directory.is_absolute() && directory.is_dir());
    let location = location.ok_or_else(|| JournalError::NoDirectory(directory.to_owned()))?;
    if resolved(directory).starts_with(resolved(disk)) {
        return Err(JournalError::InsideDisk(directory.to_owned()));
    }
    crate::volatile::check(directory, "the journal, and the disk with it")?;
    if devices::is_encrypted(disk) && !devices::is_encrypted(directory) {
        return Err(JournalError::NotEncrypted(directory.to_owned()));
    }
    check_space(directory, journal_bytes).map(|()| location)
}

/// A move that has passed its checks.
pub struct JournalMove {
    disk: RealDisk,
    expected: Expected,
    pub bytes: u64,
    /// `None` stands for the disk's own directory.
    pub from: Option<String>,
    pub to: Option<String>,
}

impl JournalMove {
    /// Changes nothing. A target that is the disk's own directory brings the journal back.
    ///
    /// # Errors
    /// When `disk` is not a disk of the node, or `target` cannot hold its journal.
    pub fn check(place: &Place, disk: &Path, target: &Path) -> Result<Self, JournalError> {
        let identity = NodeIdentity::load(&place.layout)?;
        let path = place.disks().find(|known| resolved(known) == resolved(disk));
        let path = path.ok_or_else(|| JournalError::UnknownDisk(disk.to_owned()))?;
        crate::data::check_disk(&path, identity.cluster, identity.node)?;
        let disk = RealDisk::new(&path).map_err(|source| OpenDiskError::Directory { path: path.clone(), source })?;
        let facts = weft_store::journal_facts(&disk).map_err(OpenDiskError::from)?;
        let current = facts.location.as_ref().map_or(path.as_path(), Path::new);
        let to = if resolved(current) == resolved(target) {
            facts.location.clone()
        } else if resolved(&path) == resolved(target) {
            check_space(&path, facts.bytes).map(|()| None)?
        } else {
            Some(check_directory(&path, target, facts.bytes)?.to_owned())
        };
        let expected = Expected { cluster: identity.cluster, disk: None, node: Some(identity.node) };
        Ok(Self { disk, expected, bytes: facts.bytes, from: facts.location, to })
    }

    /// Calls `copied` with the bytes so far.
    ///
    /// # Errors
    /// When the node runs or the copy fails. The old journal is then still in use.
    pub fn run(&self, copied: impl FnMut(u64)) -> Result<(), JournalError> {
        weft_store::move_journal(&self.disk, self.expected, self.to.as_deref(), copied).map_err(|error| match error {
            StoreError::Locked { disk } if disk == weft_store::Disk::describe(&self.disk) => JournalError::NodeRuns,
            error => OpenDiskError::from(error).into(),
        })
    }
}
