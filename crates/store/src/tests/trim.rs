//! Discards and deletions free their space in runs, and a checkpoint leaves that to trim jobs.

use super::any_disk::AnyDisk;
use super::model::{BLOCKS, World, block_bytes, chunk, entry, fresh, pg, place_of, write};
use crate::disk::Disk;
use crate::fault::{Names, Operation, PowerLoss, Random, RecordingDisk, SimDisk};
use crate::mutants::plant;
use crate::{Mutant, Store, StoreConfig, TrimWork};
use weft_types::{BLOCK_SIZE, BlockIndex, BlockRange, ChunkId, Effect, TruncateGeneration};

const CHUNKS: u32 = 20;

pub(super) fn commit<D: Disk>(store: &mut Store<D>, effect: Effect) {
    let entry = entry(store.log_end(pg(0)).unwrap(), 1, effect, Vec::new());
    store.append(pg(0), &[&entry]).unwrap();
    store.set_committed(pg(0), entry.header.position).unwrap();
}

pub(super) fn discard(chunk: ChunkId, first: u16, count: u16) -> Effect {
    Effect::Discard { chunk, range: BlockRange::new(BlockIndex(first), count), generation: TruncateGeneration(0) }
}

/// Runs trim jobs that get no time beyond their first step, until nothing is left. Returns their number.
pub(super) fn trim_all<D: Disk>(store: &mut Store<D>) -> usize {
    let mut jobs = 0;
    for work in [TrimWork::Sweep, TrimWork::Queued] {
        while let Some(job) = store.begin_trim(work).unwrap() {
            assert!(store.begin_checkpoint().unwrap().is_none(), "a checkpoint began beside a trim job");
            store.finish_trim(job.run(&mut || false)).unwrap();
            jobs += 1;
        }
    }
    jobs
}

/// Runs no trim job.
fn apply<D: Disk>(store: &mut Store<D>) {
    while store.applied(pg(0)).unwrap() < store.log_end(pg(0)).unwrap() {
        let job = store.begin_checkpoint().unwrap().unwrap();
        store.finish_checkpoint(job.run()).unwrap();
    }
}

fn write_and_apply<D: Disk>(store: &mut Store<D>, chunk: ChunkId, first: u16, count: u16) {
    let entry = write(store.log_end(pg(0)).unwrap(), 1, chunk, first, count, 100);
    store.append(pg(0), &[&entry]).unwrap();
    store.set_committed(pg(0), entry.header.position).unwrap();
    apply(store);
}

fn filled<D: Disk>(disk: &D, mutant: Option<Mutant>) -> Store<D> {
    plant(mutant);
    let config = StoreConfig { swept_chunks: 4, segment_bytes: 128 << 10, ..StoreConfig::small() };
    let mut store = fresh(disk, &config);
    (0..CHUNKS).for_each(|index| write_and_apply(&mut store, chunk(1, index), 0, BLOCKS));
    store
}

#[test]
fn a_discard_is_punched_in_one_call_a_run_and_a_checkpoint_makes_none_of_them() {
    let sim = SimDisk::new(64 << 20);
    let disk = RecordingDisk::new(sim.clone(), Names::default(), 1);
    let mut store = filled(&AnyDisk::new(disk.clone()), None);
    let punches = || disk.take().iter().filter(|it| matches!(it, Operation::Punch { .. })).count();
    (0..CHUNKS).for_each(|index| commit(&mut store, discard(chunk(1, index), 1, BLOCKS - 1)));
    apply(&mut store);
    assert_eq!(punches(), 0);
    let last = chunk(1, CHUNKS - 1);
    let (bytes, bad) = store.read_now(pg(0), last, BlockRange::new(BlockIndex(1), 1)).unwrap();
    assert!(bad.is_empty() && bytes == vec![0; BLOCK_SIZE], "a discarded block reads as zeros before it is punched");

    assert!(trim_all(&mut store) >= CHUNKS as usize, "a job goes on although its time is over");
    assert_eq!(punches(), CHUNKS as usize);
    sim.sync_all().unwrap();
    for index in 0..CHUNKS {
        let takes_room = |block| {
            let (path, offset) = place_of(&store, chunk(1, index), block);
            sim.takes_room(&path, offset)
        };
        assert!(takes_room(0) && !(1..BLOCKS).any(takes_room), "chunk {index}");
    }
}

#[test]
fn a_block_that_was_written_again_is_not_punched() {
    let survives = |mutant| {
        let mut store = filled(&SimDisk::new(64 << 20), mutant);
        commit(&mut store, discard(chunk(1, 0), 1, 8));
        apply(&mut store);
        write_and_apply(&mut store, chunk(1, 0), 4, 1);
        trim_all(&mut store);
        store.read_now(pg(0), chunk(1, 0), BlockRange::new(BlockIndex(4), 1)).unwrap().0 == block_bytes(104)
    };
    assert!(survives(None));
    assert!(!survives(Some(Mutant::TrimRewritten)));
}

#[test]
fn trim_jobs_lose_nothing_in_any_history_with_crashes() {
    for seed in 0..super::crash::seeds() / 3 {
        let mut world = if seed % 2 == 0 { World::new(seed, None) } else { World::direct(seed, None) };
        world.config.swept_chunks = 2;
        world.crash(PowerLoss::KeepAll).unwrap();
        let mut random = Random::new(seed);
        for round in 0..3 {
            world.disk.power_off_after(50 + random.below(400));
            for _ in 0..80 {
                let work = if random.below(4) == 0 { TrimWork::Sweep } else { TrimWork::Queued };
                if let Some(job) = world.store().begin_trim(work).unwrap() {
                    let trimmed = world.store().finish_trim(job.run(&mut || random.below(2) == 0));
                    assert!(trimmed.is_ok() || world.disk.is_off(), "seed {seed}: {trimmed:?}");
                }
                if world.disk.is_off() || !world.step().unwrap() || world.disk.is_off() {
                    break;
                }
            }
            assert_eq!(
                world.crash(PowerLoss::Random { seed: random.next_u64() }),
                Ok(()),
                "seed {seed}, round {round}"
            );
        }
    }
}
