//! Simulated disks in the earlier formats, as random histories and their crashes left them, each with what the old code read from it.
//!
//! The code that wrote them is gone, so `corpus/old-disks.zst` cannot be made again. Each name says what is special about its disk.

use crate::Store;
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::fault::SimDisk;
use crate::tests::model::{BLOCKS, chunk};
use serde::{Deserialize, Serialize};
use std::fmt::Debug;
use std::sync::LazyLock;
use weft_types::{BLOCK_SIZE, BlockIndex, BlockRange};

#[derive(Serialize, Deserialize)]
pub struct Sample {
    pub name: String,
    pub directories: Vec<String>,
    pub files: Vec<SampleFile>,
    pub logs: Vec<String>,
    pub blocks: Vec<String>,
}

#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub struct SampleFile {
    pub path: String,
    pub length_bytes: u64,
    /// The pages that take space, by their offsets.
    pub pages: Vec<(u64, Vec<u8>)>,
}

static SAMPLES: LazyLock<Vec<Sample>> = LazyLock::new(|| {
    let packed = std::fs::read(concat!(env!("CARGO_MANIFEST_DIR"), "/corpus/old-disks.zst")).unwrap();
    let mut bytes = zstd::decode_all(&packed[..]).unwrap();
    // Each byte is stored XOR the 16th before it, which makes all blocks of the tests look alike.
    (16..bytes.len()).for_each(|at| bytes[at] ^= bytes[at - 16]);
    postcard::from_bytes(&bytes).unwrap()
});

impl Sample {
    pub fn all() -> &'static [Self] {
        &SAMPLES
    }

    pub fn named(name: &str) -> &'static Self {
        Self::all().iter().find(|sample| sample.name == name).unwrap()
    }

    pub fn disk(&self) -> SimDisk {
        let disk = SimDisk::new(64 << 20);
        disk.keep_open_files();
        self.directories.iter().for_each(|path| disk.make_dirs(path).unwrap());
        for SampleFile { path, length_bytes, pages } in &self.files {
            let file = disk.open(path, OpenMode::Create).unwrap();
            pages.iter().for_each(|(offset, bytes)| file.write_at(bytes, *offset).unwrap());
            file.set_len(*length_bytes).unwrap();
        }
        disk.sync_all().unwrap();
        disk.keep_names_apart();
        disk
    }
}

pub fn files_of(disk: &SimDisk) -> Vec<SampleFile> {
    let copy = |path: String| {
        let file = disk.open(&path, OpenMode::ReadOnly).unwrap();
        let length_bytes = file.len().unwrap();
        let pages =
            (0..length_bytes).step_by(BLOCK_SIZE).filter(|offset| disk.takes_room(&path, *offset)).map(|offset| {
                let mut bytes = vec![0; BLOCK_SIZE];
                file.read_at(&mut bytes, offset).unwrap();
                (offset, bytes)
            });
        SampleFile { pages: pages.collect(), path, length_bytes }
    };
    disk.files().into_iter().map(copy).collect()
}

fn digest(value: impl Debug) -> u32 {
    crc32c::crc32c(format!("{value:?}").as_bytes())
}

/// One line for each replica, each of its entries and each of its chunks.
pub fn logs_of(store: &Store<SimDisk>) -> Vec<String> {
    let mut lines = Vec::new();
    for pg in store.pgs() {
        let [start, applied, committed, end] =
            [Store::log_start, Store::applied, Store::committed, Store::log_end].map(|of| of(store, pg).unwrap());
        let rest = digest((store.history(pg).unwrap(), store.replica_state(pg), store.dedupe(pg).unwrap()));
        lines.push(format!("{pg}: {start} {applied} {committed} {end} {rest}"));
        let entries = store.entries_after(pg, start, usize::MAX, usize::MAX).unwrap().into_iter();
        lines.extend(
            entries.map(|it| format!("{} {} {}", it.header.position, digest(&it.header), crc32c::crc32c(&it.data))),
        );
        let chunks = store.chunks(pg).unwrap().into_iter().map(|id| (id, store.chunk_info(pg, id).unwrap()));
        lines.extend(chunks.map(|(id, it)| format!("{id} {} {} {}", it.version, it.generation.0, it.end_bytes)));
    }
    lines
}

/// One line for each chunk that a history can have. A checkpoint changes none.
pub fn blocks_of(store: &Store<SimDisk>) -> Vec<String> {
    let chunks =
        store.pgs().flat_map(|pg| (1..=2).flat_map(move |object| (0..6).map(move |at| (pg, chunk(object, at)))));
    let describe = |(pg, id)| {
        let (bytes, bad) = store.read_now(pg, id, BlockRange::new(BlockIndex(0), BLOCKS)).unwrap();
        let hashes = store.block_hashes(pg, id).unwrap().blocks;
        format!("{pg} {id}: {} {} {} bad", crc32c::crc32c(&bytes), digest(hashes), bad.len())
    };
    chunks.map(describe).collect()
}
