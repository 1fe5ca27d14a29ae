//! Saves a chunk of an outvoted replica before a resync overwrites it, for the majority may be wrong too.
//!
//! Guarantees: a job succeeds only when its copy is durable. Nothing reads or deletes the copies; they are the administrator's.

use crate::disk::{Disk, DiskFile, write_file};
use crate::error::{IoContext, Result, StoreError};
use crate::read::{ReadJob, ReadOutcome};
use crate::store::Store;
use std::io;
use weft_types::{BlockIndex, BlockRange, ChunkId, PgId};

/// Under the disk's directory.
pub const ASIDE_DIR: &str = "outvoted";

/// May run on any thread.
pub struct AsideJob<D: Disk> {
    disk: D,
    read: ReadJob<D>,
    path: String,
}

impl<D: Disk> AsideJob<D> {
    /// # Errors
    /// When the copy cannot be made now.
    pub fn run(&self) -> Result<()> {
        let ReadOutcome::Done { bytes, .. } = self.read.run()? else {
            return Err(StoreError::Io { what: self.path.clone(), source: io::ErrorKind::Interrupted.into() });
        };
        let save = || {
            self.disk.make_dirs(ASIDE_DIR)?;
            write_file(&self.disk, &self.path, &bytes)?.sync_data()?;
            self.disk.sync_dir(ASIDE_DIR)?;
            self.disk.sync_dir("")
        };
        save().during(&self.path)
    }
}

impl<D: Disk> Store<D> {
    /// While nothing is staged. `None` when the chunk does not exist here.
    ///
    /// # Errors
    /// When there is no such replica, or the disk has no free space for the copy.
    pub fn prepare_aside(&self, pg: PgId, chunk: ChunkId) -> Result<Option<AsideJob<D>>> {
        let size = self.group(pg)?.chunk_size;
        let Some(info) = self.chunk_info(pg, chunk) else { return Ok(None) };
        let (epoch, sequence) = (info.version.epoch.0, info.version.sequence.0);
        let name = format!("{}.{}-{:016x}-{:08x}", pg.volume.0, pg.index, chunk.object.0, chunk.index.0);
        let path = format!("{ASIDE_DIR}/{name}-{epoch}.{sequence}");
        if self.credits() < 2 * u64::from(size.bytes()) {
            return Err(StoreError::Io { what: path, source: io::ErrorKind::StorageFull.into() });
        }
        // The copy and the resync must see the trailer that was outvoted, and not one that was cached before it changed.
        self.cache.closed().remove((pg, chunk));
        let read = self.prepare_read(pg, chunk, BlockRange::new(BlockIndex(0), size.blocks()))?;
        Ok(Some(AsideJob { disk: self.disk.clone(), read, path }))
    }
}
