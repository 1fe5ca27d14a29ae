//! Planted bugs of the client's core: each drops one rule, and a test has to notice.

weft_types::planted_bugs! {
    /// A holder extends further than it was allowed to (design 7 size).
    ExtendPastRoom,
    /// The size cap is given up while an extending write is under way (design 7 size).
    GiveUpWhileExtending,
    /// A write extends while the cap is on its way back (design 7 size).
    ExtendWhileGivingUp,
    /// A cap that is recalled at once goes back before it served anybody (decision 0014).
    GrantServesNobody,
    /// A truncation is acknowledged only when operations under the new generation are answered: they wait for the cut,
    /// and the cut waits for the acknowledgement (decision 0013).
    SettleEveryGeneration,
    /// A truncation is acknowledged while operations of the generation before are under way (decision 0013).
    SettleNothing,
    /// A change is sent while an earlier one of the same object may still land upon it, whose caller was told that it has timed
    /// out (decision 0028).
    OvertakeLate,
    /// Who opens a file that grows is not remembered: its host does not hear how long the file is (decision 0035).
    ForgetReaders,
    /// A flush does not look whether the loss generation rose (design 5, flush).
    IgnoreRise,
    /// A change counts as safe when it is answered (decision 0037).
    ForgetAtOnce,
    /// The next process of a session gives numbers again that were used (decision 0048).
    CountAnew,
    /// A flush of own changes asks no group for those that are kept (design 9.7).
    FlushNothingKept,
    /// A flush of own changes does not ask a group that may hold changes of a crashed process of the session (design 9.7).
    FlushSkipsUnplaced,
    /// A flush of own changes is answered before it is known what a loss has taken from the session (design 9.7).
    FlushSkipsRecovery,
    /// Operations that a stuck group does not answer count against the limits of all groups (design 5.14).
    StuckGroupKeepsLimits,
    /// The operations that wait for a stuck group take the limits as soon as earlier ones stop counting (design 5.14).
    StuckBacklogKeepsLimits,
    /// A file with little under way waits for the limits behind a busy one (design 5.14).
    LightFileQueues,
    /// Large writes that a group keeps refusing are sent five times a second (design 5.14).
    RetryStuckAtFullRate,
    /// No kept change is flushed while one such flush waits for a stuck group (design 5.14).
    OneFlushForAllKept,
    /// A mount that cannot reach a primary keeps trying the direct path (design 13.4).
    NeverRelay,
    /// The successor of a crashed process vouches for unsynced writes of which it has no copy (design 4.7).
    TrustWithoutCopies,
}
