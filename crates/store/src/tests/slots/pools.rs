//! Disks on a thin or deduplicating pool (design 6.11). The test sets the pool's free space.

use super::{Rig, WHOLE, catches};
use crate::disk::{Disk, DiskFile, OpenMode, read_file};
use crate::fault::{PowerLoss, SimDisk};
use crate::superblock::BALLAST_FILE;
use crate::tests::model::{BLOCKS, chunk, entry, expected, fresh, pg};
use crate::{Mutant, Pool, PoolDevice, PoolKind, PoolSpace, RealDisk, Store, StoreError, is_no_space};
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use weft_types::devices::PoolPressure;
use weft_types::{BLOCK_SIZE, Effect, PresentBlocks, TruncateGeneration};

const TOTAL_MIB: u64 = 2048;
const MARGIN_MIB: u64 = 256;

#[derive(Default)]
struct Levels {
    /// `None`: the pool cannot be read.
    free_mib: Option<u64>,
    /// What the next discard returns.
    discardable_mib: u64,
}

struct Device(Arc<Mutex<Levels>>);

impl PoolDevice for Device {
    fn measure(&self) -> Option<PoolSpace> {
        let free_mib = self.0.lock().unwrap().free_mib?;
        Some(PoolSpace { total_bytes: TOTAL_MIB << 20, free_bytes: free_mib << 20 })
    }

    fn discard(&self, _: &[std::ops::Range<u64>]) -> std::io::Result<()> {
        let levels = &mut *self.0.lock().unwrap();
        levels.free_mib = levels.free_mib.map(|free_mib| free_mib + std::mem::take(&mut levels.discardable_mib));
        Ok(())
    }
}

struct TestPool {
    pool: Arc<Pool>,
    levels: Arc<Mutex<Levels>>,
}

impl TestPool {
    fn new(kind: PoolKind) -> Self {
        let levels = Arc::new(Mutex::new(Levels { free_mib: Some(TOTAL_MIB), discardable_mib: 0 }));
        Self { pool: Arc::new(Pool::new(kind, Box::new(Device(Arc::clone(&levels))))), levels }
    }

    /// Another volume takes the rest, and no measurement has seen that yet.
    fn leave_unnoticed(&self, free_mib: u64) {
        self.levels.lock().unwrap().free_mib = Some(free_mib);
    }

    fn leave(&self, free_mib: u64) {
        self.leave_unnoticed(free_mib);
        self.pool.measure();
    }

    /// With two chunks in slots.
    fn rig(&self) -> Rig {
        let disk = SimDisk::new(64 << 20).on_pool(Arc::clone(&self.pool));
        disk.keep_open_files();
        let mut rig = Rig { store: fresh(&disk, &Rig::config()), disk, tags: BTreeMap::new() };
        (0..2).for_each(|index| rig.write(index, 0..BLOCKS - 2));
        rig.store.checkpoint_now().unwrap();
        rig
    }
}

/// Of all files but the journal, whose space is its own.
fn contents(disk: &SimDisk) -> Vec<(String, Option<Vec<u8>>)> {
    let paths = disk.files().into_iter().filter(|path| !path.starts_with("journal/"));
    paths.map(|path| (path.clone(), read_file(disk, &path).unwrap())).collect()
}

fn ballast_bytes(disk: &SimDisk) -> u64 {
    disk.open(BALLAST_FILE, OpenMode::ReadOnly).unwrap().len().unwrap()
}

#[test]
fn a_checkpoint_writes_nothing_to_a_pool_that_another_volume_has_filled() {
    catches(&[Mutant::WriteIntoFullPool, Mutant::BallastFeedsOtherVolume], || {
        for kind in [PoolKind::Thin, PoolKind::Deduplicating] {
            let pool = TestPool::new(kind);
            let mut rig = pool.rig();
            rig.write(0, 0..2);
            rig.write(2, 0..2);
            pool.leave_unnoticed(0);
            let before = contents(&rig.disk);
            assert!(rig.store.checkpoint_now().unwrap_err().is_no_space());
            assert!(contents(&rig.disk) == before && rig.store.failure().is_none());
            assert_eq!(rig.store.pool_pressure(), Some(PoolPressure::Full));
            rig.assert_whole();

            pool.leave(MARGIN_MIB);
            assert_eq!(rig.store.pool_pressure(), None);
            rig.store.checkpoint_now().unwrap();
            rig.restart(PowerLoss::LoseAll);
            rig.assert_whole();
        }
    });
}

#[test]
fn the_ballast_pays_for_a_deletion_on_a_full_thin_pool_and_comes_back() {
    let pool = TestPool::new(PoolKind::Thin);
    let mut rig = pool.rig();
    let ballast = read_file(&rig.disk, BALLAST_FILE).unwrap().unwrap();
    let distinct: BTreeSet<&[u8]> = ballast.chunks(BLOCK_SIZE).collect();
    assert_eq!((distinct.len() * BLOCK_SIZE) as u64, Rig::config().ballast_bytes, "it could be deduplicated");

    rig.write(2, 0..2);
    rig.delete(0);
    pool.leave(0);
    pool.levels.lock().unwrap().discardable_mib = MARGIN_MIB / 4;
    // A simulated file has no place in a file system to report.
    pool.pool.note_freed(&[0..1, 2..3]);
    // The write still lacks its space.
    assert!(rig.store.checkpoint_now().unwrap_err().is_no_space());
    assert!(rig.store.locate(pg(0), chunk(1, 0)).is_none());
    assert_eq!(ballast_bytes(&rig.disk), Rig::config().ballast_bytes / 2);

    pool.leave(TOTAL_MIB);
    rig.store.checkpoint_now().unwrap();
    assert!(read_file(&rig.disk, BALLAST_FILE).unwrap().unwrap() == ballast);
    rig.assert_whole();
}

#[test]
fn writes_that_a_full_pool_has_lost_do_not_fail_the_disk_for_good() {
    catches(&[Mutant::FullPoolFailsDisk], || {
        for (free_mib, survives) in [(0, true), (MARGIN_MIB, false)] {
            let pool = TestPool::new(PoolKind::Thin);
            let mut rig = pool.rig();
            let synced = rig.tags.clone();
            rig.write(0, 0..2);
            pool.leave_unnoticed(free_mib);
            rig.disk.fail_writeback("journal/", Errno::IO);
            assert!(rig.store.sync_now().is_err() && rig.store.sync_now().is_err());
            assert_eq!(rig.store.has_failed_for_space(), survives);
            pool.leave(TOTAL_MIB);
            if survives {
                rig.restart(PowerLoss::LoseAll);
                rig.tags = synced;
                rig.assert_whole();
            } else {
                rig.disk.power_cycle(PowerLoss::KeepAll);
                let opened = Store::open(rig.disk, expected(), Rig::config());
                assert!(matches!(opened, Err(StoreError::MarkedFailed { .. })));
            }
        }
    });
}

#[test]
fn fills_on_a_thin_pool_are_written_as_blocks_and_hold_back_further_fills() {
    catches(&[Mutant::FillReservesNothingInPool], || {
        let pool = TestPool::new(PoolKind::Thin);
        let mut rig = pool.rig();
        let (generation, present) = (TruncateGeneration(0), PresentBlocks::Keep);
        for index in 2..2 + (rig.store.journal_bytes() / 4).div_ceil(WHOLE.byte_len() as u64) as u32 {
            let fill =
                Effect::Fill { chunk: chunk(1, index), range: WHOLE, absent_blocks: BLOCKS, generation, present };
            rig.commit(entry(rig.store.log_end(pg(0)).unwrap(), 1, fill, Vec::new()));
        }
        assert_eq!(rig.store.pool_pressure(), Some(PoolPressure::Zeroing));
        // This is enough for hashes and index, and so for a fill that only preallocates.
        pool.leave(MARGIN_MIB / 4);
        assert!(rig.store.checkpoint_now().unwrap_err().is_no_space());
        pool.leave(TOTAL_MIB);
        rig.store.checkpoint_now().unwrap();
        assert_eq!(rig.store.pool_pressure(), None);
        assert_eq!(rig.bad_blocks(2), []);
    });
}

#[test]
fn a_directory_on_a_pool_has_the_lesser_space_and_takes_no_new_file_when_it_is_full() {
    let (directory, pool) = (tempfile::tempdir().unwrap(), TestPool::new(PoolKind::Thin));
    let disk = RealDisk::on_pool(directory.path(), Some(Arc::clone(&pool.pool))).unwrap();
    pool.leave(MARGIN_MIB + 1);
    assert_eq!(disk.usage().unwrap().free_bytes, 1 << 20);
    pool.leave(0);
    assert!(is_no_space(&disk.open("other", OpenMode::Truncate).unwrap_err()));
    assert!(disk.try_lock("lock").unwrap().is_some());

    pool.levels.lock().unwrap().free_mib = None;
    pool.pool.measure();
    assert!(disk.usage().unwrap().free_bytes > 1 << 20 && disk.open("other", OpenMode::Truncate).is_ok());
}
