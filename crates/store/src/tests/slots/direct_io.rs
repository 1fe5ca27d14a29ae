//! What direct I/O must not cost a disk (design 6.10): stale pages, batches without space, and streams that a checkpoint cuts.

use super::{Rig, assert_no_leaks, catches};
use crate::fault::PowerLoss;
use crate::tests::model::{BLOCKS, pg};
use crate::{DeviceSpeed, Mutant, StoreConfig, Streams, TrimWork};
use weft_types::BLOCK_SIZE;

#[test]
fn a_stale_page_is_no_damage_and_leaves_the_cache() {
    catches(&[Mutant::StalePageIsDamage], || {
        let rig = Rig::with_slots(1);
        let blocks = rig.locate(0).blocks;
        assert!(rig.disk.leave_stale_page(&blocks.path, blocks.offset_bytes + BLOCK_SIZE as u64));
        rig.assert_whole();
        assert_eq!(rig.disk.stale_pages(), 0);
    });
}

#[test]
fn a_checkpoint_copies_no_stale_page_of_an_incoming_slot() {
    catches(&[Mutant::CopyStalePage], || {
        let mut rig = Rig::with_slots(0);
        // The second write covers blocks of the first one's slot, so the checkpoint cannot adopt that.
        rig.write(0, 0..8);
        rig.write(0, 7..8);
        let place = rig.store.incoming().slots.values().next().unwrap().place;
        assert!(rig.disk.leave_stale_page(&place.file.path(), place.offset_bytes));
        rig.store.checkpoint_now().unwrap();
        assert_ne!(rig.locate(0).blocks.offset_bytes, place.offset_bytes);
        rig.assert_whole();
    });
}

#[test]
fn a_batch_that_finds_no_space_commits_none_of_its_chunks() {
    catches(&[Mutant::CommitLostBatch], || {
        // A slow disk submits its batch with the fourth chunk.
        let mut rig = Rig::with_slots(4);
        rig.restart_with(PowerLoss::KeepAll, &StoreConfig { device_speed: DeviceSpeed::Slow, ..Rig::config() });
        (0..4).for_each(|index| rig.write(index, BLOCKS - 2..BLOCKS));
        rig.leave_free(2 * BLOCK_SIZE as u64);
        rig.checkpoint_once();
        assert!(rig.store.is_checkpoint_unfinished());
        rig.leave_free(8 << 20);
        rig.store.checkpoint_now().unwrap();
        rig.assert_whole();
        assert_no_leaks(&rig.store);
    });
}

#[test]
fn a_slot_that_a_running_checkpoint_adopts_takes_no_further_write() {
    catches(&[Mutant::KeepAppliedSlotOpen], || {
        let mut rig = Rig::with_slots(0);
        rig.write(0, 0..4);
        assert_eq!(rig.store.incoming().slots.len(), 1);
        let job = rig.store.begin_checkpoint().unwrap().unwrap();
        rig.write(0, 4..8);
        rig.store.finish_checkpoint(job.run()).unwrap();
        rig.assert_whole();
    });
}

#[test]
fn checkpoints_within_the_chunks_of_two_streams_copy_nothing() {
    const CHUNKS: u32 = 12;
    let data_in_journal = |streams| {
        let mut rig = Rig::with_slots(0);
        rig.store.checkpoint_now().unwrap();
        for step in 0..CHUNKS * 4 {
            let (index, first) = (step / 4, step as u16 % 4 * (BLOCKS / 4));
            [index, CHUNKS + index].into_iter().for_each(|index| rig.write(index, first..first + BLOCKS / 4));
            if step % 9 == 8 {
                let job = rig.store.begin_checkpoint_beside(streams).unwrap().unwrap();
                rig.store.finish_checkpoint(job.run()).unwrap();
                assert!(rig.store.incoming().slots.len() <= 2, "the checkpoint has spared whole chunks");
            }
            rig.store.trim_now(TrimWork::Queued).unwrap();
        }
        let journal_bytes = rig.store.journal_pressure().used_bytes;
        rig.store.sync_now().unwrap();
        rig.restart(PowerLoss::LoseAll);
        rig.store.set_committed(pg(0), rig.store.log_end(pg(0)).unwrap()).unwrap();
        rig.store.checkpoint_now().unwrap();
        rig.assert_whole();
        assert_no_leaks(&rig.store);
        // All headers together take less than one chunk.
        journal_bytes > u64::from(BLOCKS) * BLOCK_SIZE as u64
    };
    assert_eq!([Streams::Spare, Streams::Apply].map(data_in_journal), [false, true]);
}
