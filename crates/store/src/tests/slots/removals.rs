//! The archive of removals: the state file stays small, and a replica never claims to know a removal that it has lost (design 6.9).

use super::{Rig, catches};
use crate::disk::{Disk, DiskFile, OpenMode, read_file};
use crate::fault::PowerLoss;
use crate::superblock::read_state;
use crate::tests::model::{chunk, pg};
use crate::{Coverage, Mutant};
use std::ops::Range;
use weft_types::LogPosition;

const ARCHIVES: [&str; 2] = ["removals.0", "removals.1"];

/// With a checkpoint after every third.
fn delete_all(rig: &mut Rig, indexes: Range<u32>) {
    for index in indexes {
        rig.write(index, 0..1);
        rig.delete(index);
        if index % 3 == 2 {
            rig.store.checkpoint_now().unwrap();
        }
    }
}

/// Whether the replica says that it knows all removals. It must then name exactly so many first chunks.
fn knows_all(rig: &Rig, deleted: u32) -> bool {
    let changes = rig.store.removed_since(pg(0), LogPosition::ZERO).unwrap();
    let is_complete = changes.coverage == Coverage::Complete;
    assert!(!is_complete || changes.chunks == Vec::from_iter((0..deleted).map(|index| chunk(1, index))), "{changes:?}");
    is_complete
}

#[test]
fn the_state_file_does_not_grow_with_the_age_of_the_disk_and_no_removal_is_forgotten() {
    let mut rig = Rig::with_slots(0);
    for deleted in (3..=120).step_by(3) {
        delete_all(&mut rig, deleted - 3..deleted);
        let in_state: usize = read_state(&rig.disk).unwrap().groups.iter().map(|(_, group)| group.removed.len()).sum();
        assert!(in_state <= Rig::config().recent_removals + 3, "the state file has {in_state} of {deleted} removals");
        if deleted % 5 == 0 {
            rig.restart(PowerLoss::LoseAll);
        }
        assert!(knows_all(&rig, deleted));
    }
    let archives = |rig: &Rig| ARCHIVES.map(|path| read_file(&rig.disk, path).unwrap().unwrap());
    let mut overwrite = || {
        rig.write(200, 0..1);
        rig.store.checkpoint_now().unwrap();
        archives(&rig)
    };
    assert!(overwrite() == overwrite(), "a checkpoint without removals writes an archive");
}

#[test]
fn a_power_loss_at_any_point_of_the_checkpoints_that_archive_forgets_no_removal() {
    for point in 1.. {
        for loss in [PowerLoss::KeepAll, PowerLoss::LoseAll, PowerLoss::Random { seed: point }] {
            let mut rig = Rig::with_slots(0);
            delete_all(&mut rig, 0..27);
            (27..40).for_each(|index| rig.delete(index));
            rig.store.checkpoint_now().unwrap();
            rig.write(200, 0..1);
            rig.delete(40);
            rig.store.sync_now().unwrap();
            let floor = |rig: &Rig| read_state(&rig.disk).unwrap().groups[0].1.removed_floor;
            let floor_before = floor(&rig);
            rig.disk.power_off_after(point);
            if rig.store.checkpoint_now().is_ok() && !rig.disk.is_off() {
                return assert!(floor(&rig) > floor_before, "nothing was archived");
            }
            rig.restart(loss);
            assert!(knows_all(&rig, 41), "point {point}, {loss:?}");
            delete_all(&mut rig, 41..54);
            rig.restart(PowerLoss::LoseAll);
            assert!(knows_all(&rig, 54), "point {point}, {loss:?}");
        }
    }
}

#[test]
fn a_replica_whose_archive_is_lost_or_outdated_says_that_it_has_forgotten_removals() {
    catches(&[Mutant::TrustAnyArchive], || {
        for is_outdated in [false, true] {
            let mut rig = Rig::with_slots(0);
            delete_all(&mut rig, 0..30);
            let old = ARCHIVES.map(|path| (path, read_file(&rig.disk, path).unwrap().unwrap()));
            delete_all(&mut rig, 30..60);
            for (path, bytes) in old {
                let bytes = if is_outdated { bytes } else { vec![7; bytes.len()] };
                rig.disk.open(path, OpenMode::Truncate).unwrap().write_at(&bytes, 0).unwrap();
            }
            rig.restart(PowerLoss::KeepAll);
            let end = rig.store.log_end(pg(0)).unwrap();
            delete_all(&mut rig, 60..90);
            rig.restart(PowerLoss::LoseAll);
            assert!(!knows_all(&rig, 90));
            let later = rig.store.removed_since(pg(0), end).unwrap();
            assert_eq!((later.coverage, later.chunks.len()), (Coverage::Complete, 30));
        }
    });
}
