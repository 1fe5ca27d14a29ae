//! Refuses to shrink, empty, replace or delete an image that a guest on another mount uses (design 4.9).
//!
//! Guarantees: a mutation costs a few keys, and only one that takes something away. Must not know: whether the guest's host is silent.

use super::pins::quoted;
use super::snapshots::record_event;
use crate::features::feature_level;
use crate::guests::locks_of;
use crate::keys;
use crate::mutants::{Mutant, planted};
use crate::records::SessionRecord;
use crate::space::Space;
use crate::txn::{Fault, Txn};
use weft_proto::namespace::{Mutation, RenameMode};
use weft_types::{ErrorKind, EventKind, FeatureLevel, InodeNumber, LockRange, SessionId};

/// A script that retries must not displace all other events.
const REPORT_PAUSE_SECONDS: u64 = 10;

/// What a mutation would take from a guest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Loss {
    Contents,
    LastName,
}

pub(crate) struct Objection {
    pub loss: Loss,
    /// The mount of the guest.
    pub host: SessionId,
    pub why: String,
}

/// Another session whose guest uses the image.
fn guest_elsewhere(space: &Space<'_, '_>, session: SessionId, inode: InodeNumber) -> Result<Option<SessionId>, Fault> {
    let mut locks = locks_of(space.txn, space.volume, inode)?.held;
    // A database locks other bytes, or a range that reaches past QEMU's.
    locks.retain(|held| held.range.is_of_guest() && LockRange::OF_GUESTS.contains(held.range));
    // The source of a migration may truncate its qcow2 file while the destination has it open.
    let writes_here = locks.iter().any(|held| held.who.session == session && held.range.is_of_writing_guest());
    let mut others = locks.iter().filter(|held| held.who.session != session);
    let objects = |range: LockRange| range.is_of_writing_guest() || !writes_here || planted(Mutant::StopMigratingGuest);
    Ok(others.find(|held| objects(held.range)).map(|held| held.who.session))
}

fn objection_of(space: &Space<'_, '_>, host: SessionId, loss: Loss, subject: &str) -> Result<Objection, Fault> {
    let record: SessionRecord = space.txn.require(&keys::session(host))?;
    let why = format!(
        "a guest on {} uses {subject}: shut it down first, or run `weft client evict {host}` if that host is dead",
        record.host
    );
    Ok(Objection { loss, host, why })
}

fn to_size(
    space: &Space<'_, '_>,
    session: SessionId,
    inode: InodeNumber,
    size_bytes: u64,
) -> Result<Option<Objection>, Fault> {
    let Some(host) = guest_elsewhere(space, session, inode)? else { return Ok(None) };
    let file = space.load(inode)?;
    // The holder of the size cap may have written past the committed size.
    let end_bytes =
        if file.size_cap == Some(host) { file.max_size_bytes.max(file.size_bytes) } else { file.size_bytes };
    if size_bytes >= end_bytes || planted(Mutant::ShrinkGuestImage) {
        return Ok(None);
    }
    objection_of(space, host, Loss::Contents, &format!("inode {inode}")).map(Some)
}

fn to_name(
    space: &Space<'_, '_>,
    session: SessionId,
    parent: InodeNumber,
    name: &[u8],
) -> Result<Option<Objection>, Fault> {
    let Some(entry) = space.entry(parent, name)? else { return Ok(None) };
    match guest_elsewhere(space, session, entry.inode)? {
        Some(host) if space.load(entry.inode)?.links == 1 && !planted(Mutant::DeleteGuestImage) => {
            objection_of(space, host, Loss::LastName, &quoted(name)).map(Some)
        }
        _ => Ok(None),
    }
}

pub(crate) fn objection(
    space: &Space<'_, '_>,
    session: SessionId,
    mutation: &Mutation,
) -> Result<Option<Objection>, Fault> {
    let objection = match mutation {
        Mutation::Unlink { parent, name } => to_name(space, session, *parent, name)?,
        Mutation::Rename { mode: RenameMode::NoReplace | RenameMode::CoverNoReplace, .. } => None,
        Mutation::Rename { new_parent, new_name, .. } => to_name(space, session, *new_parent, new_name)?,
        Mutation::Open { inode, truncate: true, .. } => to_size(space, session, *inode, 0)?,
        Mutation::SetAttributes { inode, change } => {
            change.size_bytes.map_or(Ok(None), |size_bytes| to_size(space, session, *inode, size_bytes))?
        }
        _ => None,
    };
    match objection {
        Some(objection) if feature_level(space.txn)? >= FeatureLevel::SAFE_DEFAULTS => Ok(Some(objection)),
        _ => Ok(None),
    }
}

/// After a refusal was rolled back. A program on a mount sees only EBUSY, so the event has the reason.
pub(crate) fn report(
    txn: &mut Txn<'_>,
    session: &SessionRecord,
    mutation: &Mutation,
    error: &ErrorKind,
) -> Result<(), Fault> {
    let (ErrorKind::Busy(said) | ErrorKind::Refused(said)) = error else { return Ok(()) };
    let (now_seconds, mut space) = (txn.at.seconds, Space::new(txn, session.volume));
    let Some(Objection { loss, why, .. }) = objection(&space, session.id, mutation)? else { return Ok(()) };
    let reported_seconds: Option<i64> = space.txn.fetch(keys::LAST_GUEST_REFUSAL)?;
    if why != *said || reported_seconds.is_some_and(|at| at.abs_diff(now_seconds) < REPORT_PAUSE_SECONDS) {
        return Ok(());
    }
    space.txn.put(keys::LAST_GUEST_REFUSAL.to_vec(), &now_seconds)?;
    let attempt = match loss {
        Loss::Contents => "a truncation",
        Loss::LastName => "a deletion",
    };
    let what = format!("{attempt} on {} was refused, because {why}", session.host);
    record_event(&mut space, Some(EventKind::DeletionRefused), &what)
}
