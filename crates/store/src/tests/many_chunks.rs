//! A checkpoint of more chunks than the store keeps open.

use super::any_disk::AnyDisk;
use super::model::{VOLUME, chunk, expected, identity, pg, write};
use crate::{Disk, RealDisk, Store, StoreConfig};
use std::path::Path;
use weft_types::fuzz::measured;
use weft_types::{ChunkId, ChunkSize};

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
    Store::format(&disk, identity(), &config).unwrap();
    let (mut store, _) = Store::open(disk, expected(), config).unwrap();
    store.register_volume(VOLUME, ChunkSize::new(chunk_bytes).unwrap()).unwrap();
    store.create_pg(pg(0)).unwrap();
    store
}

/// Descriptors of this process for what is in the `data` of a disk.
fn open_data_files(directory: &Path) -> usize {
    let data = directory.canonicalize().unwrap().join("data");
    let files = std::fs::read_dir("/proc/self/fd").unwrap().filter_map(|entry| entry.ok()?.path().read_link().ok());
    files.filter(|file| file.starts_with(&data)).count()
}

#[test]
fn a_checkpoint_holds_only_a_few_files_open() {
    let directory = tempfile::tempdir().unwrap();
    let mut store = real_store(directory.path(), with_default_geometry(), 1 << 20);
    // The first makes the chunks, and the second changes them.
    for block in 0..2 {
        (0..300).for_each(|index| commit(&mut store, chunk(1, index), block, 10));
        let job = store.begin_checkpoint().unwrap().unwrap();
        let running = std::thread::spawn(|| job.run());
        let mut most = 0;
        while !running.is_finished() {
            most = most.max(open_data_files(directory.path()));
        }
        store.finish_checkpoint(running.join().unwrap()).unwrap();
        assert!(most <= 16, "{most} for block {block}");
    }
}

#[test]
fn a_checkpoint_takes_less_than_a_kilobyte_for_each_further_chunk() {
    // Pages of hashes are read and written in batches of a fixed size, which both checkpoints fill.
    const CHUNKS: [u32; 2] = [1000, 2000];
    let [few, many] = CHUNKS.map(|chunks| {
        let directory = tempfile::tempdir().unwrap();
        let mut store = real_store(directory.path(), with_default_geometry(), 1 << 20);
        // The first makes the chunks, and the second changes them.
        [0, 1].map(|block| {
            (0..chunks).for_each(|index| commit(&mut store, chunk(1, index), block, 10));
            measured(|| store.checkpoint_now().unwrap()).1
        })
    });
    for (few, many) in few.into_iter().zip(many) {
        assert!(many < few + (CHUNKS[1] - CHUNKS[0]) as usize * 1024, "{few} and {many} bytes");
    }
}
