//! Planted bugs of the node: each drops one safety rule, and a test has to notice.

weft_types::planted_bugs! {
    /// Leases run by a clock that stops while the machine sleeps (design 4.1).
    ClockStopsInSleep,
    /// A lease counts before the map that it names is applied (design 4.2).
    LeaseAtOldMap,
    /// A request is looked at by a map that is older than the one it names (design 4.2).
    IgnoreMapVersion,
    /// A journal that lacks a record in its midst proves that nothing was lost (design 5.4).
    TrustGap,
    /// A disk whose write found no space proves to the next worker that nothing was lost (design 6.8).
    ProveAfterNoSpace,
    /// A disk is opened although its write-back cache is gone (design 6.12).
    OpenWithoutCache,
    /// What primaries have sequenced and not every member has is not bounded by the journals (decision 0018).
    NoJournalBound,
    /// Writes that too few replicas are up for wait in the node, and keep its room from other groups (design 5.3).
    StoppedGroupKeepsRoom,
    /// Writes that make no progress keep the write budget from other groups (design 5.14).
    StalledGroupKeepsBudget,
    /// A group that always has writes waiting counts as stalled, although it answers them (design 5.14).
    BusyIsStalled,
    /// Stalled groups leave any amount of uncommitted writes in the journal (design 5.14).
    GiveBackUnbounded,
    /// Writes wait in the node for a journal that stays full, and keep the write budget from other disks (design 5.14).
    FullJournalKeepsBudget,
    /// A write that fits into the write budget overtakes one that waits for it (design 5.14).
    OvertakeForBudget,
    /// A request that is refused past its session's window keeps its share of that window (design 5.14).
    RefusalKeepsShare,
    /// Any member of the cluster speaks for any session at the data port (W5).
    AnyOwner,
    /// The certificate of a removed node goes on to open everything (W5).
    ServeRemoved,
    /// A key that was revoked or forgotten goes on to open everything (W5).
    AnyKey,
    /// Certificates of an authority that is trusted no more go on to open everything (decision 0043).
    AnyAuthority,
    /// The exchange of the authority goes on without waiting for those who have yet to do a step (decision 0043).
    HurryExchange,
    /// A node that replays old metadata trusts only the authority of that time (decision 0043).
    TrustReplayedAuthority,
    /// A copy of a running node registers at another address (design 3.2).
    AdmitClone,
    /// On slow disks the leader commits every repeat of a proposal (design 3.5).
    CommitRepeats,
    /// A node sends no heartbeat until its incarnation is durable (design 3.5).
    SilentWhileSaving,
    /// The watchdog gives a worker no more time on an overloaded machine (design 16).
    KillStarvedWorker,
    /// A key that is limited to some volumes opens the others too (W5).
    AnyVolume,
    /// A machine is not told that entries did not leave because the queue to their member was full (design 5.2).
    SilentOverflow,
    /// A large message leaves before the bundle with those that were sent before it (design 5.2).
    OvertakeBundle,
    /// Entries are acknowledged while they are only in the memory of the process (design 6).
    AnswerStaged,
    /// Entries are acknowledged while they wait for the writer (design 6.2).
    AnswerUnwritten,
    /// A primary says that entries are committed while its own copy waits for the writer (design 6.2).
    CommitUnwritten,
    /// A primary that is alone in sync says so in the turn that makes the entries (design 6.2).
    CommitUnwrittenAlone,
    /// What waited for the writer leaves as it is when the disk has failed (design 6.2).
    AnswerForFailedDisk,
    /// Messages that waited for the writer leave after their stream has broken (design 6.2).
    WithholdOverGap,
    /// An answer that waited for the writer leaves although the lease or the lead has ended (design 6.2).
    WithheldKeepsRight,
    /// A replica that leaves and comes back takes what its disk did before for answers to its new questions (design 5.11).
    TicketsAnew,
    /// Who asks for a size that only a silent session knows asks for nothing that it holds (design 4.4).
    WantNothing,
    /// A write that makes a file longer is acknowledged before the hosts that have it open know (decision 0035).
    GrowAheadOfReaders,
    /// A copy goes on in another epoch than the one in which it began (decision 0015).
    CopyInAnyEpoch,
    /// Two attempts of one copy run at a time (decision 0015).
    CopyTwiceAtOnce,
    /// A change is answered while other mounts still answer from their caches (design 9.1).
    AnswerBeforeRecall,
    /// A new leader does not wait for the leases on names that the one before gave (design 9.1).
    ForgetEarlierLeases,
    /// A change counts as heard when it is sent (design 9.1).
    TellChangesOnce,
    /// A late answer to a recall ends a lease that was given since (design 9.1).
    ReturnLaterLease,
    /// A replica on a disk that only the node has marked as failed is reported to return with a restart.
    AbandonOnFailedDisk,
    /// Two replicas on one node exchange messages without a limit, so a turn may never end.
    UnboundedLocalMessages,
    /// A node confirms a map that only its first shard has applied (decision 0058).
    AppliedOfFirstShard,
    /// A shard forwards a request without checking that its client speaks for the session (decision 0058).
    ForwardForAnySession,
    /// A flush counts the groups of other shards as flushed (decision 0058).
    FlushOnlyHere,
    /// A clean stop is over when the first shard has stopped (decision 0058).
    StopWithFirstShard,
    /// Each shard takes the whole part of the journals that its node has (decisions 0018, 0058).
    JournalPartPerShard,
    /// The scrub compares a chunk that was written while the replicas answered (decision 0059).
    CompareTouched,
    /// The scrub takes the primary for right where the replicas differ (decision 0059).
    PrimaryIsRight,
    /// The scrub repairs although no majority agrees (decision 0059).
    TieIsMajority,
    /// The scrub has a replica resynced from a primary that is wrong in another chunk (decision 0059).
    ResyncFromOddPrimary,
    /// The disk that the administrator trusts overwrites a majority without `--against-majority` (design 5.13).
    TrustOverMajority,
    /// A repair overwrites a chunk that was written during the comparison, without a copy of it (design 5.13).
    SaveOnlyCompared,
    /// A repair goes on although a chunk could not be saved (design 5.13).
    RepairUnsaved,
    /// A process that was killed is proven whole although the journal's file system was mounted again (design 12.2).
    IgnoreJournalMount,
    /// Primaries are not told to slow down for a disk whose external journal fills (design 12.2).
    NeverPace,
    /// A disk is made in the empty mount point of a locked device (design 12.6).
    FormatMountPoint,
    /// Raft and heartbeats stay on a client network that has gone silent (design 12.5).
    ControlNeverFallsBack,
    /// A node that starts knows no address on the replication network (design 12.5).
    ForgetReplicationPeers,
    /// The control port on the replication network serves hosts and administrators (design 12.5).
    HostsOnReplicationNetwork,
    /// Replication stays on a network that has gone silent (design 12.5).
    NeverFallBack,
    /// Replication returns at the first answer to a network that has failed (design 12.5).
    ReturnAtOnce,
    /// The data thread writes to a disk that stalls, and waits with it (design 13.3).
    TouchStalledDisk,
    /// A replica that was suspended serves the requests that waited before it learns the newest map (design 13.3).
    ResumeOnOldMap,
    /// A node relays a request for a session whose owner it does not know (design 13.4).
    RelayUnknownSession,
    /// The leader takes a request on another's behalf from a client (design 13.4).
    AnybodyOnBehalf,
    /// A mount keeps its block tables although another session has opened the file for writing and closed it again (design 15.1).
    OverlookPassingWriter,
    /// A mount may use block tables while another session has the file open for writing (design 15.1).
    OverlookOpenWriter,
    /// A mount keeps its block tables over a time in which the leader did not follow its files (design 15.1).
    UnsharedWhileUnfollowed,
    /// A diverged replica is overwritten although its chunks could not be saved (design 5.17).
    ReleaseUnsaved,
    /// A retired replica is deleted without comparing its log with its group's (design 5.17).
    DeleteRetiredUnchecked,
    /// A node passes a chunk's file to a client without a live session on that volume (design 15.3).
    PassAnyChunk,
    /// A node sends a chunk's file to a socket that another user may have bound (design 15.3).
    PassToAnySocket,
    /// A disk, journal or node is made in memory (design 12.6).
    AcceptMemory,
    /// A new disk or journal is accepted on a mount of Weft (design 12.6).
    StoreOnOwnVolume,
}
