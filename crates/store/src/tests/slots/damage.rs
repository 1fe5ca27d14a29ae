//! Bad sectors, lost and misdirected writes, and lost files on a disk with slots.

use super::{Rig, WHOLE, catches};
use crate::chunk_entry::Home;
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::fault::{PowerLoss, forge_block};
use crate::inspect::StoredChunks;
use crate::layout::{HASHES_FILE, INDEX_FILES, page_offset};
use crate::superblock::read_state;
use crate::tests::model::{block_bytes, chunk, expected, pg, small_chunks};
use crate::{Mutant, ReadOutcome, Repaired, Store, StoreError};
use std::sync::Arc;
use weft_types::{BlockIndex, BlockRange};

#[test]
fn a_bad_page_costs_the_blocks_that_it_names_and_they_never_turn_into_holes() {
    catches(&[Mutant::TrustPage, Mutant::DamagedIsAbsent, Mutant::RewriteDamageAsAbsent], || {
        for is_unreadable in [false, true] {
            let mut rig = Rig::with_slots(2);
            let offset = rig.locate(0).hashes[1].offset_bytes;
            rig.disk.open(HASHES_FILE, OpenMode::Existing).unwrap().write_at(&[0; 512], offset).unwrap();
            assert!(!is_unreadable || rig.disk.make_unreadable(HASHES_FILE, offset));
            rig.restart(PowerLoss::KeepAll);
            assert_eq!((rig.unknown_blocks(0), rig.bad_blocks(1)), (Vec::from_iter(8..14), vec![]));
            assert!(rig.store.is_damaged(pg(0)).unwrap());
            assert!(StoredChunks::of(&rig.disk).unwrap().describe(pg(0), chunk(1, 0)).unwrap().unwrap().newest_is_lost);

            rig.write(0, 8..10);
            rig.discard(0, 10..11);
            rig.store.checkpoint_now().unwrap();
            assert_eq!(rig.restart(PowerLoss::LoseAll).damaged_chunks, [(pg(0), chunk(1, 0))]);
            assert_eq!(rig.unknown_blocks(0), [11, 12, 13]);
            rig.write(0, 11..14);
            rig.store.checkpoint_now().unwrap();
            assert_eq!(rig.restart(PowerLoss::LoseAll).damaged_chunks, []);
            rig.assert_whole();
        }
    });
}

#[test]
fn a_lost_or_misdirected_write_of_a_block_and_of_its_page_is_noticed() {
    for (loses_block, loses_page) in [(true, false), (false, true), (true, true)] {
        let mut rig = Rig::with_slots(2);
        let (own, other) = (rig.locate(0).blocks, rig.locate(1).blocks);
        assert!(!loses_block || rig.disk.misdirect_write(&own.path, u64::MAX, 0, &other.path, other.offset_bytes));
        assert!(!loses_page || rig.disk.lose_write(HASHES_FILE, u64::MAX, 0));
        rig.write(0, 3..4);
        rig.store.checkpoint_now().unwrap();
        rig.restart(PowerLoss::LoseAll);
        assert!(rig.bad_blocks(0).iter().any(|bad| bad.block.0 == 3));
        assert_eq!(rig.bad_blocks(1).len(), usize::from(loses_block));
        let repaired = rig.store.repair_block(pg(0), chunk(1, 1), BlockIndex(0), &block_bytes(rig.tags[&(1, 0)]));
        assert_eq!((repaired.unwrap(), rig.bad_blocks(1)), (Repaired::Done, vec![]));
    }
}

#[test]
fn the_scrub_rewrites_a_bad_page_that_memory_still_has() {
    catches(&[Mutant::ScrubTrustsCachedPage], || {
        let mut rig = Rig::with_slots(1);
        rig.assert_whole();
        assert!(rig.disk.make_unreadable(HASHES_FILE, rig.locate(0).hashes[0].offset_bytes));
        rig.scrub();
        rig.restart(PowerLoss::KeepAll);
        rig.assert_whole();
    });
}

#[test]
fn any_one_bad_sector_in_the_index_the_state_file_or_the_superblock_costs_nothing() {
    catches(&[Mutant::OneIndexCopy, Mutant::OneStateCopy], || {
        for path in INDEX_FILES.into_iter().chain(["state", "superblock"]) {
            let length = Rig::with_slots(3).disk.open(path, OpenMode::ReadOnly).unwrap().len().unwrap();
            for (offset, is_unreadable) in
                (30..length).step_by(4096).flat_map(|offset| [(offset, false), (offset, true)])
            {
                let mut rig = Rig::with_slots(3);
                assert!(if is_unreadable {
                    rig.disk.make_unreadable(path, offset)
                } else {
                    rig.disk.flip(path, offset, 4)
                });
                rig.restart(PowerLoss::LoseAll);
                rig.assert_whole();
            }
        }
    });
}

#[test]
fn an_opening_restores_both_copies_of_the_state_file_and_the_superblock() {
    let mut rig = Rig::with_slots(3);
    for offset in [30, 4096 + 30, 30] {
        assert!(["state", "superblock"].iter().all(|path| rig.disk.make_unreadable(path, offset)));
        rig.restart(PowerLoss::LoseAll);
    }
    rig.assert_whole();
}

#[test]
fn a_frame_whose_write_was_lost_is_taken_from_the_other_copy() {
    catches(&[Mutant::TrustIndex], || {
        // So many checkpoints that a well-formed older frame lies in its place.
        let mut rig = Rig::with_slots(20);
        assert!(rig.disk.lose_write(INDEX_FILES[0], u64::MAX, 0));
        rig.write(0, 15..16);
        rig.store.checkpoint_now().unwrap();
        rig.restart(PowerLoss::LoseAll);
        rig.assert_whole();
    });
}

#[test]
fn the_index_is_repaired_from_its_other_copy_or_from_memory_and_is_never_taken_for_empty() {
    let mut rig = Rig::with_slots(5);
    for path in INDEX_FILES.repeat(2) {
        rig.disk.remove(path).unwrap();
        rig.restart(PowerLoss::KeepAll);
        rig.store.trim_now(crate::TrimWork::Sweep).unwrap();
    }
    let spoil_both = |rig: &Rig| {
        let newest = read_state(&rig.disk).unwrap().slots.unwrap().index.newest;
        assert!(INDEX_FILES.iter().all(|path| rig.disk.make_unreadable(path, page_offset(newest.number))));
    };
    spoil_both(&rig);
    rig.scrub();
    rig.restart(PowerLoss::LoseAll);
    rig.assert_whole();
    spoil_both(&rig);
    rig.disk.power_cycle(PowerLoss::LoseAll);
    assert!(matches!(Store::open(rig.disk, expected(), Rig::config()), Err(StoreError::Corrupt { .. })));
}

#[test]
fn the_chunks_of_a_missing_or_short_data_file_are_damaged_until_they_are_written_again() {
    catches(&[Mutant::MissDataFileLate, Mutant::ScrubTrustsOpenFile], || {
        for (first_lost, is_running) in [(0, false), (2, false), (0, true), (2, true)] {
            let mut rig = Rig::with_slots(6);
            rig.assert_whole();
            let lost = rig.locate(first_lost).blocks;
            match lost.offset_bytes {
                0 => rig.disk.remove(&lost.path).unwrap(),
                length => rig.disk.open(&lost.path, OpenMode::Existing).unwrap().set_len(length).unwrap(),
            }
            if is_running {
                rig.scrub()
            } else {
                drop(rig.restart(PowerLoss::KeepAll))
            }
            assert!(rig.store.is_damaged(pg(0)).unwrap());
            // New chunks need new files, and none of those may pass for the lost one.
            (6..12).chain([3]).for_each(|index| rig.write(index, 0..2));
            rig.store.checkpoint_now().unwrap();
            let damaged = rig.restart(PowerLoss::KeepAll).damaged_chunks;
            assert_eq!(damaged, Vec::from_iter((first_lost..4).map(|index| (pg(0), chunk(1, index)))));
            assert_eq!([2, 3, 4].map(|index| rig.unknown_blocks(index).len()), [14, 12, 0]);
            for index in first_lost..4 {
                rig.delete(index);
                rig.write(index, 0..3);
            }
            rig.store.checkpoint_now().unwrap();
            rig.assert_whole();
            assert_eq!(rig.restart(PowerLoss::LoseAll).damaged_chunks, []);
        }
    });
}

#[test]
fn a_synced_write_whose_incoming_slot_is_gone_is_bad_and_can_be_repaired() {
    let mut rig = Rig::with_slots(0);
    rig.write(0, 0..4);
    assert!(rig.store.incoming().bytes() > 0);
    rig.store.sync_now().unwrap();
    rig.disk.remove("data/7.0").unwrap();
    rig.restart(PowerLoss::KeepAll);
    assert_eq!(rig.bad_blocks(0).len(), 4);
    for ((_, block), tag) in rig.tags.clone() {
        assert_eq!(
            rig.store.repair_block(pg(0), chunk(1, 0), BlockIndex(block), &block_bytes(tag)).unwrap(),
            Repaired::Done
        );
    }
    rig.store.checkpoint_now().unwrap();
    rig.assert_whole();
}

#[test]
fn a_cold_read_gets_its_block_and_its_page_at_once_and_checks_one_against_the_other() {
    catches(&[Mutant::TrustGuess], || {
        let mut rig = Rig::with_slots(2);
        let rotten = rig.locate(1).blocks;
        assert!(rig.disk.flip(&rotten.path, rotten.offset_bytes + 9 * 4096, 1));
        rig.restart(PowerLoss::LoseAll);
        let plan = |index, block| {
            rig.store
                .prepare_read(pg(0), chunk(1, index), BlockRange::new(BlockIndex(block), 1))
                .unwrap()
                .plan()
                .unwrap()
        };
        assert_eq!([plan(0, 9).runs.len(), plan(0, 15).runs.len()], [2, 0]);
        assert!(
            matches!(plan(0, 9).read_cached(), Some(ReadOutcome::Done { bytes, .. }) if bytes == block_bytes(rig.tags[&(0, 9)]))
        );
        assert_eq!(plan(0, 10).runs.len(), 1);
        assert!(matches!(plan(1, 9).read_cached(), Some(ReadOutcome::Retry)));
        assert!(plan(1, 9).read_cached().is_none());
    });
}

#[test]
fn a_job_that_waits_through_many_checkpoints_still_finds_its_pages() {
    catches(&[Mutant::ReuseUnderReader], || {
        let mut rig = Rig::with_slots(2);
        let (job, read) = (
            rig.store.prepare_sum(pg(0), chunk(1, 0)).unwrap(),
            rig.store.prepare_read(pg(0), chunk(1, 0), WHOLE).unwrap(),
        );
        let before = job.run();
        for _ in 0..20 {
            rig.write(0, 7..9);
            rig.store.checkpoint_now().unwrap();
        }
        assert_eq!(job.run(), before);
        assert!(matches!(read.run().unwrap(), ReadOutcome::Retry));
        rig.assert_whole();
    });
}

#[test]
fn a_failed_writeback_of_a_data_file_fails_the_disk_whichever_job_syncs_first() {
    for is_sync_first in [false, true] {
        let mut rig = Rig::with_slots(1);
        rig.write(0, 1..2);
        let checkpoint = rig.store.begin_checkpoint().unwrap().unwrap();
        rig.write(1, 0..8);
        let sync = rig.store.begin_sync().unwrap().unwrap();
        rig.disk.fail_writeback("data/", rustix::io::Errno::IO);
        if !is_sync_first {
            assert!(checkpoint.run().result.is_err());
        }
        assert!(rig.store.finish_sync(sync.run()).is_err());
    }
}

#[test]
fn a_forged_block_verifies_and_changes_the_sum_of_its_chunk() {
    let mut rig = Rig::with_slots(2);
    let sum = |rig: &Rig| rig.store.prepare_sum(pg(0), chunk(1, 1)).unwrap().run();
    let before = sum(&rig);
    forge_block(&rig.disk, (pg(0), chunk(1, 1), small_chunks()), BlockIndex(0), 7).unwrap();
    rig.restart(PowerLoss::LoseAll);
    let (bytes, bad) = rig.store.read_now(pg(0), chunk(1, 1), WHOLE).unwrap();
    assert!(bytes[0] == 7 && bad.is_empty() && sum(&rig) != before);
}

#[test]
fn an_index_in_which_two_chunks_share_a_slot_or_a_page_is_refused() {
    for shared in ["a slot", "a page of hashes"] {
        let mut rig = Rig::with_slots(2);
        let chunks = Arc::make_mut(&mut rig.store.group_mut(pg(0)).unwrap().chunks);
        let [other, own] = [0, 1].map(|index| chunks[&chunk(1, index)].home.clone());
        chunks.get_mut(&chunk(1, 1)).unwrap().home = match shared {
            "a slot" => Home { slot: other.slot, ..own },
            _ => Home { slot: own.slot, pages: vec![own.page(0), other.page(1)].into() },
        };
        // This replaces the first page only, and commits the rest of the entry as it is.
        rig.write(1, 1..2);
        rig.checkpoint_once();
        rig.disk.power_cycle(PowerLoss::LoseAll);
        let error = Store::open(rig.disk, expected(), Rig::config()).err().unwrap();
        assert!(matches!(&error, StoreError::Corrupt { what, .. } if what.ends_with(shared)), "{error}");
    }
}
