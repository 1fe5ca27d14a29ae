//! Planted bugs of the NFS server: each drops one safety rule, and a test has to notice.

weft_types::planted_bugs! {
    /// An exclusive create keeps no verifier, so after a failover a host's own lock file refuses it (design 11.5).
    ForgetVerifier,
    /// A retransmitted request is done again, so a REMOVE deletes the file of another host (design 11.5).
    NoReplyCache,
    /// A client may make up the handle of a file outside of the export (design 11.5).
    TrustHandles,
    /// A reply says that a file has no blocks, which the client still believes after a write (SEMANTICS S3.11).
    ShowNoBlocks,
}
