//! What may not be done to the files of snapshots, and what has to wait while one is taken (design 8.2, 8.3).

use super::hold::Hold;
use super::steps::{self, Idle};
use crate::features::feature_level;
use crate::keys;
use crate::mutants::{Mutant, planted};
use crate::space::Space;
use crate::txn::Fault;
use crate::view::View;
use weft_proto::namespace::Mutation;
use weft_proto::snapshots::{SNAPSHOTS_DIRECTORY, SnapshotChange};
use weft_types::{ErrorKind, FeatureLevel, InodeNumber, SessionId};

/// Before every mutation. Where no snapshot was ever taken it refuses nothing.
pub(in crate::namespace) fn check(space: &Space<'_, '_>, session: SessionId, mutation: &Mutation) -> Result<(), Fault> {
    let is_earlier = space.txn.knows_no_snapshots;
    if changes_snapshot(space, mutation)? && !planted(Mutant::WriteAfterSeal) {
        return Err(if is_earlier { ErrorKind::NotPermitted } else { ErrorKind::ReadOnly }.into());
    }
    if let Some(hold) = space.txn.fetch::<Hold>(&keys::hold(space.volume))?
        && waits(space, &hold, session, mutation)?
    {
        return Err(ErrorKind::WouldBlock.into());
    }
    if let Some(inode) = contents_used(mutation).filter(|_| is_earlier && !planted(Mutant::LayersForAnybody))
        && space.load(inode)?.object.is_upper()
    {
        let why = "the file has had a snapshot, and this release cannot read it: install the cluster's, then `weft mount --take-over`";
        return Err(ErrorKind::Refused(why.to_owned()).into());
    }
    Ok(())
}

/// The names that it makes or removes.
fn names(mutation: &Mutation) -> impl Iterator<Item = (InodeNumber, &Vec<u8>)> {
    let names = match mutation {
        Mutation::Create { parent, name, .. }
        | Mutation::Link { parent, name, .. }
        | Mutation::Undelete { parent, name, .. }
        | Mutation::Unlink { parent, name }
        | Mutation::RemoveDirectory { parent, name } => [Some((*parent, name)), None],
        Mutation::Rename { parent, name, new_parent, new_name, .. } => {
            [Some((*parent, name)), Some((*new_parent, new_name))]
        }
        _ => [None, None],
    };
    names.into_iter().flatten()
}

/// The file whose data its asker goes on to use.
fn contents_used(mutation: &Mutation) -> Option<InodeNumber> {
    match mutation {
        Mutation::Open { inode, .. } => Some(*inode),
        Mutation::SetAttributes { inode, change } => change.size_bytes.map(|_| *inode),
        _ => None,
    }
}

fn changes_snapshot(space: &Space<'_, '_>, mutation: &Mutation) -> Result<bool, Fault> {
    for (parent, name) in names(mutation) {
        let entry = if name == SNAPSHOTS_DIRECTORY.as_bytes() { space.entry(parent, name)? } else { None };
        if space.is_frozen(entry.map_or(parent, |entry| entry.inode))? {
            return Ok(true);
        }
    }
    match mutation {
        Mutation::Open { write: false, truncate: false, .. } => Ok(false),
        Mutation::Open { inode, .. } => space.is_frozen(*inode),
        // The mode and the owner of the directory of all snapshots decide who may read them.
        Mutation::SetAttributes { inode, .. } if space.is_frozen(*inode)? => {
            let top = space.entry(InodeNumber::ROOT, SNAPSHOTS_DIRECTORY.as_bytes())?;
            Ok(top.is_none_or(|top| top.inode != *inode) || feature_level(space.txn)? < FeatureLevel::SAFE_DEFAULTS)
        }
        _ => inode_changed(mutation).map_or(Ok(false), |inode| space.is_frozen(inode)),
    }
}

/// The inode whose attributes it changes.
const fn inode_changed(mutation: &Mutation) -> Option<InodeNumber> {
    match mutation {
        Mutation::Link { inode, .. }
        | Mutation::SetAttributes { inode, .. }
        | Mutation::CommitSize { inode, .. }
        | Mutation::AcquireSizeCap { inode, .. }
        | Mutation::SetXattr { inode, .. }
        | Mutation::RemoveXattr { inode, .. } => Some(*inode),
        _ => None,
    }
}

fn waits(space: &Space<'_, '_>, hold: &Hold, session: SessionId, mutation: &Mutation) -> Result<bool, Fault> {
    if let Some(inode) = contents_used(mutation).filter(|inode| hold.files.contains(inode)) {
        // Who has the file open is among those who pause, and can do so only when its own truncation is over.
        let has_it_open = space.txn.get(&keys::open(session, inode))?.is_some();
        let cuts = !matches!(mutation, Mutation::Open { truncate: false, .. });
        let may_cut = hold.owing.contains(&session) && !planted(Mutant::HoldStopsOwing);
        return Ok((!has_it_open || (cuts && !may_cut)) && !planted(Mutant::OpenWhileHeld));
    }
    let makes_files = matches!(
        mutation,
        Mutation::Snapshots(
            SnapshotChange::Hold { .. } | SnapshotChange::Clone { .. } | SnapshotChange::RollBack { .. }
        )
    );
    let is_on_the_way = |parent, name| hold.way.iter().any(|step| (step.parent, &step.name) == (parent, name));
    Ok(makes_files
        || touches_idle(space, mutation)?
        || names(mutation).any(|(parent, name)| hold.directories.contains(&parent) || is_on_the_way(parent, name)))
}

/// Until the seal, only the contents of idle files must stay as they are. From then on, so must everything that is still to be copied.
fn touches_idle(space: &Space<'_, '_>, mutation: &Mutation) -> Result<bool, Fault> {
    let has_begun = steps::has_begun(space.txn, space.volume)?;
    let (used, changed) = (contents_used(mutation), inode_changed(mutation).filter(|_| has_begun));
    if used.or(changed).is_none() && names(mutation).next().is_none() {
        return Ok(false);
    }
    let Some(idle) = space.txn.fetch::<Idle>(&keys::held_idle(space.volume))? else { return Ok(false) };
    let touched = used.filter(|inode| idle.has_file(*inode)).or(changed.filter(|inode| idle.has(*inode)));
    Ok(match touched {
        Some(inode) if !steps::has_copied(space, inode)? && !planted(Mutant::ChangeBeforeCopy) => true,
        _ => names(mutation).any(|(parent, _)| idle.has_directory(parent)),
    })
}
