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
}
