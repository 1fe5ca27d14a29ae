//! The settings of a run, and how a seed draws them before scenarios and features adjust them.

use super::file_workloads::Subjects;
use super::one_of;
use crate::cluster::node::RACKS;
use crate::oracles::pauses::PauseBound;
use crate::workloads::CHUNK_BYTES;
use crate::world::SECOND;
use std::time::Duration;
use weft_history::pairs;
use weft_store::StoreConfig;
use weft_store::fault::Random;
use weft_types::FeatureLevel;

/// Few, so that truncations and writes meet.
const CHURN_OBJECTS: u64 = 3;
/// The longest delay of a network on which no lease lasts. The network turns so slow only once the cluster serves,
/// because a new cluster would not form on it.
pub const SLOW_NETWORK_MS: u64 = 1500;

/// Settings of a run.
#[derive(Clone, Copy, Debug)]
pub struct Mix {
    pub nodes: u64,
    pub clients: usize,
    pub threads: usize,
    pub groups: u16,
    pub think_ms: u64,
    pub latency_us: u64,
    pub slow_message_percent: u64,
    pub slow_message_ms: u64,
    pub loss_percent: u64,
    pub duplicate_percent: u64,
    /// Of messages on their way when a link breaks, how many come late instead of never.
    pub late_percent: u64,
    pub late_map_percent: u64,
    pub commit_us: u64,
    pub disk_us: u64,
    pub cold_disks: bool,
    /// Longest time for which a node gathers what arrives before it acts; zero: it acts at once.
    pub batch_us: u64,
    pub drift_ppm: u64,
    pub full_queue_one_in: u64,
    /// `None`: the scrub paces itself.
    pub scrub_bytes_per_second: Option<u64>,
    pub resync_bytes_per_second: u64,
    pub beside_guests_bytes_per_second: u64,
    pub rejoin_patience: Duration,
    pub capacity_bytes: u64,
    pub faulty_ns: u64,
    /// How many operations go to one block, where they get into each other's way.
    pub hot_percent: u64,
    /// How many of the changes that are no registers are truncations, besides the usual ones.
    pub cut_percent: u64,
    /// Threads of each client that only read: the others may all wait for a write.
    pub readers: usize,
    /// Clients that only read.
    pub reading_clients: usize,
    /// Threads of each client that only write whole blocks, which needs no read.
    pub writers: usize,
    /// How many operations of threads that do all kinds are changes that are no registers, besides the usual ones, and how
    /// many objects they are spread over.
    pub churn_percent: u64,
    pub churn_objects: u64,
    /// These changes bring no data, so that journals hold many short records.
    pub short_changes: bool,
    /// Who frees blocks of these frees all of a chunk, as a guest that trims its disk.
    pub whole_discards: bool,
    pub segment_bytes: u32,
    /// Of the volume. Workloads that aim at the borders of chunks count on [`CHUNK_BYTES`].
    pub chunk_bytes: u32,
    pub hash_pages_per_chunk: u16,
    /// Bounds a store's cached pages of hashes and its open data files.
    pub open_chunks: usize,
    /// A node that has nothing to do gets few ticks.
    pub rests: bool,
    pub shards: bool,
    pub is_fair: bool,
    pub client_bytes_in_flight: usize,
    /// Of requests for a change of a set, how many arrive a second time, long after.
    pub late_change_percent: u64,
    /// Of clients' requests to nodes, so many are held back on the way.
    pub late_request_percent: u64,
    /// How many times the end of an object is asked for about when a cut of it is asked for, by somebody who knows of the cut.
    pub ends_asked: u64,
    /// Clients use no files but those of a scenario, and cut nothing beside them.
    pub registers_only: bool,
    /// Objects that clients make up without files are not cut: nobody could tell a forced replica of it.
    pub files_only_are_cut: bool,
    /// Nothing goes wrong beside the scenario that is played, except what goes with files.
    pub alone: bool,
    /// Replicas are damaged in many places, and have to be whole in the end.
    pub scatters_damage: bool,
    /// The row of the table of pairs that the run is for. Clients then take snapshots and flatten their images.
    pub paired_fault: Option<pairs::Fault>,
    /// A sync of a directory makes no names of others durable.
    pub names_apart: bool,
    /// A member that can be copied to has to be copied to, and reads to go on meanwhile, in bounded time.
    pub watch_copies: bool,
    /// Nobody who writes has to wait for a member that says nothing.
    pub watch_writes: bool,
    /// Threads of each client that work in blocks of their own, and how many of their operations are copies.
    pub threads_with_private_blocks: usize,
    pub copies_percent: u64,
    /// And how many are writes of a block where nothing is yet, besides the usual ones.
    pub fresh_percent: u64,
    /// One node's disk has so much room when clients begin, and is no larger until the faults end; zero: there is none.
    pub small_disk: u64,
    pub small_disk_kib: u64,
    /// Processes hold the read leases of the metadata group.
    pub read_leases: bool,
    /// For so long at most a node may do nothing but wait for a checkpoint; zero: nobody looks.
    pub longest_stall_ms: u64,
    /// A metadata leader that loses its majority goes on in its term until another is elected, as openraft's does, and what it
    /// proposed meanwhile is committed when the majority is back. Otherwise there is a new leader each time.
    pub leader_stays: bool,
    /// A leader keeps its lead for so long without a majority.
    pub leader_endures_ms: u64,
    /// Replicas move by themselves to where there is room.
    pub balances: bool,
    /// The last node votes and keeps no data; the volume has two replicas.
    pub witness: bool,
    /// Boxes stand in three racks.
    pub racks: bool,
    /// Clients take snapshots and clones, beside all else.
    pub snapshots: bool,
    pub flattens: bool,
    /// Clients cache names, and race in one directory beside all else.
    pub name_leases: bool,
    /// They lend names to a kernel, and read ahead.
    pub kernels: bool,
    /// They write to one file in turn, and flush it often.
    pub flushers: bool,
    /// Writes go past the journal wherever they can.
    pub direct_writes: bool,
    /// A truncation of an object with more chunks is recorded as one cut (design 6.5).
    pub cuts_above_chunks: usize,
    /// Of entries, until the end of a turn.
    pub staged_bytes: usize,
    /// Journals fill each page of this size that they begin.
    pub page_bytes: u32,
    /// A sync asks for the free space after so much was appended.
    pub unmeasured_bytes: u64,
    /// What may wait for a disk's writer, and the blocks from which a write is left to it.
    pub backlog_bytes: usize,
    pub deferred_blocks: u16,
    /// The boxes begin with a release that knows only so much.
    pub earlier_release: Option<FeatureLevel>,
    pub subjects: Subjects,
    /// See the features of these names.
    pub classes: bool,
    pub external_journals: bool,
    pub quotas: bool,
    pub io_limits: bool,
    pub local_reads: bool,
    pub shared_reads: bool,
    pub trash: bool,
    pub second_network: bool,
    /// Nodes report how their disks and links work, and the leader puts sick ones in quarantine.
    pub is_judged: bool,
    pub pause_bound: Option<PauseBound>,
}

impl Mix {
    /// Whether the faults last so long that clients run no workload that never pauses: each would cost a minute of CPU time.
    #[must_use]
    pub const fn is_long(&self) -> bool {
        self.faulty_ns > 120 * SECOND
    }

    /// For a scripted test that counts chunks or bytes, to which the small files of the background would add by chance.
    #[cfg(test)]
    pub const fn stop_background_workloads(&mut self) {
        self.faulty_ns = 121 * SECOND;
    }

    /// The same cluster without anything that goes wrong by itself.
    #[must_use]
    pub fn calm(self) -> Self {
        Self {
            slow_message_percent: 0,
            loss_percent: 0,
            duplicate_percent: 0,
            late_map_percent: 0,
            full_queue_one_in: 0,
            late_change_percent: 0,
            late_request_percent: 0,
            ..self
        }
    }
}

pub(super) fn draw_mix(random: &mut Random) -> Mix {
    Mix {
        nodes: one_of(random, &[3, 3, 3, 4, 5, 7]),
        clients: 1 + random.below(4) as usize,
        threads: 1 + random.below(3) as usize,
        groups: one_of(random, &[1, 2, 3, 4]),
        think_ms: one_of(random, &[10, 20, 40]),
        latency_us: one_of(random, &[50, 100, 200, 1000]),
        slow_message_percent: one_of(random, &[0, 0, 1, 5]),
        slow_message_ms: one_of(random, &[5, 50, 300]),
        loss_percent: one_of(random, &[0, 0, 1, 3]),
        duplicate_percent: one_of(random, &[0, 1, 3]),
        late_percent: one_of(random, &[0, 20, 60]),
        late_map_percent: one_of(random, &[0, 10, 30]),
        commit_us: one_of(random, &[300, 2000, 10_000]),
        disk_us: one_of(random, &[200, 1000, 5000]),
        cold_disks: random.chance(40),
        batch_us: one_of(random, &[0, 0, 100, 1000]),
        drift_ppm: one_of(random, &[0, 100, 10_000]),
        full_queue_one_in: one_of(random, &[0, 0, 3000]),
        scrub_bytes_per_second: one_of(random, &[None, Some(256 << 10), Some(1 << 20)]),
        resync_bytes_per_second: one_of(random, &[256 << 10, 64 << 20]),
        beside_guests_bytes_per_second: u64::MAX,
        rejoin_patience: Duration::ZERO,
        capacity_bytes: 24 << 20,
        faulty_ns: one_of(random, &[6, 10, 16]) * SECOND,
        hot_percent: 0,
        cut_percent: 0,
        readers: 0,
        reading_clients: 0,
        writers: 0,
        churn_percent: 0,
        churn_objects: CHURN_OBJECTS,
        segment_bytes: 256 << 10,
        chunk_bytes: CHUNK_BYTES,
        hash_pages_per_chunk: StoreConfig::small().geometry.least_pages_per_chunk,
        open_chunks: 16,
        rests: false,
        shards: false,
        is_fair: false,
        client_bytes_in_flight: 64 << 20,
        late_change_percent: 0,
        late_request_percent: 0,
        ends_asked: 0,
        registers_only: false,
        files_only_are_cut: false,
        short_changes: false,
        whole_discards: false,
        alone: false,
        scatters_damage: false,
        paired_fault: None,
        names_apart: false,
        watch_copies: false,
        watch_writes: false,
        threads_with_private_blocks: 0,
        copies_percent: 0,
        fresh_percent: 0,
        small_disk: 0,
        small_disk_kib: 0,
        read_leases: false,
        longest_stall_ms: 0,
        leader_stays: false,
        leader_endures_ms: 0,
        balances: false,
        witness: false,
        racks: false,
        snapshots: false,
        flattens: false,
        name_leases: false,
        kernels: false,
        flushers: false,
        direct_writes: false,
        cuts_above_chunks: 0,
        staged_bytes: 0,
        page_bytes: 1,
        unmeasured_bytes: 0,
        backlog_bytes: 0,
        deferred_blocks: 1,
        earlier_release: None,
        subjects: Subjects::default(),
        classes: false,
        external_journals: false,
        quotas: false,
        io_limits: false,
        local_reads: false,
        shared_reads: false,
        trash: false,
        second_network: false,
        is_judged: false,
        pause_bound: None,
    }
}

/// Many groups, so that each node's share is more than a few, and clients that leave time for moves.
pub(super) fn scale_out_mix(drawn: &Mix) -> Mix {
    Mix {
        nodes: RACKS,
        clients: 3,
        threads: 1,
        groups: 128,
        think_ms: 200,
        faulty_ns: SECOND,
        resync_bytes_per_second: 64 << 20,
        scrub_bytes_per_second: Some(0),
        capacity_bytes: 96 << 20,
        racks: true,
        balances: true,
        registers_only: true,
        ..drawn.calm()
    }
}
