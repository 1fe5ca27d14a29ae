//! One chunk's file: sparse data, then two trailer slots.
//!
//! Responsible for: trailer layout, choosing the valid slot, file names, the cache of open files. Guarantees: a trailer
//! is written to the slot that does not hold the valid one, so that a torn write never leaves a chunk without one.
//! Must not know: the journal, who asks.

use crate::chunk_entry::{ChunkBase, Found, Home, Occupancy, TrailerMark};
use crate::config::StoreConfig;
use crate::damage::Damage;
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::error::{IoContext, Result, StoreError, is_device_failure};
use crate::files::closed_trailers::ClosedTrailers;
use crate::files::trim::TrimQueue;
use crate::mutants::{Mutant, planted};
use crate::record::{le16, le32, le64};
use crate::region::Region;
use crate::superblock::CHUNKS_DIR;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use weft_types::{
    BLOCK_SIZE, BlockHash, BlockState, ChunkId, ChunkIndex, ChunkSize, Epoch, LogPosition, ObjectId, PgId, Sequence,
    TruncateGeneration, VolumeId,
};

const MAGIC: u64 = 0x3152_4c54_4b4e_4843;
const FORMAT: u16 = 1;
const HEADER_BYTES: usize = 96;
/// Highest epoch, sequence number, generation or serial number.
pub(crate) const MAX_COUNT: u64 = 1 << 62;
const FLAG_DAMAGED: u16 = 1;
/// A new chunk file has this ending until it is synced.
pub(crate) const NEW_SUFFIX: &str = ".new";

/// What is known about a chunk's blocks, all of it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Trailer {
    pub pg: PgId,
    pub chunk: ChunkId,
    pub blocks: u16,
    /// Position of the last entry applied.
    pub version: LogPosition,
    pub generation: TruncateGeneration,
    pub end_bytes: u32,
    /// Its serial number counts trailer writes; the valid slot with the higher one is current.
    pub mark: TrailerMark,
    /// The trailer was lost once: a block without a hash is unknown, not absent.
    pub damaged: bool,
    pub hashes: Vec<Option<BlockHash>>,
}

impl Trailer {
    pub(crate) fn new(pg: PgId, chunk: ChunkId, size: ChunkSize) -> Self {
        Self {
            pg,
            chunk,
            blocks: size.blocks(),
            version: LogPosition::ZERO,
            generation: TruncateGeneration(0),
            end_bytes: 0,
            mark: TrailerMark::default(),
            damaged: false,
            hashes: vec![None; usize::from(size.blocks())],
        }
    }

    /// Of a chunk whose blocks nobody knows any more. The next one counts on from what is known: an older one may be there still.
    pub(crate) fn lost(pg: PgId, chunk: ChunkId, size: ChunkSize, known: TrailerMark) -> Self {
        Self { damaged: true, mark: known, ..Self::new(pg, chunk, size) }
    }

    pub(crate) fn present(&self) -> u32 {
        self.states().filter(|state| matches!(state, BlockState::Data(_))).count() as u32
    }

    /// Nothing is in its blocks, not even a hole, and that is known.
    pub(crate) fn is_empty(&self) -> bool {
        !self.damaged && self.hashes.iter().all(Option::is_none)
    }

    /// What the store keeps of it.
    pub(crate) fn base(&self) -> ChunkBase {
        ChunkBase {
            version: self.version,
            generation: self.generation,
            end_bytes: self.end_bytes,
            present: self.present() as u16,
            occupancy: if self.is_empty() { Occupancy::Empty } else { Occupancy::Any },
            is_damaged: self.damaged,
            home: Home::File(self.mark),
        }
    }

    /// A trailer has no mark for a lost hash. If it is damaged, every block without a hash is unknown.
    pub(crate) fn state(&self, block: u16) -> BlockState {
        match BlockState::decode(self.hashes.get(usize::from(block)).copied().flatten()) {
            BlockState::Absent if self.damaged => BlockState::Unknown,
            state => state,
        }
    }

    pub(crate) fn states(&self) -> impl Iterator<Item = BlockState> {
        (0..self.blocks).map(|block| self.state(block))
    }

    pub(crate) fn found(&self, block: u16) -> Found {
        self.state(block).into()
    }

    pub(crate) const fn slot_bytes(size: ChunkSize) -> u64 {
        let blocks = size.blocks() as u64;
        (HEADER_BYTES as u64 + blocks.div_ceil(8) + blocks * 8).next_multiple_of(BLOCK_SIZE as u64)
    }

    /// The length of a chunk's file.
    pub(crate) const fn file_bytes(size: ChunkSize) -> u64 {
        size.bytes() as u64 + 2 * Self::slot_bytes(size)
    }

    /// Where the slot of a trailer with this serial number lies.
    pub(crate) fn slot_offset(size: ChunkSize, serial: u64) -> u64 {
        u64::from(size.bytes()) + (serial % 2) * Self::slot_bytes(size)
    }

    pub(crate) fn encode(&self, size: ChunkSize) -> Vec<u8> {
        let mut out = vec![0u8; Self::slot_bytes(size) as usize];
        out[0..8].copy_from_slice(&MAGIC.to_le_bytes());
        out[12..14].copy_from_slice(&FORMAT.to_le_bytes());
        out[14..16].copy_from_slice(&(if self.damaged { FLAG_DAMAGED } else { 0 }).to_le_bytes());
        out[16..20].copy_from_slice(&self.pg.volume.0.to_le_bytes());
        out[20..22].copy_from_slice(&self.pg.index.to_le_bytes());
        out[22..24].copy_from_slice(&self.blocks.to_le_bytes());
        out[24..32].copy_from_slice(&self.chunk.object.0.to_le_bytes());
        out[32..36].copy_from_slice(&self.chunk.index.0.to_le_bytes());
        out[36..40].copy_from_slice(&self.end_bytes.to_le_bytes());
        out[40..48].copy_from_slice(&self.version.epoch.0.to_le_bytes());
        out[48..56].copy_from_slice(&self.version.sequence.0.to_le_bytes());
        out[56..64].copy_from_slice(&self.generation.0.to_le_bytes());
        out[64..72].copy_from_slice(&self.mark.serial.to_le_bytes());
        out[72..80].copy_from_slice(&self.mark.birth.to_le_bytes());
        let hashes_at = HEADER_BYTES + usize::from(self.blocks).div_ceil(8);
        for (block, hash) in self.hashes.iter().enumerate() {
            if let Some(hash) = hash {
                out[HEADER_BYTES + block / 8] |= 1 << (block % 8);
                out[hashes_at + block * 8..hashes_at + block * 8 + 8].copy_from_slice(&hash.0.to_le_bytes());
            }
        }
        let crc = crc32c::crc32c(&out[12..]);
        out[8..12].copy_from_slice(&crc.to_le_bytes());
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.len() < HEADER_BYTES || le64(bytes, 0) != MAGIC || le32(bytes, 8) != crc32c::crc32c(&bytes[12..]) {
            return None;
        }
        if le16(bytes, 12) != FORMAT {
            return None;
        }
        let blocks = le16(bytes, 22);
        // Numbers that nothing counts up to: whatever wrote them was not this program.
        let counts = [le64(bytes, 40), le64(bytes, 48), le64(bytes, 56), le64(bytes, 64)];
        if counts.iter().any(|count| *count > MAX_COUNT)
            || u64::from(le32(bytes, 36)) > u64::from(blocks) * BLOCK_SIZE as u64
        {
            return None;
        }
        let hashes_at = HEADER_BYTES + usize::from(blocks).div_ceil(8);
        bytes.get(hashes_at + usize::from(blocks) * 8 - 1)?;
        let hashes = (0..usize::from(blocks)).map(|block| {
            let present = bytes[HEADER_BYTES + block / 8] & (1 << (block % 8)) != 0;
            present.then(|| BlockHash(le64(bytes, hashes_at + block * 8)))
        });
        Some(Self {
            pg: PgId { volume: VolumeId(le32(bytes, 16)), index: le16(bytes, 20) },
            chunk: ChunkId { object: ObjectId(le64(bytes, 24)), index: ChunkIndex(le32(bytes, 32)) },
            blocks,
            version: LogPosition::new(Epoch(le64(bytes, 40)), Sequence(le64(bytes, 48))),
            generation: TruncateGeneration(le64(bytes, 56)),
            end_bytes: le32(bytes, 36),
            mark: TrailerMark { birth: le64(bytes, 72), serial: le64(bytes, 64) },
            damaged: le16(bytes, 14) & FLAG_DAMAGED != 0,
            hashes: hashes.collect(),
        })
    }

    /// Reads both slots and takes the newer valid one. `None`: neither is valid.
    pub(crate) fn read<F: DiskFile>(file: &F, pg: PgId, chunk: ChunkId, size: ChunkSize) -> io::Result<Option<Self>> {
        let slot = Self::slot_bytes(size) as usize;
        let mut bytes = vec![0; slot * 2];
        let got = file.read_at(&mut bytes, u64::from(size.bytes()))?;
        bytes[got..].fill(0);
        Ok(Self::newest(bytes.chunks_exact(slot), pg, chunk, size))
    }

    fn newest<'b>(slots: impl Iterator<Item = &'b [u8]>, pg: PgId, chunk: ChunkId, size: ChunkSize) -> Option<Self> {
        let slots = slots.filter_map(Self::decode);
        // A trailer of another chunk is a misdirected write and as good as none.
        slots.filter(|t| t.pg == pg && t.chunk == chunk && t.blocks == size.blocks()).max_by_key(|t| t.mark.serial)
    }

    /// As [`Self::read`], but an unreadable sector is no error. The other slot then counts only if `known`, the mark of the
    /// trailer that was written last, shows that it is not the older one.
    pub(crate) fn read_slots<F: DiskFile>(
        file: &F,
        pg: PgId,
        chunk: ChunkId,
        size: ChunkSize,
        known: TrailerMark,
    ) -> io::Result<Slots> {
        let error = match Self::read(file, pg, chunk, size) {
            Err(error) if is_device_failure(&error) => error,
            read => return read.map(|current| Slots { current, unreadable: false }),
        };
        tracing::warn!(%error, %pg, %chunk, "a trailer slot is unreadable");
        let is_current =
            |found: &Self| known.birth != 0 && found.mark.birth == known.birth && found.mark.serial >= known.serial;
        Ok(Slots { current: Self::read_readable(file, pg, chunk, size).filter(is_current), unreadable: true })
    }

    /// The newest of the slots that can be read.
    pub(crate) fn read_readable<F: DiskFile>(file: &F, pg: PgId, chunk: ChunkId, size: ChunkSize) -> Option<Self> {
        let slots = [0, 1].map(|serial| {
            let mut bytes = vec![0; Self::slot_bytes(size) as usize];
            file.read_exact_at(&mut bytes, Self::slot_offset(size, serial)).ok().map(|()| bytes)
        });
        Self::newest(slots.iter().flatten().map(Vec::as_slice), pg, chunk, size)
    }
}

/// What the two trailer slots of a file hold.
pub(crate) struct Slots {
    pub current: Option<Trailer>,
    /// One of them has an unreadable sector.
    pub unreadable: bool,
}

pub(crate) fn group_dir(pg: PgId) -> String {
    format!("{CHUNKS_DIR}/{}.{}", pg.volume.0, pg.index)
}

pub(crate) const DIRECTORIES_PER_GROUP: u64 = 1 << u8::BITS;

/// A file's chunks spread over the group's directories, and so do the files.
fn fanout(chunk: ChunkId) -> u8 {
    chunk.object.0.wrapping_mul(31).wrapping_add(u64::from(chunk.index.0)) as u8
}

pub(crate) fn chunk_dir(pg: PgId, chunk: ChunkId) -> String {
    format!("{}/{:02x}", group_dir(pg), fanout(chunk))
}

pub(crate) fn chunk_path(pg: PgId, chunk: ChunkId) -> String {
    format!("{}/{:016x}-{:08x}", chunk_dir(pg, chunk), chunk.object.0, chunk.index.0)
}

/// The chunk whose [`chunk_path`] ends with this directory and this name.
pub(crate) fn chunk_in(dir: &str, name: &str) -> Option<ChunkId> {
    let number = |text: &str, digits: usize| {
        let digit = |byte: u8| char::from(byte).to_digit(16).filter(|_| !byte.is_ascii_uppercase());
        let digits = (text.len() == digits).then(|| text.bytes().map(digit));
        digits?.try_fold(0u64, |number, digit| Some(number << 4 | u64::from(digit?)))
    };
    let (object, index) = name.split_once('-')?;
    let chunk = ChunkId { object: ObjectId(number(object, 16)?), index: ChunkIndex(number(index, 8)? as u32) };
    (number(dir, 2)? == u64::from(fanout(chunk))).then_some(chunk)
}

pub(crate) fn parse_group_name(name: &str) -> Option<PgId> {
    let (volume, index) = name.split_once('.')?;
    Some(PgId { volume: VolumeId(volume.parse().ok()?), index: index.parse().ok()? })
}

/// An open chunk file with its trailer.
pub(crate) struct OpenChunk<D: Disk> {
    pub file: Region<D::File>,
    trailer: Mutex<Arc<Trailer>>,
}

impl<D: Disk> OpenChunk<D> {
    pub(crate) fn trailer(&self) -> Arc<Trailer> {
        Arc::clone(&self.trailer.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn set_trailer(&self, trailer: Arc<Trailer>) {
        *self.trailer.lock().unwrap_or_else(PoisonError::into_inner) = trailer;
    }
}

/// Open chunk files, shared with jobs on other threads. Bounded; the one unused for longest goes first.
pub(crate) struct ChunkCache<D: Disk> {
    pub(super) disk: D,
    limit: usize,
    /// A file that is opened again is believed: a bug planted on purpose.
    trusting: bool,
    inner: Mutex<CacheInner<D>>,
    closed: Mutex<ClosedTrailers>,
    pub trims: TrimQueue,
    pub damage: Arc<Damage>,
}

struct CachedChunk<D: Disk> {
    open: Arc<OpenChunk<D>>,
    used_at: u64,
    places: usize,
}

/// How many of the cache's places a chunk takes. A trailer's memory grows with its chunk.
pub(crate) fn places_of(size: ChunkSize) -> usize {
    usize::from(size.blocks().div_ceil(ChunkSize::DEFAULT.blocks()))
}

struct CacheInner<D: Disk> {
    chunks: BTreeMap<(PgId, ChunkId), CachedChunk<D>>,
    by_use: BTreeMap<u64, (PgId, ChunkId)>,
    clock: u64,
    places_taken: usize,
    /// Rises when a checkpoint begins and when it ends.
    epoch: u64,
}

impl<D: Disk> CacheInner<D> {
    fn remove(&mut self, key: (PgId, ChunkId)) -> Option<Arc<OpenChunk<D>>> {
        let cached = self.chunks.remove(&key)?;
        self.by_use.remove(&cached.used_at);
        self.places_taken -= cached.places;
        Some(cached.open)
    }
}

impl<D: Disk> ChunkCache<D> {
    pub(crate) fn new(disk: D, config: &StoreConfig) -> Self {
        let inner =
            CacheInner { chunks: BTreeMap::new(), by_use: BTreeMap::new(), clock: 0, places_taken: 0, epoch: 0 };
        let (limit, trusting) = (config.open_chunks.max(1), planted(Mutant::TrustReopened));
        Self {
            disk,
            limit,
            trusting,
            inner: Mutex::new(inner),
            closed: Mutex::new(ClosedTrailers::new(config.closed_trailer_bytes)),
            trims: TrimQueue::default(),
            damage: Arc::default(),
        }
    }

    fn inner(&self) -> std::sync::MutexGuard<'_, CacheInner<D>> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn get(&self, pg: PgId, chunk: ChunkId) -> Option<Arc<OpenChunk<D>>> {
        let mut guard = self.inner();
        let inner = &mut *guard;
        inner.clock += 1;
        let clock = inner.clock;
        let cached = inner.chunks.get_mut(&(pg, chunk))?;
        inner.by_use.remove(&cached.used_at);
        inner.by_use.insert(clock, (pg, chunk));
        cached.used_at = clock;
        Some(Arc::clone(&cached.open))
    }

    pub(crate) fn closed(&self) -> std::sync::MutexGuard<'_, ClosedTrailers> {
        self.closed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn trailer_in_memory(&self, pg: PgId, chunk: ChunkId, known: TrailerMark) -> Option<Arc<Trailer>> {
        self.get(pg, chunk).map(|open| open.trailer()).or_else(|| self.closed().get((pg, chunk), known))
    }

    /// A chunk whose trailer is in memory and whose file opens without waiting.
    pub(crate) fn try_open(&self, pg: PgId, chunk: ChunkId, known: TrailerMark) -> Option<Arc<OpenChunk<D>>> {
        self.get(pg, chunk).or_else(|| self.reopen(pg, chunk, known, |path| self.disk.try_open(path)))
    }

    /// The file is not kept open: a checkpoint that runs would not know that it has to replace the trailer.
    fn reopen(
        &self,
        pg: PgId,
        chunk: ChunkId,
        known: TrailerMark,
        open: impl FnOnce(&str) -> Option<D::File>,
    ) -> Option<Arc<OpenChunk<D>>> {
        let trailer = self.closed().get((pg, chunk), known)?;
        Some(Arc::new(OpenChunk { file: Region::whole(open(&chunk_path(pg, chunk))?), trailer: Mutex::new(trailer) }))
    }

    /// For writing, without a read of its trailer. `None`: its name is gone.
    pub(crate) fn open_blocks(&self, pg: PgId, chunk: ChunkId) -> io::Result<Option<Region<D::File>>> {
        match self.get(pg, chunk) {
            Some(open) => Ok(Some(open.file.clone())),
            None => Ok(crate::disk::unless_gone(self.disk.open(&chunk_path(pg, chunk), OpenMode::Existing))?
                .map(Region::whole)),
        }
    }

    pub(crate) fn has(&self, pg: PgId, chunk: ChunkId) -> bool {
        self.inner().chunks.contains_key(&(pg, chunk))
    }

    /// Chunk files do not change between two equal answers, except in blocks that the overlay hides.
    pub(crate) fn epoch(&self) -> u64 {
        self.inner().epoch
    }

    pub(crate) fn bump_epoch(&self) {
        self.inner().epoch += 1;
    }

    /// Opens a file without keeping it. `known` is the trailer that it had last, or one before that.
    pub(crate) fn open_uncached(
        &self,
        pg: PgId,
        chunk: ChunkId,
        size: ChunkSize,
        known: TrailerMark,
    ) -> Result<Option<Arc<OpenChunk<D>>>> {
        self.get(pg, chunk).map_or_else(|| self.open_by_name(pg, chunk, size, known), |open| Ok(Some(open)))
    }

    /// The same, whatever is open already.
    pub(crate) fn open_by_name(
        &self,
        pg: PgId,
        chunk: ChunkId,
        size: ChunkSize,
        known: TrailerMark,
    ) -> Result<Option<Arc<OpenChunk<D>>>> {
        let path = chunk_path(pg, chunk);
        let file = match self.disk.open(&path, OpenMode::Existing) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(StoreError::Io { what: path, source }),
        };
        let Slots { current, unreadable } = Trailer::read_slots(&file, pg, chunk, size, known).during(&path)?;
        if unreadable && current.is_some() {
            self.trims.add(pg, chunk, 0..0);
        }
        let trailer = match current.filter(|trailer| self.trusting || !trailer.mark.is_behind(known)) {
            Some(trailer) => trailer,
            None => {
                self.damage.note_lost(pg, chunk);
                Trailer::lost(pg, chunk, size, known)
            }
        };
        Ok(Some(Arc::new(OpenChunk { file: Region::whole(file), trailer: Mutex::new(Arc::new(trailer)) })))
    }

    /// As `open_uncached`, and keeps it open. For a chunk that has a file: when `None` is the answer, its name is gone.
    pub(crate) fn open(
        &self,
        pg: PgId,
        chunk: ChunkId,
        size: ChunkSize,
        known: TrailerMark,
    ) -> Result<Option<Arc<OpenChunk<D>>>> {
        let reopened = || self.reopen(pg, chunk, known, |path| self.disk.open(path, OpenMode::Existing).ok());
        if let Some(open) = self.get(pg, chunk).or_else(reopened) {
            return Ok(Some(open));
        }
        let epoch = self.epoch();
        let open = self.open_uncached(pg, chunk, size, known)?;
        match &open {
            Some(open) => self.insert((pg, chunk), size, Arc::clone(open), epoch),
            // Or a running checkpoint has removed it: whoever asks what is lost looks whether the chunk is to exist.
            None => self.damage.note_lost(pg, chunk),
        }
        Ok(open)
    }

    /// As `open`, and the chunks that guests use stay in the cache.
    pub(crate) fn open_for_scrub(
        &self,
        pg: PgId,
        chunk: ChunkId,
        size: ChunkSize,
        known: TrailerMark,
    ) -> Result<Option<Arc<OpenChunk<D>>>> {
        let open = self.open_uncached(pg, chunk, size, known)?;
        if open.is_none() {
            self.damage.note_lost(pg, chunk);
        }
        Ok(open)
    }

    /// Drops the file's cached pages. Also its descriptor and trailer, if they would hide that the file was deleted or truncated.
    pub(crate) fn uncache_for_scrub(&self, pg: PgId, chunk: ChunkId, size: ChunkSize) {
        let file = self.disk.open(&chunk_path(pg, chunk), OpenMode::ReadOnly).inspect(DiskFile::drop_cached_pages);
        let is_lost = match file.and_then(|file| file.len()) {
            Ok(length) => length < Trailer::file_bytes(size),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        };
        if is_lost && !planted(Mutant::ScrubTrustsOpenFile) {
            self.forget(pg, chunk);
            self.closed().remove((pg, chunk));
        }
    }

    pub(crate) fn insert(&self, key: (PgId, ChunkId), size: ChunkSize, open: Arc<OpenChunk<D>>, epoch: u64) {
        let mut guard = self.inner();
        let inner = &mut *guard;
        // A checkpoint began or ended since: the file may have been replaced, its trailer be old.
        if inner.epoch != epoch {
            return;
        }
        inner.remove(key);
        let places = places_of(size);
        while inner.places_taken + places > self.limit
            && let Some((_, &oldest)) = inner.by_use.first_key_value()
        {
            inner.remove(oldest).into_iter().for_each(|open| self.closed().keep(open.trailer()));
        }
        inner.clock += 1;
        inner.chunks.insert(key, CachedChunk { open, used_at: inner.clock, places });
        inner.by_use.insert(inner.clock, key);
        inner.places_taken += places;
    }

    pub(crate) fn forget(&self, pg: PgId, chunk: ChunkId) {
        self.inner().remove((pg, chunk));
    }

    pub(crate) fn forget_group(&self, pg: PgId) {
        let mut inner = self.inner();
        let of_group: Vec<_> = inner.chunks.keys().filter(|(group, _)| *group == pg).copied().collect();
        of_group.into_iter().for_each(|key| drop(inner.remove(key)));
        drop(inner);
        self.closed().remove_group(pg);
        self.damage.forget_group(pg);
    }
}
