//! Planted bugs of backups: each drops one safety rule of decision 0061, and a test has to notice.

weft_types::planted_bugs! {
    /// A run commits although a sweep has deleted its intent.
    CommitWithoutIntent,
    /// A run commits although its parent has expired.
    CommitWithoutParent,
    /// A manifest counts as a backup without its commit marker.
    CountWithoutMarker,
    /// A sweep lists the packs last, and so deletes those of a run that it has not seen.
    ListPacksLast,
    /// A sweep takes a manifest that it cannot read for one that names no packs.
    SweepPastError,
    /// A run takes over the packs of an intent for another snapshot.
    ResumeOtherSnapshot,
    /// A backup goes on naming a pack that is damaged beyond repair.
    KeepBadPack,
    /// The segment in which a file was cut keeps its old end.
    KeepCutSegment,
}
