//! The store's owner reads nothing itself (design 6.6).

use super::*;
use crate::owner_thread::ReadRule;
use weft_types::ChunkId;

/// With nothing in any cache, and room for two pages.
fn cold(mut rig: Rig) -> Rig {
    rig.disk.power_cycle(PowerLoss::KeepAll);
    let config = StoreConfig { owner_never_waits: true, open_chunks: 1, hash_cache_bytes: 0, ..Rig::config() };
    rig.store = Store::open(rig.disk.clone(), expected(), config).unwrap().0;
    rig.disk.set_cold(true);
    rig
}

fn run_loads(store: &mut Store<SimDisk>) -> usize {
    let _another_thread = ReadRule::blocking_reads();
    std::iter::from_fn(|| store.begin_load().map(|job| store.finish_load(job.run()).unwrap())).count()
}

#[test]
fn hashes_are_loaded_once_and_stay_for_a_turn_however_small_the_cache_is() {
    let Rig { mut store, .. } = cold(Rig::with_slots(8));
    let (chunks, _rule): (Vec<ChunkId>, _) =
        ((0..8).map(|index| chunk(1, index)).collect(), ReadRule::no_blocking_reads());
    assert!((0..3).all(|_| !store.has_hashes(pg(0), &chunks)));
    assert_eq!(run_loads(&mut store), 1);
    assert!(store.has_hashes(pg(0), &chunks));
    chunks.iter().for_each(|chunk| assert_eq!(store.absent_blocks(pg(0), *chunk, WHOLE).unwrap(), 2));
    store.release_loaded();
    assert!(!store.has_hashes(pg(0), &chunks));
    (0..2).for_each(|_| store.drop_unwanted_loads());
    assert_eq!(run_loads(&mut store), 0, "nobody has asked again");
}

#[test]
#[cfg(debug_assertions)]
#[should_panic = "the data thread reads from a device"]
fn a_disk_refuses_a_blocking_read_of_the_owner() {
    let (rig, _rule) = (cold(Rig::with_slots(1)), ReadRule::no_blocking_reads());
    drop(rig.store.block_hashes(pg(0), chunk(1, 0)));
}

#[test]
fn hashes_that_a_checkpoint_has_overtaken_are_not_used() {
    catches(&[Mutant::UseOutdatedLoad], || {
        let mut rig = cold(Rig::with_slots(1));
        assert!(!rig.store.has_hashes(pg(0), &[chunk(1, 0)]));
        let loaded = rig.store.begin_load().unwrap().run();
        rig.discard(0, 0..3);
        rig.checkpoint_once();
        rig.store.finish_load(loaded).unwrap();
        assert_eq!(rig.store.absent_blocks(pg(0), chunk(1, 0), WHOLE).unwrap(), 5);
    });
}

#[test]
fn entries_are_loaded_for_a_replica_that_lacks_them() {
    let mut rig = cold(Rig::with_slots(1));
    let end = rig.store.log_end(pg(0)).unwrap();
    rig.write(0, 0..1);
    rig.write(1, 0..BLOCKS);
    let (wanted, _rule) = (rig.store.entries_after(pg(0), end, 9, 1 << 20).unwrap(), ReadRule::no_blocking_reads());
    assert_eq!(rig.store.entries_in_memory(pg(0), end, 9, 1 << 20).unwrap(), None);
    run_loads(&mut rig.store);
    assert_eq!(rig.store.entries_in_memory(pg(0), end, 9, 1 << 20).unwrap(), Some(wanted));
}

#[test]
fn damage_and_its_end_are_known_while_the_hashes_are_not_in_memory() {
    let rig = Rig::with_slots(2);
    rig.disk.remove(&rig.locate(0).blocks.path).unwrap();
    let mut rig = cold(rig);
    for loads in [1, 0] {
        assert!(rig.store.seems_damaged(pg(0)));
        assert_eq!(run_loads(&mut rig.store), loads);
        rig.store.release_loaded();
    }
    for index in 0..2 {
        rig.delete(index);
        rig.write(index, 0..3);
    }
    rig.checkpoint_once();
    let _rule = ReadRule::no_blocking_reads();
    assert!(!rig.store.seems_damaged(pg(0)));
}
