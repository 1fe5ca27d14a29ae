//! Which trailer each chunk file had last, kept apart from the chunk files (decision 0025).
//!
//! Responsible for: the file `inventory`: appending to it, writing it anew when it has grown.
//! Guarantees: it names no trailer that is not on the disk, because a record is appended after its trailer was synced. So
//! whatever is missing of it, the newest records or all of them, makes nobody take a good trailer for a lost one. It knows whether
//! all that checkpoints did is in it, and only then misses files (decision 0031). Must not know: what is in a trailer, who writes it.

mod contents;
pub(crate) mod records;

#[cfg(test)]
pub(crate) use contents::Reading;
pub(crate) use contents::{Contents, Note};
pub(crate) use records::Change;

use crate::config::StoreConfig;
use crate::disk::{Disk, DiskFile, NEW_SUFFIX, OpenMode, parent};
use crate::error::{IoContext, Result, is_device_failure, is_no_space};
use crate::state::JournalPosition;
use records::{RECORD_BYTES, first_record};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

pub(crate) const INVENTORY_FILE: &str = "inventory";

/// Records are written in runs of at most this many.
const RUN_RECORDS: usize = 4096;

/// A place in the journal as records have it. 0 is none.
const fn point(at: JournalPosition) -> u64 {
    (at.lap << 32 | at.offset as u64) + 1
}

/// The inventory of a disk. Used by one thread at a time.
pub(crate) struct Inventory<D: Disk> {
    disk: D,
    salt: u64,
    /// It is not written anew before it is longer than this.
    least_bytes: u64,
    /// The last checkpoint that there was, noted or not.
    last: AtomicU64,
    /// `None`: there is none, and none can be made for want of room.
    open: Mutex<Option<Appending<D::File>>>,
}

struct Appending<F> {
    file: F,
    end: u64,
    /// Longer than this it is written anew.
    limit_bytes: u64,
}

impl<F: DiskFile> Appending<F> {
    fn sync_to(&mut self, end: u64) -> io::Result<()> {
        self.file.sync_data()?;
        self.end = end;
        Ok(())
    }
}

impl<D: Disk> Inventory<D> {
    /// Reads what there is. One that cannot be read is as good as none: it is there to notice a loss, and nothing is lost with it.
    pub(crate) fn load(disk: D, salt: u64, config: &StoreConfig) -> (Self, Contents) {
        let contents = Contents::read(&disk, salt).unwrap_or_else(|error| {
            tracing::warn!(%error, disk = disk.describe(), "the inventory of trailers cannot be read");
            Contents::default()
        });
        let inventory =
            Self { disk, salt, least_bytes: config.inventory_bytes, last: AtomicU64::new(0), open: Mutex::new(None) };
        (inventory, contents)
    }

    /// Goes on with what was loaded, or begins anew with `records`, which say what the chunk files have. `as_of` is that of the state file.
    ///
    /// # Errors
    /// When the disk fails. Want of room is no error: what cannot be noted is not noticed when it is lost.
    pub(crate) fn begin(
        &self,
        loaded: &Contents,
        as_of: JournalPosition,
        records: impl Iterator<Item = Change> + Clone,
        lacks_summaries: bool,
    ) -> Result<()> {
        self.last.store(point(as_of), Ordering::Relaxed);
        let limit_bytes = self.limit(records.clone().count());
        if !loaded.is_complete(as_of) || loaded.bad > 0 || loaded.end > limit_bytes || lacks_summaries {
            if loaded.bad > 0 {
                let (records, disk) = (loaded.bad, self.disk.describe());
                tracing::warn!(records, disk, "records of the inventory of trailers are damaged; it is rewritten");
            }
            return self.replace(records, point(as_of));
        }
        let file = self.disk.open(INVENTORY_FILE, OpenMode::Existing).during(INVENTORY_FILE)?;
        *self.lock() = Some(Appending { file, end: loaded.end, limit_bytes });
        Ok(())
    }

    /// Notes what a checkpoint as of `as_of` has synced, durably. Blocking.
    ///
    /// # Errors
    /// When the disk fails; a sync that fails is final. Want of room is no error.
    pub(crate) fn append(&self, mut changes: Vec<Change>, as_of: JournalPosition) -> Result<()> {
        let to = point(as_of);
        changes.push(Change::Checkpoint { after: self.last.swap(to, Ordering::Relaxed), to });
        let grown = match &mut *self.lock() {
            Some(open) => match self.write_records(open, changes.iter().copied()) {
                Err(error) if is_device_failure(&error) => Err(error),
                written => match written.and_then(|end| open.sync_to(end)) {
                    Ok(()) => Ok(open.end > open.limit_bytes),
                    Err(error) => return self.unless_full(error),
                },
            },
            // What this batch says is not noted then, and the next one is.
            None => Ok(true),
        };
        match grown {
            Ok(true) => self.shrink(),
            Ok(false) => Ok(()),
            // An append reads the last page first. The new file is incomplete, so the next opening rebuilds it from the trailers.
            Err(error) => {
                tracing::warn!(%error, disk = self.disk.describe(), "the inventory has an unreadable sector; a new one is begun");
                self.replace(changes.into_iter(), 0)
            }
        }
    }

    /// Returns where they end.
    fn write_records(&self, open: &Appending<D::File>, changes: impl Iterator<Item = Change>) -> io::Result<u64> {
        let mut end = open.end;
        let mut records = changes.zip((end..).step_by(RECORD_BYTES)).map(|(change, at)| change.encode(self.salt, at));
        loop {
            let run: Vec<[u8; RECORD_BYTES]> = records.by_ref().take(RUN_RECORDS).collect();
            if run.is_empty() {
                break;
            }
            open.file.write_at(run.as_flattened(), end)?;
            end += run.as_flattened().len() as u64;
        }
        Ok(end)
    }

    /// Writes it anew with the last records of each chunk. One that cannot be read goes on as it is, and the next opening writes it anew from
    /// what the chunk files have: a disk does not fail for what only helps to notice losses.
    fn shrink(&self) -> Result<()> {
        match Contents::read(&self.disk, self.salt) {
            Ok(contents) => self.replace(contents.records(), contents.complete_to),
            Err(error) => {
                tracing::warn!(%error, disk = self.disk.describe(), "the inventory of trailers cannot be read");
                self.put_off();
                Ok(())
            }
        }
    }

    /// Not to be written anew before it has grown as much once more.
    fn put_off(&self) {
        if let Some(open) = &mut *self.lock() {
            open.limit_bytes = open.limit_bytes.max(open.end).saturating_mul(2);
        }
    }

    fn replace(&self, records: impl Iterator<Item = Change>, complete_to: u64) -> Result<()> {
        match self.write_anew(records, complete_to) {
            Ok(open) => {
                *self.lock() = Some(open);
                Ok(())
            }
            Err(error) => {
                self.put_off();
                self.unless_full(error)
            }
        }
    }

    fn write_anew(&self, records: impl Iterator<Item = Change>, complete_to: u64) -> io::Result<Appending<D::File>> {
        let temporary = format!("{INVENTORY_FILE}{NEW_SUFFIX}");
        let file = self.disk.open(&temporary, OpenMode::Truncate)?;
        file.write_at(&first_record(self.salt, complete_to), 0)?;
        let mut open = Appending { file, end: RECORD_BYTES as u64, limit_bytes: 0 };
        open.sync_to(self.write_records(&open, records)?)?;
        open.limit_bytes = self.least_bytes.max(2 * open.end);
        self.disk.rename(&temporary, INVENTORY_FILE)?;
        self.disk.sync_dir(parent(INVENTORY_FILE))?;
        Ok(open)
    }

    fn limit(&self, records: usize) -> u64 {
        self.least_bytes.max(2 * (RECORD_BYTES * (records + 1)) as u64)
    }

    fn unless_full(&self, error: io::Error) -> Result<()> {
        if !is_no_space(&error) {
            return Err(error).during(INVENTORY_FILE);
        }
        tracing::warn!(
            disk = self.disk.describe(),
            "no space for the inventory of trailers: a lost trailer may go unnoticed"
        );
        Ok(())
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Option<Appending<D::File>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
