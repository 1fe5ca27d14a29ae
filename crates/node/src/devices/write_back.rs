//! Remembers which disks lie behind a write-back cache, so that a disk that has lost its cache is not opened (design 6.12).
//!
//! Without its cache such a disk has older contents in any block, and they can match older checksums. The record is in the node's directory,
//! because one on the disk would be lost with the cache. Everything here blocks. Must not know: what is on a disk.

use super::BlockDevice;
use crate::layout::NodeLayout;
use crate::mutants::{Mutant, planted};
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use weft_local::files::{self, Readers};
use weft_types::DiskId;

const DIRECTORY: &str = "write-back-caches";

/// The UUIDs of the mapped devices and of bcache's cache sets below a disk. LVM gives those of a new cache new ones.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Parts(BTreeSet<String>);

impl Parts {
    pub(super) fn below(top: Option<BlockDevice>) -> Self {
        let cache_set = |device: &BlockDevice| {
            Some(fs::read_link(device.0.join("bcache/cache")).ok()?.file_name()?.to_str()?.to_owned())
        };
        let all = top.iter().flat_map(BlockDevice::with_all_below);
        let uuids = all.filter_map(|device| device.attribute("dm/uuid").or_else(|| cache_set(&device)));
        Self(uuids.filter(|uuid| !uuid.is_empty()).collect())
    }
}

#[derive(Debug, thiserror::Error)]
pub enum CacheError {
    #[error(
        "{} had a write-back cache that was removed or exchanged while the node did not run, so it may lack writes: replace the disk. \
         If the cache was flushed without an error, delete {} and restart the node",
        disk.display(), record.display()
    )]
    Gone { disk: PathBuf, record: PathBuf },
    #[error("cannot read {}: {source}", record.display())]
    Unreadable { record: PathBuf, source: io::Error },
}

/// The file that exists while a disk has a write-back cache.
#[derive(Clone, Debug)]
pub(crate) struct CacheRecord(PathBuf);

impl CacheRecord {
    pub(crate) fn of(layout: &NodeLayout, disk: DiskId) -> Self {
        Self(layout.directory().join(DIRECTORY).join(disk.to_string()))
    }

    fn read(&self) -> io::Result<Parts> {
        match fs::read_to_string(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Parts::default()),
            text => Ok(Parts(text?.lines().map(str::to_owned).collect())),
        }
    }

    /// Before anything is written to the disk.
    pub(crate) fn check(&self, disk: &Path) -> Result<(), CacheError> {
        self.check_against(disk, &Parts::below(BlockDevice::under(disk)))
    }

    fn check_against(&self, disk: &Path, present: &Parts) -> Result<(), CacheError> {
        let recorded = self.read().map_err(|source| CacheError::Unreadable { record: self.0.clone(), source })?;
        if recorded.0.is_subset(&present.0) || planted(Mutant::OpenWithoutCache) {
            return Ok(());
        }
        Err(CacheError::Gone { disk: disk.to_owned(), record: self.0.clone() })
    }

    /// `parts` is empty for a disk without a write-back cache.
    pub(super) fn update(&self, parts: &Parts) -> io::Result<()> {
        if self.read()? == *parts {
            return Ok(());
        }
        if parts.0.is_empty() {
            return files::remove(&self.0);
        }
        self.0.parent().map_or(Ok(()), |directory| files::make_directory(directory, Readers::OwnerOnly))?;
        let lines: String = parts.0.iter().flat_map(|uuid| [uuid, "\n"]).collect();
        files::replace(&self.0, lines.as_bytes(), Readers::OwnerOnly)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::plant;

    #[test]
    fn a_disk_whose_write_back_cache_went_unobserved_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let [record, other] = [1, 2].map(|disk| CacheRecord::of(&NodeLayout::new(directory.path()), DiskId(disk)));
        let parts = |uuids: &[&str]| Parts(uuids.iter().map(|uuid| (*uuid).to_owned()).collect());
        let opens = |record: &CacheRecord, uuids| record.check_against(Path::new("/srv/disk"), &parts(uuids)).is_ok();
        record.update(&parts(&["LVM-a", "LVM-b-cvol"])).unwrap();
        assert!(opens(&record, &["LVM-a", "LVM-b-cvol"]) && opens(&record, &["LVM-a", "LVM-b-cvol", "LVM-pvmove"]));
        assert!(!opens(&record, &["LVM-a"]), "removed");
        assert!(!opens(&record, &["LVM-a", "LVM-c-cvol"]), "exchanged");
        assert!(opens(&other, &["LVM-a"]));
        plant(Some(Mutant::OpenWithoutCache));
        assert!(opens(&record, &["LVM-a"]), "the planted bug has no effect");
        plant(None);
        record.update(&Parts::default()).unwrap();
        assert!(opens(&record, &["LVM-a"]), "the node has seen it go");
    }
}
