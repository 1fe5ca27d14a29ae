//! Why a read goes to the primary instead of a replica on this machine (design 15).

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fallback {
    /// This machine has no replica of the group in sync, or local reads are off.
    NoReplica,
    /// The file is smaller than a chunk.
    SmallFile,
    /// Another session has the file open for writing.
    OtherWriter,
    /// The lease has run out, or is of a newer map than the mount has.
    NoLease,
    /// The chunk's table has not arrived.
    NoChecksums,
    /// There is no memory for it.
    ChecksumsFull,
    /// It is from before another writer, a truncation or a failover.
    OldChecksums,
    /// A block is newer than the table, or has failed locally since.
    Written,
    /// The local read was late, or the disk is paused.
    SlowDisk,
    /// The local file could not be opened or read.
    NoFile,
    /// The local replica has the block only in its journal, or is stale or corrupt.
    Mismatch,
}

impl Fallback {
    /// Each with its label in the metrics.
    pub const ALL: [(Self, &str); 11] = [
        (Self::NoReplica, "no_replica"),
        (Self::SmallFile, "small_file"),
        (Self::OtherWriter, "other_writer"),
        (Self::NoLease, "no_lease"),
        (Self::NoChecksums, "no_checksums"),
        (Self::ChecksumsFull, "checksums_full"),
        (Self::OldChecksums, "old_checksums"),
        (Self::Written, "written"),
        (Self::SlowDisk, "slow_disk"),
        (Self::NoFile, "no_file"),
        (Self::Mismatch, "mismatch"),
    ];
}
