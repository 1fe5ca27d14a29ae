//! What a node may take of memory, and who in it may have how much.
//!
//! Responsible for: dividing the setting `memory_mib` among what grows with load. Guarantees: the shares together are less
//! than the whole, and what is left is for the program, its connections and the allocator. Must not know: who counts.

use weft_transport::quic::STREAM_WINDOW_BYTES;

/// Below this the shares are too small to work with.
pub const LEAST_MEMORY_MIB: u32 = 128;
/// What was measured as enough for the speed that the benchmark shows.
pub const DEFAULT_MEMORY_MIB: u32 = 256;
pub const MOST_MEMORY_MIB: u32 = 65_536;

/// The cached pages of one chunk's hashes.
const OPEN_CHUNK_BYTES: u64 = 9 << 10;
/// The buffers of one peer's TCP streams, when all are in use.
const TCP_PEER_BYTES: u64 = 768 << 10;
const MOST_TCP_PEERS: u64 = 512;
/// Three streams to each of two ports.
const DESCRIPTORS_PER_TCP_PEER: usize = 6;
/// The index of one entry of a journal.
const JOURNAL_ENTRY_BYTES: u64 = 80;
/// A checkpoint works on files that are open.
const LEAST_OPEN_CHUNKS: u64 = 64;
/// Each is a file descriptor.
const MOST_OPEN_CHUNKS: u64 = 4096;
/// The journal is full of them before that: 4 KiB each fill 64 GiB.
const MOST_JOURNAL_ENTRIES: u64 = 16 << 20;
/// A journal of many small writes must not be checkpointed all the time.
const LEAST_JOURNAL_ENTRIES: u64 = 16 << 10;

/// A smaller backlog would let a disk's writer thread have only one write of 1 MiB in flight.
const LEAST_BACKLOG_BYTES: u64 = 2 << 20;

/// Upper bounds, in the units of whoever keeps to them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemoryPlan {
    /// Of sled, which holds the metadata.
    pub metadata_cache_bytes: u64,
    /// Data of client writes that were taken and are not answered.
    pub client_bytes: usize,
    /// Data of requests that wait for a newer map or for room in a journal.
    pub held_bytes: usize,
    /// Received from one peer on one stream and not read.
    pub window_bytes: u32,
    /// Peers that dial one port and get TCP; later ones get QUIC.
    pub tcp_peers: usize,
    /// Data that wait for the writer, per disk.
    pub backlog_bytes: usize,
    /// Per disk.
    pub open_chunks: usize,
    /// Per disk.
    pub journal_entries: usize,
}

impl MemoryPlan {
    /// The shares of a node with so many disks.
    #[must_use]
    pub fn of(memory_mib: u32, disks: usize) -> Self {
        let whole = u64::from(memory_mib) << 20;
        let disks = u64::try_from(disks.max(1)).unwrap_or(u64::MAX);
        let per_disk = whole / 16 / disks;
        let chunks = (per_disk / OPEN_CHUNK_BYTES).clamp(LEAST_OPEN_CHUNKS, MOST_OPEN_CHUNKS);
        let entries = (per_disk / JOURNAL_ENTRY_BYTES).clamp(LEAST_JOURNAL_ENTRIES, MOST_JOURNAL_ENTRIES);
        Self {
            metadata_cache_bytes: whole / 16,
            client_bytes: bounded(whole / 16 * 3),
            backlog_bytes: bounded(per_disk.max(LEAST_BACKLOG_BYTES)),
            held_bytes: bounded(whole / 8),
            window_bytes: u32::try_from(whole / 16).unwrap_or(u32::MAX).min(STREAM_WINDOW_BYTES),
            tcp_peers: bounded((whole / 10 / TCP_PEER_BYTES).min(MOST_TCP_PEERS)),
            open_chunks: bounded(chunks),
            journal_entries: bounded(entries),
        }
    }

    /// Leaves half of the file descriptors to what cannot do with fewer: a node that cannot open a file starts again.
    #[must_use]
    pub fn within_descriptors(self, descriptors: u64, disks: usize) -> Self {
        let quarter = bounded(descriptors / 4);
        Self {
            open_chunks: self.open_chunks.min(quarter / disks.max(1)),
            tcp_peers: self.tcp_peers.min(quarter / DESCRIPTORS_PER_TCP_PEER),
            ..self
        }
    }

    /// What one of so many shards may take. The shares of a disk stay.
    #[must_use]
    pub fn of_shard(self, shards: u8) -> Self {
        let shards = usize::from(shards);
        Self {
            client_bytes: self.client_bytes / shards,
            held_bytes: self.held_bytes / shards,
            tcp_peers: self.tcp_peers / shards,
            ..self
        }
    }
}

impl Default for MemoryPlan {
    fn default() -> Self {
        Self::of(DEFAULT_MEMORY_MIB, 1)
    }
}

fn bounded(value: u64) -> usize {
    usize::try_from(value).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn together(plan: &MemoryPlan, disks: u64) -> u64 {
        let per_disk = plan.open_chunks as u64 * OPEN_CHUNK_BYTES + plan.journal_entries as u64 * JOURNAL_ENTRY_BYTES;
        let tcp = plan.tcp_peers as u64 * TCP_PEER_BYTES;
        tcp + plan.metadata_cache_bytes
            + (plan.client_bytes + plan.held_bytes) as u64
            + disks * (per_disk + plan.backlog_bytes as u64)
    }

    #[test]
    fn the_shares_leave_a_third_to_the_program_itself() {
        for mib in [LEAST_MEMORY_MIB, DEFAULT_MEMORY_MIB, 1024, MOST_MEMORY_MIB] {
            for disks in [1, 2, 4] {
                let together = together(&MemoryPlan::of(mib, disks), disks as u64);
                assert!(together <= (u64::from(mib) << 20) * 2 / 3, "{mib} MiB, {disks} disks: {together}");
            }
        }
    }

    #[test]
    fn few_file_descriptors_mean_fewer_open_chunks_and_tcp_peers() {
        let plan = MemoryPlan::of(1024, 2);
        assert_eq!(plan.within_descriptors(1 << 20, 2), plan);
        let few = plan.within_descriptors(1024, 2);
        assert_eq!((few.open_chunks, few.tcp_peers), (128, 42));
    }

    #[test]
    fn more_memory_is_more_for_everybody() {
        let (small, large) = (MemoryPlan::of(LEAST_MEMORY_MIB, 2), MemoryPlan::of(1024, 2));
        assert!(small.metadata_cache_bytes < large.metadata_cache_bytes);
        assert!(small.client_bytes < large.client_bytes && small.held_bytes < large.held_bytes);
        assert!(small.open_chunks < large.open_chunks && small.journal_entries < large.journal_entries);
    }

    #[test]
    fn a_node_with_many_disks_divides_and_keeps_each_working() {
        let plan = MemoryPlan::of(LEAST_MEMORY_MIB, 1000);
        assert_eq!((plan.open_chunks as u64, plan.journal_entries as u64), (LEAST_OPEN_CHUNKS, LEAST_JOURNAL_ENTRIES));
    }
}
