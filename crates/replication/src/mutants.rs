//! Planted bugs of replication: each drops one safety rule, and a test has to notice.

weft_types::planted_bugs! {
    /// A member accepts messages of epochs older than its promise (5.2).
    SkipEpochCheck,
    /// A write is acknowledged before the last in-sync member has it (5.1).
    AcknowledgeEarly,
    /// A new primary takes its own log for the best and levels nobody (5.5).
    SkipPeering,
    /// A resync copy takes no block locks (5.7).
    CopyWithoutLock,
    /// A resync copy that its target cannot take now is left to the journal, which has none (5.7).
    CopyFromJournal,
    /// What was read for a copy that was lost meanwhile counts as a part of the next one (5.7).
    CountLateReads,
    /// A late copy of a change that was refused is carried out (4.5, 5.8).
    ForgetRefusals,
    /// A change that was sent to the primary of an earlier epoch is carried out (4.5, 5.8).
    TakeFromEarlierEpoch,
    /// A retry is sequenced again (5.8).
    NoDedupe,
    /// The dedupe table is not copied before promotion (5.8).
    NoDedupeCopy,
    /// `complete_to` is not written down (5.7).
    ForgetCompleteTo,
    /// Reads are answered without a lease (4.2).
    ServeWithoutLease,
    /// A lossy member's log may win (5.4).
    LossyAsSource,
    /// Reads do not wait for entries that are not yet readable (5.6).
    ReadUncommitted,
    /// Only the primary's changes are copied (5.7).
    OneSidedDelta,
    /// A candidate counts for nothing until its promotion is known (5.7).
    CandidateNotCounted,
    /// A flush waits for the primary only (5, flush).
    FlushPrimaryOnly,
    /// A flush covers only what was acknowledged in this epoch (5, flush).
    FlushOfThisEpoch,
    /// A behind member counts as levelled (5.5).
    BehindAsLevel,
    /// The session is not checked again when a waiting write is sequenced (4.2).
    FenceOnlyAtArrival,
    /// A read looks at no truncate generation: it may show what another host has cut off (7, truncate).
    ReadAnyGeneration,
    /// Ends from before a truncation count for the size (7, size).
    EndOfOldGeneration,
    /// An end that was looked up before a cut counts as one of after it when the cut comes before the answer (7, size).
    EndBesideLaterCut,
    /// A partial write takes no block locks.
    MergeWithoutLock,
    /// A cut or a deletion is answered before it is durable (7, truncate).
    CutInMemory,
    /// A member that says it has synced all it has counts as having synced everything (5, flush).
    SyncedIsEnough,
    /// A flush names the loss generation with which its epoch began (5, flush).
    FlushOldGeneration,
    /// A syncing member's log may win (5.5).
    SyncingAsSource,
    /// A primary that is moved first waits until what it has sequenced is acknowledged (4.3).
    MoveAwaitsWrites,
    /// A primary that is moved goes on answering at its epoch (4.3).
    AnswerWhileMoved,
    /// A bad block is taken from any member, and given by any (6, reads).
    RepairFromAnybody,
    /// A fetched block is not compared with the replica's own hash (6, reads).
    RepairUnchecked,
    /// A bad block is repaired as it was when it was found, though it was written before its lock was taken (6, reads).
    RepairAsSeen,
    /// A block counts as lost when a member that lives has not answered in time (6, reads).
    SilenceIsLoss,
    /// A block counts as lost while the other members in sync are away or behind (6, reads).
    BehindIsLoss,
    /// A read fails when it has more bad blocks than attempts (6, reads).
    FewRepairsARead,
    /// An outvoted primary that cannot withdraw fails reads which another member could serve (decision 0059).
    DamagedReaderLeadsOn,
    /// An outvoted replica withdraws also when the others are not enough for writes to go on (decision 0059).
    WithdrawAlways,
    /// An outvoted primary leads on although a resync waits for a chunk whose hashes it has lost (decision 0059).
    DamagedSourceLeadsOn,
    /// An outvoted primary that is about to yield answers meanwhile that a block is lost (decision 0059).
    CorruptBeforeYield,
    /// A secondary that has withdrawn does not say so (decision 0059).
    WithdrawSilently,
    /// A write is admitted whatever room the members have (5.10).
    AdmitWithoutCredits,
    /// A fill is admitted when the primary has the room, whatever the others have (5.10).
    FillOnOwnCredits,
    /// A write into blocks that are present is refused without room for it, as if they were absent (5.10).
    ReservedNeedsRoom,
    /// Presence is looked up without a look at the open batch, which may make blocks absent (5.10).
    PresenceBeforeBatch,
    /// A syncing member is sent fills whatever room it has (5.10).
    FillSentBlindly,
    /// Zeros over blocks that are all present are taken for a fill that has nothing to do (decision 0020).
    ZeroIsNothing,
    /// A resync copies nothing while a write waits to be acknowledged (5.7).
    CopyAwaitsWrites,
    /// A read waits for the resync copies of what it reads (5.7).
    CopyBlocksReads,
    /// What a member was told of commitment on a connection that broke counts as told.
    ToldForEver,
    /// A member whose disk is gone counts as live while its node lives (5.4).
    GoneDiskLives,
    /// A resync that makes no progress is never begun anew (5.7).
    IgnoreStall,
    /// A member that left in silence is copied to before the map can call it dead (5.7).
    ResyncTheSilent,
    /// A promise is given before it is durable (5.2).
    PromiseInMemory,
    /// An entry is taken although the one before it is missing (5.2).
    AcceptGap,
    /// A member appends blocks without checking them (5.7, 6).
    UnverifiedAppend,
    /// The lease is not checked again when the bytes of a read are in hand (5.6).
    LeaseCheckedOnce,
    /// Writes do not wait while too few members are level (5.3).
    NoMinimum,
    /// The list of live sessions is not looked at (4.4).
    ServeStruck,
    /// A member is promoted before everything up to the barrier is durable there (5.7).
    PromoteBeforeBarrier,
    /// A resync starts where the target's log ends, although it parted from ours before (5.7).
    StartAtTheirEnd,
    /// A chunk that is absent at the source stays at the target (5.7).
    KeepAbsent,
    /// A write that asks for the disk is answered from memory (5, acknowledged).
    DiskAckInMemory,
    /// A write looks at no truncate generation (7, truncate).
    WriteAnyGeneration,
    /// A cut leaves the rest of its last block as it is (7, truncate).
    CutKeepsEdge,
    /// An incomplete member frees only what every member that counts has (5.7).
    CopiesAwaitCommitment,
    /// Clients are let in although the journal of a member has no room beside what is under way to it (decision 0018).
    WriteIntoFullJournals,
    /// A member takes entries although neither its journal nor its disk has room (5.10).
    TakeIntoFullJournal,
    /// After a loss the group serves before sessions have sent again what is lost (decision 0037).
    ServeBeforeRecovery,
    /// Sessions are not waited for after a loss (decision 0037).
    RecoverInHaste,
    /// Of what is sent again the last to come wins, not the last that was written (decision 0037).
    LastSentWins,
    /// What is sent again is done although the log has it, and perhaps something later (decision 0037).
    RedoWhatWasKept,
    /// What was sent again counts as safe before it is durable (decision 0037).
    RecoverInMemory,
    /// A write is taken behind a cut that may still be lost (decision 0037).
    WriteBehindVolatileCut,
    /// What is left of a replica goes while a member is not level (5.9, decision 0032).
    DiscardWhileShort,
    /// What is left of a replica goes by a map of any age (5.9, decision 0032).
    DiscardByOldMap,
    /// A discard makes blocks absent, so that the layer below shows again (8.1).
    DiscardIsClear,
    /// A resync copies a hole as an absent block (8.1).
    HolesNotCopied,
    /// A reservation makes zeros of blocks that a layer below has (8.1).
    ReserveOverLayers,
    /// A layer loses blocks that the one above does not hide (8.4).
    PruneVisible,
    /// A fold moves data down, and no holes (8.4).
    FoldForgetsHoles,
    /// A flush does not wait for what a fenced session left under way (8.2).
    FlushBesideFenced,
    /// A fold leaves the upper chunk for somebody else to delete (8.4).
    FoldLeavesUpper,
    /// A discard that needs a new chunk for its holes asks for no room (8.1).
    CoverWithoutRoom,
    /// Handshakes with a member that left and came back are counted from zero (5.11).
    HandshakesAnew,
    /// A member that missed a cut keeps an empty chunk before it, which the others have given up (5.7).
    EmptyMissesCut,
    /// A secondary appends all of a long message before it learns what is committed, which a small journal cannot hold.
    AppendInOnePiece,
    /// A resync target with a full journal is asked only once a second, so the primary's journal may overtake it (5.7).
    AskTargetSlowly,
    /// A lift replaces blocks that the upper layer has (8.4).
    LiftOverUpper,
    /// A lift brings back the bytes that a truncation has cut off in the middle of a block (8.4).
    LiftWholeLastBlock,
    /// A resync copies until the disk of its target is full (5.12).
    ResyncFillsDisk,
    /// No member is resynced while the leader refuses the resync of another one (13.2).
    RefusedTargetBlocksOthers,
    /// The target of a stopped resync is still sent new writes, which fill its disk (5.12).
    StreamToStoppedTarget,
    /// A stopped resync begins again at once, over and over (5.12).
    RestartStoppedResync,
    /// A stopped resync begins again as soon as one byte above the headroom is free (5.12).
    ResumeWithoutMargin,
    /// The target of a stopped resync is not asked for its free space any more (5.12).
    ForgetStoppedTarget,
    /// A replica that returns has to leave as much free space as a new one (5.12).
    CatchUpStopsEarly,
    /// A resync stays stopped although its group is below its minimum (5.12).
    StopBelowMinimum,
    /// A resync stops although the in-sync replicas have no more free space than its target (5.12).
    StopBesideFullReplicas,
    /// A resync stops although it only overwrites blocks (5.12).
    OverwritesNeedHeadroom,
    /// The last redundant replica is removed after a second without progress (13.2).
    DropLastRedundancy,
    /// Guests wait as long for a node on probation as for any other (13.2).
    AwaitProbation,
    /// A refused resync is not requested again at once when another replica dies (13.2).
    StepInAfterBackoff,
    /// A primary that waits for its own disk has healthy replicas removed (13.2).
    BlameForOwnDelay,
    /// A list of a file's chunks leaves out those of its lower layers (design 7.1).
    ListTopOnly,
    /// A resync overlooks the chunks that were removed singly before or while it listed the others (design 5.7).
    ListWithoutRemovals,
    /// A guest may write a block between the read for its rewrite and the rewrite (design 5.15).
    RewriteWithoutLock,
    /// A rewrite believes the hashes of a replica that is not up to date (design 5.15).
    RewriteFromAnybody,
    /// Blocks whose hashes a replica has lost are not rewritten (design 5.15).
    KeepLostHashes,
    /// A block whose hash is known is not asked of a replica that is being resynced (design 5.15).
    RepairOnlyFromInSync,
    /// A resync that waits for lost hashes keeps out the member that has them (design 5.15).
    BlockedResyncKeepsTurn,
    /// A prune takes a block of the upper layer whose hash is lost for one that hides the lower layer (design 8.4).
    PruneUnderLostHashes,
    /// A block whose hash is lost is copied as data, although it may be a hole or absent (design 5.16).
    CopyUnknownAsData,
    /// A resync overwrites committed entries that only its target has, without saving them (design 5.17).
    OverwriteDiverged,
    /// After an accepted loss, a replica drops the entries that it did not yet know to be committed, without saving them (design 5.17).
    SaveOnlyCommitted,
    /// An overwrite is admitted although the pool of a replica is full (design 6.11).
    OverwriteIntoFullPool,
}
