//! Planted bugs of the client: each drops one safety rule, and a test has to notice.

weft_types::planted_bugs! {
    /// An unlock does not wait for the file's earlier operations (design 4.5).
    UnlockOvertakesWrites,
    /// The last close of a file, and the end of a session, do not wait for earlier operations (design 4.5).
    CloseOvertakesWrites,
    /// Leases run by a clock that stops while the machine sleeps (design 4.1, 4.4).
    ClockStopsInSleep,
    /// A process that closes the file keeps its locks (SEMANTICS S4).
    CloseKeepsLocks,
    /// A wait that is given up stays in the queue (SEMANTICS S4).
    ForgetToCancel,
    /// A session says that it has paused while its writes go on (design 8.2).
    PauseWithOpenGates,
    /// Reads are answered while a session does not know whether its file was sealed (design 8.2).
    ReadWhileHeld,
    /// A session pauses without telling how long its files are (design 8.2).
    PauseWithoutSize,
    /// Files are sealed before what was written to them is durable (design 8.2).
    SealBeforeFlush,
    /// A difference leaves out what was discarded (design 8.5).
    DiffForgetsHoles,
    /// A difference leaves out what was cut off and grew again (design 8.5).
    DiffForgetsCuts,
    /// A session pauses while a write that has timed out may still land (design 8.2).
    PauseWithoutSettle,
    /// Only the file's own object counts for the room that it takes (design 8.1).
    CountTopOnly,
    /// A count of no blocks is shown again later, so `tar -S` archives zeros (SEMANTICS S3.11).
    RememberEmpty,
    /// The part of a file whose blocks were not counted is shown as a hole (SEMANTICS S3.11).
    UncountedIsEmpty,
    /// A layer is placed by its own id, and not by its root's (design 8.1).
    PlaceByTop,
    /// A host that is cut off goes on to answer from its cache of names (design 9.1).
    NamesForEver,
    /// A lease counts although a recall has overtaken it (design 9.1).
    LeaseOutlivesRecall,
    /// A lease counts although a later one has overtaken it (design 9.1).
    TakeOlderLease,
    /// A session answers from its cache what it is changing itself (design 9.1).
    CacheBesideOwnChange,
    /// Names stay cached of which the leader knows nothing (design 9.1).
    KeepUnfollowedNames,
    /// The kernel keeps attributes after a recall (design 9.4).
    KernelOutlivesRecall,
    /// The kernel gets the attributes of a directory in which it has an old name (design 9.4).
    WalkToOldName,
    /// Every thread of the kernel is believed to take over its answer at once (design 9.4).
    KernelIsPrompt,
    /// A session believes that it is alone with a file after another has opened it (design 9.5).
    AloneForEver,
    /// Blocks are reserved behind the first chunk of a small file (design 9.2).
    ReserveWithoutRoom,
    /// The size that is committed beside a time that a program sets carries the time of the write (design 7).
    WriteTimeOverSetTime,
    /// A chown to the owner that a file has leaves its set-id bits (design 9.6).
    SameOwnerKeepsSetId,
    /// A chown to the owner that a file has leaves a ctime of any age (design 9.6).
    SameOwnerKeepsOldCtime,
    /// A session that is alone with a file flushes only its own changes, whatever others left there before (design 9.7).
    FlushOwnAtOnce,
    /// Answers that are held back stay so when the program has stopped to send requests, as before a migration (design 12.3).
    HoldThroughDrain,
    /// The answers that a drain releases are never paid for (design 12.3).
    ForgiveDrainedDebt,
    /// An image that was idle may use all the time since then (design 12.3).
    UnboundedBurst,
    /// A guest with a deep queue gets every answer at once, and fills the mount's budget with further writes (design 5.14).
    AnswerDeepQueueAtOnce,
    /// Requests are taken from the kernel while the budget is spent (design 5.14).
    TakeBeyondBudget,
    /// Reads get their buffers while writes have spent the budget (design 5.14).
    ReadBeyondBudget,
    /// A create, unlink or rename that the kernel sends again after a crash is carried out again (design 4.7).
    RepeatAfterCrash,
    /// An append that the kernel sends again after a crash goes to the end of the file once more (design 4.7).
    AppendAgain,
    /// An extending write is acknowledged although only the memory of its process has the size (design 4.7).
    ForgetSizeInCrash,
    /// A write of a crashed process can land after its successor has begun (design 4.7).
    AdmitLateWrites,
    /// An unlock of a crashed process can be applied after its successor has begun (design 4.7).
    AdmitLateMutations,
    /// The successor of a process that had paused for a snapshot writes to the objects that are being sealed (design 4.7).
    WriteIntoHold,
    /// A mount uses its block tables after its lease has ended (design 15.1).
    UnsharedWithoutLease,
    /// A session writes to a file that the metadata group knows it only to read (design 15.1).
    WriteAsReader,
    /// A block table is used after another session may have written to the file (design 15.1).
    TableOutlivesWriter,
    /// A block table is used in a later truncate generation (design 15.2).
    TableOutlivesTruncation,
    /// A block table is used after its group has lost writes, or has a new primary (design 15.2).
    TableOutlivesLoss,
    /// A block table is used although the lease names a newer map than the mount's (design 15.2).
    TableByOldMap,
    /// A mount's own change leaves the hashes of its blocks in the table (design 15.2).
    KeepChangedHashes,
    /// An arriving table counts for blocks whose change was under way when it was requested (design 15.2).
    TableOvertakesEarlierChange,
    /// An arriving table counts for blocks that were changed since it was requested (design 15.2).
    TableOvertakesLaterChange,
    /// A local file's bytes are returned without verification (design 15.2).
    TrustLocalFile,
    /// A read waits for a local disk as long as that takes (design 15.3).
    AwaitLocalDisk,
    /// Every local user can read the name of the socket on which a mount awaits a chunk's file (design 15.3).
    PublishSocketName,
    /// A mount goes on reading from a local disk that is much slower than the primaries (design 15.3).
    KeepSlowLocalDisk,
    /// No node hears of local reads, so a resync does not yield to them (design 15.3).
    HideLocalReads,
}

/// What a script gives without the bug, and with it.
#[cfg(test)]
pub(crate) fn without_and_with<T>(bug: Mutant, script: impl Fn() -> T) -> [T; 2] {
    let results = [None, Some(bug)].map(|bug| {
        plant(bug);
        script()
    });
    plant(None);
    results
}
