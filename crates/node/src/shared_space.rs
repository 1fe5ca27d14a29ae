//! Finds disks of one node that lie on the same file system or pool, whose free space each of them would report. Everything here blocks.
//!
//! Guarantees: existing disks go on running, and are reported through counters. Must not know: what health makes of the counters.

use crate::mount_points::resolved;
use crate::volatile::{self, ALLOW_VARIABLE};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use weft_proto::admin::DiskReport;
use weft_types::DiskId;

/// The disks with which the node started.
static POOLS: Mutex<Vec<(DiskId, Pool)>> = Mutex::new(Vec::new());

#[derive(Debug, thiserror::Error)]
#[error(
    "{} is on the same file system or pool as the disk {}, so its space would count twice: mount a device there that shares neither (only for tests: \
     {ALLOW_VARIABLE}=1 in the environment of the node and of this command allows it)",
    path.display(),
    other.display()
)]
pub struct SharedSpace {
    path: PathBuf,
    other: PathBuf,
}

/// Directories with the same pool take their blocks from the same free space.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Pool {
    /// A project quota gives a directory a size of its own.
    Device { number: u64, blocks: u64 },
    /// Each subvolume of btrfs has a device number of its own.
    Btrfs(String),
    /// A thin or deduplicating pool, by its device number.
    Mapped(u64),
}

fn pool_of(path: &Path) -> Option<Pool> {
    let path = resolved(path);
    let existing = path.ancestors().find(|at| at.exists())?;
    if let Some(number) = crate::devices::pool_device(existing) {
        return Some(Pool::Mapped(number));
    }
    if let Some(mount) = volatile::mount_of(existing).filter(|mount| mount.filesystem == "btrfs") {
        return Some(Pool::Btrfs(mount.source));
    }
    Some(Pool::Device { number: existing.metadata().ok()?.dev(), blocks: rustix::fs::statvfs(existing).ok()?.f_blocks })
}

/// For a new disk at `path`, which need not exist yet.
pub(crate) fn check(path: &Path, mut others: impl Iterator<Item = PathBuf>) -> Result<(), SharedSpace> {
    let Some(pool) = pool_of(path).filter(|_| !volatile::is_allowed()) else { return Ok(()) };
    let other = others.find(|other| other != path && pool_of(other).as_ref() == Some(&pool));
    other.map_or(Ok(()), |other| Err(SharedSpace { path: path.to_owned(), other }))
}

/// The name of the counter that is reported for a disk which shares its file system with another one.
#[must_use]
pub fn counter(disk: DiskId) -> String {
    format!("shares_file_system_{disk}")
}

/// Looks at a node's disks when it starts. None that is added later shares a file system.
pub(crate) fn examine<'d>(disks: impl Iterator<Item = (&'d Path, DiskId)>) {
    if let (false, Ok(mut pools)) = (volatile::is_allowed(), POOLS.lock()) {
        *pools = disks.filter_map(|(path, disk)| Some((disk, pool_of(path)?))).collect();
    }
}

/// Of the disks that the node still has.
pub(crate) fn counters(present: &[DiskReport]) -> Vec<(String, u64)> {
    let mut pools = POOLS.lock().map(|pools| pools.clone()).unwrap_or_default();
    pools.retain(|(disk, _)| present.iter().any(|report| report.disk == *disk));
    let shares = |(disk, pool): &&(DiskId, Pool)| pools.iter().any(|(other, same)| other != disk && same == pool);
    pools.iter().filter(shares).map(|(disk, _)| (counter(*disk), 1)).collect()
}
