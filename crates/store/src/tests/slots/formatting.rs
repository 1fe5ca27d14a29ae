//! A new disk has format 5, also on a file system that cannot punch holes.

use super::Rig;
use crate::disk::Disk;
use crate::fault::{PowerLoss, SimDisk};
use crate::inspect::describe_disk;
use crate::salvage::{Hints, SalvagedDisk, Where};
use crate::tests::model::{BLOCKS, block_bytes, chunk, fresh, identity, pg};
use crate::{Store, StoreConfig, TrimWork};
use std::collections::BTreeMap;
use weft_types::{BLOCK_SIZE, BlockIndex, BlockRange};

#[test]
fn a_new_disk_has_format_5_or_is_refused() {
    assert_eq!(describe_disk(&Rig::with_slots(0).disk).unwrap().format_version, 5);
    let config = StoreConfig { geometry: StoreConfig::default().geometry, ..StoreConfig::small() };
    assert!(Store::format(&SimDisk::new(2 << 20), identity(), &config).unwrap_err().is_no_space());
}

fn without_punches(chunks: u32) -> Rig {
    let disk = SimDisk::new(64 << 20);
    disk.refuse_punches();
    let mut rig = Rig { store: fresh(&disk, &Rig::config()), disk, tags: BTreeMap::new() };
    for index in 0..chunks {
        rig.write(index, 0..BLOCKS);
        rig.store.checkpoint_now().unwrap();
    }
    rig
}

#[test]
fn deleted_chunks_return_their_space_where_holes_cannot_be_punched() {
    let mut rig = without_punches(6);
    let data_blocks = |rig: &Rig| rig.disk.sync_all().map(|()| super::allocated_blocks(&rig.disk, "data/")).unwrap();
    (0..4).for_each(|index| rig.delete(index));
    rig.discard(4, 2..9);
    rig.store.checkpoint_now().unwrap();
    rig.restart(PowerLoss::LoseAll);
    rig.store.trim_now(TrimWork::Sweep).unwrap();
    assert_eq!(data_blocks(&rig), 2 * usize::from(BLOCKS));
    rig.assert_whole();
}

#[test]
fn such_a_disk_is_salvaged_without_its_state_file() {
    let rig = without_punches(3);
    rig.disk.remove("state").unwrap();
    let salvaged = SalvagedDisk::open(&rig.disk, &Hints::default()).unwrap();
    let (copy, mut bytes) = (salvaged.chunk(pg(0), chunk(1, 2)).unwrap(), vec![0; BLOCK_SIZE]);
    copy.read(Where::Chunk, BlockRange::new(BlockIndex(3), 1), &mut bytes);
    assert!(bytes == block_bytes(rig.tags[&(2, 3)]));
}
