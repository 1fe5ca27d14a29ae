//! Which layers only one file of a snapshot needs, for the space that its deletion would free. Changes nothing.

use super::Layer;
use crate::codec::{decode, fetch};
use crate::keys;
use crate::records::{ReclaimItem, ReclaimWhat};
use crate::view::{StateError, View};
use weft_proto::snapshots::OwnLayers;
use weft_types::limits::MAX_LAYERS;
use weft_types::{Below, Lineage, ObjectId, Reach, VolumeId};

/// Layers that are looked at on one other. Few of them wait for their deletion at a time.
const UPPERS_READ: usize = 16;

pub(crate) fn own_layers(
    view: &dyn View,
    volume: VolumeId,
    top: ObjectId,
    size_bytes: u64,
) -> Result<OwnLayers, StateError> {
    let mut found =
        OwnLayers { family: top.root(), size_bytes, own: Lineage::NONE, above: Lineage::NONE, reach: Reach::All };
    let mut lower = top;
    while found.above.0.len() < MAX_LAYERS {
        match &uppers(view, volume, lower)?[..] {
            [] => found.reach = Reach::Bytes(0),
            [upper] => {
                found.above.0.push(Below { layer: upper.object.layer(), reach: Reach::All });
                found.reach = found.reach.min(upper.below.map_or(Reach::All, |below| below.reach));
                if upper.inode.is_none() {
                    lower = upper.object;
                    continue;
                }
            }
            // A layer below several clones is not pruned.
            _ if lower == top => return Ok(found),
            _ => {}
        }
        break;
    }
    // Not by the whole lineage: the next layer mostly belongs to an earlier snapshot, and a listing asks this for every file.
    let mut next = Some(Below { layer: top.layer(), reach: Reach::All });
    while let Some(here) = next {
        let object = top.in_layer(here.layer);
        let layer = fetch::<Layer>(view, &keys::layer(volume, object))?;
        let has_file = layer.as_ref().is_some_and(|layer| layer.inode.is_some());
        if object != top && (has_file || uppers(view, volume, object)?.len() > 1) {
            break;
        }
        found.own.0.push(here);
        let below = layer.and_then(|layer| layer.below).filter(|below| below.layer < here.layer);
        next = below
            .filter(|below| below.reach != Reach::Bytes(0))
            .map(|below| Below { reach: below.reach.min(here.reach), ..below });
    }
    Ok(found)
}

/// Without those that are being deleted.
fn uppers(view: &dyn View, volume: VolumeId, lower: ObjectId) -> Result<Vec<Layer>, StateError> {
    let (prefix, mut uppers) = (keys::uppers_of(volume, lower), Vec::new());
    for (key, _) in view.scan(&prefix, &keys::after_prefix(&prefix), UPPERS_READ)? {
        let upper = ObjectId(keys::last_u64(&key));
        let queued = fetch::<ReclaimItem>(view, &keys::reclaim(volume, upper))?;
        let key = keys::layer(volume, upper);
        if let Some(bytes) =
            view.get(&key)?.filter(|_| queued.is_none_or(|item| matches!(item.what, ReclaimWhat::Cut { .. })))
        {
            uppers.push(decode(&key, &bytes)?);
        }
    }
    Ok(uppers)
}
