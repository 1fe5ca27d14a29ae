//! Lists the chunks that checkpoints have stored on a damaged disk: from its index, or from the names of its chunk files.
//!
//! Guarantees: a chunk whose trailer or file is known to be lost is listed as damaged, never left out.

use super::Hints;
use super::records::{Record, Records};
use crate::chunk_entry::Chunks;
use crate::config::Geometry;
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::files::chunk_file::{Trailer, chunk_path, parse_group_name};
use crate::files::inventory::Contents;
use crate::files::survey::{Survey, list_chunks};
use crate::layout::{DATA_DIR, DataFileId, HASH_BYTES, PAGE_BYTES};
use crate::record::Kind;
use crate::slots::{Index, IndexChains};
use crate::state::{DiskState, SlotState};
use crate::superblock::{self, CHUNKS_DIR};
use std::collections::BTreeMap;
use weft_types::{BLOCK_SIZE, ChunkId, ChunkSize, PgId, VolumeId, codec};

pub(super) struct Stored {
    pub groups: BTreeMap<PgId, Chunks>,
    pub chunk_sizes: BTreeMap<VolumeId, ChunkSize>,
    pub geometry: Geometry,
    pub is_whole: bool,
}

impl Stored {
    pub(super) fn read<D: Disk>(
        disk: &D,
        state: Option<&DiskState>,
        hints: &Hints,
        (records, salt): (&[Record], Option<u64>),
        troubles: &mut Vec<String>,
    ) -> Self {
        let registered = records.iter().filter(|record| record.header.kind == Kind::RegisterVolume);
        let mut chunk_sizes = hints.chunk_sizes.clone();
        chunk_sizes.extend(registered.filter_map(|record| codec::decode::<(VolumeId, ChunkSize)>(&record.body).ok()));
        chunk_sizes.extend(state.iter().flat_map(|state| state.volumes.iter().copied()));
        let slots = state.and_then(|state| state.slots);
        let geometry = slots.map_or(hints.geometry, |slots| slots.geometry);
        let mut stored = Self { groups: BTreeMap::new(), chunk_sizes, geometry, is_whole: true };
        match slots.map(|slots| Index::load(disk, slots)) {
            Some(Ok((_, groups))) => stored.groups = groups,
            Some(Err(_)) => {
                troubles.push("both copies of its index are missing or damaged; keep the disk as it is".to_owned());
                stored.groups = IndexChains::find(disk, slots.map(|slots| slots.index.newest)).entries();
                stored.is_whole = false;
            }
            None if state.is_none() && disk.list(DATA_DIR).is_ok() => {
                let chains = IndexChains::find(disk, None);
                (stored.groups, stored.is_whole) = (chains.entries(), chains.is_one() || has_no_data(disk));
                troubles.extend((!stored.is_whole).then(|| "its index is incomplete, or in several parts".to_owned()));
            }
            None => {
                let noted = salt.and_then(|salt| Contents::read(disk, salt).ok()).unwrap_or_default();
                let is_current = state.is_some_and(|state| noted.is_complete(state.as_of));
                stored.list_files(disk, &noted, is_current, troubles);
            }
        }
        for (pg, chunks) in &stored.groups {
            if !stored.chunk_sizes.contains_key(&pg.volume) && !chunks.is_empty() {
                stored.chunk_sizes.insert(pg.volume, guess_size(&stored.groups, pg.volume));
            }
        }
        stored
    }

    fn list_files<D: Disk>(&mut self, disk: &D, noted: &Contents, is_current: bool, troubles: &mut Vec<String>) {
        let mut failed = |what: &str, error: std::io::Error| {
            troubles.push(format!("{what} cannot be listed: {error}"));
            self.is_whole = false;
        };
        let directories = disk.list(CHUNKS_DIR).map_err(|error| failed(CHUNKS_DIR, error)).unwrap_or_default();
        let mut listed = BTreeMap::<PgId, Vec<ChunkId>>::new();
        for (pg, dir) in directories.iter().filter_map(|dir| Some((parse_group_name(&dir.name)?, &dir.name))) {
            let chunks = list_chunks(disk, &mut Survey { pg, ..Survey::default() });
            listed.insert(pg, chunks.map_err(|error| failed(dir, error)).unwrap_or_default());
        }
        for (pg, notes) in noted.notes.iter().filter(|_| is_current) {
            listed.entry(*pg).or_default().extend(notes.iter().map(|note| note.chunk));
        }
        for (pg, mut chunks) in listed {
            chunks.sort_unstable();
            chunks.dedup();
            for chunk in chunks {
                let file = disk.open(&chunk_path(pg, chunk), OpenMode::ReadOnly).ok();
                let length_bytes = file.as_ref().and_then(|file| file.len().ok());
                let by_length = || sizes().find(|size| Some(Trailer::file_bytes(*size)) == length_bytes);
                let size =
                    *self.chunk_sizes.entry(pg.volume).or_insert_with(|| by_length().unwrap_or(ChunkSize::DEFAULT));
                let known = noted.mark(pg, chunk).unwrap_or_default();
                let trailer = file.and_then(|file| Trailer::read_readable(&file, pg, chunk, size));
                let trailer = trailer.filter(|trailer| !trailer.mark.is_behind(known));
                let base = trailer.unwrap_or_else(|| Trailer::lost(pg, chunk, size, known)).base();
                self.groups.entry(pg).or_default().insert(chunk, base);
            }
        }
    }
}

fn sizes() -> impl Iterator<Item = ChunkSize> {
    (0..u32::BITS).filter_map(|bit| ChunkSize::new(1 << bit).ok())
}

fn has_no_data<D: Disk>(disk: &D) -> bool {
    let is_empty = |id: DataFileId| {
        disk.open(&id.path(), OpenMode::ReadOnly).is_ok_and(|file| file.allocated_bytes().is_ok_and(|it| it == Some(0)))
    };
    disk.list(DATA_DIR).is_ok_and(|all| all.iter().filter_map(|entry| DataFileId::parse(&entry.name)).all(is_empty))
}

/// With a wrong guess no block matches its hash.
fn guess_size(groups: &BTreeMap<PgId, Chunks>, volume: VolumeId) -> ChunkSize {
    let chunks = || groups.iter().filter(|(pg, _)| pg.volume == volume).flat_map(|(_, chunks)| chunks);
    let pages = chunks().map(|(_, base)| base.home.pages().len()).find(|pages| *pages > 2);
    let by_pages = pages.map(|pages| (pages * (PAGE_BYTES / HASH_BYTES) * BLOCK_SIZE) as u32);
    let has_second_chunks = chunks().any(|(chunk, _)| chunk.index.0 > 0);
    let by_ends = chunks().map(|(_, base)| base.end_bytes).max().filter(|_| has_second_chunks);
    let bytes = by_pages.or(by_ends.and_then(u32::checked_next_power_of_two));
    bytes.and_then(|bytes| ChunkSize::new(bytes).ok()).unwrap_or(ChunkSize::DEFAULT)
}

/// Enough of a lost state file to find the chunks of a disk with slots.
pub(crate) fn guess_state<D: Disk>(disk: &D) -> Option<DiskState> {
    let (hints, troubles) = (Hints::default(), &mut Vec::new());
    let index = IndexChains::find(disk, None).newest()?;
    let records = Records::find(disk, superblock::identity_of(disk).ok(), &hints, troubles).read(None, troubles);
    let stored = Stored::read(disk, None, &hints, (&records, None), troubles);
    let slots = Some(SlotState { geometry: stored.geometry, allocated_pages: 0, index });
    Some(DiskState { volumes: stored.chunk_sizes.into_iter().collect(), slots, ..DiskState::default() })
}
