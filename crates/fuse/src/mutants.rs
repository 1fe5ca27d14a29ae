//! Planted bugs of the adapter: each drops one rule, and a test has to notice.

weft_types::planted_bugs! {
    /// The kernel's own SETATTR after a failed extending write is carried out as an application's (design 7, kernel size).
    CarryOutRollback,
    /// A size set after the one that follows a failed write is taken for the kernel's as well.
    IgnoreForEver,
    /// The kernel is believed to take every size that it is told (decision 0027).
    BelieveEveryAnswer,
    /// A worker that gets no processor time is killed as hung (design 4.7).
    KillStarvedWorker,
    /// Ten workers in a row that are killed as hung end the mount (design 4.7).
    GiveUpAfterHangs,
}
