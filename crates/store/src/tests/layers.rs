//! Reads through layers, and holes (design 8.1).

use super::model::{BLOCKS, block_bytes, chunk, entry, fresh, pg, reopen, spoil_hashes, write};
use crate::fault::{PowerLoss, Random, SimDisk};
use crate::mutants::plant;
use crate::{BadBlock, Mutant, ReadJob, ReadOutcome, Store, StoreConfig, TableJob};
use weft_types::block_table::{BlockEntry, BlockTable, LayerDepth};
use weft_types::{
    BLOCK_SIZE, Below, BlockIndex, BlockRange, ChunkId, Effect, LayerNumber, Lineage, ObjectId, PresentBlocks, Reach,
    TruncateGeneration, block_hash,
};

const ALL: BlockRange = BlockRange::new(BlockIndex(0), BLOCKS);
const CHUNK_BYTES: u64 = ALL.byte_len() as u64;

/// A whole chunk fits into one entry, and the journal holds all between two checkpoints.
fn config() -> StoreConfig {
    StoreConfig { segment_bytes: 256 << 10, ..StoreConfig::small() }
}

fn layer(number: u32) -> ChunkId {
    ChunkId { object: ObjectId(1).in_layer(LayerNumber(number)), ..chunk(1, 0) }
}

fn put(store: &mut Store<SimDisk>, chunk: ChunkId, range: BlockRange, tag: u64) {
    store.append(pg(0), &[write(store.log_end(pg(0)).unwrap(), 1, chunk, range.first.0, range.count, tag)]).unwrap();
}

fn apply(store: &mut Store<SimDisk>, effect: Effect) {
    store.append(pg(0), &[entry(store.log_end(pg(0)).unwrap(), 1, effect, Vec::new())]).unwrap();
}

fn checkpoint(store: &mut Store<SimDisk>) {
    store.set_committed(pg(0), store.log_end(pg(0)).unwrap()).unwrap();
    store.checkpoint_now().unwrap();
}

/// Of layer 2, which lies on all of 1 and on so much of 0.
fn read(store: &Store<SimDisk>, range: BlockRange, reach: Reach) -> ReadJob<SimDisk> {
    store.prepare_layered_read(pg(0), layer(2), range, &lineage(reach)).unwrap()
}

fn lineage(reach: Reach) -> Lineage {
    Lineage(vec![Below { layer: LayerNumber(1), reach: Reach::All }, Below { layer: LayerNumber(0), reach }])
}

fn table(store: &Store<SimDisk>, reach: Reach) -> TableJob<SimDisk> {
    TableJob::prepare(store, pg(0), layer(2), &lineage(reach)).unwrap()
}

/// Whether each entry that the table knows describes these bytes.
fn describes(table: &BlockTable, bytes: &[u8]) -> bool {
    ALL.blocks().zip(bytes.chunks(BLOCK_SIZE)).all(|(block, bytes)| match table.get(block) {
        BlockEntry::Unknown => true,
        BlockEntry::Zeros => bytes == [0; BLOCK_SIZE],
        BlockEntry::Stored(depth, hash) => {
            hash == block_hash(pg(0).volume, layer(2 - u32::from(depth.0)), block, bytes)
        }
    })
}

#[test]
fn a_block_table_hides_what_a_truncation_hides_and_is_right_across_a_checkpoint() {
    let are_right = |mutant: Option<Mutant>| {
        plant(mutant);
        let (mut store, reach) = (fresh(&SimDisk::new(64 << 20), &config()), Reach::Bytes(CHUNK_BYTES - 1000));
        put(&mut store, layer(0), ALL, 1);
        checkpoint(&mut store);
        let ReadOutcome::Done { bytes, .. } = read(&store, ALL, reach).run().unwrap() else { panic!("nothing moved") };
        let (job, first) = (table(&store, reach), BlockRange::new(BlockIndex(0), 1));
        let before = job.run();
        assert!(matches!(before.get(first.first), BlockEntry::Stored(LayerDepth(2), _)));
        // As a lift moves it.
        put(&mut store, layer(1), first, 1);
        apply(&mut store, Effect::Discard { chunk: layer(0), range: first, generation: TruncateGeneration(0) });
        checkpoint(&mut store);
        [before, job.run()].map(|table| describes(&table, &bytes))
    };
    assert_eq!(are_right(None), [true, true]);
    assert_eq!(are_right(Some(Mutant::TableShowsHiddenBytes)), [false, false]);
}

fn any_range(random: &mut Random, most: u64) -> BlockRange {
    BlockRange::new(BlockIndex(random.below(BLOCKS.into()) as u16), 1 + random.below(most) as u16).within(ALL).unwrap()
}

#[test]
fn each_block_comes_from_the_nearest_layer_in_journal_and_files_and_after_a_power_cut() {
    let (disk, config, generation) = (SimDisk::new(64 << 20), config(), TruncateGeneration(0));
    let (mut store, mut random) = (fresh(&disk, &config), Random::new(1));
    // For each block of each layer its tag, and 0 for zeros.
    let mut model = [[None; BLOCKS as usize]; 3];
    for step in 1..4000 {
        let (number, range) = (random.below(3) as u32, any_range(&mut random, 6));
        let (chunk, blocks) =
            (layer(number), &mut model[number as usize][usize::from(range.first.0)..range.end() as usize]);
        match random.below(12) {
            0..3 => {
                put(&mut store, chunk, range, step * 10);
                blocks
                    .iter_mut()
                    .zip(step * 10 + u64::from(range.first.0)..)
                    .for_each(|(block, tag)| *block = Some(tag));
            }
            3 => {
                apply(&mut store, Effect::Cover { chunk, range, generation });
                blocks.fill(Some(0));
            }
            4 => {
                apply(
                    &mut store,
                    Effect::Fill { chunk, range, absent_blocks: range.count, generation, present: PresentBlocks::Keep },
                );
                blocks.iter_mut().for_each(|block| *block = block.or(Some(0)));
            }
            5..10 => {
                apply(&mut store, Effect::Discard { chunk, range, generation });
                blocks.fill(None);
            }
            10 => checkpoint(&mut store),
            _ => {
                store.sync_now().unwrap();
                drop(store);
                disk.power_cycle(PowerLoss::LoseAll);
                store = reopen(&disk, &config);
            }
        }
        let (range, reach) = (any_range(&mut random, BLOCKS.into()), random.below(CHUNK_BYTES));
        let bytes_of = |tag: Option<u64>| tag.filter(|tag| *tag > 0).map_or(vec![0; BLOCK_SIZE], block_bytes);
        let mut expected: Vec<u8> = model[0].into_iter().flat_map(bytes_of).collect();
        expected[reach as usize..].fill(0);
        for (block, tag) in
            model[1..].iter().flat_map(|blocks| blocks.iter().enumerate()).filter(|(_, tag)| tag.is_some())
        {
            expected[block * BLOCK_SIZE..][..BLOCK_SIZE].copy_from_slice(&bytes_of(*tag));
        }
        assert!(describes(&table(&store, Reach::Bytes(reach)).run(), &expected), "step {step}");
        let ReadOutcome::Done { bytes, bad } = read(&store, range, Reach::Bytes(reach)).run().unwrap() else {
            panic!("nothing moved")
        };
        assert!(
            bad.is_empty() && bytes == expected[range.byte_range().start as usize..][..range.byte_len()],
            "step {step}"
        );
    }
}

#[test]
fn a_file_of_holes_stays_and_takes_no_blocks() {
    let mut store = fresh(&SimDisk::new(64 << 20), &config());
    put(&mut store, ChunkId { object: layer(1).object, ..chunk(1, 1) }, ALL, 1);
    apply(&mut store, Effect::Cover { chunk: layer(1), range: ALL, generation: TruncateGeneration(0) });
    (0..3).for_each(|_| checkpoint(&mut store));
    assert!(store.chunk_info(pg(0), layer(1)).is_some());
    assert_eq!(store.allocated_blocks(pg(0), layer(1).object).unwrap(), u64::from(BLOCKS));
}

fn bad_blocks_with_lost_hashes(mutant: Option<Mutant>) -> Vec<BadBlock> {
    let disk = SimDisk::new(64 << 20);
    plant(mutant);
    let mut store = fresh(&disk, &config());
    (0..2).for_each(|number| put(&mut store, layer(number), ALL, 1));
    checkpoint(&mut store);
    spoil_hashes(&disk, &store, layer(1));
    drop(store);
    let store = reopen(&disk, &config());
    let ReadOutcome::Done { bad, .. } = read(&store, ALL, Reach::All).run().unwrap() else { panic!("nothing moved") };
    bad
}

#[test]
fn lost_hashes_end_the_search_and_name_their_layer() {
    assert_eq!(bad_blocks_with_lost_hashes(Some(Mutant::DamagedIsAbsent)), [], "the planted bug reads what is below");
    assert_eq!(
        bad_blocks_with_lost_hashes(None),
        ALL.blocks().map(|block| BadBlock { object: layer(1).object, block, expected: None }).collect::<Vec<_>>()
    );
}

#[test]
fn a_read_that_a_write_and_a_prune_overtake_is_made_again() {
    let mut store = fresh(&SimDisk::new(64 << 20), &config());
    put(&mut store, layer(0), ALL, 1);
    checkpoint(&mut store);
    let job = read(&store, ALL, Reach::All);
    put(&mut store, layer(2), ALL, 100);
    apply(&mut store, Effect::Discard { chunk: layer(0), range: ALL, generation: TruncateGeneration(0) });
    checkpoint(&mut store);
    assert!(matches!(job.run().unwrap(), ReadOutcome::Retry));
}

#[test]
fn a_read_follows_a_block_that_has_moved_to_another_layer() {
    let follows = |mutant: Option<Mutant>| {
        plant(mutant);
        let mut store = fresh(&SimDisk::new(64 << 20), &config());
        let (first, second) = (BlockRange::new(BlockIndex(0), 1), BlockRange::new(BlockIndex(1), 1));
        put(&mut store, layer(0), second, 10);
        put(&mut store, layer(1), first, 20);
        checkpoint(&mut store);
        read(&store, first, Reach::All).run().unwrap();
        assert_eq!(read(&store, first, Reach::All).below.len(), 1, "the second read goes by the map");
        put(&mut store, layer(0), first, 20);
        apply(&mut store, Effect::DeleteChunk { chunk: layer(1) });
        matches!(read(&store, first, Reach::All).run().unwrap(), ReadOutcome::Done { bytes, .. } if bytes == block_bytes(20))
    };
    assert_eq!([None, Some(Mutant::StaleLayerMap)].map(follows), [true, false]);
}
