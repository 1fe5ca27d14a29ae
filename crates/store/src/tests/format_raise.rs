//! A sync makes a disk ready for incoming files, while the owner goes on (design 6.1).

use super::model::{OnFiles, block_bytes, chunk, fresh, pg, reopen, write};
use crate::disk::Disk;
use crate::fault::{PowerLoss, SimDisk};
use crate::mutants::plant;
use crate::superblock::SUPERBLOCK;
use crate::{Mutant, Store, StoreConfig};
use weft_types::{BlockIndex, BlockRange};

const CAPACITY_BYTES: u64 = 64 << 20;

fn config(mutant: Option<Mutant>) -> StoreConfig {
    plant(mutant);
    StoreConfig { backlog_bytes: 1 << 20, spare_files: 2, ..StoreConfig::small() }
}

/// A store whose next sync raises the format.
fn wanting(mutant: Option<Mutant>) -> (SimDisk, Store<SimDisk>) {
    let disk = SimDisk::new(CAPACITY_BYTES);
    let mut store = fresh(&disk, &config(mutant));
    store.sync_now().unwrap();
    store.defer_writes(true).unwrap();
    let before = disk.operations();
    store.want_direct_writes().unwrap();
    assert!(!goes_past_the_journal(&mut store, 0));
    assert_eq!(disk.operations(), before, "the owner's thread has touched the disk");
    (disk, store)
}

fn goes_past_the_journal(store: &mut Store<SimDisk>, index: u32) -> bool {
    let entry = write(store.log_end(pg(0)).unwrap(), 1, chunk(1, index), 0, 2, 100);
    store.append(pg(0), &[&entry]).unwrap();
    store.group(pg(0)).unwrap().entries.back().unwrap().incoming.is_some()
}

fn version(disk: &SimDisk) -> u32 {
    crate::sealed::version(disk, SUPERBLOCK).unwrap()
}

#[test]
fn the_first_stream_of_a_disk_makes_its_owner_wait_for_nothing() {
    let _files = OnFiles::begin();
    let (disk, mut store) = wanting(None);
    let job = store.begin_sync().unwrap().unwrap();
    assert!(!goes_past_the_journal(&mut store, 1) && version(&disk) == 2);
    let outcome = job.run();
    let before = disk.operations();
    store.finish_sync(outcome).unwrap();
    assert!(goes_past_the_journal(&mut store, 2));
    assert_eq!((disk.operations(), version(&disk)), (before, 3));

    store.sync_now().unwrap();
    drop(store);
    disk.power_cycle(PowerLoss::LoseAll);
    let store = reopen(&disk, &config(None));
    for index in 0..3 {
        let (bytes, bad) = store.read_now(pg(0), chunk(1, index), BlockRange::new(BlockIndex(0), 2)).unwrap();
        assert!(bad.is_empty() && bytes == [100, 101].map(block_bytes).concat());
    }
}

/// Whether some loss of power during that sync leaves a disk that takes incoming files and that an earlier release would open.
fn a_crash_fools_an_earlier_release(mutant: Option<Mutant>) -> bool {
    for operations in 1.. {
        for loss in [PowerLoss::KeepAll, PowerLoss::LoseAll, PowerLoss::Random { seed: operations }] {
            let (disk, mut store) = wanting(mutant);
            disk.power_off_after(operations);
            if store.sync_now().is_ok() && !disk.is_off() {
                return false;
            }
            drop(store);
            disk.power_cycle(loss);
            if goes_past_the_journal(&mut reopen(&disk, &config(mutant)), 1) && version(&disk) < 3 {
                return true;
            }
        }
    }
    false
}

#[test]
fn no_crash_leaves_incoming_files_on_a_disk_of_the_earlier_format() {
    let _files = OnFiles::begin();
    assert!(!a_crash_fools_an_earlier_release(None));
    assert!(a_crash_fools_an_earlier_release(Some(Mutant::IncomingBeforeFormat)), "the planted bug went unnoticed");
}

#[test]
fn a_raise_that_finds_no_room_costs_no_sync_and_can_be_wanted_again() {
    let _files = OnFiles::begin();
    let (disk, mut store) = wanting(None);
    let usage = disk.usage().unwrap();
    disk.set_capacity(usage.total_bytes - usage.free_bytes);
    store.sync_now().unwrap();
    assert_eq!((store.durable(pg(0)).unwrap(), version(&disk)), (store.log_end(pg(0)).unwrap(), 2));

    disk.set_capacity(CAPACITY_BYTES);
    store.refresh_space().unwrap();
    store.want_direct_writes().unwrap();
    assert!(!goes_past_the_journal(&mut store, 1));
    store.sync_now().unwrap();
    assert!(goes_past_the_journal(&mut store, 2) && version(&disk) == 3);
}

#[test]
fn a_raise_whose_own_sync_fails_ends_the_disk() {
    let _files = OnFiles::begin();
    let (disk, mut store) = wanting(None);
    disk.fail_syncs(1);
    assert!(store.sync_now().is_err());
    assert!(store.failure().is_some_and(|why| why.contains("raising the format")));
}
