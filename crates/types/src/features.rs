//! What releases have learnt to do with the metadata since boxes are exchanged one after the other, in order (decision 0049).
//!
//! All boxes make the same of the same log. So what is new is done once each of them knows it, and from then on by all. Must not know: who knows what.

use serde::{Deserialize, Serialize};
use std::fmt;

/// How many features: those that a release knows, or those that a cluster uses.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, Debug)]
#[serde(transparent)]
pub struct FeatureLevel(pub u8);

impl FeatureLevel {
    /// What container engines write their layers with: files without a name that may get one, and names that leave a whiteout where they were.
    pub const LAYERS: Self = Self(1);
    /// Snapshots and clones: objects that lie on others, and holes in them.
    pub const SNAPSHOTS: Self = Self(2);
    /// The number of replicas changes safely beside moves and dead boxes (design 5.11).
    pub const REPLICA_COUNTS: Self = Self(3);
    /// Mounts keep names under a lease, and a small file is deleted in one group (design 9).
    pub const NAME_LEASES: Self = Self(4);
    /// Two replicas in one box count as one (design 5.11).
    pub const COPIES_BY_BOX: Self = Self(5);
    /// A box in which both disks of a move are gone takes a replica again (design 5.11).
    pub const DEAD_TWINS: Self = Self(6);
    /// A wait that makes its owner's lock weaker lets in the readers who waited before it (decision 0009).
    pub const WEAKER_BY_WAIT: Self = Self(7);
    /// A mount hears when it alone has a file open (design 9.5).
    pub const READ_AHEAD: Self = Self(8);
    /// Large writes go past the journal, on disks of format 3 (design 6.1).
    pub const DIRECT_WRITES: Self = Self(9);
    /// A node takes the small messages of a turn in one frame (PROTOCOL.md W2).
    pub const BUNDLES: Self = Self(10);
    /// A mount gives back the room behind a file without moving the file's times (design 7).
    pub const TIMES_AT_REST: Self = Self(11);
    /// The metadata are checked against the disks after a recovery, and prunes and folds mark their chunks (`docs/RECOVERY.md`).
    pub const CHECKED_RECOVERY: Self = Self(12);
    /// A node updates the capacity of a disk whose file system was resized while it runs.
    pub const DISK_RESIZE: Self = Self(12);
    /// Events are recorded with their [`crate::EventKind`].
    pub const TYPED_EVENTS: Self = Self(12);
    /// A node may have several data threads, each with a port of its own (decision 0058).
    pub const SHARDS: Self = Self(13);
    /// Mounts tell nodes of their guests' latency (decision 0057).
    pub const FEEDBACK: Self = Self(13);
    /// The scrub compares the replicas of a group (decision 0059).
    pub const COMPARED_REPLICAS: Self = Self(13);
    /// Layers of deleted snapshots also go after a truncation and beside a stale replica, and are pruned within seconds (decision 0060).
    pub const BOUNDED_LAYERS: Self = Self(14);
    /// A node takes writes whose payload is compressed.
    pub const COMPRESSED_WRITES: Self = Self(14);
    /// Snapshots and rollbacks leave out the services of gateways (decision 0062).
    pub const GATEWAYS: Self = Self(14);
    /// Disks have a class and an encryption state; volumes have a placement policy and a quota (decision 0063).
    pub const PROVISIONING: Self = Self(15);
    /// A disk may have its journal on another device, and its node paces the writers (decision 0063).
    pub const EXTERNAL_JOURNALS: Self = Self(15);
    /// A node answers probes, which also carry its address on the replication network (decision 0063).
    pub const REPLICATION_NETWORK: Self = Self(15);
    /// Nodes report the latency of their disks and links, and the leader quarantines those that are sick (decision 0064).
    pub const QUARANTINE: Self = Self(16);
    /// A node relays the requests of a host that cannot reach the primary or the leader (decision 0064).
    pub const RELAYS: Self = Self(16);
    /// A node's failure domain can be changed, and its control port answers probes with its address on the replication network.
    pub const NODE_DESCRIPTIONS: Self = Self(16);
    /// An outvoted replica saves any number of chunks, and a majority stands against `--trust` (design 5.13).
    pub const SAVED_REPAIRS: Self = Self(16);
    /// Hosts see which sessions are silent, and report restarts of mounts and VMs. Snapshots leave out the records of `weft ha` (decision 0066).
    pub const HIGH_AVAILABILITY: Self = Self(17);
    /// The files that gateways serve, and the records of services and protected VMs, cannot be deleted or replaced (design 11.8).
    pub const SERVED_FILES: Self = Self(17);
    /// The metadata record which sessions only read a file, and a mount reads the replicas on its own machine (design 15).
    pub const LOCAL_READS: Self = Self(18);
    /// A silent session can be spared for a grace time, and its locks can be looked at without evicting it.
    pub const SPARED_SESSIONS: Self = Self(18);
    /// A node describes its settings, and every process reports which program it runs. Snapshots are sealed in steps (design 8.2), and
    /// listings come in pages.
    pub const PROGRAMS: Self = Self(19);
    /// A quarantine keeps two replicas in sync and can be turned off, and the other safeguards report more (design 16).
    pub const SAFEGUARDS: Self = Self(20);
    /// Disks are converted to format 5, one node at a time (design 6.4).
    pub const SLOTS: Self = Self(21);
    /// Disks truncate and delete large objects in steps, and the smaller of two layers moves (design 6.5, 8.4).
    pub const COST_BY_CHANGE: Self = Self(22);
    /// Deleted files can be undeleted, and the files of protected VMs cannot be deleted (design 17).
    pub const TRASH: Self = Self(23);
    /// A pinned image cannot shrink on its guest's own host either, and a rollback keeps it pinned (design 17.1).
    pub const FIRM_PINS: Self = Self(24);
    /// Mounts report why their requests wait (design 5.14).
    pub const WAIT_REASONS: Self = Self(25);
    /// A replica that has lost hashes stays in sync, and its primary rewrites those blocks (design 5.15).
    pub const REWRITES: Self = Self(26);
    /// The metadata record whether a guest released its image, and other hosts cannot write to a protected guest's images (design 14.5, 17.1).
    pub const GUEST_WRITERS: Self = Self(27);
    /// A reader learns the size of a silent guest's image without evicting its host, and the leader tells who else writes to an image
    /// (design 4.4, 4.8).
    pub const SILENT_GUESTS: Self = Self(28);
    /// Events are kept by class, settings of jobs have records of their own, images can be flattened, the trash is purged by the space
    /// that it frees, and the leader reports what is near a limit or overdue (design 8.7, 17.2, 20).
    pub const LONG_HISTORY: Self = Self(29);
    /// A secondary reports a durable write once, after its sync (decision 0075).
    pub const SINGLE_REPORTS: Self = Self(30);
    /// A node compares the log of a retired replica with its group's before it deletes the replica (design 5.17).
    pub const LOG_HISTORIES: Self = Self(31);
    /// The copy of a flattening has holes over the blocks of the old layers that read as zeros (design 8.7).
    pub const COVERING_COPIES: Self = Self(31);
    /// Each image has the write locks that its QEMU has taken since it locked that image (design 14.5).
    pub const LOCK_HISTORY: Self = Self(31);
    /// Other mounts cannot take a guest's image from it (design 4.9), and commands record what they destroy (design 21).
    pub const SAFE_DEFAULTS: Self = Self(31);
    /// All that this release knows.
    pub const KNOWN: Self = Self::LOG_HISTORIES;
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
