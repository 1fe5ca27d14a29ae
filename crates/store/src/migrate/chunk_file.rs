//! One chunk's file: its name, its sparse blocks, and the two trailers behind them (`docs/internals/ON-DISK.md`).
//!
//! Guarantees: a trailer that may not be the newest one counts as lost. Must not know: slots, the journal.

use crate::chunk_entry::{ChunkBase, Home, Occupancy};
use crate::disk::{DirEntryKind, Disk, DiskFile, OpenMode};
use crate::error::is_device_failure;
use crate::layout::ChunkKey;
use crate::mutants::{Mutant, planted};
use crate::record::{le16, le32, le64};
use serde::{Deserialize, Serialize};
use std::io;
use weft_types::{
    BLOCK_SIZE, BlockHash, BlockState, ChunkId, ChunkIndex, ChunkSize, Epoch, LogPosition, ObjectId, PgId, Sequence,
    TruncateGeneration, VolumeId,
};

pub(super) const CHUNKS_DIR: &str = "chunks";
/// No epoch, sequence number, generation or serial number ever gets this high.
pub(super) const MAX_COUNT: u64 = 1 << 62;
const MAGIC: u64 = 0x3152_4c54_4b4e_4843;
const FORMAT: u16 = 1;
const HEADER_BYTES: usize = 96;
const FLAG_DAMAGED: u16 = 1;

/// Identifies one trailer of a chunk's file.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Default, Debug)]
pub(crate) struct TrailerMark {
    /// Distinguishes the file from an earlier one of the same name. The first releases wrote 0.
    pub(super) birth: u64,
    /// Counts the trailers of the file.
    pub(super) serial: u64,
}

impl TrailerMark {
    /// Whether this trailer is older than one that the disk has had.
    pub(super) const fn is_behind(self, known: Self) -> bool {
        known.birth != 0 && self.birth == known.birth && self.serial < known.serial
    }
}

/// The known facts about the last trailer that was written to a file.
#[derive(Clone, Copy)]
pub(super) enum LastWritten {
    Exactly(TrailerMark),
    /// The inventory has missed a checkpoint.
    AtLeast(TrailerMark),
}

pub(super) struct Trailer {
    /// Its home is a placeholder.
    pub base: ChunkBase,
    pub mark: TrailerMark,
    pub blocks: Vec<BlockState>,
}

impl Trailer {
    /// Stands for the trailer of a chunk that has lost it. No other one has the version zero.
    pub(super) fn lost(size: ChunkSize, mark: TrailerMark) -> Self {
        Self::new((LogPosition::ZERO, TruncateGeneration(0), 0), mark, vec![BlockState::Unknown; size.blocks().into()])
    }

    fn new(
        (version, generation, end_bytes): (LogPosition, TruncateGeneration, u32),
        mark: TrailerMark,
        blocks: Vec<BlockState>,
    ) -> Self {
        let is_empty = blocks.iter().all(|state| *state == BlockState::Absent);
        let base = ChunkBase {
            version,
            generation,
            end_bytes,
            present: blocks.iter().filter(|state| matches!(state, BlockState::Data(_))).count() as u16,
            occupancy: if is_empty { Occupancy::Empty } else { Occupancy::Any },
            is_damaged: blocks.contains(&BlockState::Unknown),
            home: Home::default(),
        };
        Self { base, mark, blocks }
    }

    pub(super) const fn bytes(size: ChunkSize) -> u64 {
        let blocks = size.blocks() as u64;
        (HEADER_BYTES as u64 + blocks.div_ceil(8) + blocks * 8).next_multiple_of(BLOCK_SIZE as u64)
    }

    pub(super) const fn offsets(size: ChunkSize) -> [u64; 2] {
        [size.bytes() as u64, size.bytes() as u64 + Self::bytes(size)]
    }

    /// `None` also for the trailer of another chunk, which a misdirected write has put here.
    pub(super) fn decode(bytes: &[u8], ChunkKey { pg, chunk, size }: ChunkKey) -> Option<Self> {
        let (blocks, hashes_at) = (usize::from(size.blocks()), HEADER_BYTES + usize::from(size.blocks()).div_ceil(8));
        let is_intact = bytes.len() as u64 == Self::bytes(size)
            && (le64(bytes, 0), le32(bytes, 8), le16(bytes, 12)) == (MAGIC, crc32c::crc32c(&bytes[12..]), FORMAT);
        let is_own = (le32(bytes, 16), le16(bytes, 20), le16(bytes, 22)) == (pg.volume.0, pg.index, size.blocks())
            && (le64(bytes, 24), le32(bytes, 32)) == (chunk.object.0, chunk.index.0);
        let (end_bytes, counts @ [epoch, sequence, generation, serial]) =
            (le32(bytes, 36), [40, 48, 56, 64].map(|at| le64(bytes, at)));
        if !is_intact || !is_own || end_bytes > size.bytes() || counts.iter().any(|count| *count > MAX_COUNT) {
            return None;
        }
        let state_of = |block: usize| {
            let has_hash = bytes[HEADER_BYTES + block / 8] & (1 << (block % 8)) != 0;
            match BlockState::decode(has_hash.then(|| BlockHash(le64(bytes, hashes_at + block * 8)))) {
                // A trailer has no mark for a single lost hash.
                BlockState::Absent if le16(bytes, 14) & FLAG_DAMAGED != 0 => BlockState::Unknown,
                state => state,
            }
        };
        let attributes =
            (LogPosition::new(Epoch(epoch), Sequence(sequence)), TruncateGeneration(generation), end_bytes);
        Some(Self::new(attributes, TrailerMark { birth: le64(bytes, 72), serial }, (0..blocks).map(state_of).collect()))
    }

    /// The newer of the valid trailers that can be read, and the error for one that cannot.
    pub(super) fn read_newest(file: &impl DiskFile, key: ChunkKey) -> (Option<Self>, Option<io::Error>) {
        let mut failure = None;
        let read = |offset| {
            let mut bytes = vec![0; Self::bytes(key.size) as usize];
            file.read_at(&mut bytes, offset).map_err(|error| failure = Some(error)).ok()?;
            Self::decode(&bytes, key)
        };
        let newest = Self::offsets(key.size).into_iter().filter_map(read).max_by_key(|trailer| trailer.mark.serial);
        (newest, failure)
    }

    /// The current trailer, or [`Self::lost`]. `file` is `None` if the chunk's file is lost.
    pub(super) fn read(file: Option<&impl DiskFile>, key: ChunkKey, last: LastWritten) -> io::Result<Self> {
        let (LastWritten::Exactly(known) | LastWritten::AtLeast(known)) = last;
        let (newest, failure) = file.map_or((None, None), |file| Self::read_newest(file, key));
        let is_proven = |found: &Self| {
            matches!(last, LastWritten::Exactly(_)) && known.birth != 0 && found.mark.birth == known.birth
        };
        let newest = match failure {
            Some(error) if !is_device_failure(&error) => return Err(error),
            // The unreadable trailer may be the newer one.
            Some(_) => newest.filter(|found| is_proven(found) || planted(Mutant::MigrateReadableHashes)),
            None => newest,
        };
        let current = newest.filter(|found| !found.mark.is_behind(known) || planted(Mutant::MigrateOldHashes));
        Ok(current.unwrap_or_else(|| Self::lost(key.size, known)))
    }
}

fn group_dir(pg: PgId) -> String {
    format!("{CHUNKS_DIR}/{}.{}", pg.volume.0, pg.index)
}

pub(super) fn chunk_path(pg: PgId, chunk: ChunkId) -> String {
    let fanout = chunk.object.0.wrapping_mul(31).wrapping_add(chunk.index.0.into()) as u8;
    format!("{}/{fanout:02x}/{:016x}-{:08x}", group_dir(pg), chunk.object.0, chunk.index.0)
}

fn group_of(name: &str) -> Option<PgId> {
    let (volume, index) = name.split_once('.')?;
    Some(PgId { volume: VolumeId(volume.parse().ok()?), index: index.parse().ok()? })
}

/// The inverse of [`chunk_path`].
pub(super) fn chunk_at(path: &str) -> Option<(PgId, ChunkId)> {
    let (pg, (object, index)) = (group_of(path.split('/').nth(1)?)?, path.rsplit('/').next()?.split_once('-')?);
    let (object, index) = (u64::from_str_radix(object, 16).ok()?, u32::from_str_radix(index, 16).ok()?);
    Some((pg, ChunkId { object: ObjectId(object), index: ChunkIndex(index) }))
        .filter(|(pg, chunk)| chunk_path(*pg, *chunk) == path)
}

/// The file of a chunk that is not in a slot. Block n is at n times the block size.
pub(crate) fn open_blocks<D: Disk>(disk: &D, key: ChunkKey) -> io::Result<D::File> {
    disk.open(&chunk_path(key.pg, key.chunk), OpenMode::ReadOnly)
}

/// `None` when the file is gone, or the file system has lost its inode.
pub(super) fn unless_lost<F>(opened: io::Result<F>) -> io::Result<Option<F>> {
    match opened {
        Err(error) if error.kind() == io::ErrorKind::NotFound || is_device_failure(&error) => Ok(None),
        opened => opened.map(Some),
    }
}

/// The placement groups that have a directory.
pub(super) fn list_groups<D: Disk>(disk: &D) -> io::Result<Vec<PgId>> {
    let directories = disk.list(CHUNKS_DIR)?.into_iter().filter(|entry| entry.kind == DirEntryKind::Directory);
    Ok(directories.filter_map(|entry| group_of(&entry.name)).collect())
}

/// The chunks of a group that have a file, directory by directory.
pub(super) fn list_chunks<D: Disk>(disk: &D, pg: PgId) -> io::Result<Vec<ChunkId>> {
    let (top, mut chunks) = (group_dir(pg), Vec::new());
    for fanout in disk.list(&top)?.into_iter().filter(|entry| entry.kind == DirEntryKind::Directory) {
        let dir = format!("{top}/{}", fanout.name);
        chunks.extend(disk.list(&dir)?.iter().filter_map(|file| Some(chunk_at(&format!("{dir}/{}", file.name))?.1)));
    }
    Ok(chunks)
}
