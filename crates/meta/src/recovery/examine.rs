//! Compares the files of a volume with what its groups hold, a page of the metadata at a time.
//!
//! On a live volume the order keeps false alarms out. The groups are asked first, so the metadata know at least as much as they do. An object
//! that the metadata do not have may have been deleted in between, so it counts only if the groups still hold it when they are asked again.
//! Must not know: what follows from a difference (`judge`).

use super::judge::{Family, File, Judge, Loss};
use super::notes::Pages;
use super::record;
use crate::command::recovery::Repair;
use crate::findings;
use crate::mutants::{Mutant, planted};
use crate::records::InodeRecord;
use crate::replay;
use crate::view::{StateError, View};
use crate::{codec, keys};
use std::collections::{BTreeMap, BTreeSet};
use weft_proto::check::{HeldObject, Holdings};
use weft_types::{FileKind, InodeNumber, LayerNumber, MapVersion, ObjectId, VolumeId};

/// Objects or families that one step looks up.
const LOOKUPS_PER_STEP: usize = 256;

/// What all groups of a volume hold.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    objects: BTreeMap<(ObjectId, LayerNumber), HeldObject>,
    pub(super) has_forgotten_removals: bool,
}

impl Survey {
    pub fn add(&mut self, page: &Holdings) {
        self.has_forgotten_removals |= !page.remembers_all_removals;
        for held in &page.objects {
            let place = (held.object.root(), held.object.layer());
            self.objects.entry(place).and_modify(|known| known.merge(held)).or_insert(*held);
        }
    }

    pub(super) fn get(&self, object: ObjectId) -> Option<&HeldObject> {
        self.objects.get(&(object.root(), object.layer()))
    }

    pub(super) fn has_chunks(&self, object: ObjectId) -> bool {
        self.get(object).is_some_and(|held| held.chunks > 0)
    }

    /// Whether the layer may be the copy of a finished flattening. Its view has the number after the next, no data, and was deleted.
    pub(super) fn may_be_flat_copy(&self, object: ObjectId) -> bool {
        let view = self.get(object.in_layer(LayerNumber(object.layer().0 + 2)));
        view.map_or(self.has_forgotten_removals, |view| view.chunks == 0)
    }

    fn has_upper_layers(&self, root: ObjectId) -> bool {
        self.objects.range((root, LayerNumber(1))..=(root, LayerNumber::MAX)).any(|(_, held)| held.chunks > 0)
    }
}

/// Call [`Self::find_unknown`] until it is done, then [`Self::confirm`] with a second survey, then [`Self::judge`] until it is done.
#[derive(Debug)]
pub struct Examination {
    judge: Judge,
    inodes: Option<Pages>,
    /// Objects with chunks of which no record was found yet.
    unclaimed: BTreeSet<ObjectId>,
    unknown: BTreeSet<ObjectId>,
    /// Those with upper layers on the disks, or with unknown objects, by their roots.
    families: BTreeMap<ObjectId, Family>,
    pub files: u64,
    pub repairs: Vec<Repair>,
}

impl Examination {
    /// # Errors
    /// When the state cannot be read.
    pub fn new(view: &dyn View, volume: VolumeId, survey: Survey) -> Result<Self, StateError> {
        let loss = record::last(view)?.filter(|record| record.unchecked.contains(&volume)).map(|record| Loss {
            began: record.began,
            layer_offset: record.layer_offset,
            has_tidy_marks: record.has_tidy_marks,
            knows_all_removals: record.has_witness && !survey.has_forgotten_removals,
        });
        Ok(Self::after(loss, volume, survey))
    }

    /// Of saved metadata from which no cluster was recovered.
    pub(super) fn of_saved(view: &dyn View, volume: VolumeId, survey: Survey) -> Result<Self, StateError> {
        let loss = Loss {
            // No note is of this recovery.
            began: Some(MapVersion(u64::MAX)),
            layer_offset: crate::layers::number_offset(view)?,
            has_tidy_marks: crate::features::feature_level(view)? >= replay::CHECKED_RECOVERY,
            knows_all_removals: !survey.has_forgotten_removals,
        };
        Ok(Self::after(Some(loss), volume, survey))
    }

    fn after(loss: Option<Loss>, volume: VolumeId, survey: Survey) -> Self {
        let unclaimed = survey.objects.values().filter(|held| held.chunks > 0).map(|held| held.object).collect();
        Self {
            judge: Judge { volume, survey, loss },
            inodes: Some(Pages::of(keys::inodes_of(volume))),
            unclaimed,
            unknown: BTreeSet::new(),
            families: BTreeMap::new(),
            files: 0,
            repairs: Vec::new(),
        }
    }

    /// Whether it is done. An object leaves its inode for a layer or a deletion and never the other way, so the inodes come first.
    ///
    /// # Errors
    /// When the state cannot be read.
    pub fn find_unknown(&mut self, view: &dyn View) -> Result<bool, StateError> {
        if let Some(pages) = &mut self.inodes {
            let pairs = pages.next(view)?;
            if pairs.is_empty() {
                self.inodes = None;
            }
            for (key, bytes) in pairs {
                self.look_at(view, InodeNumber(keys::last_u64(&key)), codec::decode(&key, &bytes)?)?;
            }
            return Ok(false);
        }
        let volume = self.judge.volume;
        for object in std::iter::from_fn(|| self.unclaimed.pop_first()).take(LOOKUPS_PER_STEP) {
            if view.get(&keys::layer(volume, object))?.is_none() && view.get(&keys::reclaim(volume, object))?.is_none()
            {
                self.unknown.insert(object);
            }
        }
        Ok(self.unclaimed.is_empty())
    }

    fn look_at(&mut self, view: &dyn View, number: InodeNumber, record: InodeRecord) -> Result<(), StateError> {
        if record.kind != FileKind::Regular {
            return Ok(());
        }
        self.files += 1;
        let (volume, object) = (self.judge.volume, record.object);
        self.unclaimed.remove(&object);
        // A check that a new leader begins again must not judge a file by what the first attempt made of it.
        let is_judged = match &self.judge.loss {
            Some(loss) => findings::find(view, volume, number, object)?.is_some_and(|note| note.recovery == loss.began),
            None => false,
        };
        let is_settled = is_judged || record.links == 0 && !crate::namespace::trash::holds(view, volume, number)?;
        let file = File { number, record, is_settled, is_frozen: view.get(&keys::frozen(volume, number))?.is_some() };
        if self.judge.survey.has_upper_layers(object.root()) {
            self.families.entry(object.root()).or_default().files.push(file);
        } else {
            self.repairs.extend(self.judge.file(view, &file)?.map(Repair::File));
        }
        Ok(())
    }

    /// Whether [`Self::confirm`] needs a second survey.
    #[must_use]
    pub fn has_unknown(&self) -> bool {
        !self.unknown.is_empty()
    }

    /// The objects without a record that the groups still hold.
    pub fn confirm(&mut self, again: &Survey) -> Vec<HeldObject> {
        self.unknown.retain(|object| again.has_chunks(*object) || planted(Mutant::TrustFirstSurvey));
        let unknown: Vec<HeldObject> =
            self.unknown.iter().filter_map(|object| self.judge.survey.get(*object).copied()).collect();
        // In the order of their ids, which within a family is that of their layers.
        for held in &unknown {
            self.families.entry(held.object.root()).or_default().unknown.push(*held);
        }
        unknown
    }

    /// Whether it is done.
    ///
    /// # Errors
    /// When the state cannot be read.
    pub fn judge(&mut self, view: &dyn View) -> Result<bool, StateError> {
        for (root, family) in std::iter::from_fn(|| self.families.pop_first()).take(LOOKUPS_PER_STEP) {
            self.repairs.append(&mut self.judge.family(view, root, &family)?);
        }
        Ok(self.families.is_empty())
    }
}
