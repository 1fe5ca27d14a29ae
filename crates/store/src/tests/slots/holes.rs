//! Trimmed chunks are known without their hashes (design 7.1).

use super::*;

#[test]
fn the_index_tells_which_chunks_have_only_holes() {
    catches(&[Mutant::AbsentCountsAsHole, Mutant::HolesHideJournal], || {
        let mut rig = Rig::with_slots(0);
        let known = |rig: &Rig| [0, 1].map(|index| rig.store.has_only_holes(pg(0), chunk(1, index)));
        for (index, count) in [(0, BLOCKS), (1, BLOCKS - 1)] {
            let range = BlockRange::new(BlockIndex(0), count);
            let cover = Effect::Cover { chunk: chunk(1, index), range, generation: TruncateGeneration(0) };
            rig.commit(entry(rig.store.log_end(pg(0)).unwrap(), 1, cover, Vec::new()));
        }
        rig.store.checkpoint_now().unwrap();
        rig.restart(PowerLoss::KeepAll);
        assert_eq!(known(&rig), [true, false]);
        rig.write(0, 3..4);
        assert_eq!(known(&rig), [false; 2]);
        rig.store.checkpoint_now().unwrap();
        assert_eq!(known(&rig), [false; 2]);
    });
}
