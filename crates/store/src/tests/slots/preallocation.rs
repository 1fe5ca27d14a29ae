//! Disks whose files have lost their space to a sparse copy or to a repair of the file system (design 6.8).

use super::{Rig, WHOLE, allocated_blocks, catches};
use crate::disk::{Disk, DiskFile, OpenMode, read_file};
use crate::fault::{PowerLoss, SimDisk};
use crate::superblock::BALLAST_FILE;
use crate::tests::model::{block_bytes, chunk, entry, expected, pg, write};
use crate::{KnownDamage, Mutant, Repaired, Store, StoreError, TrimWork};
use rustix::io::Errno;
use weft_types::{BLOCK_SIZE, BlockIndex, Effect, PresentBlocks, TruncateGeneration};

/// The beginnings of the paths of all files that have space set aside.
const RESERVED: [&str; 4] = ["journal/", "hashes", "index.", BALLAST_FILE];

/// Leaves what `rsync -aS` would. The store has to be opened again.
fn make_sparse(disk: &SimDisk) {
    disk.power_cycle(PowerLoss::KeepAll);
    for path in disk.files() {
        let (file, bytes) = (disk.open(&path, OpenMode::Existing).unwrap(), read_file(disk, &path).unwrap().unwrap());
        for (offset, block) in (0..).step_by(BLOCK_SIZE).zip(bytes.chunks(BLOCK_SIZE)) {
            if block == [0; BLOCK_SIZE] {
                file.punch(offset, BLOCK_SIZE as u64).unwrap();
            }
        }
    }
    disk.sync_all().unwrap();
}

fn reserved_blocks(disk: &SimDisk) -> [usize; 4] {
    RESERVED.map(|prefix| allocated_blocks(disk, prefix))
}

#[test]
fn a_sparse_copy_gets_its_space_back_when_it_is_opened_and_then_survives_a_full_disk() {
    catches(&[Mutant::TrustLength], || {
        let mut rig = Rig::with_slots(3);
        let before = reserved_blocks(&rig.disk);
        make_sparse(&rig.disk);
        assert!(reserved_blocks(&rig.disk).iter().zip(before).all(|(left, before)| *left < before));
        rig.restart(PowerLoss::LoseAll);
        assert_eq!(reserved_blocks(&rig.disk), before);
        assert!(!rig.store.lacks_preallocation() && rig.store.begin_reserving().is_none());
        rig.leave_free(0);
        for _ in 0..10 {
            (0..3).for_each(|index| rig.write(index, 7..9));
            rig.store.checkpoint_now().unwrap();
        }
        rig.assert_whole();
    });
}

/// A sparse copy that is open on a file system with little space left.
fn sparse_and_full() -> (Rig, [usize; 4]) {
    let mut rig = Rig::with_slots(3);
    let before = reserved_blocks(&rig.disk);
    make_sparse(&rig.disk);
    rig.leave_free(32 << 10);
    rig.restart(PowerLoss::LoseAll);
    (rig, before)
}

#[test]
fn space_that_an_opening_did_not_get_is_taken_by_a_job_later() {
    catches(&[Mutant::TrustLength], || {
        let (mut rig, before) = sparse_and_full();
        rig.assert_whole();
        let job = rig.store.begin_reserving().unwrap();
        assert!(rig.store.begin_reserving().is_none(), "two jobs run at once");
        job.run();
        assert!(rig.store.lacks_preallocation());

        rig.leave_free(32 << 20);
        rig.store.begin_reserving().unwrap().run();
        assert_eq!(reserved_blocks(&rig.disk), before);
        assert!(!rig.store.lacks_preallocation() && rig.store.begin_reserving().is_none());
        rig.restart(PowerLoss::LoseAll);
        rig.assert_whole();
    });
}

#[test]
fn a_write_to_the_journal_that_finds_no_space_does_not_fail_the_disk_for_good() {
    catches(&[Mutant::FullDiskFails], || {
        let (mut rig, _) = sparse_and_full();
        rig.leave_free(0);
        let overwrite = write(rig.store.log_end(pg(0)).unwrap(), 1, chunk(1, 0), 0, 2, 9);
        rig.store.append(pg(0), &[overwrite]).unwrap_err();
        assert!(rig.store.failure().is_some() && rig.store.has_failed_for_space());
        rig.disk.set_capacity(64 << 20);
        rig.restart(PowerLoss::KeepAll);
        rig.assert_whole();
        rig.write(0, 0..2);
        rig.store.checkpoint_now().unwrap();
        rig.assert_whole();
    });
}

/// As on a thin device. The cache may now show records that the device does not have, and an opening would build on them.
#[test]
fn a_sync_that_has_lost_writes_for_lack_of_space_does_fail_it() {
    let mut rig = Rig::with_slots(1);
    rig.write(0, 0..2);
    rig.disk.fail_writeback("journal/", Errno::NOSPC);
    assert!(rig.store.sync_now().is_err() && !rig.store.has_failed_for_space());
    rig.disk.power_cycle(PowerLoss::KeepAll);
    assert!(matches!(Store::open(rig.disk, expected(), Rig::config()), Err(StoreError::MarkedFailed { .. })));
}

#[test]
fn blocks_that_a_data_file_has_lost_are_known_damage_before_anybody_reads_them() {
    catches(&[Mutant::TrustHollowFile], || {
        let mut rig = Rig::with_slots(6);
        let (lost, before) = (rig.locate(1).blocks, allocated_blocks(&rig.disk, "data/"));
        let file = rig.disk.open(&lost.path, OpenMode::Existing).unwrap();
        file.punch(lost.offset_bytes + 3 * BLOCK_SIZE as u64, 2 * BLOCK_SIZE as u64).unwrap();
        rig.restart(PowerLoss::KeepAll);
        assert_eq!(rig.store.known_damage(), KnownDamage { chunks: 0, hollow_files: 1 });
        crate::tests::trim::trim_all(&mut rig.store);
        assert_eq!(rig.store.known_damage(), KnownDamage { chunks: 1, hollow_files: 0 });
        assert_eq!(rig.store.suspects_after(None, 9), [(pg(0), chunk(1, 1))]);
        assert_eq!(allocated_blocks(&rig.disk, "data/"), before);

        assert_eq!(Vec::from_iter(rig.bad_blocks(1).iter().map(|bad| bad.block.0)), [3, 4]);
        for block in [3, 4] {
            let good = block_bytes(rig.tags[&(1, block)]);
            assert_eq!(rig.store.repair_block(pg(0), chunk(1, 1), BlockIndex(block), &good).unwrap(), Repaired::Done);
        }
        rig.restart(PowerLoss::LoseAll);
        assert_eq!(rig.store.known_damage(), KnownDamage::default());
        rig.assert_whole();
    });
}

#[test]
fn zeros_that_a_sparse_copy_has_dropped_get_their_space_back_and_are_no_damage() {
    catches(&[Mutant::TrustHollowFile], || {
        let mut rig = Rig::with_slots(2);
        let (generation, present) = (TruncateGeneration(0), PresentBlocks::Keep);
        let fill = Effect::Fill { chunk: chunk(1, 0), range: WHOLE, absent_blocks: 2, generation, present };
        rig.commit(entry(rig.store.log_end(pg(0)).unwrap(), 1, fill, Vec::new()));
        rig.store.checkpoint_now().unwrap();
        let before = allocated_blocks(&rig.disk, "data/");
        make_sparse(&rig.disk);
        assert_eq!(allocated_blocks(&rig.disk, "data/"), before - 2);
        rig.restart(PowerLoss::LoseAll);
        rig.store.trim_now(TrimWork::Sweep).unwrap();
        assert_eq!((allocated_blocks(&rig.disk, "data/"), rig.store.known_damage()), (before, KnownDamage::default()));
        rig.assert_whole();
    });
}
