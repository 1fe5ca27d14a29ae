//! Planted bugs of what the gateways share: each drops one safety rule, and a test has to notice.

weft_types::planted_bugs! {
    /// An image is written without its exclusive lock (design 11.1).
    WriteWithoutLock,
    /// A new owner serves what the former one left unsynced (design 11.2).
    ServeWithoutFlush,
    /// A change is answered before it is on the disks (design 11.2).
    WriteBack,
    /// Overlapping requests run side by side (design 11.3).
    OverlapFreely,
    /// A new connection overtakes the requests that an earlier one has delivered (design 11.3).
    OvertakeBacklog,
    /// A compare-and-write gives its range up between the read and the write (design 11.3).
    CompareWithoutHold,
    /// An owner answers after its lease has ended (design 11.1).
    AnswerWithoutLease,
    /// An NFS client writes to an image from which a VM runs on a mount (design 11.8).
    WriteBesideVm,
    /// A request that waits for its image's I/O limit keeps its share of the connection's memory (design 11.9).
    HoldBudgetUnderLimit,
}
