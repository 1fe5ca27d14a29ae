//! What it takes to open a disk with many chunks: `cargo run --profile dist -p weft-store --example open_cost DIRECTORY CHUNKS FORMAT`.
//!
//! The first run makes the disk and leaves it there. Later ones open it, perhaps after the kernel's caches were dropped. Such a disk would
//! hold terabytes, so with format 4 its chunk files are names of a few empty files, and its inventory is written here, by `docs/internals/ON-DISK.md`.
//! An opening looks into none of these files. With format 5 each chunk has a hole in both of its pages, which takes 9 GB for a million.

use std::error::Error;
use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::Path;
use std::time::Instant;
use weft_store::{Expected, Identity, RealDisk, Store, StoreConfig};
use weft_types::{
    BlockIndex, BlockRange, ChunkId, ChunkIndex, ChunkSize, ClusterId, DiskId, Effect, Entry, EntryHeader, Epoch,
    LogPosition, NodeId, ObjectId, PgId, Sequence, TruncateGeneration, VolumeId,
};

const VOLUME: VolumeId = VolumeId(1);
const GROUPS: u16 = 32;
/// It is its own salt, for its high half is zero.
const DISK: u64 = 2;
/// Chunks that each image has in one group.
const CHUNKS_OF_AN_IMAGE: u64 = 1000;
/// ext4 takes 65,000.
const NAMES_OF_A_FILE: u64 = 60_000;
const EXPECTED: Expected = Expected { cluster: ClusterId(1), disk: None, node: None };

struct InventoryWriter {
    file: BufWriter<File>,
    offset: u64,
}

impl InventoryWriter {
    /// The fields of a record before its checksum, and the two behind it.
    fn put(&mut self, before: (u32, u16, u16, u64, u32), behind: [u64; 2]) -> std::io::Result<()> {
        let (a, b, kind, c, index) = before;
        let before =
            [&a.to_le_bytes()[..], &b.to_le_bytes(), &kind.to_le_bytes(), &c.to_le_bytes(), &index.to_le_bytes()];
        let (before, behind) = (before.concat(), behind.map(u64::to_le_bytes).concat());
        let crc = crc32c::crc32c(&[&DISK.to_le_bytes()[..], &self.offset.to_le_bytes(), &before, &behind].concat());
        let record = [&before[..], &crc.to_le_bytes(), &behind].concat();
        self.offset += record.len() as u64;
        self.file.write_all(&record)
    }
}

fn fill_slots(mut store: Store<RealDisk>, chunks: u64) -> Result<(), Box<dyn Error>> {
    store.convert_now()?;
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

fn make(directory: &Path, chunks: u64, has_slots: bool) -> Result<(), Box<dyn Error>> {
    fs::create_dir(directory)?;
    // Replay costs the same with both formats, so the journal keeps little.
    let config = StoreConfig {
        segment_bytes: 2 << 20,
        retained_segments: 0,
        new_format: weft_store::NewFormat::ChunkFiles,
        ..StoreConfig::default()
    };
    let disk = RealDisk::new(directory)?;
    Store::format(&disk, Identity { cluster: ClusterId(1), disk: DiskId(DISK.into()), node: NodeId(3) }, &config)?;
    let (mut store, _) = Store::open(disk, EXPECTED, config)?;
    store.register_volume(VOLUME, ChunkSize::DEFAULT)?;
    (0..GROUPS).try_for_each(|index| store.create_pg(PgId { volume: VOLUME, index }).map(drop))?;
    store.sync_now()?;
    if has_slots {
        return fill_slots(store, chunks);
    }
    drop(store);
    let file = File::options().append(true).open(directory.join("inventory"))?;
    let mut inventory = InventoryWriter { offset: file.metadata()?.len(), file: BufWriter::new(file) };
    let empty = directory.join("empty");
    for group in 0..GROUPS {
        let files = directory.join(format!("chunks/{}.{group}", VOLUME.0));
        (0..=u8::MAX).try_for_each(|fanout| fs::create_dir_all(files.join(format!("{fanout:02x}"))))?;
        for number in 0..chunks / u64::from(GROUPS) {
            if number % NAMES_OF_A_FILE == 0 {
                File::create_new(directory.join("next"))?;
                fs::rename(directory.join("next"), &empty)?;
            }
            let (object, index) = (1 + number / CHUNKS_OF_AN_IMAGE, number % CHUNKS_OF_AN_IMAGE);
            let fanout = (object * 31 + index) as u8;
            fs::hard_link(&empty, files.join(format!("{fanout:02x}/{object:016x}-{index:08x}")))?;
            let size = ChunkSize::DEFAULT;
            inventory.put((VOLUME.0, group, 1, object, index as u32), [1, 1])?;
            inventory.put((size.bytes(), size.blocks(), 5, 0, index as u32), [1, 1 + number])?;
        }
    }
    inventory.file.flush()?;
    Ok(rustix::fs::syncfs(inventory.file.get_ref())?)
}

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [directory, chunks, format] = &arguments[..] else {
        return Err("name a directory, a number of chunks, and 4 or 5".into());
    };
    if !Path::new(directory).exists() {
        make(Path::new(directory), chunks.parse()?, format == "5")?;
    }
    let began = Instant::now();
    let (store, report) = Store::open(RealDisk::new(directory)?, EXPECTED, StoreConfig::default())?;
    let seconds = began.elapsed().as_secs_f64();
    let status = fs::read_to_string("/proc/self/status")?;
    let found = store.pgs().map(|pg| store.chunks(pg).map(|chunks| chunks.len())).sum::<Result<usize, _>>()?;
    let (read, damaged) = (report.trailers_read, report.damaged_chunks.len());
    println!("{found} chunks in {seconds:.2} s; {read} trailers read, {damaged} damaged");
    status
        .lines()
        .filter(|line| line.starts_with("VmHWM") || line.starts_with("VmRSS"))
        .for_each(|line| println!("{line}"));
    Ok(())
}
