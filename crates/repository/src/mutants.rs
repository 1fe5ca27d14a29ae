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
    /// A run takes it for granted that the packs of its parent exist.
    TrustParentPacks,
    /// A run commits without looking whether its own packs have arrived.
    TrustOwnPacks,
    /// A sweep deletes a manifest that has lost its marker, although no prune has asked for that.
    EraseWithoutTombstone,
    /// A sweep deletes a backup that has its marker, because a tombstone names it.
    TombstoneBeatsMarker,
    /// A sweep deletes packs that no deletion accounts for.
    SweepStrays,
    /// A sweep does not read the index of a backup whose manifest is not listed.
    SweepManifestsOnly,
    /// A run commits although a backup from which it has borrowed segments is deleted.
    CommitWithoutLender,
    /// A backup shares a segment that lies in a damaged pack.
    ShareBadPack,
    /// A backup does not count the packs of a page that a second file has taken over.
    CountPagesOnce,
    /// A segment that the volume could not read is not read again by the next backup.
    KeepUnreadable,
    /// Retention counts backups that lack data, and deletes the last complete one.
    ExpireLastComplete,
    /// Retention takes the newest backup for whole without looking.
    ExpireOnTrust,
    /// A verification takes a repository that has disappeared for one that was pruned.
    VerifyVanished,
    /// A directory whose disk is unmounted is read as empty, and written to.
    UseUnmountedDirectory,
    /// A restore takes another cluster's backup although this cluster has its own.
    ChooseOtherCluster,
}
