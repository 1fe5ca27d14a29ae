//! Reports a failed sync to every job that relies on the same file, directory or file system (design 4.6).
//!
//! Linux reports a writeback error once for each open file, and not at all to a file that is opened after that report. The next sync succeeds
//! although the data are lost. Must not know: what is synced, and what a job does about a failure.

use crate::disk::{DirEntry, Disk, Filesystem, OpenMode, Usage};
use crate::error::is_no_space;
use crate::mutants::{Mutant, planted};
use crate::pool::Pool;
use rustix::io::Errno;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};

/// The syncs of one object. After one has failed, all later ones fail.
#[derive(Default)]
pub(crate) struct Syncs {
    has_failed: Mutex<bool>,
}

impl Syncs {
    pub(crate) fn run(&self, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        // Held during the call, or a second sync could succeed before the first has recorded its error.
        let mut has_failed = self.has_failed.lock().unwrap_or_else(PoisonError::into_inner);
        match sync() {
            Ok(()) if *has_failed && !planted(Mutant::SyncErrorSeenOnce) && !planted(Mutant::RetryFsync) => {
                Err(Errno::IO.into())
            }
            Ok(()) => Ok(()),
            // The directory could not be opened, so no sync was made.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(error),
            Err(error) => {
                *has_failed = true;
                if !is_no_space(&error) {
                    return Err(error);
                }
                // Callers retry after a lack of space.
                tracing::error!(%error, "a sync lost writes: the device below the file system may be full");
                Err(Errno::IO.into())
            }
        }
    }
}

/// A disk whose clones share the failures of `sync_dir` and `sync_all`. A file that several jobs sync has its own [`Syncs`].
#[derive(Clone)]
pub(crate) struct SharedDisk<D> {
    disk: D,
    syncs: Arc<DiskSyncs>,
}

#[derive(Default)]
struct DiskSyncs {
    file_system: Syncs,
    directories: Syncs,
}

impl<D> SharedDisk<D> {
    pub(crate) fn new(disk: D) -> Self {
        Self { disk, syncs: Arc::default() }
    }

    /// For work that syncs no directory.
    pub(crate) const fn plain(&self) -> &D {
        &self.disk
    }
}

impl<D: Disk> Disk for SharedDisk<D> {
    type File = D::File;
    type Lock = D::Lock;

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        self.syncs.directories.run(|| self.disk.sync_dir(path))
    }

    fn sync_all(&self) -> io::Result<()> {
        self.syncs.file_system.run(|| self.disk.sync_all())
    }

    fn elsewhere(&self, location: &str) -> io::Result<Self> {
        self.disk.elsewhere(location).map(Self::new)
    }

    fn open(&self, path: &str, mode: OpenMode) -> io::Result<D::File> {
        self.disk.open(path, mode)
    }

    fn try_open(&self, path: &str) -> Option<D::File> {
        self.disk.try_open(path)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn remove_tree(&self, path: &str) -> io::Result<()> {
        self.disk.remove_tree(path)
    }

    fn make_dirs(&self, path: &str) -> io::Result<()> {
        self.disk.make_dirs(path)
    }

    fn probe(&self, path: &str) -> io::Result<()> {
        self.disk.probe(path)
    }

    fn list(&self, path: &str) -> io::Result<Vec<DirEntry>> {
        self.disk.list(path)
    }

    fn usage(&self) -> io::Result<Usage> {
        self.disk.usage()
    }

    fn pool(&self) -> Option<&Arc<Pool>> {
        self.disk.pool()
    }

    fn filesystem(&self) -> io::Result<Filesystem> {
        self.disk.filesystem()
    }

    fn try_lock(&self, path: &str) -> io::Result<Option<D::Lock>> {
        self.disk.try_lock(path)
    }

    fn describe(&self) -> String {
        self.disk.describe()
    }
}
