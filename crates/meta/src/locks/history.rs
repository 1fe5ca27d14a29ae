//! Records on each image which write locks its QEMU has taken since it locked that image (design 14.5).
//!
//! The target of a block job is locked before the guest can pivot to it, so the image that the guest has left leads to it.
//! Guarantees: the record outlives the session, and goes with the inode. Must not know: which VM the image belongs to.

use super::{Held, InodeLocks, Place};
use crate::codec::fetch;
use crate::features::feature_level;
use crate::mutants::{Mutant, planted};
use crate::txn::{Fault, Txn};
use crate::view::{StateError, View};
use crate::{guests, keys};
use serde::{Deserialize, Serialize};
use weft_proto::pins::TakenLock;
use weft_types::{FeatureLevel, LockKind, RequestNumber, SessionId};

/// A history keeps this many locks, because only the latest can be unknown to a VM's agent.
const MOST_LOCKS: usize = 32;
/// The limit on the images of one QEMU process, which bounds the writes of a Raft command.
const MOST_IMAGES: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Process {
    session: SessionId,
    id: u32,
}

#[derive(Serialize, Deserialize)]
struct History {
    process: Process,
    /// One for each file, the latest last.
    locks: Vec<TakenLock>,
}

impl Process {
    /// `None` for a lock that is not QEMU's for writing, and for a process that the mount's kernel does not name.
    fn of(held: &Held) -> Option<Self> {
        let is_of_qemu = held.range.is_of_writing_guest() && held.kind == LockKind::Shared;
        (is_of_qemu && held.process_id != 0).then_some(Self { session: held.who.session, id: held.process_id })
    }

    fn writes(self, locks: &InodeLocks) -> bool {
        locks.held.iter().any(|held| Self::of(held) == Some(self))
    }
}

/// `request` has changed the locks of `place`, which are not stored yet.
pub(super) fn note(
    txn: &mut Txn<'_>,
    place: Place,
    (before, after): (&InodeLocks, &InodeLocks),
    request: RequestNumber,
) -> Result<(), Fault> {
    let Some(process) = after.held.iter().filter_map(Process::of).find(|process| !process.writes(before)) else {
        return Ok(());
    };
    if feature_level(txn)? < FeatureLevel::LOCK_HISTORY {
        return Ok(());
    }
    let mut images = vec![place.inode];
    if !planted(Mutant::ForgetLaterLock) {
        let view: &dyn View = txn;
        guests::has_open(view, process.session, |inode| {
            images.extend(process.writes(&guests::locks_of(view, place.volume, inode)?).then_some(inode));
            Ok(images.len() >= MOST_IMAGES)
        })?;
    }
    for image in images {
        let key = keys::lock_history(place.volume, image);
        let known = txn.fetch::<History>(&key)?.filter(|history| history.process == process);
        let mut locks = known.map(|history| history.locks).unwrap_or_default();
        locks.retain(|lock| lock.inode != place.inode);
        locks.push(TakenLock { inode: place.inode, request });
        locks.drain(..locks.len().saturating_sub(MOST_LOCKS));
        txn.put(key, &History { process, locks })?;
    }
    Ok(())
}

pub(crate) fn lock_history(view: &dyn View, place: Place, session: SessionId) -> Result<Vec<TakenLock>, StateError> {
    let history: Option<History> = fetch(view, &keys::lock_history(place.volume, place.inode))?;
    Ok(history.filter(|history| history.process.session == session).map(|history| history.locks).unwrap_or_default())
}
