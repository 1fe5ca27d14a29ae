//! Planted bugs of the store: each drops one safety rule, and a test has to notice.

weft_types::planted_bugs! {
    /// A sync reports success without having synced.
    SkipFsync,
    /// The sync mark is written before its sync.
    MarkBeforeFsync,
    /// Records of a recycled segment's earlier lap are accepted.
    IgnoreLap,
    /// Uncommitted entries are applied to the data files.
    ApplyUncommitted,
    /// A cut is not written to the journal.
    ForgetCut,
    /// A failed sync does not poison the store.
    RetryFsync,
    /// Records behind a bad one are not told apart from new ones of a later life.
    IgnoreLife,
    /// Replay does not check block data against the entry's hashes.
    TrustData,
    /// Files of the Raft log are removed before what makes them needless is synced.
    RemoveBeforeSync,
    /// Files of the Raft log are removed without waiting for the removal of the one before.
    RemoveInAnyOrder,
    /// The Raft log builds on names that a crashed process may not have synced.
    TrustNames,
    /// What a crash left behind the end of the Raft log stays there.
    KeepTail,
    /// A small file takes its name before its contents are synced.
    RenameBeforeSync,
    /// Recovery tells entries apart by their sequence number alone.
    SequenceAlone,
    /// A ballast that does not fit back right after it was given up is forgotten.
    ForgetBallast,
    /// What an opening has to write takes no room of the ballast.
    BeginWithoutBallast,
    /// A cut leaves the dedupe records of what it cut.
    KeepCutRecords,
    /// A checkpoint does not write down where the writes of a chunk ended.
    ForgetEnds,
    /// A disk of another cluster, node or identity is taken for the expected one.
    AnyDisk,
    /// A disk that is marked as failed is opened again.
    ForgetFailure,
    /// Blocks are read without being checked.
    UnverifiedRead,
    /// Blocks of a chunk whose hashes are lost read as absent.
    DamagedIsAbsent,
    /// Reads do not look at the journal.
    IgnoreOverlay,
    /// A checkpoint applies entries whose journal records are not durable.
    ApplyBeforeSync,
    /// A checkpoint writes down that blocks are filled and takes no room for them.
    FillTakesNoRoom,
    /// What fills have yet to take in the data files is given to others once more.
    FillOwesNothing,
    /// A chunk that was filled does not count as changed, so a resync passes it by.
    FillIsNoChange,
    /// A copy that is complete believes to know what went before it was.
    CopyKnowsAll,
    /// A chunk keeps its slot when nothing is in it any more.
    KeepEmptyChunks,
    /// A sync leaves out incoming slots.
    SkipIncomingSync,
    /// Replay does not check the blocks in incoming slots.
    TrustIncoming,
    /// Replay takes a last record whose incoming blocks are lost for one that a killed process had not finished.
    LostBlocksAreTorn,
    /// An incoming slot takes the place of a chunk's slot that has blocks which it lacks.
    AdoptPart,
    /// A read takes from a file what is still in the backlog.
    ReadPastBacklog,
    /// A sync does not wait for the backlog.
    SyncPastBacklog,
    /// A checkpoint applies entries whose blocks an incoming slot did not take.
    ApplyUnwritten,
    /// Such entries count as durable before a durable mark covers them.
    RescueWithoutMark,
    /// A trim job punches blocks that were written again after their discard.
    TrimRewritten,
    /// One trim job dirties the extent trees of a whole hard disk.
    PunchEverywhere,
    /// An unreadable sector of the journal passes for the end of the log.
    UnreadableIsEnd,
    /// Replay skips an unreadable sector that held entries which are not applied.
    SkipUnapplied,
    /// A read goes by a map of the lower layers from before one of them changed.
    StaleLayerMap,
    /// An opening syncs the data device, and not the one with the journal (design 12.2).
    SyncDataDeviceOnly,
    /// A disk opens with an old copy of its external journal (design 12.2).
    AcceptOldJournal,
    /// A disk points to its new journal before that is copied (design 12.2).
    SwitchJournalFirst,
    /// Large writes bypass an external journal, and their flushes wait for the data device (design 12.2).
    DirectWritesToSlowDisk,
    /// The copies of outvoted chunks take whatever space the disk has (design 5.13).
    AsideFillsDisk,
    /// A block table names a block of which a truncation hides a part (design 15.2).
    TableShowsHiddenBytes,
    /// The scrub verifies an open data file that was deleted or truncated (design 5.13).
    ScrubTrustsOpenFile,
    /// Of two jobs that sync one file or directory, only the first sees the error (design 4.6).
    SyncErrorSeenOnce,
    /// A disk reports free space although it has no inodes for more chunks (design 5.10).
    IgnoreInodes,
    /// A disk without inodes cannot replace its state file (design 5.10).
    BallastKeepsInode,
    /// A checkpoint on a full disk fails at a write before it reaches the deletions (design 5.10).
    DeletionWaitsForSpace,
    /// A page of hashes is overwritten while the durable index names it (design 6.3).
    ReusePageEarly,
    /// An incoming slot is freed although the index has given it to a chunk (design 6.3).
    ReuseSlotEarly,
    /// Pages are reused while a job from before their replacement runs (design 6.3).
    ReuseUnderReader,
    /// A replica that is removed during a checkpoint frees the pages and slots that it had before it (design 6.3).
    FreeOldEntriesOfRemoved,
    /// The state file is replaced before blocks, pages and index are synced (design 6.3).
    CommitBeforeSync,
    /// A data file is used before its name is durable (design 6.3).
    SkipDataFileName,
    /// Frames of the index are not checked against the state file (design 6.3).
    TrustIndex,
    /// Pages of hashes are not checked against the index (design 6.3).
    TrustPage,
    /// A block that was read together with its page is not checked against it (design 6.3).
    TrustGuess,
    /// The scrub does not read pages of hashes from the device (design 6.3).
    ScrubTrustsCachedPage,
    /// A checkpoint writes down blocks whose hashes are lost as absent (design 6.3).
    RewriteDamageAsAbsent,
    /// The chunks of a missing data file count as whole until each is read (design 6.3).
    MissDataFileLate,
    /// Only one copy of the index is written (design 6.3).
    OneIndexCopy,
    /// The state file and the superblock have their contents once (design 6.3).
    OneStateCopy,
    /// Old frames of the index are dropped before all entries are copied (design 6.3).
    DropIndexEarly,
    /// The sweep punches a slot that is in use (design 6.3).
    PunchAfterReuse,
    /// Replay leaves the slots of unapplied entries free (design 6.3).
    ForgetIncomingSlot,
    /// Volumes share data files (design 6.3).
    MixVolumes,
    /// No pages are kept ready for overwrites (design 6.3).
    NoSparePages,
    /// A chunk gets an incoming slot whose entries stay unapplied (design 6.3).
    AdoptWhileUnapplied,
    /// A migration takes hashes for current although newer ones were lost (design 6.4).
    MigrateOldHashes,
    /// A migration takes the readable hashes of a chunk although the unreadable ones may be newer (design 6.4).
    MigrateReadableHashes,
    /// A migration takes a chunk that the disk has lost for one that never was (design 6.4).
    GoneIsAbsent,
    /// A migration misses chunks that a checkpoint removed before it was interrupted (design 6.4).
    RemovedIsGone,
    /// A migration does not look for an entry's blocks in the chunk that an interrupted checkpoint made of them (design 6.4).
    ForgetAdoption,
    /// A moved chunk keeps the version that an interrupted checkpoint wrote (design 6.4).
    MoveTrustsVersion,
    /// A migration moves a chunk into the incoming slot of an entry (design 6.4).
    MoveIntoIncomingSlot,
    /// A migration deletes a chunk's old copy before the index names the new one (design 6.4).
    UnlinkBeforeCommit,
    /// A migration deletes the list of its changes to the journal before they are synced (design 6.4).
    ForgetJournalPatches,
    /// A migration begins on a disk that lacks the space for it (design 6.4).
    MigrateWithoutSpace,
    /// The state file leaves out the cuts (design 6.5).
    StateWithoutCuts,
    /// A cut also concerns the chunks that were written after it (design 6.5).
    CutTakesLaterChunks,
    /// A cut stays when its entry is dropped from the log (design 6.5).
    CutOutlivesItsEntry,
    /// A cut is dropped while dead chunks are stored (design 6.5).
    DropCutEarly,
    /// A checkpoint changes a chunk without applying the cuts that it has missed (design 6.5).
    WriteHidesCut,
    /// Listings pass over a chunk that was written among dead ones (design 6.5).
    HideRewrittenChunk,
    /// The index says of a chunk that it has only holes, although the layer below shows in some blocks (design 7.1).
    AbsentCountsAsHole,
    /// A chunk counts as one with only holes, although the journal has a write to it (design 7.1).
    HolesHideJournal,
    /// Loaded hashes are used although a checkpoint has changed their chunk (design 6.6).
    UseOutdatedLoad,
    /// An opening believes that a preallocated file of the right length has its space (design 6.8).
    TrustLength,
    /// A data file that takes less space than its chunks is not examined (design 6.8).
    TrustHollowFile,
    /// A write to the journal that finds no space marks the disk as failed (design 6.8).
    FullDiskFails,
    /// An archive of removals counts although the state file does not end it (design 6.9).
    TrustAnyArchive,
    /// The record of a large write goes to the journal although its blocks could not be written (design 6.10).
    RecordWithoutBlocks,
    /// A checkpoint commits chunks whose batch of writes has found no space (design 6.10).
    CommitLostBatch,
    /// An incoming slot takes further writes while a checkpoint adopts it (design 6.1).
    KeepAppliedSlotOpen,
    /// A slot that is smaller than a folio is buffered beside direct slots (design 6.10).
    BufferSmallSlot,
    /// A stale page in the page cache counts as a bad block (design 6.10).
    StalePageIsDamage,
    /// A checkpoint copies the blocks of an incoming slot from the page cache (design 6.10).
    CopyStalePage,
    /// A disk is written to although its pool is full (design 6.11).
    WriteIntoFullPool,
    /// A checkpoint that frees nothing releases the ballast to a full pool (design 6.11).
    BallastFeedsOtherVolume,
    /// An I/O error on a full pool marks the disk as failed (design 6.11).
    FullPoolFailsDisk,
    /// A fill on a thin pool only preallocates in the file system (design 6.11).
    FillReservesNothingInPool,
    /// A salvage takes a block that does not match its hash (design 19).
    SalvageUnverified,
    /// A salvage does not tell that its replica of a chunk has missed writes (design 19).
    SalvageHidesStale,
    /// A salvage calls a file complete that may have grown in a group without a current replica (design 19).
    SalvageTrustsSize,
}
