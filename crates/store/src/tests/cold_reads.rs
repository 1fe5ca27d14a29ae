//! Reads through the kernel's ring.

use super::any_disk::AnyDisk;
use super::model::{VOLUME, block_bytes, chunk, expected, identity, pg, place_of, small_chunks, write};
use crate::disk::OpenMode;
use crate::{Disk, DiskFile, ReadOutcome, ReadRing, RealDisk, Store, StoreConfig};
use weft_types::{BlockIndex, BlockRange};

const CHUNKS: u32 = 4;

/// Writes the block of every chunk with the contents of this tag.
fn commit<D: Disk>(store: &mut Store<D>, block: u16, tag: u64) {
    for index in 0..CHUNKS {
        let entry = write(store.log_end(pg(0)).unwrap(), 1, chunk(1, index), block, 1, tag - u64::from(block));
        let end = entry.header.position;
        store.append(pg(0), &[entry]).unwrap();
        store.set_committed(pg(0), end).unwrap();
    }
}

fn all_read_as<D: Disk>(store: &Store<D>, block: u16, tag: u64) -> bool {
    let range = BlockRange::new(BlockIndex(block), 1);
    (0..CHUNKS).all(|index| store.read_now(pg(0), chunk(1, index), range).unwrap().0 == block_bytes(tag))
}

#[test]
fn the_ring_reads_from_journal_and_slot_and_gives_no_damaged_block() {
    let Ok(mut ring) = ReadRing::new() else {
        return weft_types::test_notes::skipped("io_uring is forbidden here");
    };
    let directory = tempfile::tempdir().unwrap();
    let disk = AnyDisk::new(RealDisk::new(directory.path()).unwrap());
    let config = StoreConfig::small();
    Store::format(&disk, identity(), &config).unwrap();
    let mut store = Store::open(disk.clone(), expected(), config).unwrap().0;
    store.register_volume(VOLUME, small_chunks()).unwrap();
    store.create_pg(pg(0)).unwrap();
    commit(&mut store, 0, 10);
    store.checkpoint_now().unwrap();
    assert!(all_read_as(&store, 0, 10));
    commit(&mut store, 2, 12);
    let place = |index| place_of(&store, chunk(1, index), 0);
    let file = |index| disk.open(&place(index).0, OpenMode::Existing).unwrap();
    file(0).drop_cached_pages();
    file(1).write_at(b"rot", place(1).1 + 100).unwrap();
    file(3).set_len(place(3).1 + 100).unwrap();
    for index in 0..CHUNKS {
        let job = store.prepare_read(pg(0), chunk(1, index), BlockRange::new(BlockIndex(0), 3)).unwrap();
        let planned = job.plan().unwrap();
        let place = ring.place_for(&planned).unwrap();
        place.push(planned, index);
    }
    let (whole, mut ended) = ([&block_bytes(10)[..], &[0; 4096], &block_bytes(12)].concat(), Vec::new());
    while ended.len() < CHUNKS as usize {
        ring.poll(|index, outcome| {
            ended.push((
                index,
                outcome.map(|it| matches!(it, ReadOutcome::Done { bytes, bad } if bytes == whole && bad.is_empty())),
            ));
        });
        std::thread::yield_now();
    }
    ended.sort_unstable();
    assert_eq!(ended, [(0, Some(true)), (1, None), (2, Some(true)), (3, None)]);
}
