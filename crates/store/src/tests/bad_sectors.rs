//! One unreadable sector in blocks, hashes or the journal: nothing wrong is read, and the disk stays in use where it can.

use super::model::{block_bytes, chunk, expected, fresh, pg, place_of, reopen, write};
use crate::fault::{PowerLoss, SimDisk};
use crate::mutants::plant;
use crate::superblock::segment_path;
use crate::{Mutant, Repaired, Store, StoreConfig, StoreError};
use weft_types::{BlockIndex, BlockRange, ChunkId, LogPosition};

const CHUNK: ChunkId = chunk(1, 0);
const PAGE: u64 = 4096;

fn config(mutant: Option<Mutant>) -> StoreConfig {
    plant(mutant);
    // All blocks go through the journal.
    StoreConfig { page_bytes: 4096, direct_blocks: u16::MAX, ..StoreConfig::small() }
}

fn put(store: &mut Store<SimDisk>, block: u16, tag: u64) -> LogPosition {
    let entry = write(store.log_end(pg(0)).unwrap(), 1, CHUNK, block, 1, tag - u64::from(block));
    store.append(pg(0), &[&entry]).unwrap();
    entry.header.position
}

fn apply(store: &mut Store<SimDisk>) {
    store.set_committed(pg(0), store.log_end(pg(0)).unwrap()).unwrap();
    store.checkpoint_now().unwrap();
}

/// `None`: the store reports the block as bad.
fn read(store: &Store<SimDisk>, block: u16) -> Option<Vec<u8>> {
    let (bytes, bad) = store.read_now(pg(0), CHUNK, BlockRange::new(BlockIndex(block), 1)).unwrap();
    bad.is_empty().then(|| bytes.to_vec())
}

#[test]
fn an_unreadable_page_of_hashes_makes_its_chunk_damaged_and_a_checkpoint_keeps_the_disk() {
    for is_read_first in [false, true] {
        let disk = SimDisk::new(64 << 20);
        let config = StoreConfig { checked_chunks: 0, ..config(None) };
        let mut store = fresh(&disk, &config);
        put(&mut store, 1, 11);
        put(&mut store, 9, 19);
        apply(&mut store);
        let page = store.locate(pg(0), CHUNK).unwrap().hashes.remove(0);
        drop(store);
        assert!(disk.make_unreadable(&page.path, page.offset_bytes));
        store = reopen(&disk, &config);
        assert!(!is_read_first || read(&store, 1).is_none() && store.is_damaged(pg(0)).unwrap());
        put(&mut store, 2, 12);
        apply(&mut store);
        assert_eq!([1, 2, 9].map(|block| read(&store, block)), [None, Some(block_bytes(12)), Some(block_bytes(19))]);
        assert!(store.failure().is_none() && store.is_damaged(pg(0)).unwrap());
        // Until the unreadable page is handed out again.
        for tag in 20..40 {
            put(&mut store, 1, tag);
            apply(&mut store);
        }
        assert!(!store.is_damaged(pg(0)).unwrap() && crate::disk::read_file(&disk, &page.path).is_ok());
    }
}

#[test]
fn an_unreadable_block_is_whole_after_a_repair_or_an_overwrite() {
    let disk = SimDisk::new(64 << 20);
    let mut store = fresh(&disk, &config(None));
    (0..3).for_each(|block| _ = put(&mut store, block, 10 + u64::from(block)));
    apply(&mut store);
    for (path, offset) in [0, 1].map(|block| place_of(&store, CHUNK, block)) {
        assert!(disk.make_unreadable(&path, offset));
    }
    assert_eq!([0, 1, 2].map(|block| read(&store, block)), [None, None, Some(block_bytes(12))]);
    assert_eq!(store.repair_block(pg(0), CHUNK, BlockIndex(0), &block_bytes(10)).unwrap(), Repaired::Done);
    put(&mut store, 1, 21);
    apply(&mut store);
    drop(store);
    disk.power_cycle(PowerLoss::LoseAll);
    let store = reopen(&disk, &config(None));
    assert_eq!([0, 1, 2].map(|block| read(&store, block)), [10, 21, 12].map(|tag| Some(block_bytes(tag))));
}

#[test]
fn a_checkpoint_names_the_blocks_that_it_could_not_read() {
    let disk = SimDisk::new(64 << 20);
    let mut store = fresh(&disk, &config(None));
    (0..6).for_each(|block| _ = put(&mut store, block, 10 + u64::from(block)));
    assert!(disk.make_unreadable(&segment_path(1), 2 * PAGE));
    apply(&mut store);
    let bad: Vec<u16> = (0..6).filter(|block| read(&store, *block).is_none()).collect();
    let named: Vec<u16> = store.take_uncopied_blocks().iter().map(|it| it.block.0).collect();
    assert!(bad.len() == 2 && named == bad, "{bad:?} are bad, {named:?} are named");
}

#[test]
fn an_unreadable_journalled_block_is_repaired_and_the_log_leaves_its_segment() {
    let disk = SimDisk::new(64 << 20);
    let mut store = fresh(&disk, &config(None));
    (0..6).for_each(|block| _ = put(&mut store, block, 10 + u64::from(block)));
    store.sync_now().unwrap();
    assert!(disk.make_unreadable(&segment_path(1), 2 * PAGE));
    let bad: Vec<u16> = (0..6).filter(|block| read(&store, *block).is_none()).collect();
    assert_eq!(bad.len(), 2, "a page holds parts of two blocks");
    for block in bad {
        let good = block_bytes(10 + u64::from(block));
        assert_eq!(store.repair_block(pg(0), CHUNK, BlockIndex(block), &good).unwrap(), Repaired::Done);
    }
    let is_whole = |store: &Store<SimDisk>| (0..6).all(|at| read(store, at) == Some(block_bytes(10 + u64::from(at))));
    assert!(is_whole(&store));
    apply(&mut store);
    assert!(is_whole(&store) && store.probe().is_ok());
    drop(store);
    disk.power_cycle(PowerLoss::LoseAll);
    let (mut store, report) = Store::open(disk.clone(), expected(), config(None)).unwrap();
    assert!(is_whole(&store) && report.resumed_at.is_none(), "the segment is not live any more");
    // Once around the ring.
    for tag in 100..250 {
        put(&mut store, 0, tag);
        apply(&mut store);
    }
    assert!(crate::disk::read_file(&disk, &segment_path(1)).is_ok());
}

#[test]
fn a_disk_fails_when_another_replica_needs_an_unreadable_entry_that_is_not_committed() {
    let disk = SimDisk::new(64 << 20);
    let mut store = fresh(&disk, &config(None));
    put(&mut store, 0, 10);
    assert!(disk.make_unreadable(&segment_path(1), 0) && store.probe().is_ok());
    assert!(store.entries_after(pg(0), LogPosition::ZERO, 1, usize::MAX).is_err());
    assert!(matches!(store.probe(), Err(StoreError::JournalUnreadable { .. })));
}

/// Entries over several segments: applied ones, then some that the state file knows but that are not applied, then later ones. All are
/// synced. Each page of the journal is unreadable in turn. Counts the openings that lose nothing, are refused, and lose something.
fn open_with_each_page_unreadable(mutant: Option<Mutant>) -> [usize; 3] {
    let config = config(mutant);
    let mut counts = [0; 3];
    for (segment, page) in (1..=5).flat_map(|segment| (0..16).map(move |page| (segment, page))) {
        let disk = SimDisk::new(64 << 20);
        let mut store = fresh(&disk, &config);
        let mut end = LogPosition::ZERO;
        for tag in 100..140 {
            end = put(&mut store, tag as u16 % 16, tag);
            if tag == 129 {
                store.set_committed(pg(0), end).unwrap();
            } else if tag == 135 {
                store.checkpoint_now().unwrap();
            }
        }
        store.sync_now().unwrap();
        drop(store);
        disk.power_cycle(PowerLoss::LoseAll);
        assert!(disk.make_unreadable(&segment_path(segment), page * PAGE));
        let outcome = match Store::open(disk, expected(), config.clone()) {
            Ok((store, _)) => {
                let is_not_stale = |tag| read(&store, tag as u16 % 16).is_none_or(|bytes| bytes == block_bytes(tag));
                if store.log_end(pg(0)).unwrap() == end && (124..140).all(is_not_stale) { 0 } else { 2 }
            }
            Err(StoreError::JournalUnreadable { .. } | StoreError::JournalCorrupt { .. }) => 1,
            Err(error) => panic!("page {page} of segment {segment}: {error}"),
        };
        counts[outcome] += 1;
    }
    counts
}

#[test]
fn an_unreadable_journal_sector_never_passes_for_the_end_of_the_log() {
    let [whole, refused, lossy] = open_with_each_page_unreadable(None);
    assert_eq!(lossy, 0);
    // Only the pages of the ten entries that are not applied, and the headers of four segments, cost the disk.
    assert!(refused <= 16, "{whole} opened, {refused} were refused");
    for mutant in [Mutant::UnreadableIsEnd, Mutant::SkipUnapplied] {
        assert!(open_with_each_page_unreadable(Some(mutant))[2] > 0, "{mutant:?} went unnoticed");
    }
}
