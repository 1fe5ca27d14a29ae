//! Gives records to layers that a check has found on the disks.
//!
//! Guarantees: every link leads to a lower layer of the same family that has a record; a new layer gets a higher number than all that were
//! found. Must not know: whether the links are the true ones.

use super::{Layer, chores, find, lay_on, lineage, load, number_offset, store};
use crate::command::recovery::FoundLayer;
use crate::keys;
use crate::space::Space;
use crate::txn::Fault;
use crate::view::View as _;
use weft_types::limits::MAX_LAYERS;
use weft_types::{Below, ErrorKind, InodeNumber, KnownContents, ObjectId, PastCuts, Reach};

/// Whether it is a layer, or waits to be deleted or cut.
pub(crate) fn is_known(space: &Space<'_, '_>, object: ObjectId) -> Result<bool, Fault> {
    Ok(find(space, object)?.is_some() || is_queued(space, object)?)
}

fn is_queued(space: &Space<'_, '_>, object: ObjectId) -> Result<bool, Fault> {
    Ok(space.txn.get(&keys::reclaim(space.volume, object))?.is_some())
}

/// Whether a layer may be laid on it.
pub(crate) fn can_carry(space: &Space<'_, '_>, object: ObjectId) -> Result<bool, Fault> {
    Ok(find(space, object)?.is_some_and(|layer| layer.sealed.is_some()) && !is_queued(space, object)?)
}

/// Seals the object of a file, which gets another one afterwards.
pub(crate) fn seal(space: &mut Space<'_, '_>, own: FoundLayer, file: InodeNumber) -> Result<(), Fault> {
    let FoundLayer { object, generation } = own;
    let cuts_key = keys::past_cuts(space.volume, file);
    let cuts = space.txn.fetch(&cuts_key)?.unwrap_or_default();
    space.txn.remove(cuts_key);
    let below = find(space, object)?.and_then(|layer| layer.below);
    let sealed = Some(KnownContents { object, generation, cuts });
    store(space, &Layer { object, below, inode: None, sealed, folded: false, layers_made: 0 })
}

/// Lays the layers one on the other on a sealed one, and returns a new, empty object for the file on top of them.
pub(crate) fn stack(
    space: &mut Space<'_, '_>,
    mut lower: ObjectId,
    layers: &[FoundLayer],
    file: InodeNumber,
) -> Result<ObjectId, Fault> {
    if lineage(space.txn, space.volume, lower)?.0.len() + layers.len() >= MAX_LAYERS {
        return Err(ErrorKind::Invalid(format!("a file has at most {MAX_LAYERS} layers")).into());
    }
    for &FoundLayer { object, generation } in layers {
        if object != lower.in_layer(object.layer()) || object.layer() <= lower.layer() || is_known(space, object)? {
            return Err(ErrorKind::Invalid(format!("object {object} cannot lie on object {lower}")).into());
        }
        let below = Some(Below { layer: lower.layer(), reach: Reach::All });
        let sealed = Some(KnownContents { object, generation, cuts: PastCuts::default() });
        store(space, &Layer { object, below, inode: None, sealed, folded: false, layers_made: 0 })?;
        space.txn.put(keys::upper(space.volume, lower, object), &())?;
        lower = object;
    }
    let root = load(space, lower.root())?;
    let passed = u64::from(lower.layer().0).saturating_sub(number_offset(space.txn)?);
    store(space, &Layer { layers_made: root.layers_made.max(passed), ..root })?;
    lay_on(space, lower, file)
}

/// The layers below a file may be pruned or folded now.
pub(crate) fn review_below(space: &mut Space<'_, '_>, top: ObjectId) -> Result<(), Fault> {
    let mut upper = top;
    while let Some(lower) = super::next_below(space.txn, space.volume, upper)? {
        chores::review(space, lower)?;
        upper = lower;
    }
    Ok(())
}
