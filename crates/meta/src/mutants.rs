//! Planted bugs: each drops one safety rule, and a test has to notice.

weft_types::planted_bugs! {
    /// Set changes are not compared with the epoch, set version and incarnation they name (design 5.3).
    SkipCompareAndSet,
    /// The last member that is neither lossy nor behind may be removed (design 5.3).
    RemoveLastLevel,
    /// Lossy and behind members count towards the minimum (design 5.3).
    CountLossyTowardsMinimum,
    /// A restarted node's replicas stay lossless without proof (design 5.4).
    TrustRestart,
    /// A restarted primary keeps its epoch (design 5.4).
    KeepEpochOnRestart,
    /// Members that were not levelled are not marked behind (design 5.5).
    ForgetBehind,
    /// A move takes effect at once (design 4.3).
    MoveAtOnce,
    /// A struck session's caps are free before every live node has acknowledged (design 4.4).
    FenceWithoutAcknowledgement,
    /// A heartbeat is answered without a quorum round that began after it came (design 4.1).
    AnswerWithoutRound,
    /// A new leader does not wait before it calls somebody dead (design 4.1).
    HastyLeader,
    /// A leader without a majority goes on to call nodes dead and sessions lapsed (design 4.1).
    JudgeWithoutMajority,
    /// A node that does not apply the map is answered (design 4.2).
    AnswerLaggard,
    /// A node has no more time to apply a map while all syncs are slow (design 16).
    BlameSlowSyncs,
    /// Nodes and sessions have no more time on an overloaded machine (design 16).
    BlameOverload,
    /// A stall of the leader counts as silence of nodes and sessions (design 16).
    BlameOwnStall,
    /// A stall of the leader counts towards the wait for a dead node (design 16).
    StallEndsWaits,
    /// A host with protected VMs is evicted within their grace time, because it has a deleted file open (design 16).
    DeletedFileEndsGrace,
    /// Each retry of a mutation waits for a commit of its own (design 3.5).
    CommitEachRetry,
    /// A fenced session gets the stored reply to its retry (design 3.5).
    StoredReplyToFenced,
    /// A lapsed session is struck although nobody asked (design 4.4).
    StrikeLapsed,
    /// Retried requests are applied again (design 3).
    NoDedupe,
    /// After a fence the size cap is granted before the size is collected (design 7 size).
    SizeLostOnFence,
    /// A recovered or committed size of an older truncate generation counts (design 7 size).
    SizeOfOldGeneration,
    /// An unlinked file goes although a session has it open (design 7).
    DropOpenFile,
    /// A file goes with its last name, whoever has just looked it up (decision 0040).
    NoGrace,
    /// A file whose grace is over stays (decision 0040).
    GraceForEver,
    /// Rename does not look for cycles.
    AllowCycles,
    /// Cookies of a directory start anew when it becomes empty.
    ReuseCookies,
    /// A store that forgot its incarnation may register under the old id (design 3).
    AcceptEmptyStore,
    /// The size cap is granted while another session holds it (design 7 size).
    GrantHeldCap,
    /// Who gives up the size cap is not heard about the size (design 7 size).
    ReleaseForgetsSize,
    /// The last session in line for a size cap gets it first (decision 0014).
    ServeLastInLine,
    /// A holder that keeps its cap although it was asked for it is left alone (decision 0014).
    NoRecallDeadline,
    /// A holder that cannot give up its cap because another session holds up a cut is struck with that one (decision 0014).
    BlameWhoIsHeldUp,
    /// A live session is evicted for a recall while its writes wait for a group that is down (design 16).
    BlameForStoppedGroup,
    /// A truncation is answered before other sessions know of it (design 7 truncate).
    TruncateUnacknowledged,
    /// An object is cut or deleted while a session may still write under the generation before (decision 0013).
    CutBeforeAcknowledged,
    /// A truncation to zero takes effect while a cut is under way, and its deletion takes the place of the cut.
    SwapDuringCut,
    /// A size collected for a cap that reached less far counts in full (design 7 size).
    CollectPastRoom,
    /// A failed disk is admitted again under its id (design 4.6).
    ReadmitFailedDisk,
    /// Locks on the same bytes are not seen to be in each other's way (S4.1).
    IgnoreOverlap,
    /// Equal owner numbers of two sessions are taken for one owner (S4.2).
    OwnerWithoutSession,
    /// F_GETLK sees only locks of the asking session (S4.5).
    TestOnlyOwnLocks,
    /// A freed range is given to nobody who waits for it (S4.7).
    ForgetWaiters,
    /// A wait overtakes an earlier one that it gets in the way of (S4.8).
    OvertakeWaiters,
    /// Owners that wait for each other wait for ever (S4.9).
    NoDeadlockSearch,
    /// The last close of a file leaves its locks (S4.11).
    CloseKeepsLocks,
    /// Any member of the cluster speaks for any session (W5).
    AnyOwner,
    /// Each commit of a node's registration is a restart (design 5.4).
    RegisterTwice,
    /// A promotion leaves the dead member that it replaces in the set (design 5.3).
    PromoteBesideDead,
    /// Whom a primary accuses is removed, whoever else reaches it (design 5.3).
    BelieveAccuser,
    /// Any clean-stop mark is a proof, whatever incarnation it names (design 5.4).
    TrustAnyMark,
    /// A syncing member may lead (design 5.5).
    ElectSyncing,
    /// A late word about an incarnation that is over is taken for one about the present (design 4.1).
    AnyIncarnationDies,
    /// A node that holds the only good copy may be removed (design 5.9).
    RemoveOnlyCopy,
    /// A stale replica is made primary without a rise of the loss generation (design 5.9).
    ForceWithoutLoss,
    /// A replica whose copy broke off is made primary (design 5.9, decision 0023).
    ForceIncomplete,
    /// A forced replica serves without having heard of deletions and truncations that it missed (decision 0033).
    ForgetWhatWasMissed,
    /// An operator may make a stale replica primary while one in sync lives (design 5.9).
    ForceOverLive,
    /// Nobody waits for a member that lost nothing before the longest lossy log wins (design 5.4).
    AcceptLossAtOnce,
    /// A level primary keeps its place although its log does not join the longest one any more (decision 0007).
    LevelNeverYields,
    /// A primary that serves gives way before it knows (decision 0059).
    YieldAtOnce,
    /// Who tests a lock is told of a holder that nobody has heard of since, as if it lived (decision 0036).
    BelieveSilentHolder,
    /// A session is struck as soon as somebody wants what it holds, however alive it is (design 4.4, decision 0036).
    StrikeWanted,
    /// A test finds the locks of a struck session free before its fence is complete (S4.14).
    TestForgetsStruck,
    /// A key that was revoked is good again when it is next heard (decision 0042).
    WelcomeBack,
    /// Old keys stay good for ever (decision 0042).
    GoodForEver,
    /// A key ends after a year although nobody has seen the one that was made to take its place (decision 0042).
    EndBeforeTheNext,
    /// A key that was replaced ends after a year although a mount still uses it (decision 0042).
    EndKeyInUse,
    /// A member that is to leave goes before another one has its replica (decision 0044).
    LeaveTooEarly,
    /// A primary that is to leave goes without handing over (decision 0044, design 4.3).
    LeaveWhileLeading,
    /// A replica moves to a node that has one already (decision 0044).
    TwoOnOneNode,
    /// A disk goes with the replicas that are on it (decision 0044).
    RemoveNeededDisk,
    /// After most voters were lost, numbers go on where one node knew them to be (decision 0046).
    CountOnAfterLoss,
    /// After most voters were lost, mounts keep rights that others may have got since (decision 0046).
    KeepRightsAfterLoss,
    /// Voters are given up although those that are left are a majority (decision 0046).
    GiveUpInVain,
    /// Features are used although a box came, or started anew with another release, since all were asked (decision 0049).
    RaiseOnOldWord,
    /// Files are sealed although a session that has them open has not paused (design 8.2).
    SealUnpaused,
    /// A file can be opened while it is held (design 8.2).
    OpenWhileHeld,
    /// The leader ends no hold (design 8.2).
    HoldForEver,
    /// A truncation leaves the reach as it is (design 8.1).
    CutKeepsReach,
    /// A file of a snapshot can be changed (design 8.3).
    WriteAfterSeal,
    /// A mount of an earlier release may open a file that has layers (design 8.3).
    LayersForAnybody,
    /// A layer is pruned or folded although a second one lies on it (design 8.4).
    FoldUnderClone,
    /// A layer is folded into one that a truncation has shortened (design 8.4).
    FoldPastReach,
    /// Two neighbouring folds run at once (design 8.4).
    FoldBesideFold,
    /// A folded layer leaves the lineages while a stale replica may have its blocks (design 8.4).
    ForgetBeforeLevel,
    /// A layer is pruned below a file that clones can still be laid beside (design 8.4).
    PruneBelowUnwritten,
    /// Nobody looks at the layer below one that was deleted (design 8.4).
    ForgetUpper,
    /// A clone that nobody wrote to goes without giving up its layer (design 8.4).
    KeepUnwrittenClone,
    /// A forced replica hears only of the objects of live files, and deletes the others (design 8.4).
    ForcedForgetsLayers,
    /// Snapshots are believed after data went back in time (design 8.5).
    TrustAfterForce,
    /// The records of layers outlive their volume (design 8.4).
    PurgeForgetsLayers,
    /// A truncation waits for the hold that waits for its session (design 8.2).
    HoldStopsOwing,
    /// A member that is to leave waits for a replacement that never comes (design 5.11).
    LeaveForEver,
    /// A member that is to leave waits for a replacement whose disk or node is gone for good (design 5.11).
    AwaitGoneReplacement,
    /// A volume gets fewer replicas while no good one is up (design 5.11).
    ShrinkBlindly,
    /// A file that has grown is deleted only in the group of its first chunk (design 9.2).
    SmallForEver,
    /// A file stays small although a writer has it that reserves without room (design 9.2).
    SmallForAnybody,
    /// Commands have the effects of protocol 5 beside boxes of protocol 4 (design 3.1).
    NewEffectsAtOnce,
    /// The feature level rises although a mount that is heard does not know it (design 3.1).
    RaiseBesideEarlierMount,
    /// Two replicas in one box count as two, so the one in another box is given up (design 5.11).
    CountDisksOfOneBox,
    /// Two replicas stay in one box (design 5.11).
    KeepTwins,
    /// Two dead members in one box keep each other from being replaced there (design 5.11).
    DeadTwinsStay,
    /// A wait that is passed over stays, also when a later grant frees its bytes (S4.7).
    GrantInOnePass,
    /// Giving back the room behind a file counts as a write (design 7).
    RestMovesTimes,
    /// A volume is mounted, and its data are reclaimed, before it is checked after a recovery.
    UseBeforeCheck,
    /// After a recovery a group gets a primary while the nodes that know where it was are absent.
    PlaceByOldMap,
    /// A recovery takes volumes, groups and revocations from the backup alone.
    IgnoreSavedMap,
    /// A second recovery from one backup gives the numbers that the first one gave.
    SameLeapTwice,
    /// A file that has grown since the backup keeps its old size.
    KeepSavedSize,
    /// A file whose data were deleted since the backup reads as zeros.
    DeletedReadsZeros,
    /// A file that got new layers since the backup goes on without them.
    IgnoreNewLayers,
    /// A layer that may be a clone's counts as the file's own.
    TrustAnyLayer,
    /// A prune or fold leaves no mark on the chunks that it changes.
    TidyWithoutMark,
    /// A layer that was pruned since the backup counts as whole.
    IgnoreTidyMark,
    /// A file that a check has blocked can be opened.
    OpenBlockedFile,
    /// An object that is deleted during a live check counts as data without a name.
    TrustFirstSurvey,
    /// A file whose newer writes were folded into a lower layer keeps its old size.
    SizeOfOwnLayer,
    /// A node is refused whose earlier start registered again after the incarnation that the node kept.
    RefuseEarlierStart,
    /// A fence waits for nodes that registered after the eviction.
    FenceAwaitsNewcomers,
    /// A truncation that grows a file is answered before all sessions know of the one that shrank it.
    GrowWithoutNotice,
    /// A slow Raft round restarts the timeout of every session, so a dead client keeps its locks.
    SlowRoundRenewsSessions,
    /// Lowering the replica count keeps a replica that is down and no longer needed.
    KeepSurplusReplica,
    /// A layer that a stale replica holds is lifted, so a delayed step can empty it there after a force (design 8.4).
    LiftStaleLayer,
    /// After a replica was forced, a pair of layers that was folded may be lifted (design 8.4).
    LiftAfterFold,
    /// Likewise, a pair that was lifted may be folded (design 8.4).
    FoldAfterLift,
    /// A lifted layer leaves the lineages, and what it had cut off of the layers below shows again (design 8.4).
    ForgetDropsReach,
    /// What a lift has moved into a layer after that layer's deletion stays for ever (design 8.4).
    LeakAbandonedLift,
    /// A lift that ends while its upper layer is being deleted leaves what it has moved there (design 8.4).
    LeakLiftBesideDeletion,
    /// A volume that requires one class gets disks of any (design 12.1).
    IgnoreClass,
    /// A volume that requires encryption gets plain disks (design 12.1).
    PlaceOnPlainDisk,
    /// The first hard disk takes its share of a volume that was on SSDs (design 12.1).
    LeaveFlashForHardDisk,
    /// A disk takes replicas off SSDs before its node has described it (design 12.1).
    BalanceToUndescribed,
    /// A hard disk stays primary beside an SSD that is in sync (design 12.1).
    LeadFromHardDisk,
    /// A move that was planned under an earlier policy is carried out (design 12.1).
    TrustStalePlan,
    /// Space that a mount was granted behind the end of a file does not count, so two hosts get the last bytes (design 12.4).
    GrantUncharged,
    /// A volume over its quota refuses changes that take nothing more (design 12.4).
    RefuseOverQuota,
    /// Files that the count has yet to reach report their changes, and count twice (design 12.4).
    CountAheadOfCursor,
    /// A file that goes with its last close stays in the count (design 12.4).
    KeepChargeOfDeleted,
    /// A failure domain with half of the voters is not reported (design 3.4).
    OverlookVotersOfDomain,
    /// A failure domain that a group needs for its minimum is not reported (design 3.4).
    OverlookReplicasOfDomain,
    /// A disk that is nearly full is chosen as a spare (design 5.12).
    SpareWithoutSpace,
    /// A group below its minimum waits for a spare with more free space (design 5.12).
    NoShortSpareBelowMinimum,
    /// A rebuild that has stopped stays on its disk, although another one has free space (design 5.12).
    LeaveRebuildStopped,
    /// All stopped rebuilds move to one disk at the same time (design 5.12).
    RedirectAllAtOnce,
    /// The headroom of a disk counts as space for rebuilds (design 5.12).
    CountHeadroomAsSpare,
    /// A replica that no disk may take counts as a lack of free space (design 5.12).
    BlameSpaceWithoutSpare,
    /// A disk that owes a sync for seconds stays in the write path (design 13.1).
    AwaitHungDisk,
    /// A disk is called hung although its peers stall too (design 13.1).
    BlameAllStalledDisks,
    /// A disk is called slow although its peers are as slow (design 13.1).
    BlameAllSlowDisks,
    /// A disk is called slow under much more load than its peers have (design 13.1).
    BlameBusyDisk,
    /// A hard disk is compared with SSDs although there are other hard disks (design 13.1).
    CompareAcrossClasses,
    /// A node is blamed for late probes although all links are as bad (design 13.1).
    BlameAllLinks,
    /// One short outage of a link quarantines its node (design 13.1).
    BlameOneOutage,
    /// A link that fails again and again is never noticed (design 13.1).
    ForgetOutages,
    /// A node whose lease expires again and again returns to the write path at once (design 13.1).
    ForgetLapses,
    /// A replica in quarantine stays a primary (design 13.2).
    SickPrimaryStays,
    /// A replica in quarantine is kept out although its group is below the minimum (design 13.2).
    ExcludeBelowMinimum,
    /// A replica in quarantine is resynced and returns to the write path (design 13.2).
    ResyncIntoQuarantine,
    /// A node in maintenance stays in the write path (design 13.2).
    MaintenanceStaysInSet,
    /// The replicas of a disk in quarantine do not move when it is drained.
    DrainAwaitsSickDisk,
    /// A suspect of which nothing is measured is released (design 13.2).
    ReleaseWithoutProbe,
    /// The wait does not grow with relapses (design 13.2).
    SameWaitAfterRelapse,
    /// A replica that is only slow leaves although the data then exist once (design 13.2).
    ExcludeLastRedundancy,
    /// A replica whose node sends no heartbeats counts as redundancy until its lease expires (design 13.2).
    CountSilentReplica,
    /// A node in quarantine stays out of sync although it works (design 13.2).
    NoProbation,
    /// A node is blamed while the whole cluster is overloaded (design 13.1).
    BlameUnderOverload,
    /// A node is blamed for expired leases although those of its peers expired too (design 13.1).
    BlameAllLapses,
    /// A clean stop counts as an outage (design 13.1).
    CountCleanStops,
    /// A quarantine begins although the administrator has turned quarantine off (design 13.2).
    QuarantineWhileOff,
    /// A mount deletes the file that holds a service or a protected VM (design 11.8).
    DeleteServiceRecord,
    /// Another file takes the path of a LUN's image (design 11.8).
    ReplaceServedFile,
    /// The image of a LUN is truncated (design 11.8).
    ShrinkServedFile,
    /// A service writes to the LUN of another (design 11.8).
    WriteLunOfOtherService,
    /// A mount deletes or truncates an image that an NFS client writes (design 11.8).
    DeleteWrittenExport,
    /// A rollback, or the deletion of a snapshot, removes the image of a LUN (design 11.8).
    EmptyServedTree,
    /// A reader that opens the file again for writing still counts as a reader (design 15.1).
    ReaderStaysReader,
    /// A writer that opens the file again for reading counts as a reader (design 15.1).
    WriterBecomesReader,
    /// A silent host is evicted within the grace time of its VMs, because a client asks about its files.
    StrikeSpared,
    /// The end of a hold wants a host that runs guests (design 4.4).
    SnapshotEvictsGuests,
    /// A snapshot never wants a host that runs guests (design 4.4).
    WaitForDeadHost,
    /// A reader's question for a size wants a host that runs guests (design 4.4).
    StatEvictsGuests,
    /// A reader's lock test wants a host that runs guests (design 4.4).
    LockTestEvictsGuests,
    /// A deleted file ends the session of a host that runs guests after 30 s (design 4.4).
    DeletedFileEvictsGuests,
    /// A guest starts while the second of two holders of its image is silent (design 4.8).
    AskFirstHolderOnly,
    /// Sessions resume before their open files are sealed (design 8.2).
    ResumeBeforeSeal,
    /// A file that a snapshot has yet to copy can be changed (design 8.2).
    ChangeBeforeCopy,
    /// A snapshot is completed although data or metadata went back in time since its seal (design 8.2).
    CopyAfterLoss,
    /// A file of a protected VM can be deleted or renamed (design 17.1).
    DeletePinnedFile,
    /// The keys of a protected VM's TPM can be deleted.
    DeleteTpmState,
    /// The host of a protected VM can shrink its image.
    ShrinkBesideGuest,
    /// A file that a rollback has replaced is not pinned.
    RollBackUnpins,
    /// A file of a protected VM can be truncated (design 17.1).
    EmptyPinnedFile,
    /// An image counts as detached although its guest has it locked (design 17.1).
    DetachLockedImage,
    /// Another host can write to the image of a protected guest that runs (design 17.1).
    OverwritePinnedDisk,
    /// A VM's record that cannot be decoded lets every host write to its images (design 17.1).
    TrustDamagedRecord,
    /// The holders in a VM's record are decoded while nodes of the last release still search it for bytes (design 17.1).
    DecodeHoldersAtOnce,
    /// An image that its guest has left counts as written until the guest's host died (design 14.5).
    ForgetReleasedLock,
    /// An image does not lead to the files that its QEMU has locked after it (design 14.5).
    ForgetLaterLock,
    /// The trash does not keep the inode (design 17.2).
    DropFileInTrash,
    /// A truncation to zero deletes the contents although the volume has a trash (design 17.2).
    EmptyPastTrash,
    /// Former contents are undeleted while a session may still write to them (design 17.2).
    UndeleteUnderWriter,
    /// A file leaves the trash without a reason (design 17.2).
    PurgeBeforeItsTime,
    /// The trash is purged further before the last step has freed its space (design 17.2).
    PurgeWithoutPause,
    /// A write fails while the space of a purged file is being freed (design 17.2).
    FailBeforeFreed,
    /// Deleted clones keep any number of an image's layers (design 17.2).
    TrashKeepsLayers,
    /// A trash with many files takes no more small ones (design 17.2).
    FullTrashRefuses,
    /// The settings of jobs stay among the root's attributes when the feature level rises, where nobody looks any more.
    LeaveSettingsBehind,
    /// A member is forgotten with the former authority, although it had a key of the new one meanwhile.
    ForgetRevokedLately,
    /// A file is put on its flat copy while a stale replica lacks that copy.
    FlattenBesideStale,
    /// The same while a snapshot or clone above the changed link is open.
    FlattenUnderReader,
    /// The same while the copy may still be written.
    FlattenOntoOpenCopy,
    /// The same after a loss of writes.
    FlattenAfterLoss,
    /// What was cut off during a flattening shows again.
    FlattenForgetsCut,
    /// The copy of a flattening lies on nothing, so its discards leave no holes (design 8.7).
    CopyWithoutHoles,
    /// A recovery leaves a file on its old layers, although its flattening may have ended since (design 3.3).
    IgnoreFlattening,
    /// A copy without holes is stacked on the old layers, and the file is not blocked (design 3.3).
    TrustCopyWithoutHoles,
    /// The first new layer counts as that of a snapshot, although it may be a copy without holes (design 3.3).
    CopyIsNewLayer,
    /// A recovery leaves unfinished transfers where the next transfer deletes them (design 3.3).
    LeaveTransfersBehind,
    /// The time in the trash runs on across a recovery (design 3.3).
    PurgeAfterRecovery,
    /// A rollback to a partial snapshot removes the file that it lacks.
    RollBackOverLeftOut,
    /// The age of a file in the trash is what the wall clock says.
    TrustWallClock,
    /// A file that was deleted a moment ago leaves the trash while disks have space.
    PurgeRecentFile,
    /// A directory forgets which of its files have left the trash.
    PurgeWithoutWord,
    /// An open for writing wants the silent host of the file's guest (design 4.4).
    OpenEvictsGuests,
    /// Another mount shrinks or empties a guest's image (design 4.9).
    ShrinkGuestImage,
    /// Another mount deletes or replaces a guest's image (design 4.9).
    DeleteGuestImage,
    /// The read lock of a migration's destination keeps the source from truncating its image (design 4.9).
    StopMigratingGuest,
    /// A volume is deleted with its protected snapshots (design 21).
    DeleteProtectedVolume,
    /// A move begins although the replica does not fit above its target's headroom (design 5.12).
    MoveWithoutSpace,
    /// Balancing gives a disk a share that makes the volume smaller (design 5.11).
    BalanceShrinksVolume,
    /// A disk that is too small for one replica's share gets one (design 5.11).
    UseTinyDisk,
    /// A handle of a deleted file opens that file in the trash, so a write changes what an undelete would restore.
    OpenFileInTrash,
}
