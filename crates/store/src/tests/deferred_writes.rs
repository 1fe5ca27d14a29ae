//! Writes that are left to another thread (design 6.2), against the model.

use super::crash::{SEEDS_FOR_A_BUG, seeds};
use super::model::{Check, World, chunk, fresh, pg, reopen, write};
use crate::disk::Disk;
use crate::fault::{PowerLoss, Random, SimDisk};
use crate::{Mutant, Store, StoreConfig, StoreError, WriteJob};
use weft_types::{BLOCK_SIZE, LogPosition};

const CAPACITY_BYTES: u64 = 64 << 20;

fn deferring(config: &StoreConfig) -> (SimDisk, Store<SimDisk>) {
    let disk = SimDisk::new(CAPACITY_BYTES);
    disk.keep_open_files();
    let mut store = fresh(&disk, config);
    store.defer_writes(true).unwrap();
    (disk, store)
}

fn config() -> StoreConfig {
    StoreConfig { backlog_bytes: 1 << 20, page_bytes: 4096, ..StoreConfig::small() }
}

fn append(store: &mut Store<SimDisk>, index: u32) -> LogPosition {
    let entry = write(store.log_end(pg(0)).unwrap(), 1, chunk(1, index), 0, 2, 100);
    store.append(pg(0), &[&entry]).unwrap();
    entry.header.position
}

/// Somebody else takes all room for that moment. The journal has its own.
fn run_on_a_full_disk(job: WriteJob<SimDisk>, disk: &SimDisk) {
    let Ok(usage) = disk.usage() else { return };
    disk.set_capacity(usage.total_bytes - usage.free_bytes);
    job.run();
    disk.set_capacity(CAPACITY_BYTES);
}

/// What a node does about its writer between two steps.
fn drive_writer(world: &mut World, random: &mut Random) -> Result<(), StoreError> {
    match (random.below(100), world.store().begin_write()) {
        (0..50, _) => world.store().defer_writes(true)?,
        (50..55, _) => world.store().defer_writes(false)?,
        (55..70, Some(job)) => job.run(),
        (70..85, Some(job)) => run_on_a_full_disk(job, &world.disk),
        (85..100, _) => world.store().finish_write()?,
        _ => {}
    }
    Ok(())
}

fn holds(seed: u64, mutant: Option<Mutant>) -> Check {
    let mut world = World::deferring(seed, mutant);
    let mut random = Random::new(seed ^ 0xdefe);
    for _ in 0..8 {
        if random.chance(30) {
            world.disk.power_off_after(1 + random.below(100));
        }
        for _ in 0..random.below(60) {
            match drive_writer(&mut world, &mut random) {
                _ if world.disk.is_off() => break,
                driven => driven.map_err(|error| error.to_string())?,
            }
            if !world.step()? {
                break;
            }
        }
        if !world.disk.is_off() {
            world.verify()?;
        }
        world.crash([PowerLoss::KeepAll, PowerLoss::LoseAll, PowerLoss::Random { seed }][random.below(3) as usize])?;
    }
    Ok(())
}

#[test]
fn no_crash_and_no_full_disk_loses_what_counted_as_written() {
    for seed in 0..seeds() {
        assert_eq!(holds(seed, None), Ok(()), "seed {seed}");
    }
}

#[test]
fn planted_bugs_of_deferred_writes_are_caught() {
    for mutant in [Mutant::ReadPastBacklog, Mutant::SyncPastBacklog, Mutant::ApplyUnwritten, Mutant::RescueWithoutMark]
    {
        let fails = |seed| !matches!(std::panic::catch_unwind(|| holds(seed, Some(mutant))), Ok(Ok(())));
        assert!((0..SEEDS_FOR_A_BUG).any(fails), "{mutant:?}");
    }
}

#[test]
fn the_owner_touches_no_file_while_it_defers() {
    let (disk, mut store) = deferring(&config());
    // Some of them begin new segments too.
    for index in 0..20 {
        let before = (disk.operations(), disk.files());
        let end = append(&mut store, index % 3);
        store.set_committed(pg(0), end).unwrap();
        let sync = store.begin_sync().unwrap().unwrap();
        assert_eq!((disk.operations(), disk.files()), before, "write {index}");
        assert!(store.written_mark() < store.staged_mark());
        let outcome = sync.run();
        let before = disk.operations();
        store.finish_sync(outcome).unwrap();
        assert_eq!((disk.operations(), store.durable(pg(0)).unwrap()), (before, end));
    }
    assert!(store.journal_pressure().used_bytes > store.segment_bytes());
}

#[test]
fn the_owner_writes_itself_when_the_backlog_is_full() {
    let backlog_bytes = 4 * BLOCK_SIZE;
    let (_, mut store) = deferring(&StoreConfig { backlog_bytes, page_bytes: 1, ..config() });
    let waits = |index| {
        append(&mut store, index);
        store.begin_write().is_some()
    };
    assert_eq!([0, 1, 2].map(waits), [true, true, false]);
}

#[test]
fn blocks_that_an_incoming_slot_does_not_take_go_to_the_journal() {
    super::slots::catches(&[Mutant::RecordWithoutBlocks], rescues_blocks);
}

fn rescues_blocks() {
    let (disk, mut store) = deferring(&config());
    append(&mut store, 0);
    let end = append(&mut store, 1);
    let entries = store.entries_after(pg(0), LogPosition::ZERO, 9, 1 << 20).unwrap();
    run_on_a_full_disk(store.begin_write().unwrap(), &disk);
    assert!(store.written_mark() < store.staged_mark());
    store.finish_write().unwrap();
    assert_eq!((store.failure(), store.durable(pg(0)).unwrap()), (None, end));
    drop(store);
    disk.power_cycle(PowerLoss::LoseAll);
    assert_eq!(reopen(&disk, &config()).entries_after(pg(0), LogPosition::ZERO, 9, 1 << 20).unwrap(), entries);
}

#[test]
fn a_job_writes_nothing_once_its_store_is_gone() {
    let (disk, mut store) = deferring(&config());
    append(&mut store, 0);
    let (job, before) = (store.begin_write().unwrap(), disk.writes());
    drop(store);
    job.run();
    assert_eq!(disk.writes(), before);
}
