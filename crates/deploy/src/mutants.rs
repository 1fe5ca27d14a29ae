//! Planted bugs of deployment and upgrade: each drops one rule, and a test has to notice.

weft_types::planted_bugs! {
    /// An upgrade restarts a node without which writes would stop (decision 0069).
    RestartNeededNode,
    /// An upgrade goes on although health reports a new problem (decision 0069).
    UpgradeDespiteProblem,
    /// The cleanup of an interrupted join deletes a directory that holds other files (decision 0069).
    DiscardForeignFiles,
}
