//! The stored chunks of a disk that is not opened: where each lies, and whether its blocks match their hashes.

use crate::chunk_entry::{ChunkBase, Chunks, Found, Home};
use crate::config::StoreConfig;
use crate::cuts::Cuts;
use crate::disk::{Disk, DiskFile, OpenMode, Waiting, unless_gone};
use crate::error::{IoContext, Result, StoreError};
use crate::files::chunk_file::{ChunkCache, Trailer, parse_group_name};
use crate::files::inventory::Contents;
use crate::files::survey::{Survey, list_chunks};
use crate::layout::{ChunkKey, bytes_of_blocks};
use crate::shared_syncs::SharedDisk;
use crate::slots::{Index, SlotFiles};
use crate::state::{DiskState, SlotState};
use crate::stored::{ChunkLocation, Hashes};
use crate::superblock::{self, CHUNKS_DIR};
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use weft_types::{
    BLOCK_SIZE, BlockIndex, ChunkId, ChunkSize, LogPosition, PgId, TruncateGeneration, VolumeId, block_hash,
};

#[derive(Clone, Serialize, Debug)]
pub struct ChunkDescription {
    pub path: String,
    /// Of its file or its slot.
    pub length: u64,
    pub location: ChunkLocation,
    /// A page of its hashes is lost, or its newest trailer, or its file.
    pub newest_is_lost: bool,
    /// What the index or the trailer says. `None`: both trailers are lost.
    pub trailer: Option<TrailerDescription>,
}

#[derive(Clone, Serialize, Debug)]
pub struct TrailerDescription {
    pub version: LogPosition,
    pub generation: TruncateGeneration,
    pub end_bytes: u32,
    /// 0 without a trailer.
    pub serial: u64,
    pub damaged: bool,
    pub present_blocks: u32,
    /// Present blocks whose bytes do not have their hash. The journal may hold newer ones.
    pub bad_blocks: Vec<BlockIndex>,
}

/// Looks into the chunks of a disk.
pub struct ChunkFiles<D: Disk> {
    disk: D,
    volumes: BTreeMap<VolumeId, ChunkSize>,
    state: Option<SlotState>,
    known: Known<D>,
}

enum Known<D: Disk> {
    Inventory(Contents),
    Index(BTreeMap<PgId, Chunks>, Box<SlotFiles<D>>),
}

impl<D: Disk> ChunkFiles<D> {
    /// # Errors
    /// When the disk has no readable superblock or index. Without an inventory nobody knows which trailers are lost.
    pub fn of(disk: &D) -> Result<Self> {
        let superblock = superblock::read_superblock(disk)?;
        let state = superblock::read_state(disk).or_else(|error| crate::salvage::guess_state(disk).ok_or(error))?;
        let known = match state.slots {
            None => Known::Inventory(Contents::read(disk, superblock.salt()).unwrap_or_default()),
            Some(slots) => {
                let (shared, config) = (SharedDisk::new(disk.clone()), StoreConfig::default());
                let unconverted = Arc::new(ChunkCache::new(disk.clone(), &config));
                let files = SlotFiles::open(shared, OpenMode::ReadOnly, slots.geometry, &config, unconverted)?;
                let mut groups = Index::load(disk, slots)?.1;
                apply_cuts(&state, &mut groups);
                Known::Index(groups, Box::new(files))
            }
        };
        Ok(Self { disk: disk.clone(), volumes: state.volumes.into_iter().collect(), state: state.slots, known })
    }

    /// Whether a running node has committed another index since. What looks damaged may then only have moved.
    pub fn is_outdated(&self) -> bool {
        superblock::read_state(&self.disk).is_ok_and(|state| state.slots != self.state)
    }

    /// All stored chunks, in order. Blocks that are only in the journal so far are in none.
    ///
    /// # Errors
    /// When a directory cannot be listed.
    pub fn chunks(&self) -> Result<Vec<(PgId, ChunkId)>> {
        if let Known::Index(groups, _) = &self.known {
            return Ok(groups.iter().flat_map(|(pg, chunks)| chunks.keys().map(|chunk| (*pg, *chunk))).collect());
        }
        let mut found = Vec::new();
        for pg in self.disk.list(CHUNKS_DIR).during(CHUNKS_DIR)?.iter().filter_map(|dir| parse_group_name(&dir.name)) {
            let listed = list_chunks(&self.disk, &mut Survey { pg, ..Survey::default() }).during(CHUNKS_DIR)?;
            found.extend(listed.into_iter().map(|chunk| (pg, chunk)));
        }
        found.sort_unstable();
        Ok(found)
    }

    fn entry(&self, pg: PgId, chunk: ChunkId) -> Option<&ChunkBase> {
        if let Known::Index(groups, _) = &self.known { groups.get(&pg)?.get(&chunk) } else { None }
    }

    fn home(&self, pg: PgId, chunk: ChunkId) -> Option<Home> {
        match &self.known {
            Known::Inventory(noted) => Some(Home::File(noted.mark(pg, chunk).unwrap_or_default())),
            Known::Index(..) => Some(self.entry(pg, chunk)?.home.clone()),
        }
    }

    /// Of a chunk that [`Self::chunks`] lists.
    pub fn locate(&self, pg: PgId, chunk: ChunkId) -> Option<ChunkLocation> {
        let key = ChunkKey { pg, chunk, size: *self.volumes.get(&pg.volume)? };
        Some(ChunkLocation::of(key, &self.home(pg, chunk)?, self.state.map(|state| state.geometry)))
    }

    /// Describes a chunk and checks its blocks. `None`: it is not stored.
    ///
    /// # Errors
    /// When its volume is not registered, or its file cannot be read.
    pub fn describe(&self, pg: PgId, chunk: ChunkId) -> Result<Option<ChunkDescription>> {
        let size = *self.volumes.get(&pg.volume).ok_or(StoreError::UnknownVolume { volume: pg.volume })?;
        let Some((home, location)) = self.home(pg, chunk).zip(self.locate(pg, chunk)) else { return Ok(None) };
        let (path, start_bytes, entry) =
            (location.blocks.path.clone(), location.blocks.offset_bytes, self.entry(pg, chunk));
        let Some(file) = unless_gone(self.disk.open(&path, OpenMode::ReadOnly)).during(&path)? else {
            return Ok(entry.map(|_| ChunkDescription {
                path,
                length: 0,
                location,
                newest_is_lost: true,
                trailer: None,
            }));
        };
        let (found, newest_is_lost) = match (&home, &self.known) {
            (Home::File(_), _) | (_, Known::Inventory(_)) => {
                let trailer = Trailer::read(&file, pg, chunk, size).during(&path)?;
                let is_lost = trailer.as_ref().is_none_or(|found| found.mark.is_behind(home.mark()));
                (trailer.map(|trailer| (trailer.base(), Hashes::Trailer(Arc::new(trailer)))), is_lost)
            }
            (_, Known::Index(_, files)) => {
                let pages =
                    files.hashes(ChunkKey { pg, chunk, size }, &home, 0..size.blocks().into(), Waiting::Once)?;
                let is_lost =
                    pages.iter().any(|pages| (0..size.blocks()).any(|block| pages.found(block) == Found::Unknown));
                (entry.cloned().zip(pages.map(Hashes::Pages)), is_lost)
            }
        };
        let trailer = found.map(|(base, hashes)| {
            let mut bytes = vec![0; BLOCK_SIZE];
            let is_bad = |block: &BlockIndex| {
                let Found::Content(hash) = hashes.found(block.0) else { return false };
                let read = file.read_exact_at(&mut bytes, start_bytes + bytes_of_blocks(block.0.into()));
                read.is_err() || block_hash(pg.volume, chunk, *block, &bytes) != hash
            };
            TrailerDescription {
                version: base.version,
                generation: base.generation,
                end_bytes: base.end_bytes,
                serial: base.home.mark().serial,
                damaged: base.is_damaged,
                present_blocks: base.present.into(),
                bad_blocks: (0..size.blocks()).map(BlockIndex).filter(is_bad).collect(),
            }
        });
        let length = if home.slot().is_some() { size.bytes().into() } else { file.len().during(&path)? };
        Ok(Some(ChunkDescription { path, length, location, newest_is_lost, trailer }))
    }
}

fn apply_cuts(state: &DiskState, groups: &mut BTreeMap<PgId, Chunks>) {
    for (pg, snapshot) in &state.groups {
        let Some((lists, chunks)) = state.cuts.as_ref().and_then(|all| all.get(pg)).zip(groups.get_mut(pg)) else {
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
