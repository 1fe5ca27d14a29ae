//! Rewriting a bad block in place, with bytes that have the hash which this disk holds for it.

use super::Store;
use crate::chunk_entry::Found;
use crate::disk::Disk;
use crate::error::{IoContext, Result, StoreError};
use crate::layout::bytes_of_blocks;
use crate::overlay::Whereabouts;
use crate::region::Region;
use weft_types::checksum::block_hash;
use weft_types::{BLOCK_SIZE, BlockHash, BlockIndex, BlockRange, ChunkId, PgId};

/// What became of a repair.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Repaired {
    /// Rewritten.
    Done,
    /// The bytes are not what this block should hold.
    OtherContent { expected: BlockHash },
    /// This disk does not know what the block should hold, or holds no such block, or has no space for it.
    Unknown,
}

/// Makes a repaired block durable, on any thread.
pub struct RepairSync<D: Disk>(Region<D::File>);

impl<D: Disk> RepairSync<D> {
    /// Blocking.
    ///
    /// # Errors
    /// They go to [`Store::finish_repair`].
    pub fn run(self) -> std::io::Result<()> {
        self.0.sync()
    }
}

impl<D: Disk> Store<D> {
    /// Rewrites a bad block and syncs it. Blocking.
    ///
    /// # Errors
    /// When the write or its sync fails; a failed sync poisons the disk.
    pub fn repair_block(&mut self, pg: PgId, chunk: ChunkId, block: BlockIndex, bytes: &[u8]) -> Result<Repaired> {
        let (repaired, sync) = self.begin_repair(pg, chunk, block, bytes)?;
        if self.has_unwritten_repairs() {
            self.checkpoint_now()?;
        }
        self.finish_repair(sync.map_or(Ok(()), RepairSync::run)).map(|()| repaired)
    }

    /// Whether the good copies that memory holds have to be written before more are taken.
    #[must_use]
    pub fn is_full_of_repairs(&self) -> bool {
        self.repaired.is_full()
    }

    /// Whether a checkpoint has good copies to write.
    #[must_use]
    pub fn has_unwritten_repairs(&self) -> bool {
        self.repaired.is_waiting()
    }

    /// Whether a crash would lose good copies, also those of a checkpoint that runs.
    #[must_use]
    pub fn has_repairs_in_memory(&self) -> bool {
        !self.repaired.is_empty()
    }

    /// Writes the block to the page cache, or holds it for the next checkpoint. It reads nothing after [`Self::has_hashes`].
    ///
    /// # Errors
    /// When the write fails.
    pub fn begin_repair(
        &mut self,
        pg: PgId,
        chunk: ChunkId,
        block: BlockIndex,
        bytes: &[u8],
    ) -> Result<(Repaired, Option<RepairSync<D>>)> {
        self.check()?;
        self.stop_deferring()?;
        self.write_staged()?;
        let group = self.group(pg)?;
        if bytes.len() != BLOCK_SIZE || block.0 >= group.chunk_size.blocks() {
            return Err(StoreError::OutOfRange { what: "repair" });
        }
        let hash = block_hash(pg.volume, chunk, block, bytes);
        let other = |expected| Ok((Repaired::OtherContent { expected }, None));
        let place = match group.overlay.get(&chunk).map_or(Whereabouts::File, |overlay| overlay.find(block.0)) {
            // Nothing is stored that could be bad.
            Whereabouts::Hole | Whereabouts::Absent | Whereabouts::Zero => None,
            Whereabouts::Journal(found) if found.hash != hash => return other(found.hash),
            Whereabouts::Journal(found) if self.patch_journalled(found.lap, found.offset, bytes)? => {
                return Ok((Repaired::Done, None));
            }
            Whereabouts::Journal(found) => Some((self.blocks_at(found.lap)?.file.clone(), found.offset.into())),
            Whereabouts::File | Whereabouts::FileOrZero => {
                match (self.blocks_found(pg, chunk, BlockRange::new(block, 1))?[0], self.stored(group, chunk)) {
                    (Found::Content(expected), Some(_)) if expected == hash && self.config.owner_never_waits => {
                        self.repaired.hold((pg, chunk, block), hash, bytes);
                        return Ok((Repaired::Done, None));
                    }
                    (Found::Content(expected), Some(stored)) if expected == hash => {
                        stored.open_for_writing()?.map(|file| (file, bytes_of_blocks(block.0.into())))
                    }
                    (Found::Content(expected), _) => return other(expected),
                    (Found::Hole | Found::Zeros | Found::Nothing | Found::Unknown, _) => None,
                }
            }
        };
        let Some((file, offset)) = place else { return Ok((Repaired::Unknown, None)) };
        match file.write_at(bytes, offset).during("repairing a block") {
            Err(error) if error.is_no_space() => Ok((Repaired::Unknown, None)),
            written => written.map(|()| (Repaired::Done, Some(RepairSync(file)))),
        }
    }

    /// # Errors
    /// When the sync has failed: the disk is then marked as failed.
    pub fn finish_repair(&mut self, synced: std::io::Result<()>) -> Result<()> {
        synced.during("sync after a repair failed").map_err(|error| self.fail("", &error))
    }
}
