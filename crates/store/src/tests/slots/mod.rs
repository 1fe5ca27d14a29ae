//! Disk format 5, and a small store that its tests share.

mod costs;
mod cuts;
mod damage;
mod direct_io;
mod formatting;
mod histories;
mod holes;
mod loads;
mod pools;
mod preallocation;
mod removals;
mod repairs;
mod space;

use super::model::{BLOCKS, block_bytes, chunk, entry, expected, fresh, pg, write};
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::fault::{PowerLoss, SimDisk};
use crate::mutants::plant;
use crate::{BadBlock, ChunkLocation, Mutant, RecoveryReport, Store, StoreConfig, TrimWork};
use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::{UnwindSafe, catch_unwind};
use weft_types::{BLOCK_SIZE, BlockIndex, BlockRange, Effect, Entry, TruncateGeneration};

const WHOLE: BlockRange = BlockRange { first: BlockIndex(0), count: BLOCKS };

/// The test passes, and fails with each of these bugs.
pub(crate) fn catches(mutants: &[Mutant], test: impl Fn() + UnwindSafe + Copy) {
    test();
    for mutant in mutants {
        plant(Some(*mutant));
        assert!(catch_unwind(test).is_err(), "{mutant:?} is not caught");
    }
    plant(None);
}

/// The chunks of one object in one group. Every entry is committed at once.
struct Rig {
    disk: SimDisk,
    store: Store<SimDisk>,
    /// The tag of each present block, by chunk and block.
    tags: BTreeMap<(u32, u16), u64>,
}

impl Rig {
    fn config() -> StoreConfig {
        StoreConfig {
            segment_bytes: 512 << 10,
            checked_chunks: 0,
            swept_chunks: 4,
            direct_blocks: 4,
            ..StoreConfig::small()
        }
    }

    /// Each chunk has all its blocks but the last two.
    fn with_slots(chunks: u32) -> Self {
        let disk = SimDisk::new(64 << 20);
        disk.keep_open_files();
        disk.keep_names_apart();
        let mut rig = Self { store: fresh(&disk, &Self::config()), disk, tags: BTreeMap::new() };
        for index in 0..chunks {
            rig.write(index, 0..BLOCKS - 2);
            rig.store.checkpoint_now().unwrap();
        }
        rig
    }

    fn commit(&mut self, entry: Entry) {
        let position = entry.header.position;
        self.store.append(pg(0), &[entry]).unwrap();
        self.store.set_committed(pg(0), position).unwrap();
    }

    fn write(&mut self, index: u32, blocks: Range<u16>) {
        let end = self.store.log_end(pg(0)).unwrap();
        let tag = 1000 * end.sequence.0;
        self.commit(write(end, 1, chunk(1, index), blocks.start, blocks.len() as u16, tag));
        self.tags.extend(blocks.map(|block| ((index, block), tag + u64::from(block))));
    }

    fn discard(&mut self, index: u32, blocks: Range<u16>) {
        let range = BlockRange::new(BlockIndex(blocks.start), blocks.len() as u16);
        let effect = Effect::Discard { chunk: chunk(1, index), range, generation: TruncateGeneration(0) };
        self.commit(entry(self.store.log_end(pg(0)).unwrap(), 1, effect, Vec::new()));
        self.tags.retain(|(of, block), _| *of != index || !blocks.contains(block));
    }

    fn delete(&mut self, index: u32) {
        self.commit(entry(
            self.store.log_end(pg(0)).unwrap(),
            1,
            Effect::DeleteChunk { chunk: chunk(1, index) },
            Vec::new(),
        ));
        self.tags.retain(|(of, _), _| *of != index);
    }

    /// One job, and no trim after it.
    fn checkpoint_once(&mut self) {
        let job = self.store.begin_checkpoint().unwrap().unwrap();
        self.store.finish_checkpoint(job.run()).unwrap();
    }

    fn restart(&mut self, loss: PowerLoss) -> RecoveryReport {
        self.restart_with(loss, &Self::config())
    }

    fn restart_with(&mut self, loss: PowerLoss, config: &StoreConfig) -> RecoveryReport {
        self.disk.power_cycle(loss);
        let report;
        (self.store, report) = Store::open(self.disk.clone(), expected(), config.clone()).unwrap();
        report
    }

    fn locate(&self, index: u32) -> ChunkLocation {
        self.store.locate(pg(0), chunk(1, index)).unwrap()
    }

    /// All other blocks of the chunk must be right.
    fn bad_blocks(&self, index: u32) -> Vec<BadBlock> {
        let (bytes, bad) = self.store.read_now(pg(0), chunk(1, index), WHOLE).unwrap();
        for (block, got) in
            (0..).zip(bytes.chunks(BLOCK_SIZE)).filter(|(block, _)| bad.iter().all(|bad| bad.block.0 != *block))
        {
            let wanted = self.tags.get(&(index, block)).map_or_else(|| vec![0; BLOCK_SIZE], |tag| block_bytes(*tag));
            assert!(got == wanted, "block {block} of chunk {index} is wrong");
        }
        bad
    }

    fn unknown_blocks(&self, index: u32) -> Vec<u16> {
        self.bad_blocks(index).iter().filter(|bad| bad.expected.is_none()).map(|bad| bad.block.0).collect()
    }

    fn assert_whole(&self) {
        (0..=self.tags.keys().last().map_or(0, |last| last.0)).for_each(|index| assert_eq!(self.bad_blocks(index), []));
        assert!(!self.store.is_damaged(pg(0)).unwrap());
    }

    fn scrub(&mut self) {
        for chunk in self.store.chunks(pg(0)).unwrap() {
            self.store.note_scrubbed();
            self.store.prepare_read(pg(0), chunk, WHOLE).unwrap().run_from_device().unwrap();
        }
        self.store.trim_now(TrimWork::Sweep).unwrap();
        self.store.checkpoint_now().unwrap();
    }

    fn leave_free(&mut self, bytes: u64) {
        self.disk.sync_all().unwrap();
        let usage = self.disk.usage().unwrap();
        self.disk.set_capacity(usage.total_bytes - usage.free_bytes + bytes);
        self.store.refresh_space().unwrap();
    }
}

/// Of all files whose paths begin so.
fn allocated_blocks(disk: &SimDisk, prefix: &str) -> usize {
    let paths = disk.files().into_iter().filter(|path| path.starts_with(prefix));
    paths
        .map(|path| {
            disk.open(&path, OpenMode::ReadOnly).unwrap().allocated_bytes().unwrap().unwrap() as usize / BLOCK_SIZE
        })
        .sum()
}

fn assert_no_leaks(store: &Store<SimDisk>) {
    store.slots().assert_no_leaks(&store.groups().catalog());
}
