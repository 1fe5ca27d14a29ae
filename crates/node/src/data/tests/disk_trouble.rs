//! One disk's trouble stays on that disk: who begins its reads, and what a lack of space costs (design 6.6, 6.8).

use super::queue::{KEY, Sender, node_on};
use crate::bridge::ToControl;
use crate::data::disks::opening::open_on;
use crate::data::disks::proof::CacheLife;
use crate::data::host::Host;
use crate::data::jobs::{BlockRead, Reader};
use crate::data::node::DataNode;
use crate::data::{NodeSettings, OpenedDisk, OpenedDisks};
use crate::mutants::{Mutant, plant};
use rustix::io::Errno;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::{Receiver, channel};
use weft_replication::{Action, ReadTicket};
use weft_store::disk::OpenMode;
use weft_store::fault::{PowerLoss, SimDisk};
use weft_store::{DeviceSpeed, Disk as _, DiskFile as _, StoreConfig};
use weft_types::checksum::block_hashes;
use weft_types::io_route::IoRoute;
use weft_types::{
    BLOCK_SIZE, BlockIndex, BlockRange, ChunkId, ChunkIndex, ClusterId, Effect, Entry, EntryHeader, Epoch, Incarnation,
    Lineage, LogPosition, MapVersion, NodeId, ObjectId, Sequence, TruncateGeneration,
};

const CHUNK: ChunkId = ChunkId { object: ObjectId(1), index: ChunkIndex(0) };
const AMPLE_BYTES: u64 = 16 << 20;

fn open(disk: &SimDisk, config: &StoreConfig) -> OpenedDisk<SimDisk> {
    let cache_life = || Ok(CacheLife { boot_id: "boot".to_owned(), mount_id: Some(1), journal_mount_id: None });
    open_on(disk.clone(), Path::new("disk"), ClusterId(1), config, cache_life).unwrap()
}

/// A registered node with one block on its disk.
struct Bench {
    node: DataNode<Sender>,
    disk: SimDisk,
    told: Receiver<ToControl>,
}

impl Bench {
    fn new(config: &StoreConfig, is_hard_disk: bool) -> Self {
        let (mut first, disk) = node_on(config);
        first.disks.store(KEY).unwrap().sync_now().unwrap();
        let host = first.host.clone();
        drop(first);
        let disks = OpenedDisks::gather([Ok(OpenedDisk { is_hard_disk, ..open(&disk, config) })]).unwrap();
        let (to_control, told) = channel(8);
        let settings = NodeSettings::new(ClusterId(1), NodeId(1));
        let mut node = DataNode::new(host, settings, disks, to_control, Arc::default()).unwrap();
        node.registered(Incarnation(1), MapVersion::default());
        let mut bench = Self { node, disk, told };
        bench.write_the_block();
        bench
    }

    fn write_the_block(&mut self) {
        let (range, data) = (BlockRange::new(BlockIndex(0), 1), vec![7; BLOCK_SIZE]);
        let hashes = block_hashes(KEY.pg.volume, CHUNK, range, &data);
        let effect = Effect::Write {
            chunk: CHUNK,
            range,
            hashes,
            end_bytes: data.len() as u32,
            generation: TruncateGeneration(0),
        };
        let previous = self.node.disks.store(KEY).unwrap().log_end(KEY.pg).unwrap();
        let position = LogPosition::new(Epoch(1), Sequence(previous.sequence.0 + 1));
        let header = EntryHeader { position, previous, origin: None, only_for: None, effect };
        let append = Action::Append(vec![Arc::new(Entry { header, data: data.into() })]);
        self.node.machines().carry_out(KEY, &mut vec![append, Action::SetCommitted(position)]);
        self.node.settle();
    }

    /// Somebody else takes all the space that is left.
    fn fill(&self) {
        self.disk.sync_all().unwrap();
        let usage = self.disk.usage().unwrap();
        self.disk.set_capacity(usage.total_bytes - usage.free_bytes);
    }

    fn run_jobs(&mut self) {
        while !self.node.host.jobs.borrow().is_empty() {
            self.node.host.jobs.take().into_iter().for_each(|job| self.node.complete(job()));
        }
    }

    fn tick_after(&mut self, time: Duration) {
        self.node.host.pass(time);
        assert_eq!(self.node.disks.tick(self.node.host.now()), []);
    }

    fn begin_sync(&mut self) {
        self.node.machines().carry_out(KEY, &mut vec![Action::RequestSync]);
        self.node.settle();
    }

    fn reads_on_the_data_thread(&mut self) -> bool {
        let (reader, range) = (Reader::Machine(ReadTicket(1)), BlockRange::new(BlockIndex(0), 1));
        let read =
            BlockRead { key: KEY, reader, chunk: CHUNK, range, lineage: Lineage::default(), route: IoRoute::PageCache };
        self.node.disks.read(read, &mut self.node.counters).is_some()
    }
}

#[test]
fn the_data_thread_begins_no_read_of_a_hard_disk_that_is_not_known_to_be_fast() {
    let reads = |(is_hard_disk, device_speed)| {
        Bench::new(&StoreConfig { device_speed, ..StoreConfig::small() }, is_hard_disk).reads_on_the_data_thread()
    };
    let (unknown, fast, slow) = (DeviceSpeed::Measured, DeviceSpeed::Fast, DeviceSpeed::Slow);
    assert_eq!([(false, unknown), (true, fast), (true, unknown), (false, slow)].map(reads), [true, true, false, false]);
}

#[test]
fn the_data_thread_begins_no_read_of_a_disk_while_it_stalls_or_trims() {
    let mut bench = Bench::new(&StoreConfig::small(), false);
    bench.begin_sync();
    assert!(bench.reads_on_the_data_thread());
    bench.tick_after(Duration::from_millis(400));
    assert!(!bench.reads_on_the_data_thread());
    bench.run_jobs();
    bench.tick_after(Duration::from_millis(100));
    assert!(bench.node.disks.get(KEY.disk).unwrap().checkpointing.is_trimming());
    assert!(!bench.reads_on_the_data_thread());
    bench.run_jobs();
    assert!(bench.reads_on_the_data_thread());
}

#[test]
fn a_thread_of_the_disk_takes_a_lost_ballast_again() {
    let config = StoreConfig { owner_never_waits: true, ..StoreConfig::small() };
    let mut bench = Bench::new(&config, false);
    bench.fill();
    bench.node.disks.store(KEY).unwrap().replace_beside("note", b"needs the ballast's space").unwrap();
    let has_ballast = |disk: &SimDisk| disk.takes_room("ballast", config.ballast_bytes - 1);
    assert!(!has_ballast(&bench.disk));
    bench.disk.set_capacity(AMPLE_BYTES);
    bench.tick_after(Duration::from_secs(1));
    assert!(!has_ballast(&bench.disk));
    bench.run_jobs();
    assert!(has_ballast(&bench.disk));
}

#[test]
fn a_sync_that_loses_writes_fails_the_disk() {
    let mut bench = Bench::new(&StoreConfig::small(), false);
    bench.disk.fail_writeback("journal/", Errno::IO);
    bench.begin_sync();
    bench.run_jobs();
    assert!(matches!(bench.told.try_recv(), Ok(ToControl::DiskFailed { .. })));
}

#[test]
fn a_write_without_space_ends_the_worker_and_the_next_one_opens_the_disk_but_proves_nothing() {
    const KEPT_BYTES: u64 = 16 << 10;
    let proves = |mutant| {
        plant(mutant);
        let config = StoreConfig { ballast_bytes: 0, ..StoreConfig::small() };
        let mut bench = Bench::new(&config, false);
        for path in bench.disk.files().iter().filter(|path| path.starts_with("journal/")) {
            let file = bench.disk.open(path, OpenMode::Existing).unwrap();
            file.punch(KEPT_BYTES, file.len().unwrap().saturating_sub(KEPT_BYTES)).unwrap();
        }
        bench.fill();
        let told = (0..8).find_map(|_| {
            bench.write_the_block();
            bench.told.try_recv().ok()
        });
        assert!(matches!(told, Some(ToControl::Ended { .. })), "{told:?}");
        drop(bench.node);
        bench.disk.power_cycle(PowerLoss::KeepAll);
        bench.disk.set_capacity(AMPLE_BYTES);
        open(&bench.disk, &config).last_run.proof.is_some()
    };
    assert!(!proves(None));
    assert!(proves(Some(Mutant::ProveAfterNoSpace)), "the planted bug has no effect");
}
