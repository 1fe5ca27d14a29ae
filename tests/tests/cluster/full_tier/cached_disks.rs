//! A completed direct write may still be in the disk's cache: power cuts under ext4 and XFS lose nothing that a sync has covered.

use crate::medium::Medium;
use crate::write_cache::Power;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use weft_store::{Expected, Identity, RealDisk, Store, StoreConfig, Streams, TrimWork};
use weft_tests::cluster::pattern;
use weft_tests::isolation::Isolation;
use weft_tests::loop_device::{self, Format};
use weft_tests::program::run;
use weft_tests::random::Random;
use weft_types::checksum::block_hashes;
use weft_types::{
    BLOCK_SIZE, BlockIndex, BlockRange, ChunkId, ChunkIndex, ChunkSize, ClusterId, DiskId, Effect, Entry, EntryHeader,
    Epoch, LogPosition, NodeId, ObjectId, PgId, Sequence, TruncateGeneration, VolumeId,
};

const PG: PgId = PgId { volume: VolumeId(1), index: 0 };
const CUTS: u64 = 25;
const CHUNKS: u32 = 24;
const CHUNK_BLOCKS: u16 = 256;
const STREAM_BLOCKS: u16 = 64;

fn config() -> StoreConfig {
    let (segment_bytes, ballast_bytes, reserve_bytes) = (2 << 20, 4 << 20, 8 << 20);
    StoreConfig { segment_bytes, ballast_bytes, reserve_bytes, ..StoreConfig::default() }
}

fn chunk(index: u32) -> ChunkId {
    ChunkId { object: ObjectId(1), index: ChunkIndex(index) }
}

fn open(root: &Path) -> Store<RealDisk> {
    let expected = Expected { cluster: ClusterId(1), disk: None, node: None };
    Store::open(RealDisk::new(root).unwrap(), expected, config()).unwrap().0
}

/// A stream that goes round the chunks, and small writes among it.
struct Writer {
    random: Random,
    /// In the order of the log: the chunk, its blocks, and the seed of their contents.
    history: Vec<(u32, BlockRange, u64)>,
    streamed: u32,
    durable: LogPosition,
    incoming_writes: usize,
}

impl Writer {
    fn write(&mut self, store: &mut Store<RealDisk>, index: u32, range: BlockRange) -> weft_store::Result<()> {
        let (previous, seed) = (store.log_end(PG)?, self.random.index(usize::MAX) as u64);
        let position = LogPosition::new(Epoch(1), Sequence(previous.sequence.0 + 1));
        let data = pattern(seed, range.byte_range().start, range.byte_len());
        let (hashes, end_bytes) = (block_hashes(PG.volume, chunk(index), range, &data), range.byte_range().end as u32);
        let effect = Effect::Write { chunk: chunk(index), range, hashes, end_bytes, generation: TruncateGeneration(0) };
        let header = EntryHeader { position, previous, origin: None, only_for: None, effect };
        self.history.push((index, range, seed));
        let journal_bytes = store.journal_pressure().used_bytes;
        store.defer_writes(true)?;
        store.append(PG, &[Entry { header, data: data.into() }])?;
        self.incoming_writes += usize::from(store.journal_pressure().used_bytes - journal_bytes < BLOCK_SIZE as u64);
        store.set_committed(PG, position)
    }

    fn step(&mut self, store: &mut Store<RealDisk>) -> weft_store::Result<()> {
        match self.random.index(20) {
            _ if store.journal_pressure().fraction() >= 0.5 => store.checkpoint_now()?,
            0 => {
                if let Some(job) = store.begin_checkpoint_beside(Streams::Spare)? {
                    store.finish_checkpoint(job.run())?;
                }
                store.trim_now(TrimWork::Queued)?;
            }
            1 | 2 => store.sync_now()?,
            3..=5 => {
                store.begin_write().into_iter().for_each(|job| job.run());
                store.finish_write()?;
            }
            6..=11 => {
                let (index, block) = (self.random.index(CHUNKS as usize), self.random.index(CHUNK_BLOCKS.into()));
                self.write(store, index as u32, BlockRange::new(BlockIndex(block as u16), 1))?;
            }
            _ => {
                let (index, first) = (self.streamed / u32::from(CHUNK_BLOCKS), self.streamed % u32::from(CHUNK_BLOCKS));
                self.streamed += u32::from(STREAM_BLOCKS);
                self.write(store, index % CHUNKS, BlockRange::new(BlockIndex(first as u16), STREAM_BLOCKS))?;
            }
        }
        self.durable = store.durable(PG)?;
        Ok(())
    }

    /// The log has to be a prefix of the history that includes all durable entries, and every block has to be what that prefix says.
    fn check(&mut self, store: &mut Store<RealDisk>, what: &str) {
        let end = store.log_end(PG).unwrap();
        assert!(end >= self.durable, "{what}: the log ends at {end}, and {} was durable", self.durable);
        self.history.truncate(end.sequence.0 as usize);
        store.set_committed(PG, end).unwrap();
        let blocks = self
            .history
            .iter()
            .flat_map(|&(index, range, seed)| range.blocks().map(move |block| ((index, block), seed)));
        let seeds: BTreeMap<(u32, BlockIndex), u64> = blocks.collect();
        for index in 0..CHUNKS {
            let (bytes, bad) = store.read_now(PG, chunk(index), BlockRange::new(BlockIndex(0), CHUNK_BLOCKS)).unwrap();
            assert_eq!(bad, [], "{what}: chunk {index}");
            for (block, got) in (0..).zip(bytes.chunks(BLOCK_SIZE)) {
                let written = |seed: &u64| pattern(*seed, u64::from(block) * BLOCK_SIZE as u64, BLOCK_SIZE);
                let wanted = seeds.get(&(index, BlockIndex(block))).map_or_else(|| vec![0; BLOCK_SIZE], written);
                assert!(got == wanted, "{what}: block {block} of chunk {index} is wrong");
            }
        }
    }
}

fn survives_power_cuts(format: Format, options: &str) {
    let isolation = Isolation::enter();
    let (image, root) = (isolation.files().join("disk.img"), isolation.files().join("root"));
    std::fs::create_dir(&root).unwrap();
    loop_device::format(&image, 400 << 20, format).unwrap();
    let medium = Medium::hard_disk(&image, options, Duration::ZERO, &root);
    let identity = Identity { cluster: ClusterId(1), disk: DiskId(1), node: NodeId(1) };
    Store::format(&RealDisk::new(&root).unwrap(), identity, &config()).unwrap();
    let mut store = open(&root);
    store.register_volume(PG.volume, ChunkSize::new(u32::from(CHUNK_BLOCKS) * BLOCK_SIZE as u32).unwrap()).unwrap();
    store.create_pg(PG).unwrap();
    store.sync_now().unwrap();
    let mut writer = Writer {
        random: Random::new(118),
        history: Vec::new(),
        streamed: 0,
        durable: LogPosition::ZERO,
        incoming_writes: 0,
    };
    let mut all_lost_sectors = 0;
    for cut in 0..CUTS {
        medium.set_power(Power::Failing { requests_left: writer.random.index(400), random: Random::new(cut) });
        let error = (0..100_000).find_map(|_| writer.step(&mut store).err());
        drop(store);
        let _ = run(Command::new("umount").arg(&root));
        let Power::Off { lost_sectors } = medium.set_power(Power::On) else { panic!("it ended with power: {error:?}") };
        all_lost_sectors += lost_sectors;
        let _ =
            run(Command::new("mount").args(["-o", options]).arg(image.with_extension("").join("device")).arg(&root));
        store = open(&root);
        writer.check(&mut store, &format!("cut {cut}, after {error:?}"));
    }
    let (writes, incoming_writes) = (writer.history.len(), writer.incoming_writes);
    eprintln!(
        "{format:?}: {CUTS} cuts took back {all_lost_sectors} sectors; {writes} writes remain, {incoming_writes} went to incoming slots"
    );
    assert!(all_lost_sectors > 0 && incoming_writes > 0);
}

#[test]
fn power_cuts_of_a_disk_with_a_write_cache_lose_nothing_that_was_synced_under_ext4() {
    survives_power_cuts(Format::Ext4, "loop");
}

#[test]
fn power_cuts_of_a_disk_with_a_write_cache_lose_nothing_that_was_synced_under_xfs() {
    survives_power_cuts(Format::Xfs, "loop,nouuid");
}
