//! When a disk's writes are left to its writer thread (design 6.2).
//!
//! Guarantees: while a stream goes on or the disk is being synced, the data thread writes nothing itself, and waits for the writer
//! only for a moment. Small writes to a quiet disk are made at once, for waking a thread costs more than they do. Must not know: who waits for a write.

use crate::data::host::{Host, Pool};
use crate::data::jobs::Completion;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;
use weft_store::{Disk, Store, StoreError};
use weft_types::{BootTime, DiskId, Entry};

/// The pages of a large write are on the disk by then.
const STREAM_LINGERS: Duration = Duration::from_secs(1);
/// The data thread waits no longer for one job of the writer. Well within the time after which primaries give up its other disks.
const WRITER_PATIENCE: Duration = Duration::from_millis(300);

pub(crate) struct Writing<P> {
    pool: P,
    done: (SyncSender<()>, Receiver<()>),
    running_since: Option<BootTime>,
    /// The data thread has waited for the running job in vain.
    is_stuck: bool,
    last_large_write: Option<BootTime>,
}

impl<P: Pool> Writing<P> {
    pub(crate) fn new<H: Host<Pool = P>>(host: &H) -> std::io::Result<Self> {
        let pool = host.pool("weft-write", 1, 1)?;
        Ok(Self { pool, done: sync_channel(1), running_since: None, is_stuck: false, last_large_write: None })
    }

    pub(crate) const fn running_since(&self) -> Option<BootTime> {
        self.running_since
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
        if self.running_since.is_some() {
            return Ok(());
        }
        let Some(job) = store.begin_write() else { return Ok(()) };
        let done = self.done.0.clone();
        let work = Box::new(move || {
            job.run();
            // At most one runs, so there is room.
            let _ = done.send(());
            Completion::Write(disk)
        });
        if self.pool.submit(work).is_err() {
            return store.stop_deferring();
        }
        self.running_since = Some(now);
        Ok(())
    }

    /// Takes the end of the running job, if it has ended.
    pub(crate) fn finish<D: Disk>(&mut self, store: &mut Store<D>) -> Result<(), StoreError> {
        if self.done.1.try_recv().is_ok() { self.accept(store) } else { Ok(()) }
    }

    fn accept<D: Disk>(&mut self, store: &mut Store<D>) -> Result<(), StoreError> {
        (self.running_since, self.is_stuck) = (None, false);
        store.finish_write()
    }

    /// Waits until the writer has written all that is staged or in the backlog. False when it takes too long.
    pub(crate) fn drain<D: Disk>(
        &mut self,
        disk: DiskId,
        store: &mut Store<D>,
        now: BootTime,
    ) -> Result<bool, StoreError> {
        while store.is_deferring() {
            store.write_staged()?;
            self.start(disk, store, now)?;
            let Some(since) = self.running_since else { break };
            self.pool.hurry();
            let patience =
                if self.is_stuck { Duration::ZERO } else { WRITER_PATIENCE.saturating_sub(now.since(since)) };
            self.is_stuck = self.done.1.recv_timeout(self.pool.patience(patience)).is_err();
            if self.is_stuck {
                return Ok(false);
            }
            self.accept(store)?;
        }
        Ok(true)
    }
}
