//! What one replica on a damaged disk says of the blocks of a chunk, and the bytes that lie there.
//!
//! Guarantees: a block whose hash is lost is unknown, never absent. Must not know: whether the bytes are right.

use super::logs::Place;
use super::{Replica, SalvagedDisk};
use crate::chunk_entry::{ChunkBase, PageRef, Slot};
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::layout::{ChunkKey, HASH_BYTES, PAGE_BYTES, bytes_of_blocks, page_offset};
use crate::migrate;
use crate::overlay::{ChunkOverlay, Whereabouts};
use crate::slots::{Page, state_in};
use std::ops::Range;
use weft_types::checksum::block_hashes;
use weft_types::{BLOCK_SIZE, BlockHash, BlockIndex, BlockRange, BlockState, ChunkId, PgId};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Block {
    /// The layer below shows.
    Absent,
    Zeros,
    Hashed(BlockHash),
    /// Its hash is lost. It may be any of the others.
    Unknown,
}

impl From<BlockState> for Block {
    fn from(state: BlockState) -> Self {
        match state {
            BlockState::Absent => Self::Absent,
            BlockState::Hole => Self::Zeros,
            BlockState::Data(hash) => Self::Hashed(hash),
            BlockState::Unknown => Self::Unknown,
        }
    }
}

/// The places in which a replica may have a block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Where {
    Journal,
    /// A checkpoint may have put a block of the journal there already.
    Chunk,
}

pub struct ChunkCopy<'d, D: Disk> {
    disk: &'d SalvagedDisk<D>,
    key: ChunkKey,
    overlay: Option<ChunkOverlay>,
    /// With the offset of the first block.
    stored: Option<(D::File, u64)>,
    pub blocks: Vec<Block>,
}

impl<D: Disk> SalvagedDisk<D> {
    /// Reads the chunk's hashes. `None`: the replica has no such chunk.
    pub fn chunk(&self, pg: PgId, chunk: ChunkId) -> Option<ChunkCopy<'_, D>> {
        let (size, base, overlay) = {
            let group = self.replicas.get(&pg).map(Replica::group).filter(|group| group.summary(chunk).exists)?;
            (group.chunk_size, group.base(chunk).cloned(), group.overlay.get(&chunk).cloned())
        };
        let key = ChunkKey { pg, chunk, size };
        let stored = match &base {
            Some(base) if !self.old.has(key) => self.open_slot(key, base.home.slot),
            _ => migrate::open_blocks(&self.disk, key).ok().map(|file| (file, 0)),
        };
        let mut copy = ChunkCopy { disk: self, key, overlay, stored, blocks: Vec::new() };
        copy.blocks = base.map_or_else(|| vec![Block::Absent; size.blocks().into()], |base| copy.stored_blocks(&base));
        for (block, number) in copy.blocks.iter_mut().zip(0..) {
            *block = match copy.overlay.as_ref().map_or(Whereabouts::File, |overlay| overlay.find(number)) {
                Whereabouts::Journal(journalled) => Block::Hashed(journalled.hash),
                Whereabouts::Absent => Block::Absent,
                Whereabouts::Zero | Whereabouts::Hole => Block::Zeros,
                Whereabouts::FileOrZero if *block == Block::Absent => Block::Zeros,
                Whereabouts::FileOrZero | Whereabouts::File => *block,
            };
        }
        Some(copy)
    }

    fn open_slot(&self, key: ChunkKey, slot: Slot) -> Option<(D::File, u64)> {
        let place = self.geometry.place(key.pg.volume, key.size, slot);
        Some((self.disk.open(&place.file.path(), OpenMode::ReadOnly).ok()?, place.offset_bytes))
    }

    pub(super) fn read_journalled(&self, key: ChunkKey, place: u32, offset: u32, bytes: &mut [u8]) -> Option<()> {
        let (file, start) = match *self.places.get(place as usize)? {
            Place::Journal { lap } => return self.journal.segment(lap)?.read_exact_at(bytes, offset.into()).ok(),
            Place::Slot(slot) => self.open_slot(key, slot?)?,
            Place::Unmigrated(number) => (migrate::open_incoming_blocks(&self.disk, key, number)?, 0),
        };
        file.read_exact_at(bytes, start + u64::from(offset)).ok()
    }
}

impl<D: Disk> ChunkCopy<'_, D> {
    /// Reads a run of blocks. Says for each whether it could be read; if not, its bytes are undefined.
    pub fn read(&self, place: Where, run: BlockRange, bytes: &mut [u8]) -> Vec<bool> {
        let read = |first: BlockIndex, bytes: &mut [u8]| match place {
            Where::Chunk => {
                let (file, start) = self.stored.as_ref()?;
                file.read_exact_at(bytes, start + bytes_of_blocks(first.0.into())).ok()
            }
            Where::Journal => {
                let Whereabouts::Journal(block) = self.overlay.as_ref()?.find(first.0) else { return None };
                self.disk.read_journalled(self.key, block.lap, block.offset, bytes)
            }
        };
        if place == Where::Chunk && read(run.first, bytes).is_some() {
            return vec![true; run.count.into()];
        }
        run.blocks()
            .zip(bytes.as_chunks_mut::<BLOCK_SIZE>().0)
            .map(|(block, bytes)| read(block, bytes).is_some())
            .collect()
    }

    /// Where the newest bytes of a block are.
    pub fn place_of(&self, block: BlockIndex) -> Where {
        let is_journalled =
            self.overlay.as_ref().is_some_and(|overlay| matches!(overlay.find(block.0), Whereabouts::Journal(_)));
        if is_journalled { Where::Journal } else { Where::Chunk }
    }

    fn stored_blocks(&self, base: &ChunkBase) -> Vec<Block> {
        if let Some(states) = self.disk.old.salvage_hashes(&self.disk.disk, self.key) {
            return states.into_iter().map(Block::from).collect();
        }
        let (paging, mut blocks) = (self.disk.geometry.paging(self.key.size), Vec::new());
        for index in 0..paging.pages {
            let (page, own) = (base.home.page(index), paging.blocks_of(index));
            let hashes = page.is_stored().then(|| self.read_page(page).or_else(|| self.remake_page(page, own.clone())));
            blocks.extend(own.clone().map(|block| match &hashes {
                _ if page.regions & paging.region_bit(block) == 0 => Block::Absent,
                Some(Some(hashes)) => state_in(hashes, block - own.start).into(),
                _ => Block::Unknown,
            }));
        }
        blocks
    }

    fn read_page(&self, page: PageRef) -> Option<Page> {
        let mut bytes = [0; PAGE_BYTES];
        self.disk.hashes.as_ref()?.read_exact_at(&mut bytes, page_offset(page.number)).ok()?;
        Some(bytes).filter(|bytes| crc32c::crc32c(bytes) == page.crc)
    }

    /// Hashes the blocks again. The CRC in the index proves the result, if all blocks of zeros are of one kind.
    fn remake_page(&self, page: PageRef, own: Range<usize>) -> Option<Page> {
        let run = BlockRange::new(BlockIndex(own.start as u16), own.len() as u16);
        let mut bytes = vec![0; run.byte_len()];
        self.read(Where::Chunk, run, &mut bytes);
        let hashes = block_hashes(self.key.pg.volume, self.key.chunk, run, &bytes);
        let paging = self.disk.geometry.paging(self.key.size);
        let with_zeros_as = |zeros: Option<BlockHash>| {
            let mut remade = [0; PAGE_BYTES];
            let blocks = own.clone().zip(bytes.as_chunks::<BLOCK_SIZE>().0).zip(&hashes);
            for (((block, bytes), hash), place) in blocks.zip(remade.as_chunks_mut::<HASH_BYTES>().0) {
                if page.regions & paging.region_bit(block) != 0 {
                    *place = zeros.filter(|_| *bytes == [0; BLOCK_SIZE]).unwrap_or(*hash).0.to_le_bytes();
                }
            }
            Some(remade).filter(|remade| crc32c::crc32c(remade) == page.crc)
        };
        [None, Some(BlockHash(0)), BlockState::Hole.encode()].into_iter().find_map(with_zeros_as)
    }
}
