//! What the replay of an earlier release's log needs: the feature levels at which the effect of a command changed (design 3.1).
//!
//! A node applies the log behind its last snapshot at each start, so a command keeps the effect that it had at its level for ever.
//! Guarantees: no leader serves below [`FeatureLevel::OLDEST_PEER`]. Must not know: which release a node runs.

use crate::command::Command;
use crate::features::feature_level;
use crate::keys;
use crate::mutants::{Mutant, planted};
use crate::read;
use crate::view::{StateError, View};
use weft_types::map::NodeState;
use weft_types::{EventKind, FeatureLevel, SessionId};

/// What container engines write their layers with: files without a name that may get one, and names that leave a whiteout where they were.
pub const LAYERS: FeatureLevel = FeatureLevel(1);
/// The number of replicas changes safely beside moves and dead boxes (design 5.11).
pub const REPLICA_COUNTS: FeatureLevel = FeatureLevel(3);
/// Two replicas in one box count as one (design 5.11).
pub const COPIES_BY_BOX: FeatureLevel = FeatureLevel(5);
/// A box in which both disks of a move are gone takes a replica again (design 5.11).
pub const DEAD_TWINS: FeatureLevel = FeatureLevel(6);
/// A wait that makes its owner's lock weaker lets in the readers who waited before it (decision 0009).
pub const WEAKER_BY_WAIT: FeatureLevel = FeatureLevel(7);
/// A mount gives back the room behind a file without moving the file's times (design 7).
pub const TIMES_AT_REST: FeatureLevel = FeatureLevel(11);
/// The metadata are checked against the disks after a recovery, and prunes and folds mark their chunks (`docs/RECOVERY.md`).
pub const CHECKED_RECOVERY: FeatureLevel = FeatureLevel(12);
/// A node updates the capacity of a disk whose file system was resized while it runs.
pub const DISK_RESIZE: FeatureLevel = FeatureLevel(12);
/// Events are recorded with their [`crate::EventKind`].
pub const TYPED_EVENTS: FeatureLevel = FeatureLevel(12);
/// Layers of deleted snapshots also go after a truncation and beside a stale replica, and are pruned within seconds (decision 0060).
pub const BOUNDED_LAYERS: FeatureLevel = FeatureLevel(14);
/// Snapshots and rollbacks leave out the services of gateways (decision 0062).
pub const GATEWAYS: FeatureLevel = FeatureLevel(14);
/// Nodes report the latency of their disks and links, and the leader quarantines those that are sick (decision 0064).
pub const QUARANTINE: FeatureLevel = FeatureLevel(16);
/// Hosts see which sessions are silent, and report restarts of mounts and VMs. Snapshots leave out the records of `weft ha` (decision 0066).
pub const HIGH_AVAILABILITY: FeatureLevel = FeatureLevel(17);
/// The files that gateways serve, and the records of services and protected VMs, cannot be deleted or replaced (design 11.8).
pub const SERVED_FILES: FeatureLevel = FeatureLevel(17);
/// The metadata record which sessions only read a file, and a mount reads the replicas on its own machine (design 15).
pub const LOCAL_READS: FeatureLevel = FeatureLevel(18);
/// A node describes its settings, and every process reports which program it runs. Snapshots are sealed in steps (design 8.2), and
/// listings come in pages.
pub const PROGRAMS: FeatureLevel = FeatureLevel(19);
/// A quarantine keeps two replicas in sync and can be turned off, and the other safeguards report more (design 16).
pub const SAFEGUARDS: FeatureLevel = FeatureLevel(20);
/// Disks truncate and delete large objects in steps, and the smaller of two layers moves (design 6.5, 8.4).
pub const COST_BY_CHANGE: FeatureLevel = FeatureLevel(22);
/// Deleted files can be undeleted, and the files of protected VMs cannot be deleted (design 17).
pub const TRASH: FeatureLevel = FeatureLevel(23);
/// A pinned image cannot shrink on its guest's own host either, and a rollback keeps it pinned (design 17.1).
pub const FIRM_PINS: FeatureLevel = FeatureLevel(24);
/// The metadata record whether a guest released its image, and other hosts cannot write to a protected guest's images (design 14.5, 17.1).
pub const GUEST_WRITERS: FeatureLevel = FeatureLevel(27);
/// Events are kept by class, settings of jobs have records of their own, images can be flattened, the trash is purged by the space
/// that it frees, and the leader reports what is near a limit or overdue (design 8.7, 17.2, 20).
pub const LONG_HISTORY: FeatureLevel = FeatureLevel(29);

/// The second command of a cluster that began with protocol 5 at level 0. A log of protocol 4 does not have it.
pub const BEGIN_PROTOCOL_5: Command = Command::EndGrace { up_to: 0, max_files: 0 };

/// Whether a command has the effect that it had under protocol 4. Such a log becomes one of protocol 5 when its level first rises.
pub(crate) fn acts_as_protocol_4(view: &dyn View) -> Result<bool, StateError> {
    let has_begun = feature_level(view)? > FeatureLevel(0) || view.get(keys::LAST_UNNAMED)?.is_some();
    Ok(!has_begun && !planted(Mutant::NewEffectsAtOnce))
}

/// Whether a VM's record lets a session write to its images below [`FeatureLevel::TYPED_HOLDERS`], where the JSON is searched for bytes.
/// `weft image resize` of those releases opens an image for writing in order to grow it.
pub(crate) fn admits_writer(record: Option<&[u8]>, session: SessionId, mount_point: &str) -> bool {
    let has = |text: &str| record.is_some_and(|json| json.windows(text.len()).any(|part| part == text.as_bytes()));
    !has(r#""target":null"#) || has(&format!(r#""session":{}}}"#, session.0)) || mount_point == "weft image"
}

/// How many snapshots a volume can have at this level.
pub(crate) fn most_snapshots(level: FeatureLevel) -> u64 {
    if level >= FeatureLevel::PER_VM_JOBS { weft_types::limits::MAX_SNAPSHOTS } else { 4096 }
}

/// The text that an event has in the state: `what` in the words of that feature level.
pub(crate) fn event_text(level: FeatureLevel, kind: EventKind, what: String) -> String {
    let (ending, earlier_ending) = match kind {
        _ if level >= FeatureLevel::REWORDED_EVENTS => return what,
        EventKind::CaRotationEnded | EventKind::KeyExpired => ("is no longer accepted", "opens nothing any more"),
        EventKind::DiskRefused => ("add it again", "add it anew"),
        EventKind::IdentityRevoked => ("is revoked", "is shut out"),
        EventKind::MaintenanceBegan => ("its replicas are not rebuilt elsewhere", "nobody takes its place"),
        EventKind::NodeLost => ("is permanently lost", "is gone for good"),
        EventKind::SessionFencingBegan => ("is being evicted", "is struck off"),
        EventKind::FeatureLevelRaised => {
            let earlier = what.replace("every node supports", "every box knows");
            return earlier.replace("can no longer run this cluster", "cannot go on from here");
        }
        _ => return what,
    };
    what.strip_suffix(ending).map_or_else(|| what.clone(), |start| format!("{start}{earlier_ending}"))
}

/// What a new leader commits before it serves, if the metadata are older than [`FeatureLevel::OLDEST_PEER`].
/// The command names nodes that are down too: their program is refused unless it knows that level.
///
/// # Errors
/// When the state cannot be read.
pub fn raise_to_oldest_peer(view: &dyn View) -> Result<Option<Command>, StateError> {
    if feature_level(view)? >= FeatureLevel::OLDEST_PEER {
        return Ok(None);
    }
    let nodes = read::cluster_map(view, None)?.nodes;
    let present = nodes.iter().filter(|node| node.state != NodeState::Removed);
    let known_by = present.map(|node| (node.id, node.incarnation)).collect();
    Ok(Some(Command::UseFeatures { up_to: FeatureLevel::OLDEST_PEER, known_by }))
}
