//! What it takes to open a disk with many chunks: `cargo run --profile dist -p weft-store --example open_cost DIRECTORY CHUNKS`.
//!
//! The first run makes the disk and leaves it there. Later ones open it, perhaps after the kernel's caches were dropped.
//! Each chunk has a hole in both of its pages of hashes, which takes 9 GB for a million.

use std::error::Error;
use std::fs;
use std::path::Path;
use std::time::Instant;
use weft_store::{Expected, Identity, RealDisk, Store, StoreConfig};
use weft_types::{
    BlockIndex, BlockRange, ChunkId, ChunkIndex, ChunkSize, ClusterId, DiskId, Effect, Entry, EntryHeader, Epoch,
    LogPosition, NodeId, ObjectId, PgId, Sequence, TruncateGeneration, VolumeId,
};

const VOLUME: VolumeId = VolumeId(1);
const GROUPS: u16 = 32;
/// Chunks that each image has in one group.
const CHUNKS_OF_AN_IMAGE: u64 = 1000;
const EXPECTED: Expected = Expected { cluster: ClusterId(1), disk: None, node: None };

fn fill_slots(mut store: Store<RealDisk>, chunks: u64) -> Result<(), Box<dyn Error>> {
    for number in 0..chunks / u64::from(GROUPS) {
        let chunk = ChunkId {
            object: ObjectId(1 + number / CHUNKS_OF_AN_IMAGE),
            index: ChunkIndex((number % CHUNKS_OF_AN_IMAGE) as u32),
        };
        for pg in (0..GROUPS).map(|index| PgId { volume: VOLUME, index }) {
            let (previous, position) = (store.log_end(pg)?, LogPosition::new(Epoch(1), Sequence(number + 1)));
            let effect =
                Effect::Cover { chunk, range: BlockRange::new(BlockIndex(511), 2), generation: TruncateGeneration(0) };
            let header = EntryHeader { position, previous, origin: None, only_for: None, effect };
            store.append(pg, &[Entry { header, data: Vec::new().into() }])?;
            store.set_committed(pg, position)?;
        }
        if chunk.index.0 == 0 {
            store.checkpoint_now()?;
        }
    }
    Ok(store.checkpoint_now()?)
}

fn make(directory: &Path, chunks: u64) -> Result<(), Box<dyn Error>> {
    fs::create_dir(directory)?;
    let config = StoreConfig { segment_bytes: 2 << 20, retained_segments: 0, ..StoreConfig::default() };
    let disk = RealDisk::new(directory)?;
    Store::format(&disk, Identity { cluster: ClusterId(1), disk: DiskId(2), node: NodeId(3) }, &config)?;
    let (mut store, _) = Store::open(disk, EXPECTED, config)?;
    store.register_volume(VOLUME, ChunkSize::DEFAULT)?;
    (0..GROUPS).try_for_each(|index| store.create_pg(PgId { volume: VOLUME, index }).map(drop))?;
    store.sync_now()?;
    fill_slots(store, chunks)
}

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [directory, chunks] = &arguments[..] else {
        return Err("name a directory and a number of chunks".into());
    };
    if !Path::new(directory).exists() {
        make(Path::new(directory), chunks.parse()?)?;
    }
    let began = Instant::now();
    let (store, report) = Store::open(RealDisk::new(directory)?, EXPECTED, StoreConfig::default())?;
    let seconds = began.elapsed().as_secs_f64();
    let status = fs::read_to_string("/proc/self/status")?;
    let found = store.pgs().map(|pg| store.chunks(pg).map(|chunks| chunks.len())).sum::<Result<usize, _>>()?;
    let damaged = report.damaged_chunks.len();
    println!("{found} chunks in {seconds:.2} s; {damaged} damaged");
    status
        .lines()
        .filter(|line| line.starts_with("VmHWM") || line.starts_with("VmRSS"))
        .for_each(|line| println!("{line}"));
    Ok(())
}
