//! Each sample reads after its migration as it did before, whatever interrupts the migration.

use super::samples::{Sample, blocks_of, files_of, logs_of};
use super::{leave_free, open};
use crate::fault::{PowerLoss, SimDisk};
use crate::inspect::describe_disk;
use crate::salvage::{Block, Hints, SalvagedDisk};
use crate::tests::decoders::{put_file, sealed};
use crate::tests::model::{BLOCKS, expected};
use crate::tests::slots::catches;
use crate::{Disk, Mutant, StoreError, TrimWork, move_journal, superblock};
use weft_types::{BLOCK_SIZE, BlockIndex, BlockRange};

/// Also after another opening, and once all entries are applied.
pub fn assert_opens_whole(sample: &Sample, disk: &SimDisk) {
    let name = &sample.name;
    for is_last in [false, true] {
        let (mut store, report) = open(disk).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!((report.damaged_chunks, report.corrupt_blocks), (vec![], 0), "{name}");
        assert_eq!((logs_of(&store), blocks_of(&store)), (sample.logs.clone(), sample.blocks.clone()), "{name}");
        if is_last {
            for pg in Vec::from_iter(store.pgs()) {
                store.set_committed(pg, store.log_end(pg).unwrap()).unwrap();
                while store.applied(pg).unwrap() < store.log_end(pg).unwrap() {
                    store.checkpoint_now().unwrap();
                }
            }
            store.trim_now(TrimWork::Sweep).unwrap();
            assert_eq!(blocks_of(&store), sample.blocks, "{name}, after a checkpoint");
            store.checkpoint_now().unwrap();
            store.slots().assert_no_leaks(&store.groups().catalog());
        }
    }
    let old = ["chunks", "incoming", "inventory", "trash", "journal-patches"];
    assert_eq!(disk.list("").unwrap().into_iter().find(|entry| old.contains(&&*entry.name)), None, "{name}");
    assert_eq!(describe_disk(disk).unwrap().format_version, 5);
}

fn power_cycle(disk: &SimDisk, loss: PowerLoss) {
    disk.power_cycle(loss);
    // `SimDisk` removes a directory durably at once. A file system that loses an unlink still has that file's directory.
    disk.files().iter().for_each(|path| disk.make_dirs(crate::disk::parent(path)).unwrap());
}

/// Cuts the power at each operation of the first opening, and again somewhere in the second. Returns the number of cuts.
fn cut_the_power_everywhere(sample: &Sample) -> usize {
    let migrates_despite_a_cut_at = |point: &u64| {
        let disk = sample.disk();
        disk.power_off_after(*point);
        drop(open(&disk));
        let was_cut = disk.is_off();
        let losses =
            [PowerLoss::KeepAll, PowerLoss::LoseAll].into_iter().chain([PowerLoss::Random { seed: *point }; 3]);
        power_cycle(&disk, losses.cycle().nth(*point as usize).unwrap());
        disk.power_off_after(1 + point * 7 % 60);
        drop(open(&disk));
        power_cycle(&disk, PowerLoss::Random { seed: !point });
        assert_opens_whole(sample, &disk);
        was_cut
    };
    (1..).take_while(migrates_despite_a_cut_at).count()
}

#[test]
fn every_old_disk_opens_with_its_logs_and_blocks() {
    use Mutant::{ForgetAdoption, MoveIntoIncomingSlot, MoveTrustsVersion, RemovedIsGone};
    catches(&[ForgetAdoption, MoveIntoIncomingSlot, MoveTrustsVersion, RemovedIsGone], || {
        Sample::all().iter().for_each(|sample| assert_opens_whole(sample, &sample.disk()));
    });
}

#[test]
fn a_migration_resumes_after_a_power_cut_at_any_point() {
    catches(&[Mutant::ForgetJournalPatches, Mutant::UnlinkBeforeCommit], || {
        assert!(cut_the_power_everywhere(Sample::named("with-incoming-files")) > 60);
    });
}

#[test]
fn an_external_journal_and_a_file_system_without_punches_change_nothing() {
    for sample in Sample::all() {
        let disk = sample.disk();
        disk.refuse_punches();
        disk.attach("/ssd", SimDisk::new(64 << 20));
        move_journal(&disk, expected(), Some("/ssd"), |_| {}).unwrap();
        assert_opens_whole(sample, &disk);
    }
}

#[test]
fn a_disk_that_is_too_full_stays_untouched_and_opens_with_the_space_that_its_error_names() {
    catches(&[Mutant::MigrateWithoutSpace], || {
        let sample = Sample::named("with-incoming-files");
        let mut refusals = 0;
        for free_bytes in (0..600 << 10).step_by(20 << 10) {
            let disk = sample.disk();
            leave_free(&disk, free_bytes);
            let operations = disk.operations();
            if let Err(error) = open(&disk) {
                assert!(error.is_no_space() && error.to_string().contains("lacks 1 MiB of free space"), "{error}");
                assert!(files_of(&disk) == sample.files && disk.operations() <= operations + 1, "{free_bytes} bytes");
                leave_free(&disk, free_bytes + (1 << 20));
                refusals += 1;
                drop(open(&disk).unwrap());
            }
            leave_free(&disk, 8 << 20);
            assert_opens_whole(sample, &disk);
        }
        assert!((5..25).contains(&refusals), "{refusals}");
    });
}

#[test]
fn a_disk_without_inodes_is_refused_with_their_number() {
    let disk = Sample::named("at-rest").disk();
    disk.set_inodes(1000);
    let inodes = disk.usage().unwrap().inodes.unwrap();
    disk.set_inodes(inodes.total - inodes.free + 2);
    assert!(open(&disk).err().unwrap().to_string().contains("lacks 14 free inodes"));
}

#[test]
fn a_disk_that_fills_up_during_its_migration_goes_on_when_it_has_space_again() {
    let sample = Sample::named("with-incoming-files");
    for (point, free_blocks) in (10..120).step_by(9).flat_map(|point| [0, 6, 14].map(|blocks| (point, blocks))) {
        let disk = sample.disk();
        disk.power_off_after(point);
        drop(open(&disk));
        power_cycle(&disk, PowerLoss::KeepAll);
        leave_free(&disk, free_blocks << 12);
        assert!(open(&disk).err().is_none_or(|error| matches!(error, StoreError::TooFullToMigrate { .. })));
        leave_free(&disk, 8 << 20);
        assert_opens_whole(sample, &disk);
    }
}

#[test]
fn formats_1_to_4_open_and_a_later_one_does_not() {
    let sample = Sample::named("at-rest");
    for version in [1, 2, 3, 4, 6] {
        let disk = sample.disk();
        for seal in [superblock::SUPERBLOCK, superblock::STATE] {
            let old = crate::disk::read_file(&disk, seal.path).unwrap().unwrap();
            put_file(&disk, seal.path, &sealed(crate::sealed::Seal { version, ..seal }, &old[24..]));
        }
        match version {
            6 => assert!(matches!(open(&disk), Err(StoreError::OtherVersion { found: 6, .. }))),
            _ => assert_opens_whole(sample, &disk),
        }
    }
}

/// Each chunk that the salvage finds has the bytes of the sample.
fn assert_is_salvaged(sample: &Sample, disk: &SimDisk) {
    let salvaged = SalvagedDisk::open(disk, &Hints::default()).unwrap();
    for (pg, _) in salvaged.groups() {
        for (chunk, ..) in salvaged.chunks(pg, None) {
            let (copy, mut bytes) = (salvaged.chunk(pg, chunk).unwrap(), vec![0; usize::from(BLOCKS) * BLOCK_SIZE]);
            for (block, bytes) in (0..).map(BlockIndex).zip(bytes.chunks_mut(BLOCK_SIZE)) {
                if matches!(copy.blocks[usize::from(block.0)], Block::Hashed(_)) {
                    copy.read(copy.place_of(block), BlockRange::new(block, 1), bytes);
                }
            }
            let line = format!("{pg} {chunk}: {} ", crc32c::crc32c(&bytes));
            assert!(sample.blocks.iter().any(|it| it.starts_with(&line)), "{}: {line}", sample.name);
        }
    }
    assert!(salvaged.groups().any(|(pg, _)| salvaged.chunks(pg, None).count() > 0));
}

#[test]
fn a_disk_is_salvaged_before_and_at_any_point_of_its_migration() {
    for sample in ["with-incoming-files", "half-converted"].map(Sample::named) {
        for point in (1..150).step_by(3) {
            let disk = sample.disk();
            disk.power_off_after(point);
            drop(open(&disk));
            power_cycle(&disk, PowerLoss::KeepAll);
            assert_is_salvaged(sample, &disk);
        }
    }
}

mod full_tier {
    use super::*;

    #[test]
    fn every_old_disk_is_whole_after_a_power_cut_at_any_point_of_its_migration() {
        Sample::all().iter().for_each(|sample| assert!(cut_the_power_everywhere(sample) > 10));
    }
}
