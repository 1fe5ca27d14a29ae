//! Lists the chunks that checkpoints have stored on a damaged disk.
//!
//! Guarantees: a chunk whose hashes or blocks are known to be lost is listed as damaged, never left out.

use super::Hints;
use super::records::{Record, Records};
use crate::chunk_entry::Chunks;
use crate::config::Geometry;
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::layout::{DATA_DIR, DataFileId, HASH_BYTES, PAGE_BYTES};
use crate::migrate::{IndexChains, OldChunks};
use crate::record::Kind;
use crate::state::{DiskState, SlotState};
use crate::superblock;
use std::collections::BTreeMap;
use weft_types::{BLOCK_SIZE, ChunkSize, PgId, VolumeId, codec};

pub(super) struct Stored {
    pub groups: BTreeMap<PgId, Chunks>,
    pub chunk_sizes: BTreeMap<VolumeId, ChunkSize>,
    pub geometry: Geometry,
    pub is_whole: bool,
    pub old: OldChunks,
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
        let geometry = slots.map_or_else(|| guess_geometry(disk, hints.geometry), |slots| slots.geometry);
        let mut stored =
            Self { groups: BTreeMap::new(), chunk_sizes, geometry, is_whole: true, old: OldChunks::default() };
        match slots.map(|slots| stored.old.load_index(disk, slots)) {
            Some(Ok((_, groups))) => stored.groups = groups,
            Some(Err(_)) => {
                troubles.push("both copies of its index are missing or damaged; keep the disk as it is".to_owned());
                stored.groups = stored.old.entries_of(&IndexChains::find(disk, slots.map(|slots| slots.index.newest)));
                stored.is_whole = false;
            }
            None if state.is_none() && disk.list(DATA_DIR).is_ok() => {
                let chains = IndexChains::find(disk, None);
                (stored.groups, stored.is_whole) =
                    (stored.old.entries_of(&chains), chains.is_one() || has_no_data(disk));
                troubles.extend((!stored.is_whole).then(|| "its index is incomplete, or in several parts".to_owned()));
            }
            None => {
                let (as_of, known_troubles) = (state.map(|state| state.as_of), troubles.len());
                stored.groups = stored.old.find_without_index(disk, (salt, as_of), &mut stored.chunk_sizes, troubles);
                stored.is_whole = troubles.len() == known_troubles;
            }
        }
        for (pg, chunks) in &stored.groups {
            if !stored.chunk_sizes.contains_key(&pg.volume) && !chunks.is_empty() {
                stored.chunk_sizes.insert(pg.volume, guess_size(&stored.groups, pg.volume));
            }
        }
        stored
    }
}

/// Only a disk with a file for each slot has no data file of the usual length.
fn guess_geometry<D: Disk>(disk: &D, usual: Geometry) -> Geometry {
    let files = disk.list(DATA_DIR).unwrap_or_default().into_iter().filter_map(|entry| DataFileId::parse(&entry.name));
    let lengths = files.filter_map(|id| disk.open(&id.path(), OpenMode::ReadOnly).ok()?.len().ok());
    let is_one_slot = |bytes: u64| u32::try_from(bytes).is_ok_and(|bytes| ChunkSize::new(bytes).is_ok());
    match lengths.max() {
        Some(longest) if longest < usual.data_file_bytes && is_one_slot(longest) => usual.with_file_per_slot(),
        _ => usual,
    }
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
