//! What becomes of a layer that no file has: it is deleted, pruned, folded into, lifted, or leaves the lineages (design 8.4).
//!
//! Guarantees: whatever is handed out here stays harmless for ever, because a request may reach its group long after the work was called done.
//! Must not know: how a group does it.

use super::stale::StaleLayers;
use super::{Layer, find, is_unwritten, load, store};
use crate::codec::fetch_all;
use crate::features::feature_level;
use crate::findings;
use crate::keys::{self, Chore};
use crate::mutants::{Mutant, planted};
use crate::reclaim;
use crate::records::{ReclaimItem, ReclaimWhat};
use crate::replay;
use crate::space::Space;
use crate::txn::{Fault, Txn};
use crate::view::{StateError, View};
use weft_types::limits::{MAX_SNAPSHOT_NAMES, MAX_TIDYINGS_LISTED};
use weft_types::{Below, ObjectId, Reach, TidyWay, Tidying, Timestamp, TruncateGeneration, VolumeId};

/// Layers that one command deals with: those of the largest snapshot.
const LAYERS_AT_ONCE: usize = MAX_SNAPSHOT_NAMES;

/// This reach hides nothing, and rules out a fold between the two layers for good: steps of their lift may arrive at any time.
const LIFTED_REACH_BYTES: u64 = u64::MAX;

/// Decides anew what is to be done about a layer.
pub(super) fn review(space: &mut Space<'_, '_>, object: ObjectId) -> Result<(), Fault> {
    let Some(layer) = find(space, object)?.filter(|layer| layer.inode.is_none()) else { return Ok(()) };
    let uppers = uppers(space, object, if planted(Mutant::FoldUnderClone) { 1 } else { 2 })?;
    if !uppers.is_empty() && is_folded_into(space, object)? {
        return Ok(());
    }
    drop_chores(space, object);
    match uppers[..] {
        // A truncation may have queued it, to go when all sessions know.
        [] if matches!(queued(space, object)?, Some(ReclaimWhat::Replaced { .. })) => Ok(()),
        [] => reclaim::queue_object(space.txn, space.volume, object),
        _ if layer.folded => note(space, Chore::Forget, object),
        [upper] => tidy(space, &layer, &load(space, upper)?),
        _ => Ok(()),
    }
}

pub(super) fn review_below(space: &mut Space<'_, '_>, layer: &Layer) -> Result<(), Fault> {
    layer.lower().map_or(Ok(()), |lower| review(space, lower))
}

fn way_of(space: &Space<'_, '_>, layer: &Layer, upper: &Layer, reach: Reach) -> Result<TidyWay, Fault> {
    let is_bounded = feature_level(space.txn)? >= replay::BOUNDED_LAYERS;
    // A layer that is called empty must get nothing from a fold that is still under way.
    let beside_fold = is_folded_into(space, upper.object)?
        || layer.lower().map_or(Ok(false), |lower| is_folded_into(space, lower))?;
    Ok(match (upper.sealed.as_ref().filter(|_| !beside_fold || planted(Mutant::FoldBesideFold)), reach) {
        (Some(_), Reach::All) if may_choose(space, layer.object, upper.object)? => TidyWay::FoldOrLift,
        (Some(_), _) if reach == Reach::All || planted(Mutant::FoldPastReach) => TidyWay::Fold,
        (Some(above), Reach::Bytes(reach_bytes)) if is_bounded && may_lift(space, layer.object)? => {
            TidyWay::Lift { reach_bytes, generation: above.generation }
        }
        _ => TidyWay::Prune(reach),
    })
}

fn tidy(space: &mut Space<'_, '_>, layer: &Layer, upper: &Layer) -> Result<(), Fault> {
    let (Some(sealed), Some(Below { reach, .. }), false) = (&layer.sealed, upper.below, upper.folded) else {
        return Ok(());
    };
    // Sessions that have not heard of a cut still read past it. And beside a file that nobody wrote to, a clone may be laid.
    let live = upper.inode.filter(|_| upper.sealed.is_none()).map(|file| space.load(file)).transpose()?;
    let may_branch = live.as_ref().is_some_and(is_unwritten) && !planted(Mutant::PruneBelowUnwritten);
    let is_bounded = feature_level(space.txn)? >= replay::BOUNDED_LAYERS;
    if queued(space, upper.object)?.is_some() || findings::blocks_family(space, layer.object)? {
        return note(space, Chore::PruneLater, layer.object);
    }
    if is_bounded {
        space.txn.put(keys::pruned_at(space.volume, layer.object), &live.map(|file| (file.changed, file.modified)))?;
    }
    if may_branch {
        return note(space, Chore::PruneLater, layer.object);
    }
    let way = way_of(space, layer, upper, reach)?;
    let marks = feature_level(space.txn)? >= replay::CHECKED_RECOVERY && !planted(Mutant::TidyWithoutMark);
    let generation = if marks { sealed.generation.with_tidy_mark() } else { sealed.generation };
    hand_out(space, layer.object, Tidying { upper: upper.object.layer(), way, generation })
}

/// A delayed lift that reaches a forced replica would move its blocks into a layer that has left the lineages meanwhile.
fn may_lift(space: &Space<'_, '_>, object: ObjectId) -> Result<bool, Fault> {
    let is_stale = StaleLayers::of(space.txn, space.volume)?.contain(space.txn, space.volume, object)?;
    Ok(!is_stale || planted(Mutant::LiftStaleLayer))
}

/// After a fold there is no choice, because its steps may arrive at any time.
fn may_choose(space: &Space<'_, '_>, object: ObjectId, upper: ObjectId) -> Result<bool, Fault> {
    let was_folded =
        space.txn.fetch(&keys::repeated_fold(space.volume, object))? == Some(upper) && !planted(Mutant::LiftAfterFold);
    Ok(feature_level(space.txn)? >= replay::COST_BY_CHANGE && !was_folded)
}

/// The leader has measured two layers, and found the lower one much smaller.
pub(crate) fn choose_lift(space: &mut Space<'_, '_>, object: ObjectId, turn: TruncateGeneration) -> Result<(), Fault> {
    let item = space.txn.fetch::<ReclaimItem>(&keys::chore(Chore::Fold, space.volume, object))?;
    let Some(ReclaimWhat::Tidy { tidying: tidying @ Tidying { way: TidyWay::FoldOrLift, .. }, .. }) =
        item.filter(|item| item.generation() == turn).map(|item| item.what)
    else {
        return Ok(());
    };
    let upper = load(space, object.in_layer(tidying.upper))?;
    let way = match upper.sealed.as_ref().map(|sealed| sealed.generation) {
        Some(generation) if may_lift(space, object)? && queued(space, upper.object)?.is_none() => {
            let reach = if planted(Mutant::FoldAfterLift) { Reach::All } else { Reach::Bytes(LIFTED_REACH_BYTES) };
            store(space, &Layer { below: Some(Below { layer: object.layer(), reach }), ..upper })?;
            TidyWay::Lift { reach_bytes: LIFTED_REACH_BYTES, generation }
        }
        _ => TidyWay::Fold,
    };
    hand_out(space, object, Tidying { way, ..tidying })
}

fn hand_out(space: &mut Space<'_, '_>, object: ObjectId, tidying: Tidying) -> Result<(), Fault> {
    // Above the generation of every cut that the object had, for the end of one is told by the same command.
    let turn = space.txn.count_up(keys::LAST_TIDYING)? + tidying.generation.without_tidy_mark().0;
    let chore = if matches!(tidying.way, TidyWay::Prune(_)) { Chore::Prune } else { Chore::Fold };
    let item =
        ReclaimItem { volume: space.volume, object, what: ReclaimWhat::Tidy { tidying, turn }, since: space.now() };
    space.txn.touch_work();
    Ok(space.txn.put(keys::chore(chore, space.volume, object), &item)?)
}

/// Every group has pruned, folded or lifted.
pub(crate) fn tidied(space: &mut Space<'_, '_>, object: ObjectId, turn: TruncateGeneration) -> Result<(), Fault> {
    for chore in [Chore::Fold, Chore::Prune] {
        let item = space.txn.fetch::<ReclaimItem>(&keys::chore(chore, space.volume, object))?;
        let Some(ReclaimWhat::Tidy { tidying, .. }) =
            item.filter(|item| item.generation() == turn).map(|item| item.what)
        else {
            continue;
        };
        drop_chores(space, object);
        let upper = object.in_layer(tidying.upper);
        let layer = load(space, upper)?;
        match tidying.way {
            TidyWay::FoldOrLift => hand_out(space, object, Tidying { way: TidyWay::Fold, ..tidying })?,
            TidyWay::Fold => {
                store(space, &Layer { folded: true, ..layer })?;
                review(space, upper)?;
                review_below(space, &load(space, object)?)?;
            }
            // The deletion of the upper layer may have passed a group before the last step of the lift did.
            TidyWay::Lift { .. } if queued(space, upper)?.is_some() && !planted(Mutant::LeakLiftBesideDeletion) => {
                space.txn.put(keys::abandoned_lift(space.volume, object), &upper)?;
            }
            TidyWay::Lift { .. } => {
                store(space, &Layer { folded: true, ..load(space, object)? })?;
                review(space, object)?;
                review(space, upper)?;
            }
            // Behind a cut, the lift may be possible later.
            TidyWay::Prune(reach) => {
                let may_be_lifted = reach != Reach::All && feature_level(space.txn)? >= replay::BOUNDED_LAYERS;
                if layer.sealed.is_none() || may_be_lifted {
                    note(space, Chore::PruneLater, object)?;
                }
            }
        }
    }
    Ok(())
}

/// No group has anything of the object any more. Only now does the layer below lose it as an upper one.
pub(crate) fn deleted(space: &mut Space<'_, '_>, object: ObjectId) -> Result<(), Fault> {
    let Some(layer) = find(space, object)? else { return Ok(()) };
    space.txn.remove(keys::layer(space.volume, object));
    remove_notes(space, object)?;
    let Some(lower) = layer.lower() else { return Ok(()) };
    let running = space.txn.fetch::<ReclaimItem>(&keys::chore(Chore::Fold, space.volume, lower))?.map(|item| item.what);
    if matches!(running, Some(ReclaimWhat::Tidy { tidying: Tidying { way: TidyWay::Lift { .. }, .. }, .. })) {
        space.txn.put(keys::abandoned_lift(space.volume, lower), &object)?;
    }
    space.txn.remove(keys::upper(space.volume, lower, object));
    drop_chores(space, lower);
    if planted(Mutant::ForgetUpper) { Ok(()) } else { review(space, lower) }
}

fn remove_notes(space: &mut Space<'_, '_>, object: ObjectId) -> Result<(), Fault> {
    if feature_level(space.txn)? < replay::BOUNDED_LAYERS {
        return Ok(());
    }
    let lift = keys::abandoned_lift(space.volume, object);
    // Steps of the lift may have come after that deletion. No further one finds a block to move.
    if let Some(upper) = space.txn.fetch(&lift)?.filter(|_| !planted(Mutant::LeakAbandonedLift)) {
        reclaim::queue_object(space.txn, space.volume, upper)?;
    }
    if feature_level(space.txn)? >= replay::COST_BY_CHANGE {
        space.txn.remove(keys::repeated_fold(space.volume, object));
    }
    for key in [lift, keys::layer_birth(space.volume, object), keys::pruned_at(space.volume, object)] {
        space.txn.remove(key);
    }
    Ok(())
}

/// The first empty layers that no stale replica needs.
pub(crate) fn to_forget(view: &dyn View, volume: VolumeId, limit: usize) -> Result<Vec<ObjectId>, StateError> {
    let (stale, mut found) = (StaleLayers::of(view, volume)?, Vec::new());
    let listed = match stale {
        StaleLayers::None => limit,
        StaleLayers::MadeBefore { .. } => usize::MAX,
        StaleLayers::All => return Ok(found),
    };
    for (_, object) in fetch_all::<(VolumeId, ObjectId)>(view, &keys::chores_of(Chore::Forget, volume), listed)? {
        if found.len() < limit && !stale.contain(view, volume, object)? {
            found.push(object);
        }
    }
    Ok(found)
}

/// Empty layers leave the lineages. Whoever still names one finds it empty.
pub(crate) fn forget(space: &mut Space<'_, '_>) -> Result<(), Fault> {
    let volume = space.volume;
    for object in to_forget(space.txn, volume, LAYERS_AT_ONCE)? {
        drop_chores(space, object);
        // A root that was lifted stays, as the empty record of its family.
        let Some(Below { layer: lower, reach }) = load(space, object)?.below else { continue };
        let (lower, reach) =
            (object.in_layer(lower), if planted(Mutant::ForgetDropsReach) { Reach::All } else { reach });
        for upper in uppers(space, object, usize::MAX)? {
            let layer = load(space, upper)?;
            let own = layer.below.map(|below| below.reach).filter(|own| *own != Reach::Bytes(LIFTED_REACH_BYTES));
            let below = Some(Below { layer: lower.layer(), reach: reach.min(own.unwrap_or(Reach::All)) });
            store(space, &Layer { below, ..layer })?;
            space.txn.remove(keys::upper(volume, object, upper));
            space.txn.put(keys::upper(volume, lower, upper), &())?;
        }
        deleted(space, object)?;
        // A member may have a file of it in which nothing is.
        reclaim::queue_object(space.txn, volume, object)?;
    }
    Ok(())
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Again {
    All,
    BelowWrittenFiles,
}

/// Files have been written since the layers below them were pruned. Goes on where the last time ended.
pub(crate) fn prune_again(txn: &mut Txn<'_>, which: Again) -> Result<(), Fault> {
    let all = [Chore::PruneLater as u8];
    let from: Vec<u8> = txn.fetch(keys::PRUNE_FROM)?.unwrap_or_else(|| all.to_vec());
    let mut due = txn.scan(&from, &keys::after_prefix(&all), LAYERS_AT_ONCE + 1)?;
    let next = due.drain(LAYERS_AT_ONCE.min(due.len())..).next().map_or_else(|| all.to_vec(), |(key, _)| key);
    txn.put(keys::PRUNE_FROM.to_vec(), &next)?;
    for (key, bytes) in due {
        let (volume, object) = crate::codec::decode(&key, &bytes)?;
        if let Some(mut space) = Space::of_active(txn, volume)?
            && (which == Again::All || is_due(&space, object)?)
        {
            review(&mut space, object)?;
        }
    }
    Ok(())
}

/// Whether another look at a layer that was pruned may free more.
fn is_due(space: &Space<'_, '_>, object: ObjectId) -> Result<bool, Fault> {
    let pruned_at = space.txn.fetch::<Option<(Timestamp, Timestamp)>>(&keys::pruned_at(space.volume, object))?;
    let (Some(pruned_at), [upper]) = (pruned_at, &uppers(space, object, 2)?[..]) else { return Ok(true) };
    let upper = load(space, *upper)?;
    match upper.inode.filter(|_| upper.sealed.is_none()) {
        Some(file) => space.load(file).map(|file| Some((file.changed, file.modified)) != pruned_at),
        None => Ok(pruned_at.is_some() || may_lift(space, object)?),
    }
}

/// A stale replica leads, which may have missed any fold: all are done again.
pub(crate) fn fold_anew(space: &mut Space<'_, '_>) -> Result<(), Fault> {
    for item in space.txn.all::<ReclaimItem>(&keys::chores_of(Chore::Fold, space.volume))? {
        if let ReclaimWhat::Tidy { tidying, .. } = item.what {
            hand_out(space, item.object, tidying)?;
        }
    }
    for layer in space.txn.all::<Layer>(&keys::layers_of(space.volume))?.into_iter().filter(|layer| layer.folded) {
        let layer = Layer { folded: false, ..layer };
        store(space, &layer)?;
        drop_chores(space, layer.object);
        if let Some(lower) = layer.lower()
            && feature_level(space.txn)? >= replay::COST_BY_CHANGE
        {
            space.txn.put(keys::repeated_fold(space.volume, lower), &layer.object)?;
        }
        review_below(space, &layer)?;
        if feature_level(space.txn)? >= replay::BOUNDED_LAYERS {
            // It may have been lifted.
            review(space, layer.object)?;
        }
    }
    Ok(())
}

/// The first prunes and folds that are handed out.
pub(crate) fn handed_out(view: &dyn View) -> Result<Vec<ReclaimItem>, StateError> {
    let mut items: Vec<ReclaimItem> = fetch_all(view, &[Chore::Prune as u8], MAX_TIDYINGS_LISTED)?;
    items.append(&mut fetch_all(view, &[Chore::Fold as u8], MAX_TIDYINGS_LISTED)?);
    Ok(items)
}

/// The volumes that have layers with this noted.
pub(crate) fn volumes_with(view: &dyn View, chore: Chore) -> Result<Vec<VolumeId>, StateError> {
    let (mut volumes, mut from) = (Vec::new(), vec![chore as u8]);
    let end = keys::after_prefix(&from);
    while let Some((key, bytes)) = view.scan(&from, &end, 1)?.pop() {
        let (volume, _): (VolumeId, ObjectId) = crate::codec::decode(&key, &bytes)?;
        from = keys::after_prefix(&keys::chores_of(chore, volume));
        volumes.push(volume);
    }
    Ok(volumes)
}

pub(super) fn uppers(space: &Space<'_, '_>, lower: ObjectId, limit: usize) -> Result<Vec<ObjectId>, Fault> {
    let prefix = keys::uppers_of(space.volume, lower);
    let pairs = space.txn.scan(&prefix, &keys::after_prefix(&prefix), limit)?;
    Ok(pairs.iter().map(|(key, _)| ObjectId(keys::last_u64(key))).collect())
}

/// The deletion or cut that the object waits for.
fn queued(space: &Space<'_, '_>, object: ObjectId) -> Result<Option<ReclaimWhat>, Fault> {
    Ok(space.txn.fetch::<ReclaimItem>(&keys::reclaim(space.volume, object))?.map(|item| item.what))
}

/// Or lifted: a fold or lift runs between the layer and the one above it.
fn is_folded_into(space: &Space<'_, '_>, object: ObjectId) -> Result<bool, Fault> {
    Ok(space.txn.get(&keys::chore(Chore::Fold, space.volume, object))?.is_some())
}

fn note(space: &mut Space<'_, '_>, chore: Chore, object: ObjectId) -> Result<(), Fault> {
    Ok(space.txn.put(keys::chore(chore, space.volume, object), &(space.volume, object))?)
}

fn drop_chores(space: &mut Space<'_, '_>, object: ObjectId) {
    for chore in [Chore::Fold, Chore::Prune, Chore::PruneLater, Chore::Forget] {
        space.txn.remove(keys::chore(chore, space.volume, object));
    }
    space.txn.touch_work();
}
