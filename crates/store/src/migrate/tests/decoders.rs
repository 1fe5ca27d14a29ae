//! The files of the earlier formats, with wrong bytes under right checksums. The migration gives an answer, and does not panic.

use super::super::chunk_file::{Trailer, chunk_path};
use super::super::inventory::{self, INVENTORY_FILE, RECORD_BYTES};
use super::samples::Sample;
use crate::disk::{Disk, DiskFile, OpenMode, read_file};
use crate::fault::SimDisk;
use crate::layout::ChunkKey;
use crate::sealed::Seal;
use crate::state::{DiskState, JournalPosition};
use crate::superblock::{JOURNAL_DIR, STATE, read_state, read_superblock};
use crate::tests::decoders::{disk_reader, put_file, sealed, use_store};
use crate::tests::model::{chunk, pg, small_chunks};
use weft_types::fuzz::{Outcome, run};

fn old_disk() -> SimDisk {
    Sample::named("at-rest-with-summaries").disk()
}

fn key() -> ChunkKey {
    ChunkKey { pg: pg(0), chunk: chunk(1, 0), size: small_chunks() }
}

/// Decodes the state file of a disk with an empty journal.
fn state_file(body: &[u8]) -> Outcome {
    let disk = old_disk();
    for path in disk.files().iter().filter(|path| path.starts_with(JOURNAL_DIR)) {
        let segment = disk.open(path, OpenMode::Existing).unwrap();
        segment.zero(0, segment.len().unwrap()).unwrap();
    }
    put_file(&disk, STATE.path, &sealed(Seal { version: 2, ..STATE }, body));
    use_store(disk)
}

fn states() -> Vec<Vec<u8>> {
    let state = DiskState { first_live: 1, as_of: JournalPosition::default(), ..read_state(&old_disk()).unwrap() };
    vec![weft_types::codec::encode(&state).unwrap()]
}

fn trailer(input: &[u8]) -> Outcome {
    let (key, mut bytes) = (key(), input.to_vec());
    bytes.resize(Trailer::bytes(key.size) as usize, 0);
    let crc = crc32c::crc32c(&bytes[12..]);
    bytes[8..12].copy_from_slice(&crc.to_le_bytes());
    if Trailer::decode(&bytes, key).is_none() {
        return Outcome::Refused;
    }
    let disk = old_disk();
    let file = disk.open(&chunk_path(key.pg, key.chunk), OpenMode::Existing).unwrap();
    file.write_at(&bytes, Trailer::offsets(key.size)[0]).unwrap();
    use_store(disk)
}

fn trailers() -> Vec<Vec<u8>> {
    let file = read_file(&old_disk(), &chunk_path(key().pg, key().chunk)).unwrap().unwrap();
    Trailer::offsets(key().size).map(|offset| file[offset as usize..][..256].to_vec()).into()
}

fn inventory(input: &[u8]) -> Outcome {
    let (disk, mut file) = (old_disk(), Vec::new());
    for piece in input.chunks(RECORD_BYTES) {
        let mut record = [0; RECORD_BYTES];
        record[..piece.len()].copy_from_slice(piece);
        let crc = inventory::checksum(&record, read_superblock(&disk).unwrap().salt(), file.len() as u64);
        record[20..24].copy_from_slice(&crc.to_le_bytes());
        file.extend(record);
    }
    put_file(&disk, INVENTORY_FILE, &file);
    use_store(disk)
}

fn inventories() -> Vec<Vec<u8>> {
    vec![read_file(&old_disk(), INVENTORY_FILE).unwrap().unwrap()]
}

#[test]
fn decoders_of_the_earlier_formats_keep_their_rules_whatever_the_bytes_are() {
    // The samples are unpacked before any memory is counted.
    Sample::all();
    let decoders = [
        disk_reader("state-file", state_file, states),
        disk_reader("trailer", trailer, trailers),
        disk_reader("inventory", inventory, inventories),
    ];
    run(env!("CARGO_MANIFEST_DIR"), &decoders);
}
