//! Planted bugs of gateways: each drops one safety rule, and a test has to notice.

weft_types::planted_bugs! {
    /// A unit's identifier follows from its path, so multipath joins a clone with its original (design 11.4).
    IdFromPath,
    /// A new image gets the number of a removed LUN, at which a host may still expect that disk (design 11.8).
    ReuseLunNumber,
    /// A copy of a LUN's image is taken for that LUN (design 11.8).
    CopyKeepsId,
    /// A floating address takes the place of an address that the host has for itself (design 11.1).
    FloatOwnAddress,
    /// A service takes an address without asking whether another machine has it (design 11.1).
    TakeWithoutProbe,
    /// A disk that is replaced by a copy, or restored from before its mask, is shown to all initiators (design 11.8).
    CopyLosesMask,
}
