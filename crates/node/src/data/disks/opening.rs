//! The disks of a node: formatting, opening, and what has to be known of them before the node registers.
//!
//! Guarantees: a foreign, swapped, locked or failed disk is not opened (design 4.6); a disk is never formatted by
//! opening it, so an empty mount point does not become a disk by accident. Must not know: placement groups.

use super::left_out::{LeftOut, LeftOutDisk};
use super::proof::{self, CacheLife, LastRun, MarkError};
use crate::devices::watch::StackWatch;
use crate::devices::write_back::{CacheError, CacheRecord};
use crate::disk_changes::paths;
use crate::disk_faults::{DiskFaults, Fault, working_on};
use crate::disk_size;
use crate::layout::NodeLayout;
use std::io;
use std::path::{Path, PathBuf};
use weft_proto::control::RegisterDisk;
use weft_store::{Disk, Expected, Identity, RealDisk, Store, StoreConfig, StoreError, is_device_failure, together};
use weft_types::{ClusterId, DiskId, EventKind, Incarnation, NodeId};

/// What a node's disks are made of.
pub type NodeDisk = RealDisk;

/// An opening mostly waits for its own device. Each one needs memory for its disk's index meanwhile.
const DISKS_AT_ONCE: usize = 4;

#[derive(Debug, thiserror::Error)]
pub enum OpenDiskError {
    #[error("cannot open the disk directory {path}: {source}")]
    Directory { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Cache(#[from] CacheError),
    #[error("{path}: cannot tell how the last run on this disk ended, or sync what it left: {source}")]
    LastRun { path: PathBuf, source: MarkError },
    #[error("{first} and {second} hold the same disk {disk}")]
    Twice { disk: DiskId, first: PathBuf, second: PathBuf },
    #[error("cannot start a thread to open a disk: {0}")]
    Thread(io::Error),
}

impl OpenDiskError {
    /// Whether the disk has failed or is not mounted, so that the node runs without it. Anything else is a mistake in the
    /// setup that the operator has to correct, such as a disk of another node.
    #[must_use]
    pub fn is_dead_or_absent(&self) -> bool {
        let is_gone = |error: &io::Error| is_device_failure(error) || error.kind() == io::ErrorKind::NotFound;
        match self {
            Self::Directory { source, .. } | Self::LastRun { source: MarkError::Disk(source), .. } => is_gone(source),
            Self::Store(error) | Self::LastRun { source: MarkError::Store(error), .. } => match error {
                StoreError::Io { source, .. } => is_gone(source),
                StoreError::NotFormatted { .. }
                | StoreError::MarkedFailed { .. }
                | StoreError::Poisoned { .. }
                | StoreError::JournalCorrupt { .. }
                | StoreError::JournalUnreadable { .. }
                | StoreError::JournalMissing { .. }
                | StoreError::Corrupt { .. } => true,
                _ => false,
            },
            Self::Cache(_) => true,
            Self::LastRun { .. } | Self::Twice { .. } | Self::Thread(_) => false,
        }
    }

    /// Whether the disk lacks the bytes or inodes to be opened, even with its ballast. The node runs without it.
    fn is_full(&self) -> bool {
        match self {
            Self::Store(error) => error.is_no_space(),
            Self::LastRun { source, .. } => source.is_no_space(),
            _ => false,
        }
    }

    /// Of the event that says why the node runs without the disk.
    const fn event_kind(&self) -> EventKind {
        let (Self::Store(error) | Self::LastRun { source: MarkError::Store(error), .. }) = self else {
            return EventKind::DiskNotOpened;
        };
        match error {
            StoreError::MarkedFailed { .. } | StoreError::JournalCorrupt { .. } | StoreError::Corrupt { .. } => {
                EventKind::DiskDamaged
            }
            _ => EventKind::DiskNotOpened,
        }
    }
}

/// One disk, opened and recovered.
pub struct OpenedDisk<D: Disk = NodeDisk> {
    pub path: PathBuf,
    pub id: DiskId,
    pub(crate) disk: D,
    pub(crate) store: Store<D>,
    pub(crate) cache_life: CacheLife,
    pub(crate) is_hard_disk: bool,
    pub(crate) stack: StackWatch,
    pub(crate) last_run: LastRun,
}

impl<D: Disk> OpenedDisk<D> {
    /// What data can take of it.
    #[must_use]
    pub fn usable_bytes(&self) -> u64 {
        self.store.usable_bytes()
    }
}

/// All disks of a node, ready for the data thread.
pub struct OpenedDisks<D: Disk = NodeDisk> {
    pub(crate) disks: Vec<OpenedDisk<D>>,
    pub(crate) left_out: LeftOut,
}

impl<D: Disk> Default for OpenedDisks<D> {
    fn default() -> Self {
        Self { disks: Vec::new(), left_out: LeftOut::default() }
    }
}

impl<D: Disk> OpenedDisks<D> {
    /// # Errors
    /// When one could not be opened, or is there twice.
    pub fn gather(
        disks: impl IntoIterator<Item = Result<OpenedDisk<D>, OpenDiskError>>,
    ) -> Result<Self, OpenDiskError> {
        let mut opened = Self::default();
        for disk in disks {
            opened.push(disk?)?;
        }
        Ok(opened)
    }

    fn push(&mut self, disk: OpenedDisk<D>) -> Result<(), OpenDiskError> {
        if let Some(twin) = self.disks.iter().find(|other| other.id == disk.id) {
            return Err(OpenDiskError::Twice { disk: disk.id, first: twin.path.clone(), second: disk.path });
        }
        self.disks.push(disk);
        Ok(())
    }

    /// Records where the opened disks are, and looks up which disks were at the paths that are left out. Blocks.
    pub(crate) fn match_paths(&mut self, layout: &NodeLayout) {
        if let Err(error) = paths::record(layout, self.disks.iter().map(|disk| (disk.path.as_path(), disk.id))) {
            tracing::warn!(%error, "the paths of the disks could not be recorded");
        }
        let ids = self.ids();
        for disk in &mut self.left_out.0 {
            disk.id = disk.id.or_else(|| paths::disk_at(layout, &disk.path)).filter(|id| !ids.contains(id));
        }
    }

    /// Deals the disks out to so many shards. The first reports those that are left out.
    #[must_use]
    pub fn split(self, shards: u8) -> Vec<Self> {
        let mut parts: Vec<Self> = (0..shards.max(1)).map(|_| Self::default()).collect();
        parts[0].left_out = self.left_out;
        for (disk, shard) in self.disks.into_iter().zip((0..parts.len()).cycle()) {
            parts[shard].disks.push(disk);
        }
        parts
    }

    /// Chunks that the opening has found to be damaged.
    #[must_use]
    pub fn damaged_chunks(&self) -> u64 {
        self.disks.iter().map(|disk| disk.store.known_damage().chunks).sum()
    }

    /// The facts that the node registers with.
    #[must_use]
    pub fn registrations(&self) -> Vec<RegisterDisk> {
        let facts = |disk: &OpenedDisk<D>| RegisterDisk {
            disk: disk.id,
            capacity_bytes: disk.store.usable_bytes(),
            proof: disk.last_run.proof,
        };
        self.disks.iter().map(facts).collect()
    }

    /// The latest incarnation that wrote to one of the disks; zero if none did.
    #[must_use]
    pub fn previous_incarnation(&self) -> Incarnation {
        self.disks.iter().map(|disk| disk.last_run.incarnation).max().unwrap_or_default()
    }

    #[must_use]
    pub fn ids(&self) -> Vec<DiskId> {
        self.disks.iter().map(|disk| disk.id).collect()
    }
}

/// Makes a disk of an empty directory, under an id drawn at random. Blocks.
///
/// # Errors
/// When the directory cannot be used, or holds anything.
pub fn format_disk(
    path: &Path,
    cluster: ClusterId,
    node: NodeId,
    config: &StoreConfig,
) -> Result<DiskId, OpenDiskError> {
    format_disk_with(path, None, cluster, node, config)
}

/// The same, with the journal below the directory `journal` if that is given.
pub(crate) fn format_disk_with(
    path: &Path,
    journal: Option<&str>,
    cluster: ClusterId,
    node: NodeId,
    config: &StoreConfig,
) -> Result<DiskId, OpenDiskError> {
    let source = |source| OpenDiskError::Directory { path: path.to_owned(), source };
    let mut random = [0; 16];
    rustix::rand::getrandom(&mut random, rustix::rand::GetRandomFlags::empty()).map_err(|e| source(e.into()))?;
    let id = DiskId(u128::from_le_bytes(random));
    let disk = NodeDisk::on_pool(path, StackWatch::start(path, None).map_err(source)?.pool).map_err(source)?;
    let (identity, config) = (Identity { cluster, disk: id, node }, disk_size::for_new(path, config).map_err(source)?);
    match journal {
        Some(journal) => Store::format_with_journal(&disk, identity, &config, journal)?,
        None => Store::format(&disk, identity, &config)?,
    }
    Ok(id)
}

/// Opens and recovers every disk, and finds out what can be proven of how its last run ended. Blocks. A disk that is dead,
/// absent, too full to open or has too many `faults` is left out, also the only one: the node still votes, and can be given another disk.
///
/// # Errors
/// When one of them is not ours, is in use, or may not be accessed; the error names it.
pub fn open_disks(
    layout: &NodeLayout,
    paths: &[PathBuf],
    cluster: ClusterId,
    node: NodeId,
    config: &StoreConfig,
    faults: &DiskFaults,
) -> Result<OpenedDisks, OpenDiskError> {
    let mut opened = OpenedDisks::default();
    for some in paths.chunks(DISKS_AT_ONCE) {
        let results = together("weft-open", some, |path| match with_too_many(faults, path) {
            Some(left_out) => Err(left_out),
            None => Ok(open_disk(layout, path, cluster, node, config)),
        });
        for (path, result) in some.iter().zip(results.map_err(OpenDiskError::Thread)?) {
            let left_out = match result {
                Err(left_out) => left_out,
                Ok(Err(error)) if error.is_dead_or_absent() || error.is_full() => {
                    let (why, fault) = (error.to_string(), error.is_full().then_some(Fault::NoSpace));
                    LeftOutDisk { path: path.clone(), why, event_kind: error.event_kind(), fault, id: None }
                }
                Ok(result) => {
                    opened.push(result?)?;
                    continue;
                }
            };
            tracing::error!(path = %path.display(), error = %left_out.why, "the node continues without this disk");
            opened.left_out.0.push(left_out);
        }
    }
    Ok(opened)
}

fn with_too_many(faults: &DiskFaults, path: &Path) -> Option<LeftOutDisk> {
    let id = weft_store::identity_of(&NodeDisk::new(path).ok()?).ok()?.disk;
    let fault = faults.too_many(id)?;
    let (why, event_kind) = (fault.reason(), EventKind::DiskNotOpened);
    Some(LeftOutDisk { path: path.to_owned(), why, event_kind, fault: Some(fault), id: Some(id) })
}

/// Looks whether a directory holds a disk of this node that has not failed, and changes nothing.
///
/// # Errors
/// When it is not there, foreign, swapped, failed, or was never finished.
pub fn check_disk(path: &Path, cluster: ClusterId, node: NodeId) -> Result<(), OpenDiskError> {
    let disk = NodeDisk::new(path).map_err(|source| OpenDiskError::Directory { path: path.to_owned(), source })?;
    Ok(weft_store::check_disk(&disk, Expected { cluster, disk: None, node: Some(node) })?)
}

/// Whether an opening would migrate the disk first, which may take hours. Changes nothing, and works beside a running node.
#[must_use]
pub fn needs_migration(path: &Path) -> bool {
    NodeDisk::new(path).is_ok_and(|disk| weft_store::needs_migration(&disk))
}

/// Opens and recovers one disk of this node. Blocks.
///
/// # Errors
/// When it is not ours, broken, or cannot be looked at.
pub fn open_disk(
    layout: &NodeLayout,
    path: &Path,
    cluster: ClusterId,
    node: NodeId,
    config: &StoreConfig,
) -> Result<OpenedDisk, OpenDiskError> {
    check_disk(path, cluster, node)?;
    let source = |source| OpenDiskError::Directory { path: path.to_owned(), source };
    let id = weft_store::identity_of(&NodeDisk::new(path).map_err(source)?)?.disk;
    let cache = CacheRecord::of(layout, id);
    cache.check(path)?;
    let stack = StackWatch::start(path, Some(cache)).map_err(source)?;
    let disk = NodeDisk::on_pool(path, stack.pool.clone()).map_err(source)?;
    let _on = working_on(id);
    let journal = weft_store::journal_facts(&disk)?.location;
    let cache_life = || match &journal {
        Some(journal) => Ok(CacheLife::of(path)?.with_journal(&CacheLife::of(Path::new(journal))?)),
        None => CacheLife::of(path),
    };
    let config = disk_size::for_existing(path, config);
    let mut opened = open_on(disk, path, cluster, &config, cache_life)?;
    if let Err(error) = disk_size::trim_ballast(path, &config) {
        tracing::warn!(%error, path = %path.display(), "the ballast stays larger than this disk needs");
    }
    opened.is_hard_disk = crate::devices::is_on_hard_disk(path);
    opened.stack = stack;
    opened.store.refresh_space()?;
    Ok(opened)
}

/// Opens and recovers one disk, whatever it is made of.
///
/// # Errors
/// When it is not ours, broken, or cannot be looked at.
pub fn open_on<D: Disk>(
    disk: D,
    path: &Path,
    cluster: ClusterId,
    config: &StoreConfig,
    cache_life: impl FnOnce() -> io::Result<CacheLife>,
) -> Result<OpenedDisk<D>, OpenDiskError> {
    let source = |source| OpenDiskError::Directory { path: path.to_owned(), source };
    let (mut store, report) = Store::open(disk.clone(), Expected { cluster, disk: None, node: None }, config.clone())?;
    let id = store.identity().disk;
    let last_run = |source| OpenDiskError::LastRun { path: path.to_owned(), source };
    let cache_life = cache_life().map_err(|error| last_run(error.into()))?;
    let examined = proof::examine(&disk, &mut store, report.tail, &cache_life).map_err(last_run)?;
    if let Some(warning) = disk.filesystem().map_err(source)?.warning() {
        tracing::warn!(disk = %id, path = %path.display(), "{warning}");
    }
    tracing::info!(
        disk = %id, path = %path.display(), last = %examined.incarnation, proven = examined.proof.is_some(), ?report,
        "disk opened"
    );
    Ok(OpenedDisk {
        path: path.to_owned(),
        id,
        disk,
        store,
        cache_life,
        is_hard_disk: false,
        stack: StackWatch::default(),
        last_run: examined,
    })
}
