//! Planted bugs of this crate: each drops one safety rule, and a test has to notice.

weft_types::planted_bugs! {
    /// A read lease never ends (decision 0010).
    EndlessLease,
    /// Who may have promised a leader to keep still votes and stands at once (decision 0010).
    VoteAtOnce,
    /// sled gets the mark of a step before the step (design 3: one batch).
    MarkBeforeState,
    /// Who goes on alone counts on where it was, and others take what they have for the same (decision 0046).
    SameHistory,
    /// The leader goes on to count on what a member had that has lost its store (decision 0047).
    KeepProgress,
    /// A quorum round is taken for the notice of a commit, and is answered without a follower (design 3).
    RoundAsksNobody,
    /// A leader that starts again goes on in its old term (design 3).
    ResumeOldTerm,
    /// The leader goes on with a follower that lacks entries it has acknowledged (design 3.2).
    FollowRevertedLog,
    /// A member that lacks entries it has acknowledged takes part in an election (design 3.2).
    CountRevertedVoter,
    /// A follower takes entries from a leader that lacks committed ones (design 3.2).
    MixHistories,
    /// A candidate waits for a vote no longer than its election timeout (design 3.5).
    VotesExpireEarly,
    /// Appends, quorum rounds and commits have the deadlines of quick disks (design 3.5).
    DeadlinesIgnoreSyncs,
    /// A node stands for election as early on slow disks as on quick ones (design 3.5).
    StandWhileSlow,
    /// A slow candidate that cannot win stands as often as the voter that can (design 3.5).
    ShorterLogKeepsStanding,
    /// A node with a quick disk ignores that every majority includes a slow one (design 3.5).
    QuickVoterIgnoresMajority,
    /// Each report of a leader's death begins another term (design 3.5).
    CampaignAgain,
    /// An idle node stops measuring a slow disk, and so takes it for quick (design 3.5).
    ForgetSlowDisk,
    /// Heartbeats are answered only after a quorum round, which waits for syncs (design 3.5).
    HeartbeatsAwaitSyncs,
    /// A survey counts a voter that has voted for another node (design 3.5).
    SurveyAnyVote,
    /// A survey counts a voter that lacks entries it has acknowledged (design 3.5).
    SurveyRevertedVoter,
    /// A survey counts the voters of a membership that the log has replaced (design 3.5).
    SurveyOldMembership,
    /// During a change of voters, a survey needs a majority of the former ones only (design 3.5).
    SurveyOneConfig,
    /// A leader whose sync hangs keeps its followers from electing another (design 3.5).
    SurveyWhileHung,
    /// On a slow disk, proposals are spread over several entries that wait for each other's syncs (design 3.5).
    PipelineSlowSyncs,
    /// The watchdog kills a worker whose Raft only waits for a sync (design 16).
    SyncIsNoProgress,
}
