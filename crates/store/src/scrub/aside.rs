//! Saves a chunk of an outvoted or diverged replica before a resync overwrites it, for the other replicas may be the wrong ones.
//!
//! Guarantees: a job succeeds only when its copy is durable, and the copies never fill the disk (design 5.13).
//! Nothing reads or deletes the copies; they are the administrator's.

use crate::disk::{Disk, DiskFile, NEW_SUFFIX, OpenMode, replace_file};
use crate::error::{IoContext, Result, StoreError};
use crate::mutants::{Mutant, planted};
use crate::planned_read::ReadOutcome;
use crate::read::ReadJob;
use crate::shared_syncs::SharedDisk;
use crate::store::Store;
use std::io;
use weft_types::limits::DISK_NEARLY_FULL_PERCENT;
use weft_types::{BLOCK_SIZE, BlockIndex, BlockRange, ChunkId, LogPosition, PgId};

/// Under the disk's directory.
pub const ASIDE_DIR: &str = "outvoted";
/// A whole chunk may be as large as the memory of a node.
const BLOCKS_PER_READ: u16 = 256;

/// Where copies go, under the disk's directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AsideDir {
    /// The group has decided against their contents.
    Outvoted,
    /// The other replicas have lost these writes, which health reports until the directory is empty (design 5.17).
    Diverged,
}

impl AsideDir {
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Outvoted => ASIDE_DIR,
            Self::Diverged => "diverged",
        }
    }
}

/// Durably describes a divergence beside its copies. Blocks.
///
/// # Errors
/// When the file cannot be written.
pub fn write_note<D: Disk>(disk: &D, pg: PgId, after: LogPosition, text: &str) -> Result<()> {
    let directory = AsideDir::Diverged.name();
    let path = format!("{directory}/{}.{}-{}.{}.txt", pg.volume.0, pg.index, after.epoch.0, after.sequence.0);
    disk.make_dirs(directory).during(directory)?;
    replace_file(disk, &path, format!("{text}\n").as_bytes()).and_then(|()| disk.sync_dir("")).during(&path)
}

/// May run on any thread.
pub struct AsideJob<D: Disk> {
    directory: &'static str,
    disk: SharedDisk<D>,
    reads: Vec<ReadJob<D>>,
    path: String,
}

impl<D: Disk> AsideJob<D> {
    /// `false` when a checkpoint moved the blocks meanwhile: prepare the job again.
    ///
    /// # Errors
    /// When the copy cannot be made now.
    pub fn run(&self) -> Result<bool> {
        // A job that fails must not truncate the copy that an earlier one made.
        let temporary = format!("{}{NEW_SUFFIX}", self.path);
        let saved = self.save_through(&temporary);
        if !matches!(saved, Ok(true)) {
            // It may never have been created.
            let _ = self.disk.remove(&temporary);
        }
        saved
    }

    fn save_through(&self, temporary: &str) -> Result<bool> {
        self.disk.make_dirs(self.directory).during(self.directory)?;
        let file = self.disk.open(temporary, OpenMode::Truncate).during(temporary)?;
        for read in &self.reads {
            let ReadOutcome::Done { bytes, .. } = read.run()? else { return Ok(false) };
            file.write_at(&bytes, u64::from(read.range.first.0) * BLOCK_SIZE as u64).during(temporary)?;
        }
        file.sync_data().during(temporary)?;
        file.drop_cached_pages();
        self.disk.rename(temporary, &self.path).during(&self.path)?;
        self.disk.sync_dir(self.directory).and_then(|()| self.disk.sync_dir("")).during(&self.path)?;
        Ok(true)
    }
}

impl<D: Disk> Store<D> {
    /// While nothing is staged. `None` when the chunk does not exist here. The repair has yet to save `chunks_left`, this one included.
    ///
    /// # Errors
    /// When there is no such replica, or the disk has no free space for all those copies.
    pub fn prepare_aside(
        &mut self,
        pg: PgId,
        chunk: ChunkId,
        directory: AsideDir,
        chunks_left: u64,
    ) -> Result<Option<AsideJob<D>>> {
        let size = self.group(pg)?.chunk_size;
        let Some(info) = self.chunk_info(pg, chunk) else { return Ok(None) };
        let (epoch, sequence) = (info.version.epoch.0, info.version.sequence.0);
        let name = format!("{}.{}-{:016x}-{:08x}", pg.volume.0, pg.index, chunk.object.0, chunk.index.0);
        let directory = directory.name();
        let path = format!("{directory}/{name}-{epoch}.{sequence}");
        let needed_bytes = chunks_left.max(1).saturating_mul(u64::from(size.bytes()));
        if needed_bytes > self.bytes_for_aside() && !planted(Mutant::AsideFillsDisk) {
            return Err(StoreError::Io { what: path, source: io::ErrorKind::StorageFull.into() });
        }
        // Writes must not be admitted to this space before the file system is asked again.
        self.note_written(size.bytes().into());
        let piece = |first: u16| BlockRange::new(BlockIndex(first), BLOCKS_PER_READ.min(size.blocks() - first));
        let firsts = (0..size.blocks()).step_by(usize::from(BLOCKS_PER_READ));
        let reads = firsts.map(|first| self.prepare_read(pg, chunk, piece(first))).collect::<Result<Vec<_>>>()?;
        Ok(Some(AsideJob { directory, disk: self.disk().clone(), reads, path }))
    }

    /// Half of what the disk takes before it is nearly full. The other half is for guests and for the resync.
    fn bytes_for_aside(&self) -> u64 {
        let space = self.space();
        let kept_free = space.total_bytes / 100 * u64::from(100 - DISK_NEARLY_FULL_PERCENT);
        space.writable_bytes().saturating_sub(self.unmeasured_bytes() + kept_free) / 2
    }
}
