//! Two jobs rely on syncs of one file or directory, and the kernel reports the error to one of them.

use super::model::{at, block_bytes, chunk, fresh, pg, reopen, write};
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::fault::{PowerLoss, SimDisk};
use crate::mutants::plant;
use crate::{Mutant, Store, StoreConfig};
use rustix::io::Errno;
use weft_types::{BlockIndex, BlockRange};

fn started(mutant: Option<Mutant>) -> (SimDisk, Store<SimDisk>) {
    plant(mutant);
    let disk = SimDisk::new(64 << 20);
    let mut store = fresh(&disk, &StoreConfig::small());
    store.sync_now().unwrap();
    (disk, store)
}

fn commit(store: &mut Store<SimDisk>, block: u16) {
    let entry = write(store.log_end(pg(0)).unwrap(), 1, chunk(1, 0), block, 1, 10);
    store.append(pg(0), &[&entry]).unwrap();
    store.set_committed(pg(0), entry.header.position).unwrap();
}

#[test]
fn a_writeback_error_is_reported_once_to_each_open_file() {
    let disk = SimDisk::new(1 << 20);
    let open = || disk.open("a", OpenMode::Create).unwrap();
    let early = open();
    early.write_at(&[1], 0).unwrap();
    disk.fail_writeback("a", Errno::IO);
    let before_the_report = open();
    for file in [early, before_the_report] {
        assert_eq!([file.sync_data().is_ok(), file.sync_data().is_ok()], [false, true]);
    }
    open().sync_data().unwrap();
    assert_eq!([disk.sync_all().is_ok(), disk.sync_all().is_ok()], [false, true]);
}

#[test]
fn a_flush_fails_when_a_checkpoint_has_received_its_writeback_error() {
    let loses_flushed_write = |mutant, directory: &str| {
        let (disk, mut store) = started(mutant);
        commit(&mut store, 0);
        let (sync, checkpoint) = (store.begin_sync().unwrap().unwrap(), store.begin_checkpoint().unwrap().unwrap());
        disk.fail_writeback(directory, Errno::IO);
        assert!(checkpoint.run().result.is_err());
        if store.finish_sync(sync.run()).is_err() {
            return false;
        }
        assert_eq!(store.durable(pg(0)).unwrap(), at(1, 1));
        disk.power_cycle(PowerLoss::LoseAll);
        let store = reopen(&disk, &StoreConfig::small());
        store.read_now(pg(0), chunk(1, 0), BlockRange::new(BlockIndex(0), 1)).unwrap().0 != block_bytes(10)
    };
    for directory in ["journal", "data"] {
        assert!(!loses_flushed_write(None, directory), "{directory}");
        assert!(loses_flushed_write(Some(Mutant::SyncErrorSeenOnce), directory), "{directory}");
    }
}

#[test]
fn a_checkpoint_fails_when_another_job_has_received_its_sync_error() {
    type OtherJob = fn(&SimDisk, &mut Store<SimDisk>);
    let others: [(&str, OtherJob); 2] = [
        ("journal", |disk, store| {
            let sync = store.begin_sync().unwrap().unwrap();
            disk.fail_writeback("journal", Errno::IO);
            drop(sync.run());
        }),
        ("directory", |disk, store| {
            disk.fail_syncs(1);
            store.disk().sync_dir("").unwrap_err();
        }),
    ];
    for (shared, other) in others {
        let succeeds = |mutant| {
            let (disk, mut store) = started(mutant);
            commit(&mut store, 0);
            store.checkpoint_now().unwrap();
            commit(&mut store, 1);
            let checkpoint = store.begin_checkpoint().unwrap().unwrap();
            other(&disk, &mut store);
            checkpoint.run().result.is_ok()
        };
        assert_eq!([succeeds(None), succeeds(Some(Mutant::SyncErrorSeenOnce))], [false, true], "{shared}");
    }
}

#[test]
fn a_sync_that_fails_for_lack_of_space_is_not_retried() {
    let (disk, mut store) = started(None);
    commit(&mut store, 0);
    disk.fail_writeback("data", Errno::NOSPC);
    assert!(store.checkpoint_now().is_err() && store.failure().is_some());
}
