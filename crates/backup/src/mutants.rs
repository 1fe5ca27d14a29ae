//! Planted bugs of copies and rollbacks: each drops one safety rule of design 21, and a test has to notice.

weft_types::planted_bugs! {
    /// Voluntary work may take the free space below the floor, which the guests need.
    SpendGuestsSpace,
    /// A backup of a base counts although the base has changed since.
    TrustOutdatedBase,
    /// An overlay is not found if a symbolic link leads to its base.
    OverlookLinkedBase,
}
