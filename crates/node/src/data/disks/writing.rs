//! When a disk's writes are left to its writer thread (design 6.2).
//!
//! Guarantees: while a stream goes on or the disk is being synced, the data thread writes nothing itself, unless the writer is far
//! behind. Small writes to a quiet disk are made at once, for waking a thread costs more than they do. Must not know: who waits for a write.

use crate::data::host::{Host, Pool};
use crate::data::jobs::Completion;
use std::sync::Arc;
use std::time::Duration;
use weft_store::{Disk, Store, StoreError};
use weft_types::{BootTime, DiskId, Entry};

/// The pages of a large write are on the disk by then.
const STREAM_LINGERS: Duration = Duration::from_secs(1);
/// After this the data thread waits for the writer. Its node falls silent then, so other nodes take over from a disk that hangs.
const WRITER_PATIENCE: Duration = Duration::from_secs(1);

pub(crate) struct Writing<P> {
    pool: P,
    running_since: Option<BootTime>,
    last_large_write: Option<BootTime>,
}

impl<P: Pool> Writing<P> {
    pub(crate) fn new<H: Host<Pool = P>>(host: &H) -> std::io::Result<Self> {
        Ok(Self { pool: host.pool("weft-write", 1, 1)?, running_since: None, last_large_write: None })
    }

    /// Before these entries are staged.
    pub(crate) fn note<D: Disk>(&mut self, store: &Store<D>, entries: &[Arc<Entry>], now: BootTime) {
        if entries.iter().any(|entry| store.is_worth_deferring(entry)) {
            self.last_large_write = Some(now);
        }
    }

    pub(crate) fn has_stream(&self, now: BootTime) -> bool {
        self.last_large_write.is_some_and(|at| now.since(at) < STREAM_LINGERS)
    }

    /// Hands the backlog to the writer, unless that is at work.
    pub(crate) fn start<D: Disk>(
        &mut self,
        disk: DiskId,
        store: &mut Store<D>,
        now: BootTime,
    ) -> Result<(), StoreError> {
        if let Some(since) = self.running_since {
            return if now.since(since) < WRITER_PATIENCE { Ok(()) } else { store.stop_deferring() };
        }
        let Some(job) = store.begin_write() else { return Ok(()) };
        let work = Box::new(move || {
            job.run();
            Completion::Write(disk)
        });
        if self.pool.submit(work).is_err() {
            return store.stop_deferring();
        }
        self.running_since = Some(now);
        Ok(())
    }

    pub(crate) fn finish<D: Disk>(&mut self, store: &mut Store<D>) -> Result<(), StoreError> {
        self.running_since = None;
        store.finish_write()
    }
}
