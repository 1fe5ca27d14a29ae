//! The stored chunks of a disk that is not opened: where each lies, and whether its blocks match their hashes.

use crate::chunk_entry::{ChunkBase, Chunks, Found};
use crate::config::StoreConfig;
use crate::cuts::Cuts;
use crate::disk::{Disk, DiskFile, OpenMode, Waiting, unless_gone};
use crate::error::{IoContext, Result, StoreError};
use crate::layout::{ChunkKey, bytes_of_blocks};
use crate::migrate::OldChunks;
use crate::shared_syncs::SharedDisk;
use crate::slots::SlotFiles;
use crate::state::{DiskState, SlotState};
use crate::stored::ChunkLocation;
use crate::superblock;
use serde::Serialize;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use weft_types::{
    BLOCK_SIZE, BlockIndex, ChunkId, ChunkSize, LogPosition, PgId, TruncateGeneration, VolumeId, block_hash,
};

#[derive(Clone, Serialize, Debug)]
pub struct ChunkDescription {
    pub path: String,
    /// Of its slot. 0 if its file is gone.
    pub length: u64,
    pub location: ChunkLocation,
    /// Some of its hashes are lost, or its file.
    pub newest_is_lost: bool,
    /// What the index says. `None`: its file is gone.
    pub entry: Option<EntryDescription>,
}

#[derive(Clone, Serialize, Debug)]
pub struct EntryDescription {
    pub version: LogPosition,
    pub generation: TruncateGeneration,
    pub end_bytes: u32,
    pub damaged: bool,
    pub present_blocks: u32,
    /// Present blocks whose bytes do not have their hash. The journal may hold newer ones.
    pub bad_blocks: Vec<BlockIndex>,
}

/// Looks into the chunks of a disk.
pub struct StoredChunks<D: Disk> {
    disk: D,
    volumes: BTreeMap<VolumeId, ChunkSize>,
    state: Option<SlotState>,
    groups: BTreeMap<PgId, Chunks>,
    /// `None`: the disk has an earlier format, and all its chunks are in `old`.
    files: Option<SlotFiles<D>>,
    old: OldChunks,
}

impl<D: Disk> StoredChunks<D> {
    /// # Errors
    /// When the disk has no readable superblock or index, or a directory cannot be listed.
    pub fn of(disk: &D) -> Result<Self> {
        let salt = superblock::read_superblock(disk)?.salt();
        let state = superblock::read_state(disk).or_else(|error| crate::salvage::guess_state(disk).ok_or(error))?;
        let (mut old, mut volumes) = (OldChunks::default(), state.volumes.iter().copied().collect());
        let (mut groups, files) = if let Some(slots) = state.slots {
            let (shared, config) = (SharedDisk::new(disk.clone()), StoreConfig::default());
            let files = SlotFiles::open(shared, OpenMode::ReadOnly, slots.geometry, &config, Arc::default())?;
            (old.load_index(disk, slots)?.1, Some(files))
        } else {
            let mut troubles = Vec::new();
            let groups = old.find_without_index(disk, (Some(salt), Some(state.as_of)), &mut volumes, &mut troubles);
            troubles.pop().map_or(Ok(()), |trouble| Err(io::Error::other(trouble))).during(&disk.describe())?;
            (groups, None)
        };
        apply_cuts(&state, &mut groups);
        Ok(Self { disk: disk.clone(), volumes, state: state.slots, groups, files, old })
    }

    /// Whether a running node has committed another index since. What looks damaged may then only have moved.
    pub fn is_outdated(&self) -> bool {
        superblock::read_state(&self.disk).is_ok_and(|state| state.slots != self.state)
    }

    /// All stored chunks, in order. Blocks that are only in the journal so far are in none.
    pub fn chunks(&self) -> Vec<(PgId, ChunkId)> {
        self.groups.iter().flat_map(|(pg, chunks)| chunks.keys().map(|chunk| (*pg, *chunk))).collect()
    }

    fn entry(&self, pg: PgId, chunk: ChunkId) -> Option<&ChunkBase> {
        self.groups.get(&pg)?.get(&chunk)
    }

    /// Of a chunk that [`Self::chunks`] lists.
    pub fn locate(&self, pg: PgId, chunk: ChunkId) -> Option<ChunkLocation> {
        let (key, home) = (ChunkKey { pg, chunk, size: *self.volumes.get(&pg.volume)? }, &self.entry(pg, chunk)?.home);
        self.old.locate(key, home).or_else(|| Some(ChunkLocation::of(key, home, self.state?.geometry)))
    }

    fn hashes(&self, key: ChunkKey, base: &ChunkBase) -> Result<Vec<Found>> {
        if let Some(states) = self.old.salvage_hashes(&self.disk, key) {
            return Ok(states.into_iter().map(Found::from).collect());
        }
        let read = |files: &SlotFiles<D>| files.hashes(key, &base.home, 0..key.size.blocks().into(), Waiting::Once);
        let pages = self.files.as_ref().map(read).transpose()?.flatten();
        Ok((0..key.size.blocks()).map(|block| pages.as_ref().map_or(Found::Unknown, |it| it.found(block))).collect())
    }

    /// Describes a chunk and checks its blocks. `None`: it is not stored.
    ///
    /// # Errors
    /// When its volume is not registered, or its file cannot be read.
    pub fn describe(&self, pg: PgId, chunk: ChunkId) -> Result<Option<ChunkDescription>> {
        let size = *self.volumes.get(&pg.volume).ok_or(StoreError::UnknownVolume { volume: pg.volume })?;
        let Some((base, location)) = self.entry(pg, chunk).zip(self.locate(pg, chunk)) else { return Ok(None) };
        let (path, start_bytes) = (location.blocks.path.clone(), location.blocks.offset_bytes);
        let Some(file) = unless_gone(self.disk.open(&path, OpenMode::ReadOnly)).during(&path)? else {
            return Ok(Some(ChunkDescription { path, length: 0, location, newest_is_lost: true, entry: None }));
        };
        let (hashes, mut bytes) = (self.hashes(ChunkKey { pg, chunk, size }, base)?, vec![0; BLOCK_SIZE]);
        let is_bad = |block: &BlockIndex| {
            let Found::Content(hash) = hashes[usize::from(block.0)] else { return false };
            let read = file.read_exact_at(&mut bytes, start_bytes + bytes_of_blocks(block.0.into()));
            read.is_err() || block_hash(pg.volume, chunk, *block, &bytes) != hash
        };
        let entry = Some(EntryDescription {
            version: base.version,
            generation: base.generation,
            end_bytes: base.end_bytes,
            damaged: base.is_damaged,
            present_blocks: base.present.into(),
            bad_blocks: (0..size.blocks()).map(BlockIndex).filter(is_bad).collect(),
        });
        let newest_is_lost = hashes.contains(&Found::Unknown);
        Ok(Some(ChunkDescription { path, length: size.bytes().into(), location, newest_is_lost, entry }))
    }
}

fn apply_cuts(state: &DiskState, groups: &mut BTreeMap<PgId, Chunks>) {
    for (pg, snapshot) in &state.groups {
        let Some((lists, chunks)) = state.cuts.get(pg).zip(groups.get_mut(pg)) else {
            continue;
        };
        let cuts = Cuts::restored(lists.clone(), snapshot.applied, chunks);
        chunks.retain(|chunk, base| {
            let summary = cuts.summary(*chunk, base);
            (base.version, base.generation) = (summary.version, summary.generation);
            summary.exists
        });
    }
}
