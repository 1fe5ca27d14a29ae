//! Writes that go past the journal (design 6.1), and entries that wait for the end of a turn.

use super::crash::{run_on, seeds};
use super::model::{BLOCKS, Check, World, block_bytes, chunk, entry, expected, fresh, pg, reopen, write};
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::fault::{PowerLoss, SimDisk};
use crate::mutants::plant;
use crate::{Mutant, Readers, Store, StoreConfig, Tail};
use weft_types::{BLOCK_SIZE, BlockIndex, BlockRange, Effect, LogPosition};

const WHOLE: BlockRange = BlockRange::new(BlockIndex(0), BLOCKS);

fn direct(config: &StoreConfig) -> (SimDisk, Store<SimDisk>) {
    let disk = SimDisk::new(64 << 20);
    disk.keep_open_files();
    let store = fresh(&disk, config);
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

#[test]
fn the_blocks_of_a_stream_are_written_once_also_over_an_older_chunk() {
    let (disk, mut store) = direct(&StoreConfig::small());
    for tag in [100, 200] {
        let journal_bytes = store.journal_pressure().used_bytes;
        (0..BLOCKS).step_by(4).for_each(|first| append(&mut store, 0, first, 4, tag));
        assert!(store.journal_pressure().used_bytes - journal_bytes < BLOCK_SIZE as u64);
        let place = store.incoming().slots.values().next().unwrap().place;
        store.checkpoint_now().unwrap();
        assert!(has(&store, tag) && store.incoming().is_empty());
        assert!(disk.flip(&place.file.path(), place.offset_bytes, 1));
        assert!(!has(&store, tag), "the blocks were copied to another slot");
    }
}

#[test]
fn writes_go_to_the_journal_beside_a_laggard_while_each_is_flushed_and_when_room_is_short() {
    let (_, mut store) = direct(&StoreConfig::small());
    store.stage(pg(0), &[write(LogPosition::ZERO, 1, chunk(1, 0), 0, 8, 100)], Readers::ClientsAndLaggard).unwrap();
    assert!(store.incoming().slots.is_empty());

    for (is_awaited, slots) in [(true, 2), (false, 4)] {
        let (_, mut store) = direct(&StoreConfig { direct_sync_bytes: 64 << 10, ..StoreConfig::small() });
        for index in 0..4 {
            append(&mut store, index, 0, 2, 100);
            if is_awaited {
                store.note_awaited_sync();
            }
            store.sync_now().unwrap();
        }
        assert_eq!(store.incoming().slots.len(), slots);
    }

    let (disk, mut store) = direct(&StoreConfig::small());
    store.refresh_space().unwrap();
    disk.set_capacity(store.space().total_bytes - store.space().writable_bytes() + store.journal_bytes());
    store.refresh_space().unwrap();
    append(&mut store, 0, 0, 8, 100);
    assert!(store.incoming().slots.is_empty());
}

#[test]
fn the_burst_of_syncs_of_one_flush_does_not_end_a_stream() {
    let (_, mut store) = direct(&StoreConfig { direct_sync_bytes: 16 << 10, ..StoreConfig::small() });
    [0, 8].into_iter().for_each(|first| append(&mut store, 0, first, 8, 100));
    for first in 0..5 {
        store.note_awaited_sync();
        append(&mut store, 1, first, 1, 100);
    }
    assert!(store.journal_pressure().used_bytes < BLOCK_SIZE as u64);
}

/// One checkpoint after the other is interrupted, with more entries each time.
fn interrupted_checkpoints(seed: u64) -> Check {
    let mut world = World::direct(seed, None);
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

fn holds(seed: u64) -> Check {
    run_on(World::direct(seed, None), seed).and_then(|()| interrupted_checkpoints(seed))
}

#[test]
fn no_crash_loses_what_went_past_the_journal() {
    for seed in 0..seeds() {
        assert_eq!(holds(seed), Ok(()), "seed {seed}");
    }
}

/// No mark covers the stream. One checkpoint adopts its slot and the next one removes it, and power fails in both.
fn is_log_whole_after_two_cuts(points: [u64; 2]) -> bool {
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
fn a_log_stays_whole_when_an_adopted_slot_goes_before_any_checkpoint_has_ended() {
    assert!((1..30).all(|first| (1..12).all(|second| is_log_whole_after_two_cuts([first, second]))));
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
