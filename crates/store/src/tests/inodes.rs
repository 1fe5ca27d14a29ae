//! A disk without free inodes: it reports no free space, opens, and recovers when data are deleted.

use super::model::{VOLUME, block_bytes, chunk, entry, expected, fresh, identity, pg, reopen, small_chunks, write};
use crate::disk::Disk;
use crate::fault::{PowerLoss, SimDisk};
use crate::mutants::plant;
use crate::{Mutant, Store, StoreConfig};
use weft_types::{BlockIndex, BlockRange, ChunkId, Effect, Entry, ObjectId};

fn started(mutant: Option<Mutant>) -> (SimDisk, Store<SimDisk>) {
    plant(mutant);
    let disk = SimDisk::new(64 << 20);
    disk.set_inodes(80);
    let store = fresh(&disk, &StoreConfig::small());
    (disk, store)
}

fn commit(store: &mut Store<SimDisk>, entry: &Entry) {
    store.append(pg(0), &[entry]).unwrap();
    store.set_committed(pg(0), entry.header.position).unwrap();
}

fn put(store: &mut Store<SimDisk>, chunk: ChunkId, tag: u64) {
    commit(store, &write(store.log_end(pg(0)).unwrap(), 1, chunk, 0, 1, tag));
}

fn delete(store: &mut Store<SimDisk>, object: u64) {
    commit(store, &entry(store.log_end(pg(0)).unwrap(), 1, Effect::DeleteObject { object: ObjectId(object) }, vec![]));
}

fn holds(store: &Store<SimDisk>, chunk: ChunkId, tag: u64) -> bool {
    store.read_now(pg(0), chunk, BlockRange::new(BlockIndex(0), 1)).unwrap().0 == block_bytes(tag)
}

fn leave_inodes(disk: &SimDisk, free: u64) {
    let inodes = disk.usage().unwrap().inodes.unwrap();
    disk.set_inodes(inodes.total - inodes.free + free);
}

#[test]
fn a_disk_without_inodes_for_more_data_files_admits_nothing() {
    let writable_bytes = |mutant| {
        let (disk, mut store) = started(mutant);
        assert!(store.space().writable_bytes() > 0);
        leave_inodes(&disk, 0);
        store.refresh_space().unwrap();
        store.space().writable_bytes()
    };
    assert_eq!(writable_bytes(None), 0);
    assert!(writable_bytes(Some(Mutant::IgnoreInodes)) > 0);
}

#[test]
fn a_disk_without_inodes_opens_and_applies_overwrites() {
    let run = |mutant| {
        let (disk, mut store) = started(mutant);
        put(&mut store, chunk(1, 0), 10);
        store.checkpoint_now()?;
        store.replace_beside("mark", b"first")?;
        for tag in 11..14 {
            leave_inodes(&disk, 0);
            put(&mut store, chunk(1, 0), tag);
            store.checkpoint_now()?;
            disk.power_cycle(PowerLoss::LoseAll);
            leave_inodes(&disk, 0);
            (store, _) = Store::open(disk.clone(), expected(), StoreConfig::small())?;
            store.replace_beside("mark", b"next")?;
            assert!(holds(&store, chunk(1, 0), tag));
        }
        crate::Result::Ok(())
    };
    run(None).unwrap();
    assert!(run(Some(Mutant::BallastKeepsInode)).unwrap_err().is_no_space());
}

#[test]
fn a_deletion_is_applied_although_earlier_writes_do_not_fit() {
    let recovers = |mutant, is_external| {
        let (mut disk, mut store) = started(mutant);
        if is_external {
            disk = SimDisk::new(64 << 20);
            disk.set_inodes(80);
            disk.attach("/ssd", SimDisk::new(64 << 20));
            Store::format_with_journal(&disk, identity(), &StoreConfig::small(), "/ssd").unwrap();
            store = reopen(&disk, &StoreConfig::small());
            store.register_volume(VOLUME, small_chunks()).unwrap();
            store.create_pg(pg(0)).unwrap();
        }
        for index in 0..24 {
            put(&mut store, chunk(2, index), 10);
            store.checkpoint_now().unwrap();
        }
        (0..10).for_each(|index| put(&mut store, chunk(1, index), 20));
        leave_inodes(&disk, 0);
        assert!(store.checkpoint_now().unwrap_err().is_no_space());
        delete(&mut store, 2);
        let is_applied = store.checkpoint_now().is_ok();
        disk.power_cycle(PowerLoss::LoseAll);
        let store = reopen(&disk, &StoreConfig::small());
        assert!((0..10).all(|index| holds(&store, chunk(1, index), 20)));
        is_applied
    };
    for is_external in [false, true] {
        assert!(recovers(None, is_external));
        assert!(!recovers(Some(Mutant::DeletionWaitsForSpace), is_external));
    }
}
