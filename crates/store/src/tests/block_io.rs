//! Direct reads and writes of slots (design 6.10): on a real file system, and their order on the simulated one.

use super::any_disk::AnyDisk;
use super::model::{BLOCKS, VOLUME, block_bytes, chunk, expected, identity, pg, place_of, write};
use crate::disk::OpenMode;
use crate::fault::{PowerLoss, SimDisk};
use crate::region::Region;
use crate::region::block_io::{self, BlockRead, BlockWrite};
use crate::{DeviceSpeed, Disk, DiskFile, Geometry, Mutant, ReadOutcome, RealDisk, Store, StoreConfig};
use std::collections::BTreeSet;
use std::os::fd::AsRawFd;
use std::path::Path;
use weft_types::io_route::IoRoute;
use weft_types::{BLOCK_SIZE, BlockIndex, BlockRange, ChunkSize, aligned};

/// `None` where the file system has no direct I/O.
fn directory_with_direct_io() -> Option<(tempfile::TempDir, AnyDisk)> {
    let directory = tempfile::tempdir().unwrap();
    let disk = AnyDisk::new(RealDisk::new(directory.path()).unwrap());
    let is_supported = disk.open("file", OpenMode::Create).unwrap().direct_descriptor().is_some();
    disk.remove("file").unwrap();
    if !is_supported {
        weft_types::test_notes::skipped("the temporary directory has no direct I/O");
    }
    is_supported.then_some((directory, disk))
}

fn cached_pages(path: &Path) -> usize {
    let file = std::fs::File::open(path).unwrap();
    let length = file.metadata().unwrap().len() as usize;
    let mut pages = vec![0u8; length.div_ceil(BLOCK_SIZE)];
    // SAFETY: the mapping is new, allows no access and ends here. The kernel writes a byte for each page, which is a block or more.
    unsafe {
        let mapping = libc::mmap(std::ptr::null_mut(), length, libc::PROT_NONE, libc::MAP_SHARED, file.as_raw_fd(), 0);
        assert_eq!(libc::mincore(mapping, length, pages.as_mut_ptr()), 0);
        libc::munmap(mapping, length);
    }
    pages.iter().filter(|page| *page & 1 == 1).count()
}

#[test]
fn more_writes_than_a_context_holds_arrive_from_any_buffer_and_one_that_fails_spares_the_others() {
    const WRITES: usize = 300;
    let Some((directory, disk)) = directory_with_direct_io() else { return };
    let slot_of = |mode| Region::whole(disk.open("file", mode).unwrap()).at(1 << 20, (2 * WRITES * BLOCK_SIZE) as u64);
    let (slot, read_only) = (slot_of(OpenMode::Create), slot_of(OpenMode::ReadOnly));
    let blocks = (0..WRITES as u64).flat_map(block_bytes).collect::<Vec<u8>>();
    let (even, odd) = (aligned::copy_of(&blocks), aligned::copy_of(&[&[0][..], &blocks].concat()));
    let offset_of = |number: usize| (2 * number * BLOCK_SIZE) as u64;
    let mut writes: Vec<_> = (0..WRITES)
        .map(|number| {
            let all = if number % 2 == 0 { &even[..] } else { &odd[1..] };
            BlockWrite { slot: &slot, offset: offset_of(number), bytes: &all[number * BLOCK_SIZE..][..BLOCK_SIZE] }
        })
        .collect();
    writes.insert(7, BlockWrite { slot: &read_only, offset: BLOCK_SIZE as u64, bytes: &even[..BLOCK_SIZE] });
    writes.insert(200, BlockWrite { slot: &slot, offset: offset_of(WRITES), bytes: &even[..BLOCK_SIZE] });
    let results = block_io::write_all(&writes);
    assert_eq!((0..writes.len()).filter(|at| results[*at].is_err()).collect::<Vec<_>>(), [7, 200]);

    let mut read = aligned::zeroed(blocks.len());
    let reads = read.chunks_mut(BLOCK_SIZE).zip(0..).map(|(buffer, number)| BlockRead {
        slot: &slot,
        offset: offset_of(number),
        buffer,
    });
    assert!(block_io::read_all(&mut reads.collect::<Vec<_>>()));
    assert!(read == blocks);
    assert!(
        !block_io::read_all(&mut [BlockRead {
            slot: &slot,
            offset: offset_of(WRITES - 1),
            buffer: &mut read[..2 * BLOCK_SIZE]
        }]),
        "past the end"
    );
    assert_eq!(cached_pages(&directory.path().join("file")), 0);
}

#[test]
fn streams_checkpoints_and_scrubs_leave_the_page_cache_as_it_was() {
    let Some((directory, disk)) = directory_with_direct_io() else { return };
    let mut store = store_on(disk, StoreConfig { direct_blocks: 4, ..StoreConfig::small() }, 64 << 10);
    // An adopted slot, a block from the journal, and a slot that is copied.
    for (first, count) in [(0, BLOCKS / 2), (BLOCKS - 1, 1), (BLOCKS / 2, 2), (0, 4)] {
        let entry = write(store.log_end(pg(0)).unwrap(), 1, chunk(1, 0), first, count, 100);
        store.append(pg(0), &[&entry]).unwrap();
        store.set_committed(pg(0), entry.header.position).unwrap();
        store.checkpoint_now().unwrap();
    }
    let path = directory.path().join(place_of(&store, chunk(1, 0), 0).0);
    let job = || store.prepare_read(pg(0), chunk(1, 0), BlockRange::new(BlockIndex(0), BLOCKS)).unwrap();
    let bytes_of = |outcome: crate::Result<ReadOutcome>| match outcome.unwrap() {
        ReadOutcome::Done { bytes, bad } if bad.is_empty() => bytes,
        other => panic!("{other:?}"),
    };
    let streamed = bytes_of(job().by_route(IoRoute::Direct).run());
    assert!(streamed[..BLOCK_SIZE] == block_bytes(100) && streamed == bytes_of(job().run_from_device()));
    assert_eq!(cached_pages(&path), 0);

    // After an opening, a short read fetches its page of hashes into the same buffer.
    let config = StoreConfig { checked_chunks: 0, ..StoreConfig::small() };
    drop(store);
    let store = Store::open(AnyDisk::new(RealDisk::new(directory.path()).unwrap()), expected(), config).unwrap().0;
    let job = || store.prepare_read(pg(0), chunk(1, 0), BlockRange::new(BlockIndex(0), BLOCKS)).unwrap();
    let planned = job().by_route(IoRoute::Direct).plan().unwrap();
    assert!(planned.bytes.len() > streamed.len() && aligned::is_aligned(&planned.bytes));
    assert!(streamed == bytes_of(Ok(planned.read_direct().unwrap())));
    assert_eq!(cached_pages(&path), 0);

    assert!(streamed == bytes_of(job().run()));
    let cached = cached_pages(&path);
    assert!(cached > 0 && streamed == bytes_of(job().run_from_device()));
    assert_eq!(cached_pages(&path), cached, "the scrub has evicted what guests read");
}

/// A store with one group, whose data files exist.
fn store_on(disk: AnyDisk, config: StoreConfig, chunk_bytes: u32) -> Store<AnyDisk> {
    Store::format(&disk, identity(), &config).unwrap();
    let mut store = Store::open(disk, expected(), config).unwrap().0;
    store.register_volume(VOLUME, ChunkSize::new(chunk_bytes).unwrap()).unwrap();
    store.create_pg(pg(0)).unwrap();
    store.checkpoint_now().unwrap();
    store
}

fn begin_chunk(store: &mut Store<AnyDisk>, index: u32, blocks: u16) {
    let entry = write(store.log_end(pg(0)).unwrap(), 1, chunk(1, index), 0, blocks, 100);
    store.append(pg(0), &[&entry]).unwrap();
    store.set_committed(pg(0), entry.header.position).unwrap();
}

fn routes(store: &Store<AnyDisk>) -> Vec<IoRoute> {
    let route = |is_direct| if is_direct { IoRoute::Direct } else { IoRoute::PageCache };
    store.incoming().slots.values().map(|held| route(held.segment.file.is_direct())).collect()
}

#[test]
fn a_slow_disk_takes_large_writes_through_the_page_cache_and_those_of_small_chunks_through_the_journal() {
    if directory_with_direct_io().is_some() {
        super::slots::catches(&[Mutant::BufferSmallSlot], slow_disk_buffers_only_large_slots);
    }
}

fn slow_disk_buffers_only_large_slots() {
    for (chunk_bytes, wanted) in [(2 << 20, &[IoRoute::PageCache][..]), (1 << 20, &[])] {
        let Some((directory, disk)) = directory_with_direct_io() else { return };
        let mut store =
            store_on(disk, StoreConfig { device_speed: DeviceSpeed::Slow, ..StoreConfig::small() }, chunk_bytes);
        begin_chunk(&mut store, 0, 8);
        assert_eq!(routes(&store), wanted);
        let slots = store.incoming().slots.values();
        let paths: Vec<_> = slots.map(|held| directory.path().join(held.place.file.path())).collect();
        assert!(paths.iter().all(|path| cached_pages(path) > 0));
        store.sync_now().unwrap();
        assert!(paths.iter().all(|path| cached_pages(path) == 0));
    }
}

#[test]
fn a_lone_short_write_begins_a_buffered_slot_and_a_queued_or_long_one_a_direct_slot() {
    let Some((_directory, disk)) = directory_with_direct_io() else { return };
    let geometry = Geometry { data_file_bytes: 64 << 20, ..StoreConfig::small().geometry };
    let config = StoreConfig { segment_bytes: 2 << 20, backlog_bytes: 1 << 20, geometry, ..StoreConfig::small() };
    let mut store = store_on(disk, config, 2 << 20);
    store.defer_writes(true).unwrap();
    begin_chunk(&mut store, 0, 32);
    begin_chunk(&mut store, 1, 32);
    store.begin_write().unwrap().run();
    begin_chunk(&mut store, 2, 256);
    assert_eq!(routes(&store), [IoRoute::PageCache, IoRoute::Direct, IoRoute::Direct]);
}

#[test]
fn a_file_system_without_direct_io_takes_streams_and_checkpoints_through_the_page_cache() {
    let directory = tempfile::tempdir_in("/dev/shm").unwrap();
    let disk = AnyDisk::new(RealDisk::new(directory.path()).unwrap());
    let mut store = store_on(disk, StoreConfig { direct_blocks: 4, ..StoreConfig::small() }, 64 << 10);
    begin_chunk(&mut store, 0, 8);
    begin_chunk(&mut store, 1, 1);
    assert_eq!(routes(&store), [IoRoute::PageCache], "tmpfs states no alignment for direct I/O");
    store.checkpoint_now().unwrap();
    for index in [0, 1] {
        let job = store.prepare_read(pg(0), chunk(1, index), BlockRange::new(BlockIndex(0), 1)).unwrap();
        let outcome = job.by_route(IoRoute::Direct).run().unwrap();
        assert!(matches!(outcome, ReadOutcome::Done { bytes, bad } if bytes == block_bytes(100) && bad.is_empty()));
    }
}

#[test]
fn a_simulated_batch_completes_in_any_order_and_is_lost_until_a_sync() {
    let survivors = |earlier_writes: usize, loss: PowerLoss| {
        let (disk, ones) = (SimDisk::new(1 << 20), [1; BLOCK_SIZE]);
        let file = Region::whole(disk.open("file", OpenMode::Create).unwrap());
        (0..=earlier_writes).for_each(|_| file.write_at(&[0; 2 * BLOCK_SIZE], 0).unwrap());
        disk.sync_all().unwrap();
        disk.power_off_after(2);
        let slot = file.at(0, 2 * BLOCK_SIZE as u64);
        block_io::write_all(&[0, BLOCK_SIZE as u64].map(|offset| BlockWrite { slot: &slot, offset, bytes: &ones }));
        disk.power_cycle(loss);
        let bytes = crate::disk::read_file(&disk, "file").unwrap().unwrap();
        (bytes[0], bytes[BLOCK_SIZE])
    };
    let seen = |loss| (0..16).map(|earlier_writes| survivors(earlier_writes, loss)).collect::<BTreeSet<_>>();
    assert_eq!(seen(PowerLoss::KeepAll), [(0, 1), (1, 0)].into());
    assert_eq!(seen(PowerLoss::LoseAll), [(0, 0)].into());
}
