//! Planted bugs of `weft ha`: each drops one rule of design 14, and a test has to notice.

weft_types::planted_bugs! {
    /// A silent host is evicted as soon as its lease has ended.
    EvictBeforeGrace,
    /// A host claims a VM while the session of its owner is not fenced yet.
    ClaimBeforeFence,
    /// A VM is claimed at once when its owner was evicted by hand, although that host may still have a lease.
    ClaimAtEviction,
    /// A VM is claimed while its migration to a live host is under way.
    IgnoreMigration,
    /// A guest that was shut down is started again.
    RestartAfterShutdown,
    /// A VM that cannot start is tried for ever.
    StartForEver,
    /// A guest keeps running when its mount has no lease.
    RunWithoutLease,
    /// A frozen guest is thawed under the lease of a later session of its host.
    ThawUnderAnySession,
    /// A guest is killed at the first look that misses the status file of its mount.
    KillWithoutStatus,
    /// The hook admits a start although another host owns the VM.
    AdmitBesideOwner,
    /// The hook admits a definition with other disks than the VM last had.
    AdmitOtherDisks,
    /// The hook's script does not know that a VM is protected, and so admits it when the program fails.
    LeaveUnmarked,
    /// Any client that asks about a file of a silent host has it evicted within the grace time.
    SpareNobody,
    /// A host stands by for more VMs of one other host than it has memory for.
    MemoryForEachAlone,
    /// A VM is started beside the one from which it is to be apart, although another host could take it.
    StartBesidePartner,
    /// A crashed guest that the agent has destroyed counts as shut down.
    CrashCountsAsShutdown,
    /// The disks of a libvirt snapshot are admitted on a host that the VM has left.
    RevertAnywhere,
    /// A definition is admitted that would give the guest a blank TPM.
    AdmitOtherTpm,
    /// A disk that was moved out of the volume counts as detached.
    OverlookMovedDisk,
    /// A VM is started although its record has a doubt.
    StartDespiteDoubt,
    /// A VM is started from a file that its guest had stopped writing to.
    StartFromReleasedDisk,
    /// A VM is started although its host was lost during a block job that ends with a pivot.
    StartDuringCopy,
    /// A VM is started although its QEMU had locked a file that no agent has seen.
    StartBesideUnknownImage,
    /// A VM is started although its QEMU was killed during a block job that ends with a pivot.
    StartAfterCrashInCopy,
    /// The record of a guest that has ended has only the backing files that its last XML lists.
    ForgetBasesAtEnd,
    /// A record that lacks backing files does not get them from the headers of its images.
    IgnoreHeaders,
    /// The external data file of a writable disk may be outside the volume.
    DataFileAnywhere,
    /// A standby claims a VM without regard to what the locks of its lost guest say.
    ClaimUnaccounted,
    /// The VM's last host may start it with another file in the place of a disk.
    AdmitFormerFile,
    /// A disk that was detached with `--live` alone is back after a failover.
    AttachDetachedDisk,
    /// A standby takes a path from the volume that leads out of it.
    FollowOutOfVolume,
    /// An agent decides about a guest that has ended before the record has its last disks.
    DecideBeforeEnd,
    /// A definition or a record gets other disks although the locks of the lost guest raise a doubt.
    ChangeDisksAfterLoss,
    /// A guest of a fenced session is handed to the guard under the session that has replaced it.
    GuardUnderNewSession,
    /// A guest that was shut down with its host counts as stopped by its administrator.
    StayOffAfterLeave,
    /// A node ends at its `poweroff`, although the hosts of running guests may get theirs a moment later.
    LeaveBeforeOthers,
    /// A VM starts at the first site although its disks were promoted at the second.
    StartPromotedVm,
}
