//! Planted bugs of the lanes: each drops one safety rule, and a test has to notice. The simulator runs no lane.

weft_types::planted_bugs! {
    /// Any member that listens at the TCP port gets the streams of a connection (W1).
    AnyListener,
    /// A TCP connection of another key is taken if it knows the ticket (W1).
    TicketIsEnough,
    /// A TCP connection is given to any QUIC connection of its key (W1).
    KeyIsEnough,
    /// A TCP stream that stalls while QUIC gets through is left to the kernel's retransmissions (W1).
    WaitForRetransmission,
    /// A stalled TCP stream ends its connection although the whole path is down, so the redial would fail too (W1).
    RedialDuringGap,
    /// A TLS record counts although its tag is wrong (W1).
    AcceptForgedRecord,
    /// One TLS key seals any number of records (W1).
    KeepTrafficKey,
    /// A sealed secret does not depend on the member's private key, so a data disk alone yields the authority's key.
    SealWithoutPrivateKey,
}
