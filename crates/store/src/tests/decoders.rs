//! Everything that is read from a disk, with wrong bytes under right checksums. Whatever they are, opening the disk gives
//! an answer: no panic, no overflow, no memory beyond what the file's length allows.

use super::model::{VOLUME, chunk, expected, identity, pg, small_chunks, write};
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::fault::SimDisk;
use crate::layout::{INDEX_FILES, PAGE_BYTES, page_offset};
use crate::raw_log::RawLog;
use crate::record::{self, Frame, HEADER_BYTES, Header, Kind, Place};
use crate::sealed::Seal;
use crate::state::{DedupeTable, DiskState, ReplicaState};
use crate::superblock::{STATE, SUPERBLOCK, Superblock, read_state, segment_path, write_state};
use crate::{Store, StoreConfig};
use weft_types::codec::encode;
use weft_types::fuzz::{Counting, Decoder, Outcome, examples, message_limit_bytes, run};
use weft_types::{BlockIndex, BlockRange, EntryHeader, LogPosition};

#[global_allocator]
static COUNTING: Counting = Counting;

/// An opened disk of this size takes a few times its journal.
const OPEN_LIMIT_BYTES: usize = 16 << 20;

fn small() -> StoreConfig {
    // Forged records can put log positions in any order, and a released program does not check them.
    let unchecked = StoreConfig { checks_invariants: false, ..StoreConfig::small() };
    StoreConfig { segment_bytes: 16 << 10, segments: 4, ballast_bytes: 4096, checked_chunks: 0, ..unchecked }
}

/// Something that needs a whole disk to be read.
pub fn disk_reader(name: &'static str, read: fn(&[u8]) -> Outcome, examples: fn() -> Vec<Vec<u8>>) -> Decoder {
    Decoder { name, run: read, examples, limit_bytes: |input| OPEN_LIMIT_BYTES + message_limit_bytes(input), cost: 12 }
}

fn formatted() -> SimDisk {
    let disk = SimDisk::new(64 << 20);
    Store::format(&disk, identity(), &small()).unwrap();
    disk
}

/// Opens, and does a little of everything: what was believed may break only later.
pub fn use_store(disk: SimDisk) -> Outcome {
    let Ok((mut store, _)) = Store::open(disk, expected(), small()) else { return Outcome::Refused };
    let volume = store.register_volume(VOLUME, small_chunks());
    let groups: Vec<_> = store.pgs().collect();
    for group in groups {
        let Ok(end) = store.log_end(group) else { continue };
        let _ = store.entries_after(group, LogPosition::ZERO, 100, 1 << 20);
        let _ = store.append(group, &[write(end, end.epoch.0 + 1, chunk(1, 0), 0, 1, 1)]);
        let _ = store.read_now(group, chunk(1, 0), BlockRange::new(BlockIndex(0), 4));
        let _ = store.chunks_changed_since(group, LogPosition::ZERO);
        let end = store.log_end(group).unwrap();
        let _ = store.set_committed(group, end);
    }
    let _ = store.sync_now();
    let _ = store.checkpoint_now();
    if volume.is_ok() && store.failure().is_none() { Outcome::Accepted } else { Outcome::Refused }
}

pub fn put_file(disk: &SimDisk, path: &str, bytes: &[u8]) {
    disk.make_dirs(crate::disk::parent(path)).unwrap();
    disk.open(path, OpenMode::Truncate).unwrap().write_at(bytes, 0).unwrap();
}

pub fn sealed(seal: Seal, body: &[u8]) -> Vec<u8> {
    let mut bytes = seal.magic.to_vec();
    bytes.extend_from_slice(&seal.version.to_le_bytes());
    bytes.extend_from_slice(&(body.len() as u32).to_le_bytes());
    let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes), body);
    bytes.extend_from_slice(&crc.to_le_bytes());
    bytes.extend_from_slice(&[0; 4]);
    bytes.extend_from_slice(body);
    bytes
}

fn superblock_file(body: &[u8]) -> Outcome {
    let disk = formatted();
    put_file(&disk, SUPERBLOCK.path, &sealed(SUPERBLOCK, body));
    use_store(disk)
}

/// A disk of format 5 with three chunks.
fn with_slots() -> SimDisk {
    let disk = formatted();
    let (mut store, _) = Store::open(disk.clone(), expected(), small()).unwrap();
    store.register_volume(VOLUME, small_chunks()).unwrap();
    store.create_pg(pg(0)).unwrap();
    for index in 0..3 {
        store.append(pg(0), &[write(store.log_end(pg(0)).unwrap(), 1, chunk(1, index), 7, 1, 1)]).unwrap();
    }
    store.set_committed(pg(0), store.log_end(pg(0)).unwrap()).unwrap();
    store.checkpoint_now().unwrap();
    disk
}

fn state_file_with_slots(body: &[u8]) -> Outcome {
    let disk = with_slots();
    put_file(&disk, STATE.path, &sealed(STATE, body));
    use_store(disk)
}

fn states_with_slots() -> Vec<Vec<u8>> {
    let state = read_state(&with_slots()).unwrap();
    let slots = state.slots.unwrap();
    vec![encode(&(&state, slots)).unwrap(), encode(&(&state, slots, &state.cuts)).unwrap()]
}

/// The newest frame of the index, under the checksum that the state file names.
fn index_frame(input: &[u8]) -> Outcome {
    let (disk, mut frame) = (with_slots(), input.to_vec());
    frame.resize(PAGE_BYTES, 0);
    let mut state = read_state(&disk).unwrap();
    let newest = &mut state.slots.as_mut().unwrap().index.newest;
    newest.crc = crc32c::crc32c(&frame);
    for path in INDEX_FILES {
        disk.open(path, OpenMode::Existing).unwrap().write_at(&frame, page_offset(newest.number)).unwrap();
    }
    write_state(&disk, &state, state.slots.unwrap()).unwrap();
    use_store(disk)
}

fn index_frames() -> Vec<Vec<u8>> {
    let disk = with_slots();
    let newest = read_state(&disk).unwrap().slots.unwrap().index.newest;
    let index = crate::disk::read_file(&disk, INDEX_FILES[0]).unwrap().unwrap();
    let frame = &index[page_offset(newest.number) as usize..][..PAGE_BYTES];
    vec![frame[..=frame.iter().rposition(|byte| *byte != 0).unwrap()].to_vec()]
}

fn superblocks() -> Vec<Vec<u8>> {
    let config = small();
    let right = Superblock { identity: identity(), segment_bytes: config.segment_bytes, segments: config.segments };
    vec![encode(&right).unwrap()]
}

const KINDS: [Kind; 11] = [
    Kind::Entry,
    Kind::SyncMark,
    Kind::CutTail,
    Kind::ResetLog,
    Kind::ReplicaState,
    Kind::Committed,
    Kind::Dedupe,
    Kind::CreateGroup,
    Kind::RemoveGroup,
    Kind::RegisterVolume,
    Kind::EntryAgain,
];
const RAW_KINDS: [Kind; 6] =
    [Kind::RawEntry, Kind::RawTruncate, Kind::RawPurge, Kind::RawMeta, Kind::RawDeleteMeta, Kind::SyncMark];

/// Input: one byte for the kind, one for the length, the body; again and again. Each becomes a record that verifies.
fn records(kinds: &[Kind], input: &[u8], start: usize, room: usize, place: impl Fn(u32) -> Place, out: &mut Vec<u8>) {
    let mut rest = input;
    while let [kind, length, following @ ..] = rest {
        let (body, after) = following.split_at(following.len().min(usize::from(*length)));
        rest = after;
        let offset = (start + out.len()) as u32;
        let kind = kinds[usize::from(*kind) % kinds.len()];
        let frame = Frame { kind, life: 1, volume: VOLUME.0, group: 0, place: place(offset) };
        if start + out.len() + HEADER_BYTES + body.len() + 64 > room {
            break;
        }
        record::encode(out, frame, |out| out.extend_from_slice(body), &[]);
    }
}

fn journal(input: &[u8]) -> Outcome {
    let disk = formatted();
    let superblock = crate::superblock::read_superblock(&disk).unwrap();
    let salt = superblock.salt();
    let mut segment = crate::journal::segment_header(salt, 1, 1, 0).to_vec();
    let mut body = Vec::new();
    records(&KINDS, input, 64, 16 << 10, |offset| Place { salt, lap: 1, offset }, &mut body);
    segment.extend_from_slice(&body);
    disk.open(&segment_path(1), OpenMode::Existing).unwrap().write_at(&segment, 0).unwrap();
    use_store(disk)
}

fn piece(kind: u8, body: &[u8]) -> Vec<u8> {
    let mut out = vec![kind, body.len().min(255) as u8];
    out.extend_from_slice(&body[..body.len().min(255)]);
    out
}

/// A volume and a group, then records of every kind.
fn journals() -> Vec<Vec<u8>> {
    let mut begin = piece(9, &encode(&(VOLUME, small_chunks())).unwrap());
    begin.extend(piece(7, &[]));
    let mut out = vec![begin.clone()];
    let mut end = LogPosition::ZERO;
    let mut longer = begin.clone();
    for sequence in 1..8u64 {
        let effect = match sequence % 4 {
            0 => weft_types::Effect::DeleteObject { object: weft_types::ObjectId(1) },
            1 => weft_types::Effect::Nothing,
            2 => weft_types::Effect::DeleteChunk { chunk: chunk(1, 0) },
            _ => weft_types::Effect::Truncate {
                object: weft_types::ObjectId(1),
                keep_blocks: sequence,
                size_bytes: sequence * 4096,
                generation: weft_types::TruncateGeneration(1),
            },
        };
        let header = super::model::entry(end, 1, effect, Vec::new()).header;
        end = header.position;
        longer.extend(piece(0, &encode(&header).unwrap()));
        out.push(longer.clone());
    }
    let tails: Vec<(u8, Vec<Vec<u8>>)> = vec![
        (0, examples::<EntryHeader>()),
        (2, examples::<LogPosition>()),
        (3, examples::<(LogPosition, Vec<LogPosition>)>()),
        (4, examples::<ReplicaState>()),
        (5, examples::<LogPosition>()),
        (6, examples::<DedupeTable>()),
        (9, examples::<(weft_types::VolumeId, weft_types::ChunkSize)>()),
        (10, examples::<EntryHeader>()),
    ];
    for (kind, bodies) in tails {
        for body in bodies.iter().filter(|body| kind != 0 && kind != 10 && kind != 9 && body.len() < 250).take(3) {
            let mut whole = longer.clone();
            whole.extend(piece(kind, body));
            out.push(whole);
        }
        for body in bodies.iter().filter(|body| matches!(kind, 0 | 9 | 10) && body.len() < 250).take(1) {
            let mut whole = longer.clone();
            whole.extend(piece(kind, body));
            out.push(whole);
        }
    }
    out
}

fn raft_log(input: &[u8]) -> Outcome {
    let disk = SimDisk::new(64 << 20);
    let mut file = vec![0u8; 64];
    file[0..8].copy_from_slice(&0x0031_474f_4c57_4152u64.to_le_bytes());
    file[8..16].copy_from_slice(&1u64.to_le_bytes());
    let crc = crc32c::crc32c(&file[..24]);
    file[24..28].copy_from_slice(&crc.to_le_bytes());
    let mut body = Vec::new();
    records(&RAW_KINDS, input, 64, 64 << 10, |offset| Place { salt: 0x7261_6674, lap: 1, offset }, &mut body);
    file.extend_from_slice(&body);
    file.resize(64 << 10, 0);
    put_file(&disk, "raft/0000000000000001.log", &file);
    let Ok(mut log) = RawLog::open_with(disk, "raft", 64 << 10) else { return Outcome::Refused };
    let _ = log.read(0..u64::MAX);
    let next = log.last_index().or(log.purged_to()).map_or(1, |last| last + 1);
    let _ = log.append(&[(next, b"on")]);
    let _ = log.purge_to(next);
    let _ = log.put_meta("vote", b"1");
    let _ = log.sync();
    Outcome::Accepted
}

fn raft_logs() -> Vec<Vec<u8>> {
    let entry = |index: u64| {
        let mut body = index.to_le_bytes().to_vec();
        body.extend_from_slice(b"data");
        piece(0, &body)
    };
    let mut out = vec![Vec::new()];
    let mut log = Vec::new();
    for index in 1..6 {
        log.extend(entry(index));
        out.push(log.clone());
    }
    for (kind, body) in [
        (1, 4u64.to_le_bytes().to_vec()),
        (2, 3u64.to_le_bytes().to_vec()),
        (3, b"\x04\0\0\0vote77".to_vec()),
        (4, b"vote".to_vec()),
    ] {
        let mut whole = log.clone();
        whole.extend(piece(kind, &body));
        out.push(whole);
    }
    out
}

/// The fixed part of a record, with the right magic and checksum.
fn record_header(input: &[u8]) -> Outcome {
    let mut bytes = [0u8; HEADER_BYTES];
    let length = input.len().min(HEADER_BYTES);
    bytes[..length].copy_from_slice(&input[..length]);
    let place = Place { salt: 7, lap: 1, offset: 64 };
    record::seal_header(&mut bytes, place);
    let Some(header) = Header::decode(&bytes, place, false) else { return Outcome::Refused };
    let fits =
        header.record_bytes() >= u64::from(header.data_offset()) && header.data_offset() as usize >= HEADER_BYTES;
    if fits { Outcome::Accepted } else { Outcome::Broken("lengths do not add up".to_owned()) }
}

fn record_headers() -> Vec<Vec<u8>> {
    let place = Place { salt: 7, lap: 1, offset: 64 };
    let one = |kind| {
        let mut out = Vec::new();
        let frame = Frame { kind, life: 3, volume: 7, group: 1, place };
        record::encode(&mut out, frame, |out| out.extend_from_slice(b"body"), b"data");
        out[..HEADER_BYTES].to_vec()
    };
    KINDS.into_iter().chain(RAW_KINDS).map(one).collect()
}

#[test]
fn decoders_of_what_lies_on_a_disk_keep_their_rules_whatever_the_bytes_are() {
    let alone = |name, run, examples| Decoder { name, run, examples, limit_bytes: message_limit_bytes, cost: 1 };
    run(
        env!("CARGO_MANIFEST_DIR"),
        &[
            Decoder::of::<EntryHeader>("entry-header"),
            Decoder::of::<ReplicaState>("replica-state"),
            Decoder::of::<DedupeTable>("dedupe-table"),
            Decoder::of::<DiskState>("disk-state"),
            alone("record-header", record_header, record_headers),
            disk_reader("state-file-with-slots", state_file_with_slots, states_with_slots),
            disk_reader("index-frame", index_frame, index_frames),
            disk_reader("superblock-file", superblock_file, superblocks),
            disk_reader("journal", journal, journals),
            disk_reader("raft-log", raft_log, raft_logs),
        ],
    );
}
