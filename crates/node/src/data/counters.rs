//! What the data thread counts: how much of what it did, and how long each hop of a request took.
//!
//! Plain numbers, added to in place; read as a list of names and values for reports. A hop is kept in nanoseconds and
//! reported in microseconds, so that short ones do not round to nothing.

use super::damage::{BlockPlace, Damage};
use std::time::Duration;
use weft_types::BLOCK_SIZE;

/// Upper bounds of the latency histograms. A counter has its bound in its name, so a release may choose other ones.
const BUCKETS_US: [u64; 16] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000,
    5_000_000, 10_000_000,
];

/// More than a mount can read between two reports.
const MOST_REPORTED_READS: u32 = 1 << 20;
const MOST_REPORTED_BYTES: u64 = 1 << 34;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Hop {
    count: u64,
    nanoseconds: u64,
    longest_nanoseconds: u64,
    /// Not cumulative, so that a request adds to one of them.
    buckets: [u64; BUCKETS_US.len()],
}

impl Hop {
    pub(crate) fn took(&mut self, time: Duration) {
        self.each_took(1, time);
    }

    fn each_took(&mut self, count: u64, time: Duration) {
        let nanoseconds = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.count += count;
        self.nanoseconds = self.nanoseconds.saturating_add(nanoseconds.saturating_mul(count));
        self.longest_nanoseconds = self.longest_nanoseconds.max(nanoseconds);
        if let Some(bucket) = self.buckets.get_mut(BUCKETS_US.partition_point(|us| us * 1000 < nanoseconds)) {
            *bucket += count;
        }
    }

    pub(crate) const fn total(&self) -> Duration {
        Duration::from_nanos(self.nanoseconds)
    }

    fn list(&self, name: &str, into: &mut Vec<(String, u64)>) {
        into.push((format!("{name}_count"), self.count));
        into.push((format!("{name}_us_sum"), self.nanoseconds / 1000));
        into.push((format!("{name}_us_max"), self.longest_nanoseconds / 1000));
    }

    fn list_buckets(&self, name: &str, into: &mut Vec<(String, u64)>) {
        let mut at_most = 0;
        for (bound_us, count) in BUCKETS_US.iter().zip(self.buckets) {
            at_most += count;
            into.push((format!("{name}_us_le_{bound_us}"), at_most));
        }
    }
}

macro_rules! counters {
    ({ $($(#[$meta:meta])* $name:ident,)* } hops { $($(#[$hop_meta:meta])* $hop:ident,)* }) => {
        #[derive(Clone, Debug, Default)]
        pub(crate) struct Counters {
            $($(#[$meta])* pub(crate) $name: u64,)*
            $($(#[$hop_meta])* pub(crate) $hop: Hop,)*
            pub(crate) damage: Damage,
        }

        impl Counters {
            pub(crate) fn list(&self) -> Vec<(String, u64)> {
                let mut all = vec![$((stringify!($name).to_owned(), self.$name)),*];
                self.damage.list(&mut all);
                $(self.$hop.list(stringify!($hop), &mut all);)*
                self.list_histograms(&mut all);
                all
            }
        }
    };
}

impl Counters {
    /// Only those that the monitor exports, to keep the report short.
    fn list_histograms(&self, into: &mut Vec<(String, u64)>) {
        self.read_total.list_buckets("read_total", into);
        self.write_total.list_buckets("write_total", into);
        self.flush_total.list_buckets("flush_total", into);
        self.journal_sync.list_buckets("journal_sync", into);
    }

    /// What a mount reports to have read from this node's files. The figures are a client's, so they are bounded.
    pub(crate) fn count_local_reads(&mut self, count: u32, bytes: u64, took: Duration) {
        let count = count.min(MOST_REPORTED_READS);
        self.local_reads += u64::from(count);
        self.requests += u64::from(count);
        self.bytes_read += bytes.min(MOST_REPORTED_BYTES);
        self.read_total.each_took(count.into(), (took / count.max(1)).min(Duration::from_secs(1)));
    }

    pub(crate) fn count_repair(&mut self, place: BlockPlace) {
        self.damage.repaired(place);
        self.bytes_resynced += BLOCK_SIZE as u64;
    }

    /// Grows with all that a node does for clients, for other nodes and by itself.
    pub(crate) const fn work(&self) -> u64 {
        self.requests
            + self.peer_messages
            + self.peer_messages_unsent
            + self.appended_entries
            + self.syncs
            + self.checkpoints
            + self.trim_jobs
            + self.reads_from_memory
            + self.reads_from_disk
            + self.loads
            + self.scrubbed_blocks
    }
}

counters! { {
    requests,
    requests_refused,
    /// Of a client for the session of another one.
    requests_of_other_sessions,
    /// Waited for a newer map.
    requests_waited_for_map,
    /// Writes sent back because too many were being worked on.
    requests_without_room,
    /// The most data of writes that were being worked on at a time.
    request_bytes_most,
    /// Slowed down because a journal was filling up.
    requests_slowed,
    /// Waited because a guest of another session was delayed.
    requests_queued_for_fairness,
    /// Came to another shard than the one that leads their group.
    requests_forwarded,
    /// Of new writes that succeeded.
    bytes_written,
    bytes_read,
    /// For a client's copy: read from another group's primary, or this node's own, and written here.
    bytes_copied,
    /// Received from other replicas by resync, which also fills the replicas that move here, and by the repair of blocks.
    bytes_resynced,
    peer_messages,
    /// Not sent: no connection, or its queue is full. The protocol repeats what matters.
    peer_messages_unsent,
    /// From somebody who may not say it, or for a group that is not here.
    peer_messages_refused,
    appended_entries,
    appended_bytes,
    syncs,
    checkpoints,
    checkpoint_waits,
    /// Replicas that were stopped because their disk could not take an append.
    replica_suspensions,
    /// Short jobs that gave unused space back to the file system, or looked for some.
    trim_jobs,
    reads_from_memory,
    reads_from_disk,
    /// Jobs that read hashes or journal entries for a replica.
    loads,
    /// Entries of the chunk indexes that the data thread has looked up, and the most in one turn.
    index_visits,
    turn_visits_most,
    /// That mounts on this machine made from the node's files. They are part of `requests`, `bytes_read` and `read_total`.
    local_reads,
    /// Replicas of groups that had moved to other disks.
    leftovers_deleted,
    scrubbed_blocks,
    scrub_rounds,
    /// Groups whose replicas were compared to the end.
    scrub_comparisons,
    /// Chunks in which a replica of this node differed from the majority.
    chunks_outvoted,
    events_dropped,
} hops {
    /// From the frame's arrival to its place in the log, appended here and queued to the backups.
    write_sequence,
    /// From there to the answer: every member has it (and has synced it, where asked).
    write_replicate,
    write_total,
    read_total,
    flush_total,
    other_total,
    /// A backup's turn: from an append message's arrival to its answer.
    backup_append,
    /// One write to the journal's page cache.
    journal_append,
    /// One fdatasync, waiting for its thread included.
    journal_sync,
    /// One cold read, waiting for its thread included.
    cold_read,
    /// A turn of the loop: everything that was ready, as one batch.
    turn,
} }

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_counts_the_requests_that_took_at_most_its_bound() {
        let mut counters = Counters::default();
        for nanoseconds in [0, 100_000, 100_001, 11_000_000_000] {
            counters.write_total.took(Duration::from_nanos(nanoseconds));
        }
        let list = counters.list();
        let value = |end: &str| list.iter().find(|(name, _)| *name == format!("write_total_{end}")).unwrap().1;
        assert_eq!(["us_le_100", "us_le_250", "us_le_10000000", "count"].map(value), [2, 3, 3, 4]);
    }

    #[test]
    fn hops_shorter_than_a_microsecond_add_up() {
        let mut counters = Counters::default();
        for _ in 0..10 {
            counters.turn.took(Duration::from_nanos(300));
        }
        let list = counters.list();
        let value = |name: &str| list.iter().find(|(n, _)| n == name).map(|(_, v)| *v);
        assert_eq!(value("turn_count"), Some(10));
        assert_eq!(value("turn_us_sum"), Some(3));
        assert_eq!(value("turn_us_max"), Some(0));
        assert_eq!(value("requests"), Some(0));
    }
}
