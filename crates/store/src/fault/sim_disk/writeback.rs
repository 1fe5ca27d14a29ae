//! Writeback that fails in the background, and the syncs to which Linux reports it.
//!
//! Each open file reports an error once. A file that is opened later reports it only if no other has done so. syncfs keeps a separate account.

use super::{SimDisk, lock};
use rustix::io::Errno;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

/// The writeback errors of a file or of the file system: the kernel's `errseq_t`.
#[derive(Default)]
pub(super) struct Errors {
    last: Option<Errno>,
    count: u64,
    reported: u64,
}

/// How many errors an open file has reported, or was opened too late for.
#[derive(Default)]
pub(super) struct Cursor(AtomicU64);

impl Errors {
    const fn add(&mut self, error: Errno) {
        self.last = Some(error);
        self.count += 1;
    }

    pub(super) const fn cursor(&self) -> Cursor {
        Cursor(AtomicU64::new(self.reported))
    }

    pub(super) fn report_to(&mut self, cursor: &Cursor) -> io::Result<()> {
        self.reported = self.count;
        let is_new = cursor.0.swap(self.count, Ordering::Relaxed) < self.count;
        self.last.filter(|_| is_new).map_or(Ok(()), |error| Err(error.into()))
    }
}

impl SimDisk {
    /// The writeback of all dirty files whose paths begin with `prefix` fails now. Their sectors stay in the cache, and count as clean.
    pub fn fail_writeback(&self, prefix: &str, error: Errno) {
        let sim = &mut *lock(&self.sim);
        for (_, id) in sim.names.iter().filter(|(path, _)| path.starts_with(prefix)) {
            if let Some(inode) = sim.inodes.get_mut(id).filter(|inode| !inode.unsynced.is_empty()) {
                inode.sync_failed();
                inode.errors.add(error);
                sim.errors.add(error);
            }
        }
    }
}
