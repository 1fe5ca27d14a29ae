//! Planted bugs of the SCSI layer: each drops one safety rule, and a test has to notice.

weft_types::planted_bugs! {
    /// A full volume is a plain I/O error, on which guests go read-only where they should pause (design 11.7).
    NoSpaceAsIoError,
    /// The waiting commands of an initiator run after PREEMPT AND ABORT has removed it (design 11.4).
    PreemptWithoutAbort,
}
