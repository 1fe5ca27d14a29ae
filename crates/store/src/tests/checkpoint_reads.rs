//! A checkpoint takes what entries do from memory, and only their blocks from the journal (design 6).

use super::model::{BLOCKS, block_bytes, chunk, entry, fresh, pg, reopen, write};
use crate::fault::SimDisk;
use crate::superblock::segment_path;
use crate::{Store, StoreConfig};
use weft_types::{
    BLOCK_SIZE, BlockIndex, BlockRange, ChunkId, Effect, LogPosition, ObjectId, PresentBlocks, TruncateGeneration,
};

const GENERATION: TruncateGeneration = TruncateGeneration(1);

const fn range(first: u16, count: u16) -> BlockRange {
    BlockRange::new(BlockIndex(first), count)
}

fn append_write(store: &mut Store<SimDisk>, chunk: ChunkId, first: u16, count: u16, tag: u64) -> LogPosition {
    let entry = write(store.log_end(pg(0)).unwrap(), 1, chunk, first, count, tag);
    store.append(pg(0), &[&entry]).unwrap();
    entry.header.position
}

fn append_one_of_each_kind(store: &mut Store<SimDisk>) {
    append_write(store, chunk(1, 0), 0, 8, 100);
    for chunk in [chunk(1, 1), chunk(2, 0), chunk(3, 0)] {
        append_write(store, chunk, 0, 1, 200);
    }
    let (first, generation) = (chunk(1, 0), GENERATION);
    for effect in [
        Effect::Nothing,
        Effect::Truncate { object: ObjectId(1), keep_blocks: 7, size_bytes: 7 * BLOCK_SIZE as u64, generation },
        Effect::Discard { chunk: first, range: range(1, 1), generation },
        Effect::Cover { chunk: first, range: range(3, 2), generation },
        Effect::Fill { chunk: first, range: range(6, 3), absent_blocks: 2, generation, present: PresentBlocks::Zero },
        Effect::DeleteChunk { chunk: chunk(2, 0) },
        Effect::DeleteObject { object: ObjectId(3) },
    ] {
        store.append(pg(0), &[entry(store.log_end(pg(0)).unwrap(), 1, effect, Vec::new())]).unwrap();
    }
}

fn damage_all_headers(disk: &SimDisk, store: &Store<SimDisk>) {
    for entry in &store.group(pg(0)).unwrap().entries {
        let segment = segment_path(entry.lap % store.config().segments);
        assert!(disk.flip(&segment, u64::from(entry.offset) + u64::from(entry.data_at) - 1, 0xff));
        assert!(
            store.read_entry(entry, crate::disk::Waiting::Allowed).is_err(),
            "the header of {} is whole",
            entry.position
        );
    }
}

#[test]
fn a_checkpoint_needs_no_header_of_the_journal_also_after_an_opening() {
    for opens_again in [false, true] {
        let (disk, config) = (SimDisk::new(64 << 20), StoreConfig::small());
        let mut store = fresh(&disk, &config);
        append_one_of_each_kind(&mut store);
        if opens_again {
            drop(store);
            store = reopen(&disk, &config);
        }
        let end = store.log_end(pg(0)).unwrap();
        store.set_committed(pg(0), end).unwrap();
        damage_all_headers(&disk, &store);
        store.checkpoint_now().unwrap();

        assert_eq!(store.applied(pg(0)).unwrap(), end);
        let block =
            |block| if [0, 2, 5].contains(&block) { block_bytes(100 + u64::from(block)) } else { vec![0; BLOCK_SIZE] };
        let (bytes, bad) = store.read_now(pg(0), chunk(1, 0), range(0, BLOCKS)).unwrap();
        assert!(bad.is_empty() && bytes == (0..BLOCKS).flat_map(block).collect::<Vec<u8>>());
        assert_eq!(store.group(pg(0)).unwrap().chunks.keys().collect::<Vec<_>>(), [&chunk(1, 0)]);
        assert_eq!(store.object_generation(pg(0), ObjectId(1)), Some(GENERATION));
    }
}

#[test]
fn an_effect_is_kept_until_its_entry_is_applied_or_cut() {
    let mut store = fresh(&SimDisk::new(64 << 20), &StoreConfig::small());
    let kept = |store: &Store<SimDisk>| store.group(pg(0)).unwrap().long_effects.count();
    let [first, second, _] = [100, 200, 300].map(|tag| append_write(&mut store, chunk(1, 0), 0, 2, tag));
    append_write(&mut store, chunk(1, 1), 0, 1, 400);
    assert_eq!(kept(&store), 3);
    store.set_committed(pg(0), first).unwrap();
    store.checkpoint_now().unwrap();
    assert_eq!(kept(&store), 2);
    store.cut_tail(pg(0), second).unwrap();
    assert_eq!(kept(&store), 1);

    // Another entry takes the place of the one that was cut.
    let last = append_write(&mut store, chunk(1, 0), 0, 2, 500);
    store.set_committed(pg(0), last).unwrap();
    store.checkpoint_now().unwrap();
    let (bytes, bad) = store.read_now(pg(0), chunk(1, 0), range(0, 2)).unwrap();
    assert!(kept(&store) == 0 && bad.is_empty() && bytes == [500, 501].map(block_bytes).concat());
}
