//! A new disk is made in format 5 without a conversion.

use super::Rig;
use crate::disk::Disk;
use crate::fault::{PowerLoss, SimDisk};
use crate::inspect::describe_disk;
use crate::tests::model::{expected, identity};
use crate::{NewFormat, Store, StoreConfig};

#[test]
fn a_new_disk_has_slots_at_once_and_nothing_of_the_earlier_formats() {
    let mut rig = Rig::with_slots(0);
    assert_eq!((describe_disk(&rig.disk).unwrap().format_version, rig.store.conversion()), (5, None));
    rig.write(0, 0..8);
    rig.store.checkpoint_now().unwrap();
    rig.restart(PowerLoss::LoseAll);
    rig.assert_whole();
    let names = Vec::from_iter(rig.disk.list("").unwrap().into_iter().map(|entry| entry.name));
    assert!(["chunks", "incoming", "inventory", "trash"].iter().all(|old| !names.iter().any(|name| name == old)));
}

#[test]
fn a_new_disk_keeps_an_earlier_format_if_that_is_asked_for_or_slots_do_not_fit() {
    let formatted = |new_format, capacity_bytes| {
        let disk = SimDisk::new(capacity_bytes);
        let geometry = StoreConfig::default().geometry;
        let config = StoreConfig { new_format, geometry, ..StoreConfig::small() };
        Store::format(&disk, identity(), &config).unwrap();
        let has_slots = Store::open(disk.clone(), expected(), config).unwrap().0.has_slots();
        assert_eq!(disk.files().iter().any(|path| path == "hashes"), has_slots);
        (describe_disk(&disk).unwrap().format_version, has_slots)
    };
    assert_eq!(formatted(NewFormat::Slots, 64 << 20), (5, true));
    assert_eq!(formatted(NewFormat::ChunkFiles, 64 << 20), (2, false));
    assert_eq!(formatted(NewFormat::Slots, 2 << 20), (2, false));
}
