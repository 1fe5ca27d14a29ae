//! From which mean duration of a sync a disk counts as slow.
//!
//! The leader compares a disk with the median of its peers over seconds, and quarantines it. Health compares it with the fastest disk over
//! a minute, and only warns. So health also names disks that are all slow together, where a quarantine would not help.

pub mod quarantine {
    pub const TIMES_ITS_PEERS: u64 = 4;
    /// A healthy hard disk syncs in less.
    pub const SLOW_US: u64 = 50_000;
    /// The same for a disk that can be compared only with disks of another class.
    pub const SLOW_BESIDE_OTHER_CLASS_US: u64 = 200_000;
    pub const FEWEST_SYNCS: u64 = 3;
}

pub mod warning {
    use std::time::Duration;

    pub const TIMES_THE_FASTEST: u64 = 3;
    /// A sync of a healthy hard disk takes 20 ms at most.
    pub const SLOW_MS: u64 = 100;
    /// Slow even if all other disks are as slow.
    pub const SLOW_BY_ITSELF_MS: u64 = 1000;
    /// Quick syncs between long stalls hide those in the mean. So less is enough where syncs take most of the time.
    pub const STALLING_MS: u64 = 40;
    pub const FEWEST_SYNCS: u64 = 10;
    /// On flash even that mean stays low, so a node also adds up the syncs that take this long.
    pub const STALL: Duration = Duration::from_millis(250);
    pub const STALL_WINDOW: Duration = Duration::from_secs(60);
    pub const STALLED_PERCENT: u64 = 50;
}
