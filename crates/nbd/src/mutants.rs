//! Planted bugs of the NBD server: each drops one safety rule, and a test has to notice.

weft_types::planted_bugs! {
    /// A dirty map leaves out what was zeroed or discarded (design 11.6).
    DirtyWithoutZeros,
    /// A dirty map leaves out what a truncation cut off (design 11.6).
    DirtyWithoutCut,
    /// A dirty map is offered for a snapshot whose contents may have changed (design 11.6).
    DirtyOfDoubtful,
}
