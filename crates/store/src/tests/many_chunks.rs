//! A checkpoint of more chunks than the store keeps open.

use super::any_disk::AnyDisk;
use super::model::{
    OnFiles, VOLUME, block_bytes, chunk, expected, fresh, identity, in_chosen_format, pg, small_chunks, write,
};
use crate::chunk_entry::TrailerMark;
use crate::fault::SimDisk;
use crate::mutants::plant;
use crate::{Disk, Mutant, RealDisk, Store, StoreConfig};
use std::path::Path;
use weft_types::fuzz::measured;
use weft_types::{BlockIndex, BlockRange, ChunkId, ChunkSize};

/// The block's contents are those of its tag.
fn commit<D: Disk>(store: &mut Store<D>, chunk: ChunkId, block: u16, tag: u64) {
    let entry = write(store.log_end(pg(0)).unwrap(), 1, chunk, block, 1, tag - u64::from(block));
    let end = entry.header.position;
    store.append(pg(0), &[entry]).unwrap();
    store.set_committed(pg(0), end).unwrap();
}

fn with_default_geometry() -> StoreConfig {
    StoreConfig { segment_bytes: 4 << 20, geometry: StoreConfig::default().geometry, ..StoreConfig::small() }
}

fn real_store(directory: &Path, config: StoreConfig, chunk_bytes: u32) -> Store<AnyDisk> {
    let disk = AnyDisk::new(RealDisk::new(directory).unwrap());
    Store::format(&disk, identity(), &in_chosen_format(&config)).unwrap();
    let (mut store, _) = Store::open(disk, expected(), config).unwrap();
    store.register_volume(VOLUME, ChunkSize::new(chunk_bytes).unwrap()).unwrap();
    store.create_pg(pg(0)).unwrap();
    store
}

/// Descriptors of this process for what is in the `chunks` or `data` of a disk.
fn open_chunk_files(directory: &Path) -> usize {
    let directories = ["chunks", "data"].map(|name| directory.canonicalize().unwrap().join(name));
    let files = std::fs::read_dir("/proc/self/fd").unwrap().filter_map(|entry| entry.ok()?.path().read_link().ok());
    files.filter(|file| directories.iter().any(|directory| file.starts_with(directory))).count()
}

#[test]
fn large_chunks_take_several_places_among_the_open_ones() {
    let _files = OnFiles::begin();
    for (chunk_mib, open_at_most) in [(1, 16), (4, 16), (16, 4), (128, 1)] {
        let directory = tempfile::tempdir().unwrap();
        let config = StoreConfig { open_chunks: 16, ..StoreConfig::small() };
        let mut store = real_store(directory.path(), config, chunk_mib << 20);
        (0..20).for_each(|index| commit(&mut store, chunk(1, index), 0, 10));
        store.checkpoint_now().unwrap();
        for index in 0..20 {
            let read = store.read_now(pg(0), chunk(1, index), BlockRange::new(BlockIndex(0), 1)).unwrap();
            assert!(read.0 == block_bytes(10));
        }
        assert_eq!(open_chunk_files(directory.path()), open_at_most, "chunks of {chunk_mib} MiB");
    }
}

#[test]
fn a_checkpoint_holds_only_a_few_files_open() {
    let directory = tempfile::tempdir().unwrap();
    let mut store = real_store(directory.path(), with_default_geometry(), 1 << 20);
    // The first makes the files, and the second changes them.
    for block in 0..2 {
        (0..300).for_each(|index| commit(&mut store, chunk(1, index), block, 10));
        let job = store.begin_checkpoint().unwrap().unwrap();
        let running = std::thread::spawn(|| job.run());
        let mut most = 0;
        while !running.is_finished() {
            most = most.max(open_chunk_files(directory.path()));
        }
        store.finish_checkpoint(running.join().unwrap()).unwrap();
        assert!(most <= 16, "{most} for block {block}");
    }
}

#[test]
fn a_checkpoint_takes_less_than_a_kilobyte_for_each_chunk() {
    const CHUNKS: u32 = 1000;
    let directory = tempfile::tempdir().unwrap();
    // A trailer of such a chunk takes 4 KiB of memory.
    let mut store = real_store(directory.path(), with_default_geometry(), 1 << 20);
    // Pages of hashes are read and written in batches of a fixed size.
    let batch_bytes = if store.has_slots() { 2 << 20 } else { 0 };
    // The first makes the files, and the second changes them.
    for block in 0..2 {
        (0..CHUNKS).for_each(|index| commit(&mut store, chunk(1, index), block, 10));
        let ((), peak_bytes) = measured(|| store.checkpoint_now().unwrap());
        assert!(peak_bytes < batch_bytes + CHUNKS as usize * 1024, "{peak_bytes} for block {block}");
    }
}

#[test]
fn chunks_that_were_opened_during_a_checkpoint_are_read_as_it_left_them() {
    let _files = OnFiles::begin();
    let is_read_right = |mutant| {
        plant(mutant);
        let mut store = fresh(&SimDisk::new(64 << 20), &StoreConfig::small());
        let read = |store: &Store<SimDisk>, block| {
            store.read_now(pg(0), chunk(1, 0), BlockRange::new(BlockIndex(block), 1)).unwrap().0
        };
        commit(&mut store, chunk(1, 0), 0, 10);
        store.checkpoint_now().unwrap();
        commit(&mut store, chunk(1, 0), 1, 11);
        let job = store.begin_checkpoint().unwrap().unwrap();
        // As a reader on another thread: it reads the old trailer before the job writes, and the cache gets it afterwards.
        let cache = std::sync::Arc::clone(store.chunk_cache());
        let open = cache.open_uncached(pg(0), chunk(1, 0), small_chunks(), TrailerMark::default()).unwrap();
        let outcome = job.run();
        cache.insert((pg(0), chunk(1, 0)), small_chunks(), open.unwrap(), cache.epoch());
        store.finish_checkpoint(outcome).unwrap();
        read(&store, 1) == block_bytes(11) && read(&store, 0) == block_bytes(10)
    };
    assert!(is_read_right(None));
    assert!(!is_read_right(Some(Mutant::KeepOldTrailer)));
}

super::model::also_on_files!(
    a_checkpoint_holds_only_a_few_files_open,
    a_checkpoint_takes_less_than_a_kilobyte_for_each_chunk
);
