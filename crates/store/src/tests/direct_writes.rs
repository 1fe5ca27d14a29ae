//! Writes that go past the journal (design 6.1), and entries that wait for the end of a turn.

use super::crash::{SEEDS_FOR_A_BUG, run_on, seeds};
use super::model::{
    BLOCKS, Check, OnFiles, World, block_bytes, chunk, entry, expected, fresh, on_files, pg, reopen, write,
};
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::fault::{PowerLoss, SimDisk};
use crate::mutants::plant;
use crate::{Mutant, Readers, Store, StoreConfig, Tail};
use weft_types::{BLOCK_SIZE, BlockIndex, BlockRange, Effect, LogPosition};

const WHOLE: BlockRange = BlockRange::new(BlockIndex(0), BLOCKS);

fn direct(config: &StoreConfig) -> (SimDisk, Store<SimDisk>) {
    let disk = SimDisk::new(64 << 20);
    disk.keep_open_files();
    let mut store = fresh(&disk, config);
    store.allow_direct_writes().unwrap();
    (disk, store)
}

fn append(store: &mut Store<SimDisk>, index: u32, first: u16, count: u16, tag: u64) {
    let entry = write(store.log_end(pg(0)).unwrap(), 1, chunk(1, index), first, count, tag);
    store.append(pg(0), &[&entry]).unwrap();
    store.set_committed(pg(0), entry.header.position).unwrap();
}

fn has(store: &Store<SimDisk>, tag: u64) -> bool {
    let (bytes, bad) = store.read_now(pg(0), chunk(1, 0), WHOLE).unwrap();
    bad.is_empty() && bytes == (0..BLOCKS).flat_map(|block| block_bytes(tag + u64::from(block))).collect::<Vec<u8>>()
}

fn incoming(disk: &SimDisk) -> Vec<String> {
    disk.list("incoming").unwrap().into_iter().map(|file| format!("incoming/{}", file.name)).collect()
}

#[test]
fn the_blocks_of_a_stream_are_written_once_also_over_an_older_file() {
    let _files = OnFiles::begin();
    let (disk, mut store) = direct(&StoreConfig::small());
    for tag in [100, 200] {
        let journal_bytes = store.journal_pressure().used_bytes;
        (0..BLOCKS).step_by(4).for_each(|first| append(&mut store, 0, first, 4, tag));
        assert!(store.journal_pressure().used_bytes - journal_bytes < BLOCK_SIZE as u64);
        let file = disk.open(&incoming(&disk)[0], OpenMode::Existing).unwrap();
        store.checkpoint_now().unwrap();
        assert!(has(&store, tag) && incoming(&disk).is_empty());
        file.write_at(b"rot", 0).unwrap();
        assert!(!has(&store, tag), "the blocks were copied to another file");
    }
}

#[test]
fn a_stream_takes_the_files_that_syncs_have_made_and_the_next_process_removes_the_rest() {
    let _files = OnFiles::begin();
    let config = StoreConfig { spare_files: 3, ..StoreConfig::small() };
    let (disk, mut store) = direct(&config);
    append(&mut store, 1, 0, 8, 100);
    store.sync_now().unwrap();
    let ready = incoming(&disk);
    assert_eq!(ready.len(), 1 + 3);

    (0..BLOCKS).step_by(8).for_each(|first| append(&mut store, 0, first, 8, 100));
    append(&mut store, 2, 0, 8, 100);
    assert_eq!(incoming(&disk), ready, "the owner's thread has made a file");
    store.sync_now().unwrap();
    assert_eq!(incoming(&disk).len(), 3 + 3);

    drop(store);
    disk.power_cycle(PowerLoss::LoseAll);
    let mut store = reopen(&disk, &config);
    assert!(has(&store, 100));
    store.checkpoint_now().unwrap();
    assert!(has(&store, 100) && incoming(&disk).is_empty());
}

#[test]
fn a_disk_keeps_its_format_until_direct_writes_are_allowed() {
    let _files = OnFiles::begin();
    let (disk, config) = (SimDisk::new(64 << 20), StoreConfig::small());
    let mut store = fresh(&disk, &config);
    let version = || crate::sealed::version(&disk, crate::superblock::SUPERBLOCK).unwrap();
    append(&mut store, 0, 0, 8, 100);
    assert!(version() == 2 && disk.list("incoming").is_err());
    store.allow_direct_writes().unwrap();
    drop(store);
    let mut store = reopen(&disk, &config);
    append(&mut store, 1, 0, 8, 100);
    assert_eq!((version(), incoming(&disk).len()), (3, 1));
}

#[test]
fn writes_go_to_the_journal_beside_a_laggard_while_each_is_flushed_and_when_room_is_short() {
    let (_, mut store) = direct(&StoreConfig::small());
    store.stage(pg(0), &[write(LogPosition::ZERO, 1, chunk(1, 0), 0, 8, 100)], Readers::ClientsAndLaggard).unwrap();
    assert!(store.incoming().files.is_empty());

    let (_, mut store) = direct(&StoreConfig { direct_sync_bytes: 64 << 10, ..StoreConfig::small() });
    for index in 0..6 {
        append(&mut store, index, 0, 2, 100);
        store.sync_now().unwrap();
    }
    assert_eq!(store.incoming().files.len(), 2);

    let (disk, mut store) = direct(&StoreConfig::small());
    store.refresh_space().unwrap();
    disk.set_capacity(store.space().total_bytes - store.space().writable_bytes() + store.journal_bytes());
    store.refresh_space().unwrap();
    append(&mut store, 0, 0, 8, 100);
    assert!(store.incoming().files.is_empty());
}

#[test]
fn an_incoming_file_that_somebody_has_removed_leaves_bad_blocks_that_can_be_repaired() {
    let _files = OnFiles::begin();
    let config = StoreConfig::small();
    let (disk, mut store) = direct(&config);
    (0..BLOCKS).step_by(8).for_each(|first| append(&mut store, 0, first, 8, 100));
    store.sync_now().unwrap();
    drop(store);
    disk.remove(&incoming(&disk)[0]).unwrap();
    let mut store = reopen(&disk, &config);
    assert_eq!(store.read_now(pg(0), chunk(1, 0), WHOLE).unwrap().1.len(), usize::from(BLOCKS));
    for block in WHOLE.blocks() {
        store.repair_block(pg(0), chunk(1, 0), block, &block_bytes(100 + u64::from(block.0))).unwrap();
    }
    store.checkpoint_now().unwrap();
    assert!(has(&store, 100) && incoming(&disk).is_empty());
}

#[test]
fn a_checkpoint_that_runs_out_of_room_after_an_adoption_is_made_good_by_the_next() {
    let _files = OnFiles::begin();
    let mut adopted_in_vain = 0;
    for (pages, ballast_bytes) in (0..12).flat_map(|pages| [(pages, 0), (pages, 64 << 10)]) {
        let config = StoreConfig { ballast_bytes, ..StoreConfig::small() };
        let (disk, mut store) = direct(&config);
        for tag in [100, 200] {
            store.checkpoint_now().unwrap();
            (0..BLOCKS).step_by(8).for_each(|first| append(&mut store, 0, first, 8, tag));
        }
        // The old file is in the cache from here on.
        store.block_hashes(pg(0), chunk(1, 0)).unwrap();
        let usage = disk.usage().unwrap();
        disk.set_capacity(usage.total_bytes - usage.free_bytes + pages * BLOCK_SIZE as u64);
        adopted_in_vain += usize::from(store.checkpoint_now().is_err() && incoming(&disk).is_empty());
        assert!(has(&store, 200), "{pages} pages");
        disk.set_capacity(usage.total_bytes);
        (0..BLOCKS).step_by(2).for_each(|first| append(&mut store, 0, first, 2, 300));
        store.checkpoint_now().unwrap();
        assert!(has(&store, 300), "{pages} pages");
        drop(store);
        disk.power_cycle(PowerLoss::LoseAll);
        assert!(has(&reopen(&disk, &config), 300), "{pages} pages");
    }
    assert!(adopted_in_vain > 0);
}

/// One checkpoint after the other is interrupted, with more entries each time.
fn interrupted_checkpoints(seed: u64, mutant: Option<Mutant>) -> Check {
    let mut world = World::direct(seed, mutant);
    for _ in 0..12 {
        for _ in 0..world.random.below(12) {
            world.step()?;
        }
        for group in world.store().pgs().collect::<Vec<_>>() {
            let end = world.store().log_end(group).unwrap();
            world.store().set_committed(group, end).unwrap();
        }
        world.disk.power_off_after(1 + world.random.below(50));
        // It fails unless it is short.
        drop(world.checkpoint_whole());
        let loss = [PowerLoss::LoseAll, PowerLoss::KeepAll, PowerLoss::Random { seed }][world.random.below(3) as usize];
        world.crash(loss)?;
    }
    Ok(())
}

fn holds(seed: u64, mutant: Option<Mutant>) -> Check {
    run_on(World::direct(seed, mutant), seed).and_then(|()| interrupted_checkpoints(seed, mutant))
}

#[test]
fn no_crash_loses_what_went_past_the_journal() {
    for seed in 0..seeds() {
        assert_eq!(holds(seed, None), Ok(()), "seed {seed}");
    }
}

#[test]
fn planted_bugs_of_direct_writes_are_caught() {
    let _files = OnFiles::begin();
    use Mutant::{AdoptPart, ForgetAdoption, SkipIncomingNames, SkipIncomingSync, TrustIncoming};
    for mutant in [SkipIncomingSync, SkipIncomingNames, TrustIncoming, AdoptPart, ForgetAdoption] {
        let fails = |seed| !matches!(std::panic::catch_unwind(|| holds(seed, Some(mutant))), Ok(Ok(())));
        assert!((0..SEEDS_FOR_A_BUG).any(fails), "{mutant:?}");
    }
}

/// No mark covers the stream. One checkpoint adopts its file and the next one removes it, and power fails in both.
fn is_log_whole_after_two_cuts(points: [u64; 2], mutant: Option<Mutant>) -> bool {
    plant(mutant);
    let config = StoreConfig::small();
    let (disk, mut store) = direct(&config);
    append(&mut store, 0, 0, 8, 100);
    let stream = store.log_end(pg(0)).unwrap();
    let delete = entry(stream, 1, Effect::DeleteChunk { chunk: chunk(1, 0) }, Vec::new());
    store.append(pg(0), &[&delete]).unwrap();
    for (point, committed) in points.into_iter().zip([stream, delete.header.position]) {
        store.set_committed(pg(0), committed).unwrap();
        let Some(job) = store.begin_checkpoint().unwrap() else { return true };
        disk.power_off_after(point);
        drop((job.run(), store));
        disk.power_cycle(PowerLoss::KeepAll);
        store = reopen(&disk, &config);
        if store.log_end(pg(0)).unwrap() != delete.header.position {
            return false;
        }
    }
    true
}

#[test]
fn a_log_stays_whole_when_an_adopted_file_goes_before_any_checkpoint_has_ended() {
    let holds =
        |mutant| (1..30).all(|first| (1..12).all(|second| is_log_whole_after_two_cuts([first, second], mutant)));
    assert!(holds(None));
    assert_eq!(on_files(|| [None, Some(Mutant::AdoptWithoutMark)].map(holds)), [true, false]);
}

/// The process is killed after a write that no sync mark covers, and the disk loses the file with its blocks.
fn tail_after_losing_incoming_blocks(mutant: Option<Mutant>) -> Tail {
    plant(mutant);
    let config = StoreConfig::small();
    let (disk, mut store) = direct(&config);
    store.sync_now().unwrap();
    store.append(pg(0), &[&write(LogPosition::ZERO, 1, chunk(1, 0), 0, 8, 100)]).unwrap();
    drop(store);
    disk.power_cycle(PowerLoss::KeepAll);
    let has_first_block = |path: &String| {
        let mut bytes = vec![0; BLOCK_SIZE];
        disk.open(path, OpenMode::ReadOnly).unwrap().read_at(&mut bytes, 0).unwrap();
        bytes == block_bytes(100)
    };
    disk.remove(&disk.files().into_iter().find(has_first_block).unwrap()).unwrap();
    let (store, report) = Store::open(disk, expected(), config).unwrap();
    assert_eq!(store.log_end(pg(0)).unwrap(), LogPosition::ZERO);
    plant(None);
    report.tail
}

#[test]
fn a_last_entry_whose_incoming_blocks_are_lost_leaves_a_gap() {
    assert_eq!(tail_after_losing_incoming_blocks(None), Tail::Gap);
    assert_eq!(on_files(|| tail_after_losing_incoming_blocks(None)), Tail::Gap);
    assert_eq!(tail_after_losing_incoming_blocks(Some(Mutant::LostBlocksAreTorn)), Tail::Whole);
}

#[test]
fn staged_entries_can_be_sent_at_once_and_reach_the_disk_when_they_are_written() {
    let (disk, config) = (SimDisk::new(64 << 20), StoreConfig { staged_bytes: 32 << 10, ..StoreConfig::small() });
    for is_written in [false, true] {
        let mut store = if is_written { reopen(&disk, &config) } else { fresh(&disk, &config) };
        let entries = [0, 1].map(|group| (pg(group), write(LogPosition::ZERO, 1, chunk(1, 0), 0, 1, group.into())));
        entries.iter().for_each(|(group, entry)| store.stage(*group, &[entry], Readers::Clients).unwrap());
        for (group, entry) in &entries {
            assert_eq!(
                store.entries_after(*group, LogPosition::ZERO, 9, 1 << 20).unwrap(),
                std::slice::from_ref(entry)
            );
        }
        if is_written {
            store.write_staged().unwrap();
        }
        drop(store);
        assert_eq!(reopen(&disk, &config).log_end(pg(1)).unwrap() > LogPosition::ZERO, is_written);
    }
}

super::model::also_on_files!(
    no_crash_loses_what_went_past_the_journal,
    writes_go_to_the_journal_beside_a_laggard_while_each_is_flushed_and_when_room_is_short
);
