//! Which object lies on which (design 8.1).
//!
//! Responsible for: sealing an object, laying a new one on it, and the lineage that follows from the links. An object that was never sealed
//! and lies on none has no record. Guarantees: the id of a layer is never given twice. Must not know: snapshots, names, sessions.

pub(crate) mod chores;
pub(crate) mod flatten;
pub(crate) mod found;
pub(crate) mod own;
pub(crate) mod stale;

use crate::codec::fetch;
use crate::keys;
use crate::mutants::{Mutant, planted};
use crate::records::{InodeBody, InodeRecord};
use crate::replay;
use crate::space::Space;
use crate::txn::Fault;
use crate::view::{StateError, View};
use serde::{Deserialize, Serialize};
use weft_types::limits::MAX_LAYERS;
use weft_types::{Below, ErrorKind, InodeNumber, KnownContents, LayerNumber, Lineage, ObjectId, Reach, VolumeId};

/// When the cluster goes on from old metadata, numbers of layers leap by this part of what truncate generations do (decision 0046).
const LEAP_DIVISOR: u64 = 64;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Layer {
    pub object: ObjectId,
    /// A root has none.
    pub below: Option<Below>,
    /// The file that has it as its object.
    pub inode: Option<InodeNumber>,
    /// No session writes to it any more. With what was known of it then.
    pub sealed: Option<KnownContents>,
    /// All of it has moved to the layer below or above, and nothing moves into it any more.
    pub folded: bool,
    /// Of a root, which is the last of its family to go: how many layers the family has had.
    pub layers_made: u64,
}

impl Layer {
    fn lower(&self) -> Option<ObjectId> {
        self.below.map(|below| self.object.in_layer(below.layer))
    }
}

fn load(space: &Space<'_, '_>, object: ObjectId) -> Result<Layer, Fault> {
    Ok(space.txn.require(&keys::layer(space.volume, object))?)
}

fn find(space: &Space<'_, '_>, object: ObjectId) -> Result<Option<Layer>, Fault> {
    Ok(space.txn.fetch(&keys::layer(space.volume, object))?)
}

fn store(space: &mut Space<'_, '_>, layer: &Layer) -> Result<(), Fault> {
    Ok(space.txn.put(keys::layer(space.volume, layer.object), layer)?)
}

/// Without the layers of which nothing shows, except that an upper object always names one.
///
/// # Errors
/// When the state cannot be read.
pub fn lineage(view: &dyn View, volume: VolumeId, mut object: ObjectId) -> Result<Lineage, StateError> {
    let (mut lineage, mut reach) = (Lineage::NONE, Reach::All);
    while object.is_upper() {
        let key = keys::layer(volume, object);
        let below =
            fetch::<Layer>(view, &key)?.and_then(|layer| layer.below).filter(|below| below.layer < object.layer());
        let below = below.ok_or_else(|| StateError::Missing { key: keys::text(&key) })?;
        reach = reach.min(below.reach);
        if reach == Reach::Bytes(0) && !lineage.0.is_empty() {
            break;
        }
        lineage.0.push(Below { reach, ..below });
        object = object.in_layer(below.layer);
    }
    Ok(lineage)
}

/// The layer that the object lies on, even if nothing of it shows.
pub(crate) fn next_below(view: &dyn View, volume: VolumeId, object: ObjectId) -> Result<Option<ObjectId>, StateError> {
    Ok(fetch::<Layer>(view, &keys::layer(volume, object))?.and_then(|layer| layer.lower()))
}

/// The refusal for a file on whose object no further one may lie.
pub(crate) fn too_deep(view: &dyn View, file: &str) -> Result<ErrorKind, StateError> {
    let remedy = if crate::features::feature_level(view)? >= replay::LONG_HISTORY {
        "run `weft image flatten` on it"
    } else {
        "delete snapshots of it and try again in a minute, or put a full copy (cp) in its place"
    };
    Ok(ErrorKind::Invalid(format!("{file} has {MAX_LAYERS} layers, which is the most: {remedy}")))
}

/// The highest number that the object's family has given to a layer.
pub(crate) fn numbers_used(view: &dyn View, volume: VolumeId, object: ObjectId) -> Result<u64, StateError> {
    let root: Option<Layer> = fetch(view, &keys::layer(volume, object.root()))?;
    root.map_or(Ok(0), |root| Ok(root.layers_made + number_offset(view)?))
}

/// What is added to the number of each new layer.
pub(crate) fn number_offset(view: &dyn View) -> Result<u64, StateError> {
    Ok(fetch::<u64>(view, keys::LAST_CUT)?.unwrap_or(0) / LEAP_DIVISOR)
}

/// A new, empty object for a file, on all of a sealed one.
pub(crate) fn lay_on(space: &mut Space<'_, '_>, lower: ObjectId, file: InodeNumber) -> Result<ObjectId, Fault> {
    let mut root = load(space, lower.root())?;
    root.layers_made += 1;
    store(space, &root)?;
    let number = root.layers_made + number_offset(space.txn)?;
    let number = u32::try_from(number).ok().map(LayerNumber).filter(|number| *number <= LayerNumber::MAX);
    let used_up =
        "a file and its clones have had all the snapshots that can be counted: put a full copy (cp) in its place";
    let object = lower.in_layer(number.ok_or_else(|| ErrorKind::Invalid(used_up.to_owned()))?);
    let below = Some(Below { layer: lower.layer(), reach: Reach::All });
    store(space, &Layer { object, below, inode: Some(file), sealed: None, folded: false, layers_made: 0 })?;
    space.txn.put(keys::upper(space.volume, lower, object), &())?;
    stale::note_birth(space.txn, space.volume, object)?;
    Ok(object)
}

/// Seals the object of a file that is held, and gives the file a new one on it. `heir` gets the sealed one.
pub(crate) fn seal(space: &mut Space<'_, '_>, file: InodeNumber, heir: Option<InodeNumber>) -> Result<ObjectId, Fault> {
    let mut inode = space.load(file)?;
    let (object, generation) = (inode.object, inode.generation);
    let cuts_key = keys::past_cuts(space.volume, file);
    let cuts = space.txn.fetch(&cuts_key)?.unwrap_or_default();
    space.txn.remove(cuts_key);
    let below = find(space, object)?.and_then(|layer| layer.below);
    let sealed = Some(KnownContents { object, generation, cuts });
    let layer = Layer { object, below, inode: heir, sealed, folded: false, layers_made: 0 };
    store(space, &layer)?;
    inode.object = lay_on(space, object, file)?;
    // Whoever has it open writes to the new object without another word.
    inode.body = InodeBody::File { cut: None, size_unknown: false, written: inode.open_sessions > 0 };
    space.store(file, &inode)?;
    chores::review_below(space, &layer)?;
    Ok(object)
}

/// The object for a clone of a file that is held. A template that nobody writes to gets no deeper by its clones.
pub(crate) fn branch(space: &mut Space<'_, '_>, file: InodeNumber, clone: InodeNumber) -> Result<ObjectId, Fault> {
    let inode = space.load(file)?;
    let lower = match find(space, inode.object)?.and_then(|layer| layer.lower()) {
        Some(lower) if is_unwritten(&inode) => lower,
        _ => seal(space, file, None)?,
    };
    lay_on(space, lower, clone)
}

/// Nobody has written to its object or cut it. Once that is false it stays so for this object.
const fn is_unwritten(inode: &InodeRecord) -> bool {
    matches!(inode.body, InodeBody::File { written: false, .. })
}

/// The file of this object is cut. What lies below stays whole, and shows no further than this.
pub(crate) fn shorten(space: &mut Space<'_, '_>, object: ObjectId, size_bytes: u64) -> Result<(), Fault> {
    if !object.is_upper() || planted(Mutant::CutKeepsReach) {
        return Ok(());
    }
    let layer = load(space, object)?;
    let below = layer.below.map(|below| Below { reach: below.reach.min(Reach::Bytes(size_bytes)), ..below });
    store(space, &Layer { below, ..layer })
}

/// No file has the object any more. Returns whether it is a layer: then its room is given back from here.
pub(crate) fn unname(space: &mut Space<'_, '_>, object: ObjectId) -> Result<bool, Fault> {
    let Some(layer) = find(space, object)? else { return Ok(false) };
    store(space, &Layer { inode: None, ..layer })?;
    chores::review(space, object).map(|()| true)
}

/// Another file has the object from now on.
pub(crate) fn hand_over(space: &mut Space<'_, '_>, object: ObjectId, file: InodeNumber) -> Result<(), Fault> {
    find(space, object)?.map_or(Ok(()), |layer| store(space, &Layer { inode: Some(file), ..layer }))
}

/// The files that each are the only reason why a layer below the object could not be folded, the lowest last. None for a short lineage.
pub(crate) fn side_branches(space: &Space<'_, '_>, object: ObjectId) -> Result<Vec<InodeNumber>, Fault> {
    let (lineage, mut files) = (lineage(space.txn, space.volume, object)?.0, Vec::new());
    for pair in lineage.windows(2).filter(|_| lineage.len() >= MAX_LAYERS / 2) {
        let prefix = keys::uppers_of(space.volume, object.in_layer(pair[1].layer));
        let uppers = space.txn.scan(&prefix, &keys::after_prefix(&prefix), 3)?;
        let others = uppers.iter().map(|(key, _)| ObjectId(keys::last_u64(key)));
        for other in others.filter(|upper| uppers.len() == 2 && upper.layer() != pair[0].layer) {
            files.extend(load(space, other)?.inode);
        }
    }
    Ok(files)
}
