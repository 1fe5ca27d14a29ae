//! What a disk keeps beside its data, by the size of its file system, and the smallest file system that can be a disk.
//!
//! Admission counts the data of every accepted write against the free space. The *reserve* covers what it does not count:
//! - the hashes of the chunks that a checkpoint creates, and the writes that other primaries have in flight (decision 0018). Both grow
//!   with the journal, so the reserve is never smaller in proportion to the journal than with the default sizes;
//! - the fills that several primaries admit against the same free space (decision 0020, rule 10).
//!
//! The *ballast* is half the reserve. A checkpoint on a full disk may use one half of it, and an opening needs the other for the state file.
//! Guarantees: except in a pool, neither exceeds what the store's configuration asks for. Must not know: what is stored.

use crate::config::{LEAST_JOURNAL_MIB, NodeConfig};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use weft_store::StoreConfig;
use weft_store::disk::Usage;
use weft_types::limits::{FILLS_AT_A_TIME, MAX_FILL_BYTES};

/// In a disk's directory (ON-DISK.md).
const BALLAST_FILE: &str = "ballast";
/// The reserve is at least one part in so many of the file system, so that it has its full size from 8 GiB on.
const RESERVE_PARTS: u64 = 16;
const FILLS_IN_FLIGHT_BYTES: u64 = FILLS_AT_A_TIME as u64 * MAX_FILL_BYTES as u64;
/// One chunk of the largest size.
const LEAST_DATA_BYTES: u64 = 128 << 20;

/// The sizes of a file system.
#[derive(Clone, Copy, Debug)]
struct FileSystem {
    device: u64,
    total_bytes: u64,
    free_bytes: u64,
    provisioning: Provisioning,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Provisioning {
    Thick,
    /// On a thin or deduplicating pool.
    Pooled,
    /// The same, but its size and free space are unknown.
    UnreadablePool,
}

impl FileSystem {
    /// The one that holds `path`, or will when the directory is created.
    fn at(path: &Path) -> io::Result<Self> {
        let path = std::path::absolute(path)?;
        let existing = path.ancestors().find(|ancestor| ancestor.exists()).unwrap_or(&path);
        let stat = rustix::fs::statvfs(existing)?;
        let (total_bytes, free_bytes) = (stat.f_blocks * stat.f_frsize, stat.f_bavail * stat.f_frsize);
        let (usage, stack) = (Usage { total_bytes, free_bytes, inodes: None }, crate::devices::stack_below(existing));
        let Usage { total_bytes, free_bytes, .. } = stack.pool.map_or(usage, |pool| usage.within(pool));
        let provisioning = match (stack.pool_kind(), stack.pool) {
            (None, _) => Provisioning::Thick,
            (Some(_), Some(_)) => Provisioning::Pooled,
            (Some(_), None) => Provisioning::UnreadablePool,
        };
        Ok(Self { device: fs::metadata(existing)?.dev(), total_bytes, free_bytes, provisioning })
    }

    /// Other volumes can take the free space of a pool, so there the ballast also holds the space of the reserve.
    fn config(self, config: &StoreConfig, journal_bytes: u64) -> StoreConfig {
        let config = fitted(config, self.total_bytes, journal_bytes);
        let held_bytes = if self.provisioning == Provisioning::Thick { 0 } else { config.reserve_bytes };
        StoreConfig { ballast_bytes: config.ballast_bytes + held_bytes, ..config }
    }

    /// A ballast that grew by the file system's size could fill a pool that cannot be read.
    fn config_for_existing(self, config: &StoreConfig, journal_bytes: u64, present_ballast_bytes: u64) -> StoreConfig {
        let config = self.config(config, journal_bytes);
        if self.provisioning != Provisioning::UnreadablePool {
            return config;
        }
        StoreConfig { ballast_bytes: config.ballast_bytes.min(present_ballast_bytes), ..config }
    }

    /// For so many new disks. They share the reserve, because each one measures the same free space.
    fn needed_bytes(self, disks: u64, journal_mib: u32) -> u64 {
        let journal_bytes = u64::from(journal_mib) << 20;
        let config = self.config(&StoreConfig::default(), journal_bytes);
        disks * (journal_bytes + config.ballast_bytes + LEAST_DATA_BYTES) + config.reserve_bytes
    }

    fn check(self, path: &Path, disks: u64, journal_mib: u32) -> Result<(), TooSmall> {
        let fits = |journal_mib: &u32| self.needed_bytes(disks, *journal_mib) <= self.free_bytes;
        if fits(&journal_mib) {
            return Ok(());
        }
        Err(TooSmall {
            path: path.to_owned(),
            free_mib: self.free_bytes >> 20,
            needed_mib: self.needed_bytes(disks, journal_mib) >> 20,
            // On a file system this small, the smallest journal leaves the most for data.
            fitting_journal_mib: [NodeConfig::default().journal_mib, LEAST_JOURNAL_MIB].into_iter().find(fits),
        })
    }
}

/// A file system cannot hold the journal, the ballast, the reserve and some data.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.sentence(|mib| format!("set `journal_mib = {mib}` in the node's node.toml and repeat the command")))]
pub struct TooSmall {
    path: PathBuf,
    free_mib: u64,
    needed_mib: u64,
    fitting_journal_mib: Option<u32>,
}

impl TooSmall {
    /// `set_journal` says how the user chooses a journal of so many MiB.
    pub fn sentence(&self, set_journal: impl FnOnce(u32) -> String) -> String {
        let Self { path, free_mib, needed_mib, fitting_journal_mib } = self;
        let or_else = fitting_journal_mib.map(|mib| format!(", or {}", set_journal(mib))).unwrap_or_default();
        format!(
            "{} has {free_mib} MiB free, but journal, ballast, reserve and a minimum of data need {needed_mib} MiB: use a larger \
             file system{or_else}",
            path.display()
        )
    }
}

/// Checks that new disks fit at these paths, which need not exist yet. Formatting reports a path that cannot be examined.
///
/// # Errors
/// For the first that does not fit.
pub fn check_new(paths: &[PathBuf], journal_mib: u32) -> Result<(), TooSmall> {
    let found: Vec<_> = paths.iter().filter_map(|path| Some((path, FileSystem::at(path).ok()?))).collect();
    found.iter().try_for_each(|(path, system)| {
        let disks = found.iter().filter(|(_, other)| other.device == system.device).count();
        system.check(path, disks as u64, journal_mib)
    })
}

/// About what a new disk at this path could store.
pub(crate) fn capacity_of_new(path: &Path, journal_mib: u32) -> io::Result<u64> {
    let system = FileSystem::at(path)?;
    Ok((system.total_bytes + LEAST_DATA_BYTES).saturating_sub(system.needed_bytes(1, journal_mib)))
}

fn fitted(config: &StoreConfig, total_bytes: u64, journal_bytes: u64) -> StoreConfig {
    let share_bytes = (total_bytes / RESERVE_PARTS) >> 20 << 20;
    let reserve_bytes = share_bytes.max(journal_bytes + FILLS_IN_FLIGHT_BYTES);
    StoreConfig {
        reserve_bytes: config.reserve_bytes.min(reserve_bytes),
        ballast_bytes: config.ballast_bytes.min(reserve_bytes / 2),
        ..config.clone()
    }
}

/// The size of the journal that `config` gives a new disk.
pub(crate) fn configured_journal_bytes(config: &StoreConfig) -> u64 {
    u64::from(config.segments) * u64::from(config.segment_bytes)
}

/// The size of the journal that the disk at `path` got when it was formatted.
///
/// # Errors
/// When it has none, or cannot be read.
pub fn journal_bytes(path: &Path) -> io::Result<u64> {
    crate::devices::journal_of(path).map(|journal| journal.bytes).ok_or_else(|| io::ErrorKind::NotFound.into())
}

pub(crate) fn free_bytes(path: &Path) -> io::Result<u64> {
    Ok(FileSystem::at(path)?.free_bytes)
}

/// The configuration with which to format a disk at `path`.
pub(crate) fn for_new(path: &Path, config: &StoreConfig) -> io::Result<StoreConfig> {
    Ok(FileSystem::at(path)?.config(config, configured_journal_bytes(config)))
}

/// The configuration with which to open the disk at `path`. One that cannot be measured keeps the full sizes, and the store reports its fault.
pub(crate) fn for_existing(path: &Path, config: &StoreConfig) -> StoreConfig {
    match (FileSystem::at(path), journal_bytes(path)) {
        (Ok(system), Ok(journal_bytes)) => {
            let ballast_bytes = fs::metadata(path.join(BALLAST_FILE)).map_or(0, |ballast| ballast.len());
            system.config_for_existing(config, journal_bytes, ballast_bytes)
        }
        _ => config.clone(),
    }
}

/// Shortens a ballast that an earlier release made larger. The caller holds the disk's lock, and runs no checkpoint.
pub(crate) fn trim_ballast(path: &Path, config: &StoreConfig) -> io::Result<()> {
    let path = path.join(BALLAST_FILE);
    if !fs::metadata(&path).is_ok_and(|ballast| ballast.len() > config.ballast_bytes) {
        return Ok(());
    }
    let ballast = fs::File::options().write(true).open(path)?;
    ballast.set_len(config.ballast_bytes)?;
    ballast.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reserve_and_ballast_mib(total_mib: u64, journal_mib: u64) -> (u64, u64) {
        let config = fitted(&StoreConfig::default(), total_mib << 20, journal_mib << 20);
        (config.reserve_bytes >> 20, config.ballast_bytes >> 20)
    }

    #[test]
    fn reserves_follow_the_file_system_and_the_journal() {
        assert_eq!(reserve_and_ballast_mib(900, 64), (128, 64));
        assert_eq!(reserve_and_ballast_mib(4096, 64), (256, 128));
        assert_eq!(reserve_and_ballast_mib(2048, 256), (320, 160));
        for (total_mib, journal_mib) in [(2048, 512), (8192, 64), (16 << 20, 65_536)] {
            assert_eq!(reserve_and_ballast_mib(total_mib, journal_mib), (512, 256));
        }
    }

    #[test]
    fn a_ballast_does_not_grow_into_a_pool_that_cannot_be_read() {
        let ballast_mib = |provisioning| {
            let system = FileSystem { device: 0, total_bytes: 500 << 30, free_bytes: 500 << 30, provisioning };
            system.config_for_existing(&StoreConfig::default(), 64 << 20, 192 << 20).ballast_bytes >> 20
        };
        assert_eq!([Provisioning::Pooled, Provisioning::UnreadablePool].map(ballast_mib), [768, 192]);
    }

    #[test]
    fn a_file_system_that_is_too_small_is_refused_with_a_journal_that_fits() {
        let check = |free_mib: u64, disks, journal_mib| {
            let system = FileSystem {
                device: 0,
                total_bytes: free_mib << 20,
                free_bytes: free_mib << 20,
                provisioning: Provisioning::Thick,
            };
            system.check(Path::new("/d"), disks, journal_mib).map_err(|error| error.to_string())
        };
        assert_eq!((check(384, 1, 64), check(1408, 1, 512), check(896, 3, 64)), (Ok(()), Ok(()), Ok(())));
        let why = check(900, 1, 512).unwrap_err();
        assert!(
            why.contains("900 MiB free") && why.contains("1408 MiB") && why.contains("`journal_mib = 64`"),
            "{why}"
        );
        for why in [check(383, 1, 64), check(383, 1, 512), check(895, 3, 64)] {
            assert!(why.unwrap_err().ends_with("use a larger file system"));
        }
    }
}
