//! What a disk with slots takes and returns, and what works when it is full.

use super::{Rig, allocated_blocks, assert_no_leaks, catches};
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::fault::PowerLoss;
use crate::superblock::BALLAST_FILE;
use crate::tests::model::{chunk, entry, pg, reopen, small_chunks};
use crate::{DeviceSpeed, Mutant, StoreConfig, TrimWork};
use weft_types::{Effect, LogPosition, PgId, PresentBlocks, TruncateGeneration, VolumeId};

/// Somebody has also taken what a checkpoint may release of the ballast.
fn fill_up(rig: &mut Rig) {
    rig.disk.open(BALLAST_FILE, OpenMode::Existing).unwrap().set_len(Rig::config().ballast_bytes / 2).unwrap();
    rig.leave_free(0);
}

#[test]
fn every_page_can_be_overwritten_again_and_again_on_a_full_disk() {
    catches(&[Mutant::NoSparePages], || {
        let mut rig = Rig::with_slots(40);
        fill_up(&mut rig);
        for round in 0..12 {
            (0..40).for_each(|index| rig.write(index, 7..9));
            if round % 3 == 0 {
                rig.checkpoint_once();
                assert!(rig.store.is_checkpoint_unfinished());
                rig.restart(PowerLoss::LoseAll);
            }
            rig.store.checkpoint_now().unwrap();
            assert_eq!(rig.store.applied(pg(0)).unwrap(), rig.store.log_end(pg(0)).unwrap());
            rig.assert_whole();
        }
        assert_no_leaks(&rig.store);
    });
}

#[test]
fn a_deletion_or_a_discard_behind_writes_that_do_not_fit_makes_space_for_them() {
    for deletes in [false, true] {
        let mut rig = Rig::with_slots(8);
        fill_up(&mut rig);
        (8..11).for_each(|index| rig.write(index, 0..12));
        assert!(rig.store.checkpoint_now().unwrap_err().is_no_space());
        rig.assert_whole();
        (0..6).for_each(|index| if deletes { rig.delete(index) } else { rig.discard(index, 1..14) });
        rig.store.checkpoint_now().unwrap();
        assert_eq!(rig.store.journal_pressure().entries, 0);
        assert_no_leaks(&rig.store);
        rig.restart(PowerLoss::LoseAll);
        rig.assert_whole();
    }
}

#[test]
fn discards_and_deletions_return_their_space_also_when_the_process_ends_first() {
    for is_killed in [false, true] {
        let mut rig = Rig::with_slots(30);
        (0..10).for_each(|index| rig.delete(index));
        (10..30).for_each(|index| rig.discard(index, 2..12));
        rig.write(10, 5..6);
        rig.checkpoint_once();
        if is_killed {
            rig.restart(PowerLoss::KeepAll);
            rig.store.trim_now(TrimWork::Sweep).unwrap();
        }
        rig.store.trim_now(TrimWork::Queued).unwrap();
        assert_eq!(allocated_blocks(&rig.disk, "data/"), rig.tags.len());
        rig.assert_whole();
    }
}

#[test]
fn a_trim_job_on_a_hard_disk_keeps_to_neighbouring_slots_unless_space_is_short() {
    catches(&[Mutant::PunchEverywhere], || {
        for (is_short, files_per_job) in [(false, vec![1; 6]), (true, vec![6])] {
            let mut rig = Rig::with_slots(24);
            rig.disk.power_cycle(PowerLoss::KeepAll);
            rig.store = reopen(&rig.disk, &StoreConfig { device_speed: DeviceSpeed::Measured, ..Rig::config() });
            // Like the removal of a replica, each round touches every data file.
            for round in 0..3 {
                for index in (round..24).step_by(4) {
                    if round == 1 { rig.discard(index, 2..12) } else { rig.delete(index) }
                }
                while rig.store.journal_pressure().entries > 0 {
                    rig.checkpoint_once();
                }
            }
            if is_short {
                rig.leave_free(64 << 10);
            }
            rig.store.refresh_space().unwrap();
            let sizes = || {
                [0, 1, 2, 3, 4, 5].map(|file| allocated_blocks(&rig.disk, &format!("data/{}.{file}", pg(0).volume.0)))
            };
            let mut punched = Vec::new();
            while let Some(job) = rig.store.begin_trim(TrimWork::Queued).unwrap() {
                let before = sizes();
                rig.store.finish_trim(job.run(&mut || true)).unwrap();
                punched.push(before.into_iter().zip(sizes()).filter(|(before, after)| before != after).count());
                assert_eq!(rig.store.trim_needs_pause(), punched.last() == Some(&1));
            }
            punched.retain(|files| *files > 0);
            assert_eq!(punched, files_per_job);
            assert_eq!(allocated_blocks(&rig.disk, "data/"), rig.tags.len());
            rig.assert_whole();
        }
    });
}

#[test]
fn a_volume_that_leaves_the_disk_returns_its_files_and_its_pages() {
    let mut rig = Rig::with_slots(40);
    assert!(allocated_blocks(&rig.disk, "hashes") > 80);
    [pg(0), pg(1)].into_iter().try_for_each(|pg| rig.store.remove_pg(pg).map(drop)).unwrap();
    rig.store.checkpoint_now().unwrap();
    assert!(rig.disk.files().iter().all(|path| !path.starts_with("data/")));
    assert_eq!(allocated_blocks(&rig.disk, "hashes"), 4);
}

#[test]
fn a_data_file_holds_one_volume_and_filled_blocks_have_their_space() {
    catches(&[Mutant::MixVolumes], || {
        let (mut rig, other) = (Rig::with_slots(1), PgId { volume: VolumeId(8), index: 0 });
        rig.store.register_volume(other.volume, small_chunks()).unwrap();
        rig.store.create_pg(other).unwrap();
        let (generation, present) = (TruncateGeneration(0), PresentBlocks::Keep);
        let fill = Effect::Fill { chunk: chunk(1, 0), range: super::WHOLE, absent_blocks: 16, generation, present };
        rig.store.append(other, &[entry(LogPosition::ZERO, 1, fill, Vec::new())]).unwrap();
        rig.store.set_committed(other, rig.store.log_end(other).unwrap()).unwrap();
        rig.store.checkpoint_now().unwrap();
        let path = rig.store.locate(other, chunk(1, 0)).unwrap().blocks.path;
        assert_ne!(path, rig.locate(0).blocks.path);
        assert_eq!(allocated_blocks(&rig.disk, &path), 16);
        rig.assert_whole();
    });
}
