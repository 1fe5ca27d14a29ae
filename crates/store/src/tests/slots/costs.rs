//! What slots are for: few writes for each block, little memory, an index that stays short, and streams in order.

use super::{Rig, allocated_blocks};
use crate::chunk_entry::ChunkBase;
use crate::fault::{PowerLoss, Random, SimDisk};
use crate::superblock::read_state;
use crate::tests::model::{VOLUME, block_bytes, chunk, expected, identity, pg, reopen, write};
use crate::{Store, StoreConfig};
use weft_types::{BlockIndex, BlockRange, ChunkId, ChunkSize};

#[test]
fn an_entry_takes_less_than_25_mb_for_each_terabyte() {
    let chunks = 1_000_000_000_000 / ChunkSize::DEFAULT.bytes() as usize;
    assert!(chunks * size_of::<(ChunkId, ChunkBase)>() < 25_000_000);
}

#[test]
fn an_overwrite_replaces_one_page_and_a_stream_is_written_once() {
    let mut rig = Rig::with_slots(2);
    let (before, writes) = (rig.locate(0), rig.disk.writes());
    rig.write(0, 1..2);
    rig.checkpoint_once();
    let after = rig.locate(0);
    assert!(
        after.blocks == before.blocks && after.hashes[0] != before.hashes[0] && after.hashes[1] == before.hashes[1]
    );
    // Entry, commit and mark; block and page; two frames; state.
    assert_eq!(rig.disk.writes() - writes, 8);

    rig.write(0, 0..16);
    let (incoming, writes) = (allocated_blocks(&rig.disk, "data/"), rig.disk.writes());
    rig.checkpoint_once();
    assert!(rig.locate(0).blocks != before.blocks && rig.disk.writes() - writes <= 7);
    assert_eq!(allocated_blocks(&rig.disk, "data/"), incoming);
    rig.assert_whole();
}

#[test]
fn the_index_stays_short_and_whole_through_rewrites_that_restarts_interrupt() {
    let (mut rig, mut random, mut interrupted) = (Rig::with_slots(0), Random::new(1), 0);
    for round in 0..300 {
        (0..=random.below(8)).for_each(|_| rig.write(random.below(400) as u32, 3..4));
        rig.delete(random.below(400) as u32);
        rig.store.checkpoint_now().unwrap();
        let index = read_state(&rig.disk).unwrap().slots.unwrap().index;
        assert!(index.frames < 25, "{index:?}");
        if round % 2 == 0 && index.rewrite.is_some() {
            interrupted += 1;
            rig.restart(PowerLoss::LoseAll);
            rig.assert_whole();
        }
    }
    assert!(interrupted > 5);
    rig.restart(PowerLoss::LoseAll);
    rig.assert_whole();
}

#[test]
fn chunks_of_every_size_keep_their_blocks_with_the_default_geometry() {
    for size in (16..=27).map(|bits| ChunkSize::new(1 << bits).unwrap()) {
        let (disk, config) =
            (SimDisk::new(1 << 30), StoreConfig { geometry: StoreConfig::default().geometry, ..Rig::config() });
        Store::format(&disk, identity(), &config).unwrap();
        let (mut store, _) = Store::open(disk.clone(), expected(), config.clone()).unwrap();
        store.register_volume(VOLUME, size).and_then(|()| store.create_pg(pg(0))).unwrap();
        let firsts = [1, size.blocks() / 2 - 1, size.blocks() - 2];
        for (index, first) in [0, 1].into_iter().flat_map(|index| firsts.map(|first| (index, first))) {
            store.append(pg(0), &[write(store.log_end(pg(0)).unwrap(), 1, chunk(1, index), first, 2, 9)]).unwrap();
            store.set_committed(pg(0), store.log_end(pg(0)).unwrap()).and_then(|()| store.checkpoint_now()).unwrap();
        }
        drop(store);
        let store = reopen(&disk, &config);
        for first in firsts {
            let (bytes, bad) = store.read_now(pg(0), chunk(1, 1), BlockRange::new(BlockIndex(first - 1), 3)).unwrap();
            let wanted =
                [vec![0; 4096], block_bytes(9 + u64::from(first)), block_bytes(10 + u64::from(first))].concat();
            assert!(bytes == wanted && bad.is_empty(), "{size:?}");
        }
        assert_eq!(store.bytes_in_files(pg(0)).unwrap(), 12 << 12);
    }
}
