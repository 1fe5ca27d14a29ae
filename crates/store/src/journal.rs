//! The ring of journal segments: appending to it and scanning it after a crash.
//!
//! Responsible for: laps, segment headers, where the log ends, and telling a torn tail from corruption (design 6).
//! Guarantees: see `docs/internals/ON-DISK.md`, "Journal". Must not know: what record bodies mean, except sync marks.

use crate::backlog::{Backlog, Write};
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::error::{IoContext, Result, StoreError, is_device_failure};
use crate::incoming::IncomingScope;
use crate::journal_home::JournalHome;
use crate::mutants::{Mutant, planted};
use crate::record::{self, Frame, HEADER_BYTES, Header, Kind, Place, le32, le64};
use crate::region::Region;
use crate::segment::{MAX_UNREADABLE, Segment};
use crate::state::JournalPosition;
use crate::superblock::Superblock;
use bytes::Bytes;
use serde::Serialize;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use weft_types::{PgId, invariant};

pub(crate) const SEGMENT_HEADER_BYTES: u32 = 64;
const MAGIC: u64 = 0x314e_4c52_554f_4a57;
/// The page cache fails a read of a whole page for one bad sector.
const PAGE_BYTES: usize = 4096;

pub(crate) struct Journal<D: Disk> {
    segments: Vec<Arc<Segment<D::File>>>,
    salt: u64,
    life: u32,
    segment_bytes: u32,
    page_bytes: u32,
    /// Where the next record goes. Offset 0: the segment has no header of this lap yet.
    head: JournalPosition,
    /// Where the lap before `head.lap` ended.
    previous_end: u32,
    first_live: u64,
    synced: JournalPosition,
    /// End of the last record that is worth a sync (marks are not).
    dirty_to: JournalPosition,
    buffer: Vec<u8>,
    /// Records wait for the next write, or did when that write failed.
    has_staged: bool,
    is_syncing: bool,
    /// Segments from this lap on stay until the entries that were copied out of them are synced up to this position.
    relocated: Option<(u64, JournalPosition)>,
    /// Its writes go to the backlog.
    pub is_deferring: bool,
    pub backlog: Backlog<D::File>,
}

/// A record to append.
pub(crate) struct NewRecord<'a> {
    pub kind: Kind,
    pub pg: PgId,
    pub body: &'a [u8],
    pub data: &'a [u8],
}

impl NewRecord<'_> {
    pub(crate) fn bytes(&self) -> u64 {
        record::padded((HEADER_BYTES + self.body.len() + self.data.len()) as u64)
    }
}

/// A record found by a scan.
pub(crate) struct Found<'a> {
    pub at: JournalPosition,
    pub header: Header,
    pub body: &'a [u8],
    pub data: &'a [u8],
    /// It was synced: if its data do not verify, that is corruption and not the end of the log.
    pub synced: bool,
    /// Records before it are unreadable. The state file has their effect on everything but blocks.
    pub follows_gap: bool,
}

impl Found<'_> {
    pub(crate) fn pg(&self) -> PgId {
        PgId { volume: weft_types::VolumeId(self.header.volume), index: self.header.group }
    }
}

/// Whether a scan goes on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    Good,
    /// The record is torn: the log ends before it.
    End,
}

/// What lies behind the log's end.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Debug, Default)]
pub enum Tail {
    /// Nothing that whoever wrote the log's last records wrote too.
    #[default]
    Whole,
    /// Records of the same life, of which one before them is missing; or a record whose blocks outside the journal are lost.
    Gap,
}

/// Segments to sync and the position that is durable afterwards.
pub(crate) struct SyncScope<D: Disk> {
    pub segments: Vec<Arc<Segment<D::File>>>,
    pub incoming: Option<IncomingScope<D>>,
    pub to: JournalPosition,
}

impl<D: Disk> SyncScope<D> {
    pub(crate) fn run(&self) -> std::io::Result<()> {
        self.incoming.iter().try_for_each(IncomingScope::run)?;
        self.segments.iter().try_for_each(|segment| segment.file.sync())
    }

    /// The sync that a sync job or a checkpoint reports as done.
    pub(crate) fn run_for_job(&self) -> std::io::Result<()> {
        if planted(Mutant::SkipFsync) { Ok(()) } else { self.run() }
    }
}

impl<D: Disk> Journal<D> {
    pub(crate) fn open(home: &JournalHome<D>, superblock: &Superblock, life: u32, first_live: u64) -> Result<Self> {
        let mut segments = Vec::new();
        for index in 0..superblock.segments {
            let path = home.segment_path(index);
            let file = home.device.open(&path, OpenMode::Existing).during(&path)?;
            let length = file.len().during(&path)?;
            if length != u64::from(superblock.segment_bytes) {
                return Err(StoreError::Corrupt { file: path, what: format!("it has {length} bytes") });
            }
            // It is read once, at the start. Pages that were read ahead are large, and appends into large pages are slow.
            file.expect_random_access().during(&path)?;
            segments.push(Arc::new(Segment::new(Region::whole(file), 0)));
        }
        let head = JournalPosition { lap: first_live, offset: 0 };
        Ok(Self {
            segments,
            salt: superblock.salt(),
            life,
            segment_bytes: superblock.segment_bytes,
            page_bytes: 1,
            head,
            previous_end: 0,
            first_live,
            synced: head,
            dirty_to: head,
            buffer: Vec::new(),
            has_staged: false,
            is_syncing: false,
            relocated: None,
            is_deferring: false,
            backlog: Backlog::new(),
        })
    }

    /// See [`StoreConfig::page_bytes`].
    pub(crate) fn in_pages_of(self, page_bytes: u32) -> Self {
        Self { page_bytes, ..self }
    }

    pub(crate) fn segment(&self, lap: u64) -> &Arc<Segment<D::File>> {
        &self.segments[(lap % self.segments.len() as u64) as usize]
    }

    pub(crate) const fn head(&self) -> JournalPosition {
        self.head
    }

    pub(crate) const fn life(&self) -> u32 {
        self.life
    }

    pub(crate) const fn has_staged(&self) -> bool {
        self.has_staged
    }

    pub(crate) const fn note_staged(&mut self) {
        self.has_staged = true;
    }

    pub(crate) const fn note_written(&mut self) {
        self.has_staged = false;
    }

    pub(crate) const fn is_syncing(&self) -> bool {
        self.is_syncing
    }

    pub(crate) const fn sync_begins(&mut self) {
        self.is_syncing = true;
    }

    pub(crate) const fn sync_ended(&mut self) {
        self.is_syncing = false;
    }

    /// The oldest lap whose entries were copied to the head, until [`Self::end_synced_relocation`] finds the copies durable.
    pub(crate) fn relocated_lap(&self) -> Option<u64> {
        self.relocated.map(|(lap, _)| lap)
    }

    pub(crate) fn note_relocated(&mut self, oldest_lap: u64) {
        self.relocated = Some((self.relocated_lap().map_or(oldest_lap, |lap| lap.min(oldest_lap)), self.head));
    }

    pub(crate) fn end_synced_relocation(&mut self) {
        self.relocated.take_if(|(_, to)| *to <= self.synced);
    }

    pub(crate) const fn synced(&self) -> JournalPosition {
        self.synced
    }

    pub(crate) const fn first_live(&self) -> u64 {
        self.first_live
    }

    pub(crate) const fn segment_bytes(&self) -> u32 {
        self.segment_bytes
    }

    pub(crate) fn place(&self, at: JournalPosition) -> Place {
        Place { salt: self.salt, lap: at.lap, offset: at.offset }
    }

    pub(crate) fn segment_count(&self) -> u64 {
        self.segments.len() as u64
    }

    /// Bytes from a lap's beginning to the head.
    pub(crate) fn bytes_since(&self, lap: u64) -> u64 {
        (self.head.lap.saturating_sub(lap)) * u64::from(self.segment_bytes) + u64::from(self.head.offset)
    }

    pub(crate) fn total_bytes(&self) -> u64 {
        self.segment_count() * u64::from(self.segment_bytes)
    }

    /// Longest record that fits a segment.
    pub(crate) fn max_record_bytes(&self) -> u64 {
        u64::from(self.segment_bytes - SEGMENT_HEADER_BYTES)
    }

    /// Bytes still to be written before the ring is full.
    pub(crate) fn room(&self) -> u64 {
        self.total_bytes().saturating_sub(self.bytes_since(self.first_live))
    }

    /// Whether records of these sizes fit, leaving `spare` segments alone.
    pub(crate) fn fits(&self, sizes: impl Iterator<Item = u64>, spare: u64) -> bool {
        self.fits_from(self.first_live, sizes, spare)
    }

    /// The same, were all segments before this lap free.
    pub(crate) fn fits_from(&self, first_live: u64, sizes: impl Iterator<Item = u64>, spare: u64) -> bool {
        let capacity = u64::from(self.segment_bytes);
        let last_lap = (first_live + self.segment_count()).saturating_sub(1 + spare);
        let mut lap = self.head.lap;
        let mut offset = u64::from(self.head.offset.max(SEGMENT_HEADER_BYTES));
        for size in sizes {
            if offset + size > capacity {
                lap += 1;
                offset = u64::from(SEGMENT_HEADER_BYTES);
            }
            offset += size;
        }
        lap <= last_lap && offset <= capacity
    }

    /// Stages a record; [`Journal::flush`] writes what is staged.
    pub(crate) fn put(&mut self, new: &NewRecord<'_>) -> Result<JournalPosition> {
        let bytes = new.bytes();
        if bytes > self.max_record_bytes() {
            return Err(StoreError::JournalFull { needed: bytes });
        }
        if self.head.offset > 0 && u64::from(self.head.offset) + bytes > u64::from(self.segment_bytes) {
            if !self.fits(std::iter::once(bytes), 0) {
                return Err(StoreError::JournalFull { needed: bytes });
            }
            self.flush()?;
            self.previous_end = self.head.offset;
            self.head = JournalPosition { lap: self.head.lap + 1, offset: 0 };
        }
        if self.head.offset == 0 {
            self.begin_segment()?;
        }
        let at = self.head;
        let frame = Frame {
            kind: new.kind,
            life: self.life,
            volume: new.pg.volume.0,
            group: new.pg.index,
            place: self.place(at),
        };
        record::encode(&mut self.buffer, frame, |out| out.extend_from_slice(new.body), new.data);
        self.head.offset += bytes as u32;
        if new.kind != Kind::SyncMark {
            self.dirty_to = self.head;
        }
        Ok(at)
    }

    /// The next record begins a new segment, if one is free. Nothing may be staged.
    pub(crate) fn end_lap(&mut self) -> bool {
        let may = self.head.offset > 0 && self.head.lap + 2 < self.first_live + self.segment_count();
        if may {
            self.previous_end = self.head.offset;
            self.head = JournalPosition { lap: self.head.lap + 1, offset: 0 };
        }
        may
    }

    /// The last live lap in which a read has failed.
    pub(crate) fn last_unreadable_lap(&self) -> Option<u64> {
        (self.first_live..=self.head.lap).rev().find(|lap| self.segment(*lap).unreadable_lap() == Some(*lap))
    }

    pub(crate) fn staged_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Where what is staged begins.
    pub(crate) fn flushed(&self) -> JournalPosition {
        JournalPosition { lap: self.head.lap, offset: self.head.offset - self.buffer.len() as u32 }
    }

    /// The front of a record that is staged.
    pub(crate) fn staged(&self, at: JournalPosition, length: usize) -> Option<&[u8]> {
        let behind = self.head.offset.checked_sub(at.offset).filter(|_| at.lap == self.head.lap)?;
        self.buffer.get(self.buffer.len().checked_sub(behind as usize)?..)?.get(..length)
    }

    /// The next sync covers all that is there, marks too.
    pub(crate) const fn want_all_synced(&mut self) {
        self.dirty_to = self.head;
    }

    pub(crate) fn flush(&mut self) -> Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let offset = self.flushed().offset;
        self.buffer.resize(self.padded_bytes(offset, self.head.offset), 0);
        if self.is_deferring {
            let bytes = std::mem::take(&mut self.buffer);
            self.defer(offset, bytes);
            return Ok(());
        }
        let written =
            self.segment(self.head.lap).file.write_at(&self.buffer, offset.into()).during("writing the journal");
        self.buffer.clear();
        // One very long batch must not hold its memory for ever.
        if self.buffer.capacity() > 4 << 20 {
            self.buffer = Vec::new();
        }
        written
    }

    /// Bytes that end at the head, but for their padding.
    fn defer(&self, offset: u32, bytes: Vec<u8>) {
        let JournalPosition { lap, offset: end } = self.head;
        self.backlog.push(Write {
            segment: Arc::clone(self.segment(lap)),
            lap: lap as u32,
            offset,
            padding_bytes: bytes.len() - (end - offset) as usize,
            bytes: Bytes::from(bytes),
            behind: JournalPosition { lap, offset },
            entry: None,
        });
    }

    /// The length of a write from `offset` to `end`, with the zeros that fill a page which it begins. Nothing behind the head is needed.
    fn padded_bytes(&self, offset: u32, end: u32) -> usize {
        let begins_page = end - end % self.page_bytes >= offset;
        let end = if begins_page { end.next_multiple_of(self.page_bytes).min(self.segment_bytes) } else { end };
        (end - offset) as usize
    }

    fn begin_segment(&mut self) -> Result<()> {
        let (lap, first_live) = (self.head.lap, self.first_live);
        invariant!(lap < first_live + self.segment_count(), "lap {lap} would overwrite the live lap {first_live}");
        let mut header = segment_header(self.salt, self.head.lap, self.life, self.previous_end).to_vec();
        header.resize(self.padded_bytes(0, SEGMENT_HEADER_BYTES), 0);
        let segment = self.segment(self.head.lap);
        // Readers of the old lap notice that what they read is no longer theirs.
        segment.lap.store(self.head.lap, Ordering::Release);
        if !self.is_deferring {
            segment.file.write_at(&header, 0).during("beginning a journal segment")?;
        }
        self.head.offset = SEGMENT_HEADER_BYTES;
        if self.is_deferring {
            self.defer(0, header);
        }
        Ok(())
    }

    /// What a sync has to cover; `None` when all is durable.
    pub(crate) fn sync_scope(&self) -> Option<SyncScope<D>> {
        if self.dirty_to <= self.synced {
            return None;
        }
        let segments = (self.synced.lap..=self.head.lap).map(|lap| Arc::clone(self.segment(lap))).collect();
        Some(SyncScope { segments, incoming: None, to: self.head })
    }

    /// Notes a finished sync; true when it is worth a mark.
    pub(crate) fn note_synced(&mut self, to: JournalPosition) -> bool {
        invariant!(to <= self.head, "the journal counts as synced up to {to}, and ends at {}", self.head);
        let further = to > self.synced;
        self.synced = self.synced.max(to);
        further
    }

    pub(crate) fn recycle_before(&mut self, lap: u64) {
        invariant!(lap <= self.head.lap, "the journal is freed up to lap {lap}, and ends at {}", self.head);
        self.first_live = self.first_live.max(lap);
    }

    pub(crate) fn drop_cached_pages(&self) {
        self.segments.iter().for_each(|segment| segment.file.drop_cached_pages());
    }

    /// Scans the live laps in order, then stands at the log's end, and tells how that looks. `as_of` is a position known to be synced.
    pub(crate) fn recover(
        &mut self,
        as_of: JournalPosition,
        visit: &mut dyn FnMut(&Found<'_>) -> Result<Verdict>,
    ) -> Result<Tail> {
        let mut scan = Scan::new(self, as_of);
        let mut synced_to = as_of;
        let intact = scan.walk(&mut |found| {
            if found.header.kind == Kind::SyncMark {
                synced_to = synced_to.max(mark_claim(found.body));
            }
            Ok(Verdict::Good)
        })?;
        let mut beyond = scan.beyond(intact)?;
        synced_to = synced_to.max(beyond.synced_to);
        if intact < synced_to {
            return Err(StoreError::JournalCorrupt { at: intact.to_string(), synced_to: synced_to.to_string() });
        }
        let end = scan.walk(&mut |found| {
            let length = found.header.record_bytes() as u32;
            let record_end = JournalPosition { lap: found.at.lap, offset: found.at.offset + length };
            visit(&Found { synced: record_end <= synced_to, ..*found })
        })?;
        if end < intact {
            beyond = scan.beyond(end)?;
        }
        // What an earlier recovery left behind the end is of an earlier life than the records that came in its place.
        let tail = if beyond.life.is_some_and(|life| life >= scan.life) { Tail::Gap } else { Tail::Whole };
        let (previous_end, unreadable_laps) = (scan.previous_end, scan.unreadable_laps.into_inner());
        self.head = end;
        self.previous_end = previous_end;
        self.synced = end;
        self.dirty_to = end;
        for lap in self.first_live..=end.lap {
            self.segment(lap).lap.store(lap, Ordering::Release);
            if unreadable_laps.contains(&lap) {
                self.segment(lap).note_unreadable();
            }
        }
        Ok(tail)
    }
}

/// The first bytes of a segment.
pub(crate) fn segment_header(salt: u64, lap: u64, life: u32, previous_end: u32) -> [u8; SEGMENT_HEADER_BYTES as usize] {
    let mut header = [0u8; SEGMENT_HEADER_BYTES as usize];
    header[0..8].copy_from_slice(&MAGIC.to_le_bytes());
    header[8..16].copy_from_slice(&salt.to_le_bytes());
    header[16..24].copy_from_slice(&lap.to_le_bytes());
    header[24..28].copy_from_slice(&life.to_le_bytes());
    header[28..32].copy_from_slice(&previous_end.to_le_bytes());
    let crc = crc32c::crc32c(&header[..32]);
    header[32..36].copy_from_slice(&crc.to_le_bytes());
    header
}

/// Body of a sync mark.
pub(crate) fn mark_body(to: JournalPosition) -> [u8; 12] {
    let mut body = [0; 12];
    body[..8].copy_from_slice(&to.lap.to_le_bytes());
    body[8..].copy_from_slice(&to.offset.to_le_bytes());
    body
}

fn mark_claim(body: &[u8]) -> JournalPosition {
    JournalPosition { lap: le64(body, 0), offset: le32(body, 8) }
}

struct Scan<'a, D: Disk> {
    journal: &'a Journal<D>,
    previous_end: u32,
    /// Of the last record of a walk.
    life: u32,
    /// Of the state file.
    as_of: JournalPosition,
    unreadable_laps: RefCell<BTreeSet<u64>>,
}

#[derive(Default)]
struct Beyond {
    /// The highest claim of a sync mark.
    synced_to: JournalPosition,
    /// Of the latest record.
    life: Option<u32>,
}

struct Image {
    lap: u64,
    /// Zeros where it is unreadable.
    bytes: Vec<u8>,
    /// Offsets of unreadable pages.
    unreadable: Vec<u32>,
}

impl Image {
    fn is_unreadable(&self, bytes: &Range<u64>) -> bool {
        self.unreadable
            .iter()
            .map(|page| u64::from(*page))
            .any(|page| page < bytes.end && bytes.start < page + PAGE_BYTES as u64)
    }
}

/// The header of the lap after the one that is walked.
#[derive(Clone, Copy)]
enum NextLap {
    Begun(SegmentHeader),
    NotBegun,
    Unreadable,
}

#[derive(Clone, Copy)]
struct SegmentHeader {
    life: u32,
    previous_end: u32,
}

impl<'a, D: Disk> Scan<'a, D> {
    fn new(journal: &'a Journal<D>, as_of: JournalPosition) -> Self {
        Self { journal, previous_end: 0, life: 0, as_of, unreadable_laps: RefCell::default() }
    }

    /// Reads what is readable of a lap's segment.
    fn image(&self, lap: u64) -> Result<Image> {
        let file = &self.journal.segment(lap).file;
        let mut image = Image { lap, bytes: vec![0; self.journal.segment_bytes as usize], unreadable: Vec::new() };
        match file.read_exact_at(&mut image.bytes, 0) {
            Err(error) if is_device_failure(&error) => tracing::warn!(%error, lap, "the journal is read page by page"),
            read => return read.during("reading the journal").map(|()| image),
        }
        for (page, offset) in image.bytes.chunks_mut(PAGE_BYTES).zip((0u32..).step_by(PAGE_BYTES)) {
            match file.read_exact_at(page, offset.into()) {
                Err(error) if is_device_failure(&error) && image.unreadable.len() < MAX_UNREADABLE => {
                    page.fill(0);
                    image.unreadable.push(offset);
                    self.unreadable_laps.borrow_mut().insert(lap);
                }
                read => read.during("reading the journal")?,
            }
        }
        Ok(image)
    }

    /// Reads a segment; `None` when it has no valid header of this lap.
    fn load(&self, lap: u64) -> Result<Option<(SegmentHeader, Image)>> {
        let image = self.image(lap)?;
        self.refuse_if(image.is_unreadable(&(0..1)), JournalPosition { lap, offset: 0 })?;
        Ok(self.header(&image.bytes, lap).map(|header| (header, image)))
    }

    /// An unreadable sector may hold synced records and their mark, so it never counts as the end of the log.
    fn refuse_if(&self, is_unreadable: bool, at: JournalPosition) -> Result<()> {
        if is_unreadable && !planted(Mutant::UnreadableIsEnd) {
            return Err(StoreError::JournalUnreadable { at: at.to_string() });
        }
        Ok(())
    }

    fn header(&self, bytes: &[u8], lap: u64) -> Option<SegmentHeader> {
        let intact = le64(bytes, 0) == MAGIC
            && le64(bytes, 8) == self.journal.salt
            && le64(bytes, 16) == lap
            && le32(bytes, 32) == crc32c::crc32c(bytes.get(..32)?);
        intact.then(|| SegmentHeader { life: le32(bytes, 24), previous_end: le32(bytes, 28) })
    }

    /// Life of the next lap, and where it says that this lap ended.
    fn peek(&self, lap: u64) -> Result<NextLap> {
        if lap >= self.journal.first_live + self.journal.segment_count() {
            return Ok(NextLap::NotBegun);
        }
        let mut bytes = [0; SEGMENT_HEADER_BYTES as usize];
        match self.journal.segment(lap).file.read_exact_at(&mut bytes, 0) {
            Err(error) if is_device_failure(&error) => return Ok(NextLap::Unreadable),
            read => read.during("reading the journal")?,
        }
        Ok(self.header(&bytes, lap).map_or(NextLap::NotBegun, NextLap::Begun))
    }

    fn walk(&mut self, visit: &mut dyn FnMut(&Found<'_>) -> Result<Verdict>) -> Result<JournalPosition> {
        let mut at = JournalPosition { lap: self.journal.first_live, offset: 0 };
        let Some((first, mut image)) = self.load(at.lap)? else { return Ok(at) };
        self.previous_end = first.previous_end;
        self.life = first.life;
        at.offset = SEGMENT_HEADER_BYTES;
        let mut next = self.peek(at.lap + 1)?;
        let mut follows_gap = false;
        loop {
            // The next lap says where this one ended. That goes before a record found here: it may be one that an
            // earlier recovery rejected for its data, and that was never overwritten because a new lap was begun.
            let ended =
                |n: SegmentHeader| n.previous_end == at.offset && (n.life >= self.life || planted(Mutant::IgnoreLife));
            if matches!(next, NextLap::Begun(header) if ended(header)) {
                let Some((header, following)) = self.load(at.lap + 1)? else { return Ok(at) };
                self.previous_end = header.previous_end;
                self.life = self.life.max(header.life);
                at = JournalPosition { lap: at.lap + 1, offset: SEGMENT_HEADER_BYTES };
                image = following;
                next = self.peek(at.lap + 1)?;
                continue;
            }
            let start = u64::from(at.offset);
            let is_unreadable = match self.record(&image, at.offset, self.life) {
                Some((header, body, data)) => {
                    let follows_gap = std::mem::take(&mut follows_gap);
                    if visit(&Found { at, header, body, data, synced: false, follows_gap })? == Verdict::Good {
                        self.life = self.life.max(header.life);
                        at.offset += header.record_bytes() as u32;
                        continue;
                    }
                    image.is_unreadable(&(start..start + header.record_bytes()))
                }
                None => {
                    let rest = image.bytes.get(at.offset as usize..).unwrap_or_default();
                    let header = Header::decode(rest, self.journal.place(at), false);
                    let front_bytes = header.map_or(HEADER_BYTES as u64, |header| header.data_offset().into());
                    let is_unreadable = image.is_unreadable(&(start..start + front_bytes));
                    if is_unreadable && let Some(offset) = self.resume(&image, at, next) {
                        (at.offset, follows_gap) = (offset, true);
                        continue;
                    }
                    is_unreadable
                }
            };
            self.refuse_if(is_unreadable, at)?;
            self.refuse_if(matches!(next, NextLap::Unreadable), JournalPosition { lap: at.lap + 1, offset: 0 })?;
            return Ok(at);
        }
    }

    /// Where a walk can go on behind an unreadable record: at a later record that the state file covers too, or at the end of a lap that it
    /// covers whole. Only there is a valid record certain to be on the log, and not left over from an earlier life.
    fn resume(&self, image: &Image, at: JournalPosition, next: NextLap) -> Option<u32> {
        let lap_end = match next {
            NextLap::Begun(header) if at.lap < self.as_of.lap => Some(header.previous_end),
            _ => None,
        };
        let covered_to = if at.lap == self.as_of.lap { self.as_of.offset } else { lap_end? };
        let mut later = (at.offset..covered_to).step_by(record::ALIGNMENT).skip(1);
        later.find(|offset| self.record(image, *offset, self.life).is_some()).or(lap_end.filter(|end| *end > at.offset))
    }

    fn record<'b>(&self, image: &'b Image, offset: u32, life: u32) -> Option<(Header, &'b [u8], &'b [u8])> {
        let rest = image.bytes.get(offset as usize..)?;
        let place = Place { salt: self.journal.salt, lap: image.lap, offset };
        let header = Header::decode(rest, place, planted(Mutant::IgnoreLap))?;
        if header.life < life && !planted(Mutant::IgnoreLife) {
            return None;
        }
        let data_at = header.data_offset() as usize;
        let body = rest.get(HEADER_BYTES..data_at)?;
        let data = rest.get(data_at..data_at.checked_add(header.data_bytes as usize)?)?;
        header.body_verifies(body).then_some((header, body, data))
    }

    /// What can still be read beyond the first bad record.
    fn beyond(&self, end: JournalPosition) -> Result<Beyond> {
        let mut found = Beyond::default();
        for lap in end.lap..self.journal.first_live + self.journal.segment_count() {
            // A lost header may have live records behind it, so the segment is searched all the same.
            let image = self.image(lap)?;
            let mut offset = if lap == end.lap { end.offset.max(SEGMENT_HEADER_BYTES) } else { SEGMENT_HEADER_BYTES };
            while offset < self.journal.segment_bytes {
                let place = Place { salt: self.journal.salt, lap, offset };
                let header = image.bytes.get(offset as usize..).and_then(|b| Header::decode(b, place, false));
                // A process may be killed within a write. What it wrote of a record lies at the end itself, and nothing behind it.
                if (JournalPosition { lap, offset }) > end {
                    found.life = found.life.max(header.map(|h| h.life));
                }
                if header.is_some_and(|h| h.kind == Kind::SyncMark)
                    && let Some((_, body, _)) = self.record(&image, offset, 0)
                {
                    found.synced_to = found.synced_to.max(mark_claim(body));
                }
                offset += record::ALIGNMENT as u32;
            }
        }
        Ok(found)
    }
}
