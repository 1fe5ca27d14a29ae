//! Finds the chunks of a disk that are not in slots yet, with their blocks and hashes.
//!
//! The entries of these chunks stand among the others, with a placeholder for their slot. So a reader of entries has to ask here first.
//! Guarantees: it writes nothing.

use super::chunk_file::{self, CHUNKS_DIR, Trailer, TrailerMark, chunk_path, open_blocks};
use super::inventory::Inventory;
use crate::chunk_entry::{Chunks, Home, Pages, Slot};
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::error::Result;
use crate::layout::ChunkKey;
use crate::slots::{Chains, Index};
use crate::state::{JournalPosition, SlotState};
use crate::stored::{ChunkLocation, FileRange};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use weft_types::{BlockState, ChunkId, ChunkSize, PgId, VolumeId};

/// A home as the index stores it. Outdated entries keep the first two variants in the index long after a migration.
#[derive(Serialize, Deserialize)]
pub(crate) enum AnyHome {
    /// A chunk file, with the trailer that it had last.
    File(TrailerMark),
    /// A chunk file that release 0.3.0 or 0.4.0 has changed during its conversion. Its trailers are outdated.
    FileWithPages(Pages),
    Slot(Slot, Pages),
}

pub(crate) type IndexChains<F> = Chains<F, AnyHome>;

#[derive(Clone, Copy)]
pub(super) enum OldHashes {
    InTrailer(TrailerMark),
    /// The chunk's entry names them.
    InPages,
}

#[derive(Default)]
pub(crate) struct OldChunks(BTreeMap<(PgId, ChunkId), OldHashes>);

impl OldChunks {
    /// Reads all entries of the index, and notes the chunks that are not in slots.
    pub(crate) fn load_index<D: Disk>(
        &mut self,
        disk: &D,
        slots: SlotState,
    ) -> Result<(Index, BTreeMap<PgId, Chunks>)> {
        Index::load(disk, slots, |pg, chunk, home| self.note(pg, chunk, home))
    }

    /// The same for what is left of a damaged index.
    pub(crate) fn entries_of<F: DiskFile>(&mut self, chains: &IndexChains<F>) -> BTreeMap<PgId, Chunks> {
        chains.entries(|pg, chunk, home| self.note(pg, chunk, home))
    }

    fn note(&mut self, pg: PgId, chunk: ChunkId, home: AnyHome) -> Home {
        let (hashes, pages) = match home {
            AnyHome::Slot(slot, pages) => return Home { slot, pages },
            AnyHome::File(mark) => (OldHashes::InTrailer(mark), Pages::default()),
            AnyHome::FileWithPages(pages) => (OldHashes::InPages, pages),
        };
        self.0.insert((pg, chunk), hashes);
        Home { pages, ..Home::default() }
    }

    /// Finds the chunks of a disk that has no index and may be damaged. `as_of` is that of its state file. Adds the chunk sizes that are
    /// missing, and a trouble for each directory that cannot be listed.
    pub(crate) fn find_without_index<D: Disk>(
        &mut self,
        disk: &D,
        (salt, as_of): (Option<u64>, Option<JournalPosition>),
        sizes: &mut BTreeMap<VolumeId, ChunkSize>,
        troubles: &mut Vec<String>,
    ) -> BTreeMap<PgId, Chunks> {
        let inventory = salt.map(|salt| Inventory::load(disk, salt, as_of)).unwrap_or_default();
        let mut failed = |what: &str, error| troubles.push(format!("{what} cannot be listed: {error}"));
        let (mut listed, mut groups) = (BTreeSet::from_iter(inventory.expected()), BTreeMap::<_, Chunks>::new());
        for pg in chunk_file::list_groups(disk).map_err(|error| failed(CHUNKS_DIR, error)).unwrap_or_default() {
            let chunks = chunk_file::list_chunks(disk, pg).map_err(|error| failed(&format!("group {pg}"), error));
            listed.extend(chunks.into_iter().flatten().map(|chunk| (pg, chunk)));
            groups.entry(pg).or_default();
        }
        for (pg, chunk) in listed {
            let size = *sizes.entry(pg.volume).or_insert_with(|| guess_size(disk, &chunk_path(pg, chunk)));
            let key = ChunkKey { pg, chunk, size };
            let Trailer { base, mark, .. } = salvage_trailer(disk, key, inventory.mark(key));
            self.0.insert((pg, chunk), OldHashes::InTrailer(mark));
            groups.entry(pg).or_default().insert(chunk, base);
        }
        groups
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn get(&self, pg: PgId, chunk: ChunkId) -> Option<OldHashes> {
        self.0.get(&(pg, chunk)).copied()
    }

    pub(crate) fn has(&self, key: ChunkKey) -> bool {
        self.get(key.pg, key.chunk).is_some()
    }

    /// `None`: the chunk has its hashes in the pages that its entry names.
    pub(crate) fn salvage_hashes<D: Disk>(&self, disk: &D, key: ChunkKey) -> Option<Vec<BlockState>> {
        let OldHashes::InTrailer(known) = self.get(key.pg, key.chunk)? else { return None };
        Some(salvage_trailer(disk, key, known).blocks)
    }

    /// `None`: the chunk is in a slot.
    pub(crate) fn locate(&self, key: ChunkKey, home: &Home) -> Option<ChunkLocation> {
        let range =
            |offset_bytes, length_bytes| FileRange { path: chunk_path(key.pg, key.chunk), offset_bytes, length_bytes };
        let hashes = match self.get(key.pg, key.chunk)? {
            OldHashes::InTrailer(_) => Trailer::offsets(key.size).map(|at| range(at, Trailer::bytes(key.size))).into(),
            OldHashes::InPages => ChunkLocation::pages_of(home),
        };
        Some(ChunkLocation { blocks: range(0, key.size.bytes().into()), hashes })
    }
}

/// Unlike a migration, a salvage takes the readable trailer beside an unreadable one: no other replica may be left.
fn salvage_trailer<D: Disk>(disk: &D, key: ChunkKey, known: TrailerMark) -> Trailer {
    let newest = open_blocks(disk, key).ok().and_then(|file| Trailer::read_newest(&file, key).0);
    newest.filter(|trailer| !trailer.mark.is_behind(known)).unwrap_or_else(|| Trailer::lost(key.size, known))
}

fn guess_size<D: Disk>(disk: &D, path: &str) -> ChunkSize {
    let length_bytes = disk.open(path, OpenMode::ReadOnly).and_then(|file| file.len()).ok();
    let mut sizes = (0..u32::BITS).filter_map(|bit| ChunkSize::new(1 << bit).ok());
    let fits = |size: &ChunkSize| Some(u64::from(size.bytes()) + 2 * Trailer::bytes(*size)) == length_bytes;
    sizes.find(fits).unwrap_or(ChunkSize::DEFAULT)
}
