//! A journal on another device: crashes, a journal that is missing or old, and moves (design 12.2).

use super::crash::{run_on, seeds};
use super::model::{
    Check, VOLUME, World, block_bytes, chunk, entry, expected, identity, pg, reopen, small_chunks, write,
};
use crate::disk::{Disk, read_file, replace_file};
use crate::fault::{PowerLoss, SimDisk};
use crate::mutants::plant;
use crate::{Mutant, Store, StoreConfig, StoreError, journal_facts, move_journal};
use weft_types::{BlockIndex, BlockRange, Effect};

const SSD: &str = "/ssd";
const OTHER_SSD: &str = "/other";

fn device() -> SimDisk {
    SimDisk::new(64 << 20)
}

fn formatted() -> (SimDisk, Store<SimDisk>) {
    let disk = device();
    disk.attach(SSD, device());
    Store::format_with_journal(&disk, identity(), &StoreConfig::small(), SSD).unwrap();
    let mut store = reopen(&disk, &StoreConfig::small());
    store.register_volume(VOLUME, small_chunks()).unwrap();
    store.create_pg(pg(0)).unwrap();
    (disk, super::model::as_in_a_node(store))
}

fn append(store: &mut Store<SimDisk>, index: u32, tag: u64) {
    let entry = write(store.log_end(pg(0)).unwrap(), 1, chunk(1, index), 0, 1, tag);
    store.append(pg(0), &[&entry]).unwrap();
    store.set_committed(pg(0), entry.header.position).unwrap();
}

fn opens_with(disk: &SimDisk, tag: u64) -> Check {
    let (store, _) = Store::open(disk.clone(), expected(), StoreConfig::small()).map_err(|error| error.to_string())?;
    let read =
        store.read_now(pg(0), chunk(1, 0), BlockRange::new(BlockIndex(0), 1)).map_err(|error| error.to_string())?;
    if read.0 == block_bytes(tag) { Ok(()) } else { Err(format!("write {tag} is lost")) }
}

fn copy_of(source: &SimDisk) -> SimDisk {
    let copy = device();
    for path in source.files() {
        copy.make_dirs(crate::disk::parent(&path)).unwrap();
        replace_file(&copy, &path, &read_file(source, &path).unwrap().unwrap()).unwrap();
    }
    copy
}

fn certify(mutant: Mutant, scenario: fn() -> Check) {
    assert_eq!(scenario(), Ok(()));
    plant(Some(mutant));
    let outcome = scenario();
    plant(None);
    assert!(outcome.is_err(), "{mutant:?} goes unnoticed");
}

#[test]
fn after_any_crash_of_two_devices_the_store_is_in_a_state_that_may_have_survived() {
    for seed in 0..seeds() {
        // Half of the disks have incoming slots from before the move.
        let mut world = if seed.is_multiple_of(2) { World::new(seed, None) } else { World::direct(seed, None) };
        (0..20).for_each(|_| assert_eq!(world.step(), Ok(true)));
        world.disk.attach(SSD, device());
        world.disk.power_cycle(PowerLoss::KeepAll);
        move_journal(&world.disk, expected(), Some(SSD), |_| {}).unwrap();
        world.crash(PowerLoss::LoseAll).unwrap();
        assert!(world.store().has_external_journal());
        assert_eq!(run_on(world, seed), Ok(()), "seed {seed}");
    }
}

#[test]
fn what_an_opening_has_replayed_survives_the_next_power_cut() {
    certify(Mutant::SyncDataDeviceOnly, || {
        let (disk, mut store) = formatted();
        append(&mut store, 0, 7);
        drop(store);
        opens_with(&disk, 7)?;
        disk.power_cycle(PowerLoss::LoseAll);
        opens_with(&disk, 7)
    });
}

#[test]
fn a_disk_refuses_an_empty_or_old_journal_and_opens_with_the_right_one() {
    certify(Mutant::AcceptOldJournal, || {
        let (disk, mut store) = formatted();
        let ssd = disk.attached(SSD).unwrap();
        append(&mut store, 0, 1);
        store.sync_now().unwrap();
        let of_this_run = copy_of(&ssd);
        store.stamp_journal().unwrap();
        drop(store);
        let of_the_stop = copy_of(&ssd);
        let mut store = reopen(&disk, &StoreConfig::small());
        append(&mut store, 0, 2);
        store.sync_now().unwrap();
        drop(store);
        for wrong in [device(), of_this_run, of_the_stop] {
            disk.attach(SSD, wrong);
            match Store::open(disk.clone(), expected(), StoreConfig::small()) {
                Err(StoreError::JournalMissing { .. }) => {}
                other => return Err(format!("{:?}", other.map(|(_, report)| report))),
            }
        }
        disk.attach(SSD, ssd);
        opens_with(&disk, 2)
    });
}

#[test]
fn a_power_cut_at_any_step_of_a_move_or_an_opening_loses_nothing() {
    certify(Mutant::SwitchJournalFirst, || {
        for (to, fails) in [(Some(OTHER_SSD), None), (Some(OTHER_SSD), Some(OTHER_SSD)), (None, None)] {
            for step in 1.. {
                let (disk, mut store) = formatted();
                append(&mut store, 0, 7);
                store.sync_now().unwrap();
                drop(store);
                disk.attach(OTHER_SSD, device());
                fails
                    .and_then(|location| disk.attached(location))
                    .unwrap_or_else(|| disk.clone())
                    .power_off_after(step);
                let is_done = move_journal(&disk, expected(), to, |_| {}).is_ok() && opens_with(&disk, 7).is_ok();
                disk.power_cycle(PowerLoss::Random { seed: step });
                opens_with(&disk, 7).map_err(|why| format!("to {to:?}, step {step}: {why}"))?;
                if is_done {
                    assert_eq!(journal_facts(&disk).unwrap().location.as_deref(), to);
                    break;
                }
            }
        }
        Ok(())
    });
}

#[test]
fn a_move_is_refused_while_the_disk_is_open_and_onto_another_name_of_the_same_directory() {
    let (disk, mut store) = formatted();
    append(&mut store, 0, 7);
    disk.attach(OTHER_SSD, disk.attached(SSD).unwrap());
    assert!(matches!(move_journal(&disk, expected(), None, |_| {}), Err(StoreError::Locked { .. })));
    drop(store);
    assert!(matches!(move_journal(&disk, expected(), Some(OTHER_SSD), |_| {}), Err(StoreError::Locked { .. })));
    assert_eq!(opens_with(&disk, 7), Ok(()));
}

#[test]
fn a_flush_does_not_touch_the_data_device() {
    certify(Mutant::DirectWritesToSlowDisk, || {
        let (disk, mut store) = formatted();
        let (before, entry) = (disk.operations(), write(store.log_end(pg(0)).unwrap(), 1, chunk(1, 0), 0, 8, 1));
        store.append(pg(0), &[&entry]).unwrap();
        store.sync_now().unwrap();
        if disk.operations() == before { Ok(()) } else { Err("the data device was written".to_owned()) }
    });
}

#[test]
fn a_failed_sync_of_the_journal_device_fails_the_disk_for_good() {
    let (disk, mut store) = formatted();
    append(&mut store, 0, 7);
    disk.attached(SSD).unwrap().fail_syncs(1);
    assert!(store.sync_now().is_err());
    drop(store);
    assert!(opens_with(&disk, 7).unwrap_err().contains("marked as failed"));
}

#[test]
fn checkpoints_take_the_oldest_entries_a_few_at_a_time() {
    let (disk, mut store) = formatted();
    (0..20).rev().for_each(|index| append(&mut store, index, 7));
    let mut backlogs = vec![store.journal_backlog_bytes()];
    while store.applied(pg(0)).unwrap() < store.log_end(pg(0)).unwrap() {
        store.checkpoint_now().unwrap();
        backlogs.push(store.journal_backlog_bytes());
    }
    assert!(backlogs.len() == 4 && backlogs.is_sorted_by(|a, b| a > b), "{backlogs:?}");
    assert!(!store.has_checkpoint_backlog());
    drop(store);
    assert_eq!(opens_with(&disk, 7), Ok(()));
}

fn delete_and_write_within_one_backlog() -> Check {
    let (disk, mut store) = formatted();
    // Two checkpoints change the chunk, and the third one replaces it.
    (0..2 * StoreConfig::small().entries_per_slow_checkpoint).for_each(|_| append(&mut store, 0, 1));
    let deletion = entry(store.log_end(pg(0)).unwrap(), 1, Effect::DeleteChunk { chunk: chunk(1, 0) }, Vec::new());
    store.append(pg(0), &[&deletion]).unwrap();
    append(&mut store, 0, 7);
    store.sync_now().unwrap();
    while store.applied(pg(0)).unwrap() < store.log_end(pg(0)).unwrap() {
        store.checkpoint_now().unwrap();
    }
    drop(store);
    opens_with(&disk, 7)
}

#[test]
fn a_chunk_that_is_deleted_and_written_again_within_one_backlog_is_whole_after_a_restart() {
    assert_eq!(delete_and_write_within_one_backlog(), Ok(()));
}
