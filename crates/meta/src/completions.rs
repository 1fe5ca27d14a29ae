//! Applies the leader's reports that every placement group has finished an item of `crate::reclaim`, or has reported the size of a file.

use crate::command::CommandReply;
use crate::keys;
use crate::layers::chores;
use crate::mutants::{Mutant, planted};
use crate::namespace;
use crate::reclaim::finish_cut;
use crate::records::{InodeBody, ReclaimItem, ReclaimWhat, SizeRecovery};
use crate::space::Space;
use crate::txn::{Fault, Txn};
use weft_types::{InodeNumber, ObjectId, TruncateGeneration, VolumeId};

pub(crate) fn done(
    txn: &mut Txn<'_>,
    volume: VolumeId,
    object: ObjectId,
    generation: TruncateGeneration,
) -> Result<CommandReply, Fault> {
    let key = keys::reclaim(volume, object);
    let Some(item) = txn.fetch::<ReclaimItem>(&key)? else {
        if let Some(mut space) = Space::of_active(txn, volume)? {
            chores::tidied(&mut space, object, generation)?;
        }
        return Ok(CommandReply::Done);
    };
    match item.what {
        ReclaimWhat::Object | ReclaimWhat::Replaced { .. } | ReclaimWhat::Small { .. }
            if generation == TruncateGeneration(0) =>
        {
            txn.remove(key);
            txn.touch_work();
            if let Some(mut space) = Space::of_active(txn, volume)? {
                chores::deleted(&mut space, object)?;
            }
        }
        ReclaimWhat::Cut { inode, .. } if generation == item.generation() => {
            finish_cut(txn, volume, inode, generation)?;
        }
        // A late word about a cut after which the whole object went.
        ReclaimWhat::Object
        | ReclaimWhat::Replaced { .. }
        | ReclaimWhat::Small { .. }
        | ReclaimWhat::Cut { .. }
        | ReclaimWhat::Tidy { .. } => {}
    }
    Ok(CommandReply::Done)
}

pub(crate) fn lower_is_smaller(
    txn: &mut Txn<'_>,
    volume: VolumeId,
    object: ObjectId,
    turn: TruncateGeneration,
) -> Result<CommandReply, Fault> {
    if let Some(mut space) = Space::of_active(txn, volume)? {
        chores::choose_lift(&mut space, object, turn)?;
    }
    Ok(CommandReply::Done)
}

/// What the placement groups know of a file whose size-cap holder was fenced (design 7 size). Only now is the cap free.
pub(crate) fn size_recovered(
    txn: &mut Txn<'_>,
    volume: VolumeId,
    number: InodeNumber,
    generation: TruncateGeneration,
    end_bytes: u64,
) -> Result<CommandReply, Fault> {
    let key = keys::size_recovery(volume, number);
    let Some(recovery) = txn.fetch::<SizeRecovery>(&key)? else { return Ok(CommandReply::Done) };
    // An end from before a truncation says nothing about the file since (attack size-of-old-generation).
    if recovery.generation != generation && !planted(Mutant::SizeOfOldGeneration) {
        return Ok(CommandReply::Done);
    }
    txn.remove(key);
    txn.touch_work();
    let mut space = Space::new(txn, volume);
    let Some(mut inode) = space.find(number)? else { return Ok(CommandReply::Done) };
    if let InodeBody::File { size_unknown, .. } = &mut inode.body {
        *size_unknown = false;
    }
    // The holder was allowed no more than this; what lies past it was never acknowledged.
    let limit = if planted(Mutant::CollectPastRoom) { u64::MAX } else { recovery.max_bytes };
    inode.size_bytes = inode.size_bytes.max(end_bytes.min(limit));
    inode.max_size_bytes = inode.size_bytes;
    namespace::pass_on(&mut space, (number, &mut inode))?;
    space.store(number, &inode)?;
    Ok(CommandReply::Done)
}
