//! Which part of a volume's space belongs to a VM, from the space of the layers of its disks. Pure.
//!
//! An exact split between a VM and its snapshots would read every hash of its disks, so that split is an estimate.

use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use weft_types::ObjectId;

type Layers = BTreeMap<ObjectId, Option<u64>>;

/// On each replica.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Debug)]
pub struct Space {
    /// An estimate, like `snapshots_bytes`. Their sum is counted.
    pub own_bytes: u64,
    pub snapshots_bytes: u64,
    /// In layers that another VM or a template has too.
    pub shared_bytes: u64,
}

/// The layers that live files in more than one directory have.
pub(crate) fn shared_layers<'a>(files: impl Iterator<Item = (&'a PathBuf, &'a Layers)>) -> BTreeSet<ObjectId> {
    let (mut owners, mut shared) = (BTreeMap::<ObjectId, Option<&Path>>::new(), BTreeSet::new());
    for (path, layers) in files {
        for layer in layers.keys() {
            if *owners.entry(*layer).or_insert(path.parent()) != path.parent() {
                shared.insert(*layer);
            }
        }
    }
    shared
}

impl Space {
    /// `None` if a placement group did not answer.
    pub(crate) fn of<'a>(disks: impl Iterator<Item = &'a Layers>, shared: &BTreeSet<ObjectId>) -> Option<Self> {
        let (mut space, mut counted) = (Self::default(), BTreeSet::new());
        for layers in disks {
            let (mut sum, mut largest) = (0, 0);
            for (layer, bytes) in layers.iter().filter(|(layer, _)| counted.insert(**layer)) {
                let bytes = (*bytes)?;
                if shared.contains(layer) {
                    space.shared_bytes += bytes;
                } else {
                    (sum, largest) = (sum + bytes, largest.max(bytes));
                }
            }
            // The estimate is that the smaller layers overwrite blocks of the largest, as in a guest that no longer grows.
            space.own_bytes += largest;
            space.snapshots_bytes += sum - largest;
        }
        Some(space)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_counts_as_shared_and_each_layer_of_a_vm_once() {
        let layers =
            |all: &[(u64, u64)]| all.iter().map(|(id, bytes)| (ObjectId(*id), Some(*bytes))).collect::<Layers>();
        let files: [(PathBuf, Layers); 4] = [
            ("template.raw".into(), layers(&[(1, 1000)])),
            ("web/disk.raw".into(), layers(&[(1, 1000), (2, 50), (3, 7)])),
            ("web/a.raw".into(), layers(&[(4, 200)])),
            ("web/clone-of-a.raw".into(), layers(&[(4, 200), (5, 1)])),
        ];
        let shared = shared_layers(files.iter().map(|(path, layers)| (path, layers)));
        let space = Space::of(files[1..].iter().map(|(_, layers)| layers), &shared);
        assert_eq!(space, Some(Space { own_bytes: 251, snapshots_bytes: 7, shared_bytes: 1000 }));
        assert_eq!(Space::of([&Layers::from([(ObjectId(6), None)])].into_iter(), &shared), None);
    }
}
