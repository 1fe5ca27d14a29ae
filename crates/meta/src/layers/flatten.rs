//! The changes of links by which one layer takes the place of a whole lineage (design 8.7).
//!
//! Guarantees: no link changes below a file whose readers would go on with the old lineage. Must not know: whether the copy is complete.

use super::stale::StaleLayers;
use super::{Layer, chores, found, lay_on, lineage, load, seal, store, unname};
use crate::command::recovery::FoundLayer;
use crate::features::feature_level;
use crate::keys;
use crate::mutants::{Mutant, planted};
use crate::space::Space;
use crate::txn::Fault;
use weft_types::limits::{MAX_LAYERS_WHILE_FLATTENED, MAX_SNAPSHOT_NAMES};
use weft_types::{Below, ErrorKind, FeatureLevel, InodeNumber, ObjectId, Reach};

/// The three files of a flattening.
#[derive(Clone, Copy, serde::Serialize, serde::Deserialize)]
pub(crate) struct Flattening {
    pub file: InodeNumber,
    /// It shows what the file had at the beginning.
    pub view: InodeNumber,
    /// The client copies the view into it.
    pub flat: InodeNumber,
}

/// Seals the held file. Returns the objects of the view and of the flat copy, which has a lower number than the file's new one.
pub(crate) fn split(space: &mut Space<'_, '_>, files: Flattening) -> Result<[ObjectId; 2], Fault> {
    let sealed = seal(space, files.file, None)?;
    let mut file = space.load(files.file)?;
    let flat = load(space, file.object)?;
    // A discard leaves a hole only where a lower layer shows.
    let has_holes = feature_level(space.txn)? >= FeatureLevel::COVERING_COPIES && !planted(Mutant::CopyWithoutHoles);
    let below = Some(Below { layer: sealed.layer(), reach: if has_holes { Reach::All } else { Reach::Bytes(0) } });
    store(space, &Layer { below, inode: Some(files.flat), ..flat })?;
    file.object = lay_on(space, sealed, files.file)?;
    space.store(files.file, &file)?;
    Ok([lay_on(space, sealed, files.view)?, flat.object])
}

/// The lowest layer that the file has and the view has not. `None`: the file was emptied or replaced.
fn find_joint(space: &Space<'_, '_>, files: Flattening) -> Result<Option<Layer>, Fault> {
    let (flat, shared) = (space.load(files.flat)?.object, load(space, space.load(files.view)?.object)?.lower());
    let (mut next, mut joint) = (Some(space.load(files.file)?.object), None);
    while let Some(object) = next.filter(|object| object.root() == flat.root() && object.layer() > flat.layer()) {
        let layer = load(space, object)?;
        (next, joint) = (layer.lower(), Some(layer));
    }
    Ok(joint.filter(|joint| joint.lower() == shared))
}

/// Returns that lowest layer, and refuses unless it may be put on the flat copy now.
pub(crate) fn joint(space: &Space<'_, '_>, files: Flattening) -> Result<Layer, Fault> {
    let replaced = || ErrorKind::Invalid("the image was emptied or replaced meanwhile".to_owned());
    let joint = find_joint(space, files)?.ok_or_else(replaced)?;
    // If it were forced to serve, it would lack the copy, and so all that the file has.
    if StaleLayers::of(space.txn, space.volume)? != StaleLayers::None && !planted(Mutant::FlattenBesideStale) {
        return Err(ErrorKind::Busy("a replica of the volume is out of sync".to_owned()).into());
    }
    let (mut above, mut seen) = (vec![joint.object], 0);
    while let Some(object) = above.pop() {
        if let Some(other) = load(space, object)?.inode.filter(|inode| *inode != files.file)
            && space.load(other)?.open_sessions > 0
            && !planted(Mutant::FlattenUnderReader)
        {
            let what = if space.is_frozen(other)? { "snapshot" } else { "clone" };
            return Err(ErrorKind::Busy(format!("a {what} that was made of it meanwhile is in use")).into());
        }
        above.extend(chores::uppers(space, object, MAX_SNAPSHOT_NAMES)?);
        seen += 1;
        if seen >= MAX_SNAPSHOT_NAMES {
            return Err(ErrorKind::Invalid("too many clones were made of it meanwhile".to_owned()).into());
        }
    }
    Ok(joint)
}

/// The file is held, and the flat copy is durable and closed.
pub(crate) fn join(space: &mut Space<'_, '_>, files: Flattening) -> Result<(), Fault> {
    let joint = joint(space, files)?;
    let flat = seal(space, files.flat, None)?;
    set_reach(space, flat, Reach::Bytes(0))?;
    relink(space, joint, flat)?;
    // Sessions read the lineage of a new object anew.
    seal(space, files.file, None).map(drop)
}

/// How much the flat copy shows of the layer below it.
fn set_reach(space: &mut Space<'_, '_>, flat: ObjectId, reach: Reach) -> Result<(), Fault> {
    let copy = load(space, flat)?;
    store(space, &Layer { below: copy.below.map(|below| Below { reach, ..below }), ..copy })
}

fn relink(space: &mut Space<'_, '_>, joint: Layer, flat: ObjectId) -> Result<(), Fault> {
    let former = joint.lower();
    let below = joint.below.map(|below| Below {
        layer: flat.layer(),
        reach: if planted(Mutant::FlattenForgetsCut) { Reach::All } else { below.reach },
    });
    space.txn.put(keys::upper(space.volume, flat, joint.object), &())?;
    if let Some(former) = former {
        // It keeps the view and the copy as upper layers, so nothing is to be done about it yet.
        space.txn.remove(keys::upper(space.volume, former, joint.object));
    }
    store(space, &Layer { below, ..joint })
}

/// What [`insert_copy`] has done.
#[derive(Default)]
pub(crate) struct Insertion {
    /// `None`: the links are as they were. Otherwise the two temporary files have lost their objects.
    pub copy: Option<ObjectId>,
    /// The files that may be wrong if the flattening has ended.
    pub doubtful: Vec<InodeNumber>,
}

/// The metadata went back to a time during the flattening, and no session is left. The flattening may have ended since, and then the old
/// layers are freed and newer writes are folded into the copy. Or it was given up with a part copied. A copy with holes, between the old
/// layers and the file's newer ones, shows the same bytes in every case.
pub(crate) fn insert_copy(space: &mut Space<'_, '_>, files: Flattening) -> Result<Insertion, Fault> {
    let (Some(file), Some(view), Some(flat)) =
        (space.find(files.file)?, space.find(files.view)?, space.find(files.flat)?)
    else {
        return Ok(Insertion::default());
    };
    let is_layer = |object: ObjectId| object.is_upper() && object.root() == file.object.root();
    let joint = if is_layer(view.object) && is_layer(flat.object) { find_joint(space, files)? } else { None };
    let Some(joint) = joint else { return Ok(Insertion::default()) };
    let (mut users, mut deepest, mut above) = (Vec::new(), 0, vec![joint.object]);
    while let Some(object) = above.pop() {
        users.extend(load(space, object)?.inode);
        deepest = deepest.max(lineage(space.txn, space.volume, object)?.0.len());
        above.extend(chores::uppers(space, object, usize::MAX)?);
    }
    if deepest >= MAX_LAYERS_WHILE_FLATTENED {
        return Ok(Insertion { copy: None, doubtful: users });
    }
    let old = lineage(space.txn, space.volume, view.object)?.0;
    let reach = old.first().map_or(Reach::All, |below| below.reach);
    let has_holes = load(space, flat.object)?.below.is_some_and(|below| below.reach == reach);
    // No new layer is made here: the check recognises the first one of the lost history by its number.
    found::seal(space, FoundLayer { object: flat.object, generation: flat.generation }, files.flat)?;
    set_reach(space, flat.object, reach)?;
    relink(space, joint, flat.object)?;
    // Its deletion waits for the check, and so do the folds that follow from it.
    unname(space, view.object)?;
    // Once the holes of an old layer are freed, only those of the copy hide the layers below that one.
    let is_certain = has_holes || old.len() == 1 || planted(Mutant::TrustCopyWithoutHoles);
    Ok(Insertion { copy: Some(flat.object), doubtful: if is_certain { Vec::new() } else { users } })
}
