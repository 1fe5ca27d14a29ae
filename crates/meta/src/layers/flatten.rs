//! The two changes of links by which one layer takes the place of a whole lineage (design 8.7).
//!
//! Guarantees: no link changes below a file whose readers would go on with the old lineage. Must not know: whether the copy is complete.

use super::stale::StaleLayers;
use super::{Layer, chores, lay_on, load, seal, store};
use crate::keys;
use crate::mutants::{Mutant, planted};
use crate::space::Space;
use crate::txn::Fault;
use weft_types::limits::MAX_SNAPSHOT_NAMES;
use weft_types::{Below, ErrorKind, InodeNumber, ObjectId, Reach};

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
    let below = Some(Below { layer: sealed.layer(), reach: Reach::Bytes(0) });
    store(space, &Layer { below, inode: Some(files.flat), ..flat })?;
    file.object = lay_on(space, sealed, files.file)?;
    space.store(files.file, &file)?;
    Ok([lay_on(space, sealed, files.view)?, flat.object])
}

/// The lowest layer that the file has and the view has not. Refuses unless that may be put on the flat copy now.
pub(crate) fn joint(space: &Space<'_, '_>, files: Flattening) -> Result<Layer, Fault> {
    let (flat, shared) = (space.load(files.flat)?.object, load(space, space.load(files.view)?.object)?.lower());
    let (mut next, mut joint) = (Some(space.load(files.file)?.object), None);
    while let Some(object) = next.filter(|object| object.root() == flat.root() && object.layer() > flat.layer()) {
        let layer = load(space, object)?;
        (next, joint) = (layer.lower(), Some(layer));
    }
    let replaced = || ErrorKind::Invalid("the image was emptied or replaced meanwhile".to_owned());
    let joint = joint.filter(|joint| joint.lower() == shared).ok_or_else(replaced)?;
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
    let (former, flat) = (joint.lower(), seal(space, files.flat, None)?);
    let below = joint.below.map(|below| Below {
        layer: flat.layer(),
        reach: if planted(Mutant::FlattenForgetsCut) { Reach::All } else { below.reach },
    });
    space.txn.put(keys::upper(space.volume, flat, joint.object), &())?;
    if let Some(former) = former {
        // It keeps the view and the copy as upper layers, so nothing is to be done about it yet.
        space.txn.remove(keys::upper(space.volume, former, joint.object));
    }
    store(space, &Layer { below, ..joint })?;
    // Sessions read the lineage of a new object anew.
    seal(space, files.file, None).map(drop)
}
