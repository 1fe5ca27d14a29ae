//! An owner that never waits holds good copies of bad blocks in memory, and the next checkpoint writes them.

use super::Rig;
use crate::fault::PowerLoss;
use crate::tests::model::{block_bytes, chunk, pg, reopen};
use crate::{Repaired, StoreConfig};
use weft_types::{BLOCK_SIZE, BlockIndex};

const BAD_BLOCK: u16 = 5;

fn with_bad_block() -> Rig {
    let mut rig = Rig::with_slots(2);
    let slot = rig.locate(0).blocks;
    assert!(rig.disk.flip(&slot.path, slot.offset_bytes + u64::from(BAD_BLOCK) * BLOCK_SIZE as u64, 1));
    rig.disk.power_cycle(PowerLoss::KeepAll);
    rig.store = reopen(&rig.disk, &StoreConfig { owner_never_waits: true, ..Rig::config() });
    assert_eq!(rig.bad_blocks(0).len(), 1);
    rig
}

fn offer(rig: &mut Rig, tag: u64) -> Repaired {
    let (repaired, sync) =
        rig.store.begin_repair(pg(0), chunk(1, 0), BlockIndex(BAD_BLOCK), &block_bytes(tag)).unwrap();
    assert!(sync.is_none());
    repaired
}

fn repair(rig: &mut Rig) {
    let tag = rig.tags[&(0, BAD_BLOCK)];
    assert_eq!(offer(rig, tag), Repaired::Done);
}

#[test]
fn a_good_copy_is_read_from_memory_until_a_checkpoint_has_written_it() {
    let mut rig = with_bad_block();
    assert!(matches!(offer(&mut rig, 1), Repaired::OtherContent { .. }) && !rig.store.has_unwritten_repairs());
    let writes = rig.disk.writes();
    repair(&mut rig);
    assert!(rig.disk.writes() == writes && rig.store.has_unwritten_repairs());
    rig.assert_whole();
    let job = rig.store.begin_checkpoint().unwrap().unwrap();
    rig.assert_whole();
    rig.store.finish_checkpoint(job.run()).unwrap();
    assert!(!rig.store.has_unwritten_repairs());
    rig.restart(PowerLoss::LoseAll);
    rig.assert_whole();
}

#[test]
fn a_good_copy_never_hides_a_later_change_of_its_block() {
    let changes: [fn(&mut Rig); 4] = [
        |rig| rig.write(0, BAD_BLOCK..BAD_BLOCK + 1),
        |rig| rig.write(0, 0..16),
        |rig| rig.discard(0, BAD_BLOCK..BAD_BLOCK + 1),
        |rig| {
            rig.delete(0);
            rig.write(0, 0..1);
            rig.write(2, 0..8);
        },
    ];
    for (change, is_beside_checkpoint) in changes.into_iter().flat_map(|change| [(change, false), (change, true)]) {
        let mut rig = with_bad_block();
        rig.write(1, 0..1);
        let running = is_beside_checkpoint.then(|| rig.store.begin_checkpoint().unwrap().unwrap());
        repair(&mut rig);
        change(&mut rig);
        rig.assert_whole();
        if let Some(job) = running {
            rig.store.finish_checkpoint(job.run()).unwrap();
            assert!(rig.store.has_unwritten_repairs());
        }
        rig.store.checkpoint_now().unwrap();
        rig.assert_whole();
        rig.restart(PowerLoss::LoseAll);
        rig.assert_whole();
    }
}
