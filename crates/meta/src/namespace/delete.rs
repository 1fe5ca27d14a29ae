//! Deletes an inode that has neither a name nor an open session, with all its records, and queues its data for deletion.

use crate::mutants::{Mutant, planted};
use crate::records::{InodeBody, InodeRecord, ReclaimWhat};
use crate::space::{Space, small};
use crate::txn::Fault;
use crate::view::View as _;
use crate::{findings, keys, layers, quota, reclaim};
use weft_types::InodeNumber;

fn release_contents(space: &mut Space<'_, '_>, inode: &InodeRecord, was_small: bool) -> Result<(), Fault> {
    if let InodeBody::File { written, .. } = inode.body
        && (written || !planted(Mutant::KeepUnwrittenClone) || !inode.object.is_upper())
        && !layers::unname(space, inode.object)?
        && written
    {
        let what = if was_small { ReclaimWhat::Small { emptied: None } } else { ReclaimWhat::Object };
        reclaim::queue(space.txn, space.volume, inode.object, what)?;
    }
    Ok(())
}

/// Stores an inode that lost a link or an open; one that has neither goes for good.
pub(super) fn store_or_drop(space: &mut Space<'_, '_>, number: InodeNumber, inode: &InodeRecord) -> Result<(), Fault> {
    let wanted = inode.open_sessions > 0 && !planted(Mutant::DropOpenFile);
    if inode.links > 0 || wanted || super::trash::holds(space.txn, space.volume, number)? {
        return space.store(number, inode);
    }
    super::deleted::forget(space, number)?;
    if !planted(Mutant::KeepChargeOfDeleted) {
        quota::account(space, number, None)?;
    }
    space.txn.remove(keys::inode(space.volume, number));
    if inode.xattrs > 0 {
        space.txn.remove_all(&keys::xattrs_of(space.volume, number), usize::MAX)?;
    }
    space.txn.remove(keys::size_recovery(space.volume, number));
    space.txn.remove(keys::past_cuts(space.volume, number));
    for key in [keys::nameless(space.volume, number), keys::writers(space.volume, number)] {
        if space.txn.get(&key)?.is_some() {
            space.txn.remove(key);
        }
    }
    space.txn.remove_if_there(keys::lock_history(space.volume, number))?;
    space.txn.remove_if_there(keys::crowded(space.volume, number))?;
    if space.is_frozen(number)? {
        space.txn.remove(keys::frozen(space.volume, number));
    }
    findings::forget(space, number, inode.object)?;
    let was_small = small::end(space, number)?;
    release_contents(space, inode, was_small)?;
    let mut usage = space.usage()?;
    usage.inodes = usage.inodes.saturating_sub(1);
    space.txn.put(keys::usage(space.volume), &usage)?;
    Ok(())
}
