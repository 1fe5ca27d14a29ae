//! Finds the journal of a damaged disk, and reads every record that is left of its log.
//!
//! Guarantees: behind the last sync the log ends at its first gap, as in an opening; before that, a gap is skipped and noted. Must not know: groups.

use super::Hints;
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::journal::SEGMENT_HEADER_BYTES;
use crate::journal_home::journal_facts;
use crate::record::{ALIGNMENT, HEADER_BYTES, Header, Kind, Place, le32, le64};
use crate::state::{DiskState, JournalPosition};
use crate::superblock::{self, Identity, JOURNAL_DIR};
use std::collections::BTreeMap;
use weft_types::{BLOCK_SIZE, PgId, VolumeId};

/// No segment was ever made longer.
const MAX_SEGMENT_BYTES: u64 = 1 << 30;
/// The data of an entry whose blocks lie elsewhere: a number.
const MAX_KEPT_DATA_BYTES: usize = 64;

pub(super) struct Record {
    pub at: JournalPosition,
    pub header: Header,
    pub body: Vec<u8>,
    /// Empty if they are blocks.
    pub data: Vec<u8>,
}

impl Record {
    pub(super) const fn pg(&self) -> PgId {
        PgId { volume: VolumeId(self.header.volume), index: self.header.group }
    }
}

struct Segment<F> {
    file: F,
    /// `None`: its header is lost.
    begin: Option<Begin>,
}

#[derive(Clone, Copy)]
struct Begin {
    life: u32,
    /// Where the lap before it ended.
    previous_end: u32,
}

pub(super) struct Records<D: Disk> {
    /// By lap.
    segments: BTreeMap<u64, Segment<D::File>>,
    pub salt: Option<u64>,
    pub synced_to: JournalPosition,
    /// Records that were synced are missing before this place. Beyond all laps, if nobody knows where.
    pub lost_before: Option<JournalPosition>,
}

const ANYWHERE: JournalPosition = JournalPosition { lap: u64::MAX, offset: 0 };

impl<D: Disk> Records<D> {
    pub(super) fn find(disk: &D, identity: Option<Identity>, hints: &Hints, troubles: &mut Vec<String>) -> Self {
        let superblock = superblock::read_superblock(disk).ok();
        let linked = journal_facts(disk).ok().and_then(|facts| facts.location);
        let elsewhere = identity.into_iter().flat_map(|identity| {
            let locations = hints.journal_directories.iter().chain(&linked);
            locations.filter_map(move |at| Some((disk.elsewhere(at).ok()?, format!("journal-{}", identity.disk))))
        });
        // A directory of the disk's own is left over from a move, if the disk names another.
        let own = linked.is_none().then(|| (disk.clone(), JOURNAL_DIR.to_owned()));
        let open_all = |(device, dir): (D, String)| {
            let names = device.list(&dir).ok()?.into_iter().filter(|entry| entry.name.parse::<u32>().is_ok());
            Some(
                names
                    .filter_map(|entry| device.open(&format!("{dir}/{}", entry.name), OpenMode::ReadOnly).ok())
                    .collect(),
            )
        };
        let files: Vec<D::File> = own.into_iter().chain(elsewhere).find_map(open_all).unwrap_or_default();
        let salt = superblock.map(|it| it.salt()).or_else(|| files.iter().find_map(|file| Some(header_of(file)?.0)));
        let mut found =
            Self { segments: BTreeMap::new(), salt, synced_to: JournalPosition::default(), lost_before: None };
        let is_whole = |file: &D::File| superblock.is_none_or(|it| file.len().ok() == Some(it.segment_bytes.into()));
        if files.is_empty()
            || superblock.is_some_and(|it| files.len() < it.segments as usize)
            || !files.iter().all(is_whole)
        {
            found.lost_before = Some(ANYWHERE);
            troubles.push(match linked.filter(|_| files.is_empty()) {
                Some(location) => format!("its journal is not in {location}; name its place with --journal"),
                None => "files of its journal are missing or truncated".to_owned(),
            });
        }
        for file in files {
            let header =
                header_of(&file).filter(|(of, ..)| Some(*of) == salt).map(|(_, lap, begin)| (lap, Some(begin)));
            if let Some((lap, begin)) = header.or_else(|| Some((newest_lap_in(&file, salt?)?, None))) {
                found.segments.insert(lap, Segment { file, begin });
            }
        }
        found
    }

    pub(super) fn segment(&self, lap: u64) -> Option<&D::File> {
        self.segments.get(&lap).map(|segment| &segment.file)
    }

    /// In the order of the log.
    pub(super) fn read(&mut self, state: Option<&DiskState>, troubles: &mut Vec<String>) -> Vec<Record> {
        let Some(salt) = self.salt else { return Vec::new() };
        let first_lap = state.map(|it| it.first_live).or_else(|| self.segments.keys().next().copied()).unwrap_or(0);
        self.synced_to = state.map(|state| state.as_of).unwrap_or_default();
        let (mut records, mut gaps, mut life) = (Vec::<Record>::new(), Vec::new(), 0);
        let mut unreadable = Vec::new();
        let mut expected = JournalPosition { lap: first_lap, offset: SEGMENT_HEADER_BYTES };
        for (&lap, segment) in self.segments.range(first_lap..) {
            if lap > expected.lap {
                if lap > expected.lap + 1 || segment.begin.map(|it| it.previous_end) != Some(expected.offset) {
                    gaps.push(expected..JournalPosition { lap, offset: SEGMENT_HEADER_BYTES });
                }
                expected = JournalPosition { lap, offset: SEGMENT_HEADER_BYTES };
            }
            let ((bytes, pages), mut offset) = (image_of(&segment.file), SEGMENT_HEADER_BYTES);
            unreadable.extend(pages.into_iter().map(|offset| JournalPosition { lap, offset }));
            // What lies behind the end that the next lap names was rejected by an earlier opening.
            let next = self.segments.get(&(lap + 1)).and_then(|next| next.begin);
            while offset < bytes.len() as u32 && next.is_none_or(|next| next.previous_end != offset || next.life < life)
            {
                let found = record_at(&bytes, Place { salt, lap, offset }).filter(|record| record.header.life >= life);
                let Some(record) = found else {
                    offset += ALIGNMENT as u32;
                    continue;
                };
                gaps.extend((record.at != expected).then_some(expected..record.at));
                offset += record.header.record_bytes() as u32;
                (life, expected.offset) = (record.header.life, offset);
                if record.header.kind == Kind::SyncMark {
                    let claim = JournalPosition { lap: le64(&record.body, 0), offset: le32(&record.body, 8) };
                    self.synced_to = self.synced_to.max(claim);
                } else {
                    records.push(record);
                }
            }
        }
        gaps.push(expected..ANYWHERE);
        // An unreadable sector may hold synced records and their mark, so it never counts as the end of the log.
        let near = |page: &JournalPosition, gap: &JournalPosition| {
            page.lap == gap.lap && page.offset.abs_diff(gap.offset) <= BLOCK_SIZE as u32
        };
        if let Some(gap) = gaps.iter().map(|gap| &gap.start).rfind(|gap| unreadable.iter().any(|page| near(page, gap)))
        {
            self.synced_to = self.synced_to.max(JournalPosition { offset: gap.offset + 1, ..*gap });
        }
        let (lost, torn) = gaps.split_at(gaps.partition_point(|gap| gap.start < self.synced_to));
        records.retain(|record| torn.first().is_none_or(|gap| record.at < gap.start));
        if let Some(last) = lost.last() {
            troubles.push(format!("its journal has lost records in {} places, the last at {}", lost.len(), last.start));
            self.lost_before = self.lost_before.max(Some(last.end));
        }
        records
    }
}

/// With the salt and the lap.
fn header_of(file: &impl DiskFile) -> Option<(u64, u64, Begin)> {
    let mut bytes = [0; SEGMENT_HEADER_BYTES as usize];
    file.read_exact_at(&mut bytes, 0).ok()?;
    let begin = Begin { life: le32(&bytes, 24), previous_end: le32(&bytes, 28) };
    (le32(&bytes, 32) == crc32c::crc32c(&bytes[..32])).then(|| (le64(&bytes, 8), le64(&bytes, 16), begin))
}

fn newest_lap_in(file: &impl DiskFile, salt: u64) -> Option<u64> {
    let (bytes, _) = image_of(file);
    let lap_at = |offset: usize| {
        let lap = le64(&bytes, offset + 24);
        Header::decode(&bytes[offset..], Place { salt, lap, offset: offset as u32 }, false).map(|_| lap)
    };
    (0..bytes.len()).step_by(ALIGNMENT).find_map(lap_at)
}

/// Zeros where it is unreadable, and the offsets of those pages.
fn image_of(file: &impl DiskFile) -> (Vec<u8>, Vec<u32>) {
    let mut unreadable = Vec::new();
    let mut bytes = vec![0; file.len().unwrap_or(0).min(MAX_SEGMENT_BYTES) as usize];
    if file.read_exact_at(&mut bytes, 0).is_err() {
        for (page, offset) in bytes.chunks_mut(BLOCK_SIZE).zip((0..).step_by(BLOCK_SIZE)) {
            if file.read_exact_at(page, offset).is_err() {
                page.fill(0);
                unreadable.push(offset as u32);
            }
        }
    }
    (bytes, unreadable)
}

fn record_at(bytes: &[u8], place: Place) -> Option<Record> {
    let rest = bytes.get(place.offset as usize..)?;
    let header = Header::decode(rest, place, false)?;
    let body = rest.get(HEADER_BYTES..header.data_offset() as usize).filter(|body| header.body_verifies(body))?;
    let data = rest[header.data_offset() as usize..].get(..header.data_bytes as usize)?;
    let data = if data.len() <= MAX_KEPT_DATA_BYTES { data.to_vec() } else { Vec::new() };
    Some(Record { at: JournalPosition { lap: place.lap, offset: place.offset }, header, body: body.to_vec(), data })
}
