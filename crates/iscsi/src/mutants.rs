//! Planted bugs of the iSCSI target: each drops one safety rule, and a test has to notice.

weft_types::planted_bugs! {
    /// An abort or a reset is answered while a write may still land (design 11.4).
    AbortWithoutWaiting,
    /// A change of reservations is answered while an earlier write may still land (design 11.4).
    ReserveWithoutWaiting,
    /// Reservations stay in the owner's memory (design 11.4).
    ReservationsInMemory,
    /// A command is checked against the reservations before it waits for its range (design 11.4).
    AdmitOnArrival,
    /// An initiator that skips the security stage is let in without CHAP (design 11.7).
    SkipAuthentication,
    /// The target answers its own challenge (design 11.7).
    ReflectChallenge,
    /// An initiator reaches a LUN that is masked from it (design 11.7).
    IgnoreMask,
    /// A LUN whose image cannot be opened answers that it does not exist, and ESXi gives it up for good (design 11.8).
    UnopenedIsGone,
}
