//! Damage of chunk files moves along as damage, and nothing else is taken for it.

use super::super::chunk_file::{Trailer, chunk_path};
use super::super::inventory::INVENTORY_FILE;
use super::histories::assert_opens_whole;
use super::open;
use super::samples::Sample;
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::fault::{PowerLoss, SimDisk};
use crate::inspect::StoredChunks;
use crate::tests::model::{BLOCKS, chunk, pg, small_chunks};
use crate::tests::slots::catches;
use crate::{Mutant, Store};
use weft_types::{BlockIndex, BlockRange};

/// Each has six chunks. The second trailer of each has blocks 0 to 7, and the first one, which is newer, 0 to 13.
const AT_REST: [&str; 2] = ["at-rest", "at-rest-with-summaries"];

fn path(index: u32) -> String {
    chunk_path(pg(0), chunk(1, index))
}

/// The bad and the unknown blocks of each chunk.
fn damage(store: &Store<SimDisk>) -> [(usize, usize); 6] {
    std::array::from_fn(|index| {
        let (_, bad) = store.read_now(pg(0), chunk(1, index as u32), BlockRange::new(BlockIndex(0), BLOCKS)).unwrap();
        (bad.len(), bad.iter().filter(|bad| bad.expected.is_none()).count())
    })
}

#[test]
fn lost_files_trailers_and_blocks_stay_damaged() {
    catches(&[Mutant::GoneIsAbsent, Mutant::MigrateOldHashes], || {
        for sample in AT_REST.map(Sample::named) {
            let (disk, [newer, older]) = (sample.disk(), Trailer::offsets(small_chunks()));
            disk.remove(&path(0)).unwrap();
            assert!(disk.flip(&path(1), newer + 20, 1) && disk.flip(&path(2), older + 20, 1));
            assert!(disk.make_unreadable(&path(3), 5 << 12) && disk.flip(&path(3), 7 << 12, 1));
            assert!(disk.make_unreadable(&path(4), older));
            disk.open(&path(5), OpenMode::Existing).unwrap().set_len(3 << 12).unwrap();
            let stored = StoredChunks::of(&disk).unwrap();
            let is_lost = |index| stored.describe(pg(0), chunk(1, index)).unwrap().unwrap().newest_is_lost;
            assert_eq!([0, 1, 2, 3, 4, 5].map(is_lost), [true, true, false, false, false, true]);

            let uncopied = open(&disk).unwrap().0.take_uncopied_blocks();
            assert_eq!(Vec::from_iter(uncopied.iter().map(|it| (it.chunk, it.block.0))), [(chunk(1, 3), 5)]);
            disk.power_cycle(PowerLoss::LoseAll);
            let (store, report) = open(&disk).unwrap();
            assert_eq!(report.damaged_chunks, [0, 1, 5].map(|index| (pg(0), chunk(1, index))));
            assert_eq!(damage(&store), [(16, 16), (16, 16), (0, 0), (2, 0), (0, 0), (16, 16)]);
        }
    });
}

#[test]
fn without_an_inventory_the_trailer_beside_an_unreadable_one_is_not_believed() {
    catches(&[Mutant::MigrateReadableHashes], || {
        let disk = Sample::named("at-rest").disk();
        disk.remove(INVENTORY_FILE).unwrap();
        assert!(disk.make_unreadable(&path(1), Trailer::offsets(small_chunks())[0]));
        assert_eq!(damage(&open(&disk).unwrap().0)[..3], [(0, 0), (16, 16), (0, 0)]);
    });
}

#[test]
fn a_damaged_or_short_inventory_makes_no_chunk_look_lost() {
    let sample = Sample::named("at-rest-with-summaries");
    let length = sample.disk().open(INVENTORY_FILE, OpenMode::ReadOnly).unwrap().len().unwrap();
    for offset in (0..length).step_by(47) {
        let disk = sample.disk();
        match offset % 2 {
            0 => assert!(disk.flip(INVENTORY_FILE, offset, 1)),
            _ => disk.open(INVENTORY_FILE, OpenMode::Existing).unwrap().set_len(offset).unwrap(),
        }
        assert_opens_whole(sample, &disk);
    }
}

#[test]
fn a_lost_incoming_file_leaves_bad_blocks_and_never_older_ones() {
    let sample = Sample::named("synced-and-uncommitted");
    let disk = sample.disk();
    disk.files().iter().filter(|path| path.starts_with("incoming/")).for_each(|path| disk.remove(path).unwrap());
    let blocks = super::samples::blocks_of(&open(&disk).unwrap().0);
    let changed = Vec::from_iter(blocks.iter().filter(|line| !sample.blocks.contains(line)));
    assert!(!changed.is_empty() && changed.iter().all(|line| !line.ends_with(" 0 bad")), "{changed:?}");
}

#[test]
fn files_that_weft_did_not_make_stay() {
    let disk = Sample::named("at-rest").disk();
    disk.open("chunks/notes", OpenMode::Create).unwrap();
    drop(open(&disk).unwrap());
    assert_eq!(Vec::from_iter(disk.list("chunks").unwrap().into_iter().map(|entry| entry.name)), ["notes"]);
}
