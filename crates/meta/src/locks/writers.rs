//! Records whether a session's QEMU released its lock for writing to an image, or kept it until the session ended (design 14.5).
//!
//! Guarantees: the record outlives the session, and goes with the inode. Must not know: which VM the image belongs to.

use super::{InodeLocks, Place};
use crate::codec::fetch;
use crate::features::feature_level;
use crate::keys;
use crate::mutants::{Mutant, planted};
use crate::replay;
use crate::txn::{Fault, Txn};
use crate::view::{StateError, View};
use std::collections::BTreeSet;
use weft_proto::pins::WriteLock;
use weft_types::SessionId;

/// More than two, because failed starts on other hosts may follow the guest's last run.
const MOST_WRITERS: usize = 8;

/// The latest comes last.
type Writers = Vec<(SessionId, WriteLock)>;

fn writing(locks: &InodeLocks) -> BTreeSet<SessionId> {
    locks.held.iter().filter(|held| held.range.is_of_writing_guest()).map(|held| held.who.session).collect()
}

/// `gone` is recorded for each session that has lost its lock.
pub(super) fn note(
    txn: &mut Txn<'_>,
    place: Place,
    (before, after): (&InodeLocks, &InodeLocks),
    gone: WriteLock,
) -> Result<(), Fault> {
    let (before, after) = (writing(before), writing(after));
    if before == after || feature_level(txn)? < replay::GUEST_WRITERS {
        return Ok(());
    }
    let key = keys::writers(place.volume, place.inode);
    let mut writers: Writers = txn.fetch(&key)?.unwrap_or_default();
    for session in before.symmetric_difference(&after) {
        let is_kept = after.contains(session) || planted(Mutant::ForgetReleasedLock);
        writers.retain(|(other, _)| other != session);
        writers.push((*session, if is_kept { WriteLock::Kept } else { gone }));
    }
    writers.drain(..writers.len().saturating_sub(MOST_WRITERS));
    Ok(txn.put(key, &writers)?)
}

pub(crate) fn write_lock(view: &dyn View, place: Place, session: SessionId) -> Result<Option<WriteLock>, StateError> {
    let writers: Writers = fetch(view, &keys::writers(place.volume, place.inode))?.unwrap_or_default();
    Ok(writers.into_iter().find(|(other, _)| *other == session).map(|(_, lock)| lock))
}
