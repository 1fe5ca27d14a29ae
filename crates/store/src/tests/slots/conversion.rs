//! From one file for each chunk to slots.

use super::{Rig, allocated_blocks, assert_no_leaks, catches};
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::fault::PowerLoss;
use crate::inspect::describe_disk;
use crate::tests::model::{chunk, pg};
use crate::{Mutant, Result, TrimWork};

/// Moves at most two chunks.
fn step(rig: &mut Rig) -> Result<bool> {
    rig.store.trim_now(TrimWork::Queued)?;
    let Some(job) = rig.store.begin_conversion(256 << 10)? else { return Ok(false) };
    rig.store.finish_checkpoint(job.run()).map(|()| true)
}

fn finish(mut rig: Rig) {
    rig.assert_whole();
    rig.store.convert_now().unwrap();
    assert_eq!((rig.store.conversion(), allocated_blocks(&rig.disk, "chunks/")), (None, 0));
    assert_no_leaks(&rig.store);
    assert_eq!(rig.restart(PowerLoss::LoseAll).damaged_chunks, []);
    rig.assert_whole();
}

#[test]
fn a_conversion_reports_its_progress_and_changes_no_version_or_hash() {
    let mut rig = Rig::with_files(5);
    rig.disk.open("chunks/notes", OpenMode::Create).unwrap();
    let hashes =
        |rig: &Rig| Vec::from_iter((0..5).map(|index| rig.store.block_hashes(pg(0), chunk(1, index)).unwrap()));
    let (before, mut left) = (hashes(&rig), Vec::new());
    assert_eq!(describe_disk(&rig.disk).unwrap().format_version, 2);
    while step(&mut rig).unwrap() {
        left.push(rig.store.conversion().map(|conversion| conversion.chunks_left));
        assert_eq!((hashes(&rig), describe_disk(&rig.disk).unwrap().format_version), (before.clone(), 5));
    }
    assert_eq!(left, [Some(5), Some(3), Some(1), None]);
    assert_eq!(Vec::from_iter(rig.disk.list("chunks").unwrap().into_iter().map(|entry| entry.name)), ["notes"]);
    finish(rig);
}

#[test]
fn a_power_loss_at_any_point_of_a_conversion_loses_nothing() {
    for point in 1.. {
        for loss in [PowerLoss::KeepAll, PowerLoss::LoseAll, PowerLoss::Random { seed: point }] {
            let mut rig = Rig::with_files(4);
            rig.write(3, 13..15);
            rig.delete(2);
            rig.store.sync_now().unwrap();
            rig.disk.power_off_after(point);
            while step(&mut rig).is_ok_and(|went_on| went_on) && rig.store.checkpoint_now().is_ok() {}
            if !rig.disk.is_off() {
                return assert!(point > 60, "only {point} points");
            }
            assert_eq!(rig.restart(loss).damaged_chunks, []);
            finish(rig);
        }
    }
}

#[test]
fn a_disk_that_fills_up_at_any_point_of_a_conversion_waits_and_still_takes_overwrites() {
    for (steps, free_blocks) in (0..3).flat_map(|steps| (0..50).step_by(2).map(move |blocks| (steps, blocks))) {
        let mut rig = Rig::with_files(7);
        (0..steps).for_each(|_| assert!(step(&mut rig).unwrap()));
        rig.store.trim_now(TrimWork::Queued).unwrap();
        let job = rig.store.begin_conversion(256 << 10).unwrap().unwrap();
        rig.leave_free(free_blocks << 12);
        assert!(rig.store.finish_checkpoint(job.run()).err().is_none_or(|error| error.is_no_space()));
        rig.store.trim_now(TrimWork::Queued).unwrap();
        rig.leave_free(0);
        assert!(rig.store.conversion().unwrap().lacking_bytes > 0 && !step(&mut rig).unwrap());
        (0..7).for_each(|index| rig.write(index, 7..9));
        rig.store.checkpoint_now().unwrap();
        rig.leave_free(8 << 20);
        finish(rig);
    }
}

#[test]
fn damage_of_chunk_files_moves_along_as_damage() {
    catches(&[Mutant::RewriteDamageAsAbsent, Mutant::GoneIsAbsent], || {
        let mut rig = Rig::with_files(4);
        step(&mut rig).unwrap();
        rig.disk.remove(&rig.locate(0).blocks.path).unwrap();
        assert!(rig.locate(1).hashes.iter().all(|slot| rig.disk.flip(&slot.path, slot.offset_bytes + 20, 1)));
        assert!(rig.disk.make_unreadable(&rig.locate(2).blocks.path, 5 << 12));
        assert_eq!(rig.restart(PowerLoss::KeepAll).damaged_chunks, [(pg(0), chunk(1, 0))]);
        rig.store.convert_now().unwrap();
        let uncopied = rig.store.take_uncopied_blocks();
        assert_eq!(Vec::from_iter(uncopied.iter().map(|it| (it.chunk, it.block.0))), [(chunk(1, 2), 5)]);
        assert_eq!(rig.restart(PowerLoss::LoseAll).damaged_chunks, [0, 1].map(|index| (pg(0), chunk(1, index))));
        assert_eq!(
            [0, 1, 2, 3].map(|index| (rig.bad_blocks(index).len(), rig.unknown_blocks(index).len())),
            [(16, 16), (16, 16), (1, 0), (0, 0)]
        );
    });
}

#[test]
fn a_trailer_that_outlived_its_blocks_does_not_keep_their_entry_from_being_applied() {
    catches(&[Mutant::MoveTrustsTrailer], || {
        let mut rig = Rig::with_files(1);
        rig.write(0, 2..3);
        rig.store.sync_now().unwrap();
        // The block and the trailer are written, and the power fails at their sync.
        rig.disk.power_off_after(3);
        assert!(rig.store.checkpoint_now().is_err());
        rig.restart(PowerLoss::LoseOne { nth: 0 });
        while step(&mut rig).unwrap() {}
        finish(rig);
    });
}

#[test]
fn chunk_files_that_a_killed_process_did_not_unlink_go_before_the_conversion_ends() {
    let mut rig = Rig::with_files(6);
    step(&mut rig).unwrap();
    (0..5).for_each(|index| rig.delete(index));
    rig.checkpoint_once();
    rig.restart(PowerLoss::KeepAll);
    rig.store.trim_now(TrimWork::Queued).unwrap();
    let kept = rig.disk.open(&rig.locate(5).blocks.path, OpenMode::ReadOnly).unwrap().allocated_bytes().unwrap();
    assert_eq!(Some(allocated_blocks(&rig.disk, "chunks/") as u64 * 4096), kept);
    finish(rig);
}
