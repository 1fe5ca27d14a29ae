//! What follows for a file, or for a family of layers, from what the disks hold. `docs/RECOVERY.md` has the same rules as a table.
//!
//! The view through a layer stays right as long as that layer is neither deleted nor pruned nor folded into, whatever happens below it. So only
//! a file's own object matters. The end of a flattening would break that, so `unfinished` has put its copy below the file before.
//! The disks do not record which layer lies on which, so a link counts as proved only where no other is possible.
//! Guarantees: no repair deletes or hides data. Must not know: how a repair is carried out.

use super::examine::Survey;
use crate::codec::fetch;
use crate::command::recovery::{Adoption, Attach, FileRepair, FoundLayer, Repair};
use crate::layers::{self, Layer};
use crate::mutants::{Mutant, planted};
use crate::records::{InodeBody, InodeRecord};
use crate::view::{StateError, View};
use crate::{findings, keys};
use weft_proto::check::{FindingKind, HeldObject};
use weft_types::limits::MAX_LAYERS;
use weft_types::{InodeNumber, MapVersion, ObjectId, VolumeId};

/// The metadata went back in time, and the volume was not used since.
#[derive(Debug)]
pub(super) struct Loss {
    pub began: Option<MapVersion>,
    pub layer_offset: u64,
    pub has_tidy_marks: bool,
    /// An object of which no group remembers a removal never had one.
    pub knows_all_removals: bool,
}

#[derive(Debug)]
pub(super) struct File {
    pub number: InodeNumber,
    pub record: InodeRecord,
    /// It belongs to a snapshot.
    pub is_frozen: bool,
    /// It is deleted, or was judged before.
    pub is_settled: bool,
}

impl File {
    const fn is_written(&self) -> bool {
        matches!(self.record.body, InodeBody::File { written: true, .. })
    }

    /// Nobody can have written past the recorded size without telling.
    const fn has_exact_size(&self) -> bool {
        self.record.size_cap.is_none() && matches!(self.record.body, InodeBody::File { size_unknown: false, .. })
    }
}

#[derive(Debug, Default)]
pub(super) struct Family {
    pub files: Vec<File>,
    /// Objects without a record, lowest layer first.
    pub unknown: Vec<HeldObject>,
}

#[derive(Debug)]
pub(super) struct Judge {
    pub volume: VolumeId,
    pub survey: Survey,
    pub loss: Option<Loss>,
}

impl Judge {
    fn held(&self, object: ObjectId) -> HeldObject {
        self.survey.get(object).copied().unwrap_or(HeldObject { object, ..HeldObject::default() })
    }

    /// Where the data end that show through from below. The file's newer writes are there if its own object was folded down since.
    fn end_below(&self, view: &dyn View, file: &File) -> Result<u64, StateError> {
        if self.loss.is_none() || file.is_frozen || planted(Mutant::SizeOfOwnLayer) {
            return Ok(0);
        }
        let object = file.record.object;
        let lineage = layers::lineage(view, self.volume, object)?.0;
        let ends = lineage.iter().map(|below| below.reach.of(self.held(object.in_layer(below.layer)).end_bytes));
        Ok(ends.max().unwrap_or(0))
    }

    /// The file with the size and generation that its known layers show.
    fn measured(&self, view: &dyn View, file: &File) -> Result<FileRepair, StateError> {
        let (record, held) = (&file.record, self.held(file.record.object));
        // Ends of an older generation were cut off.
        let counts = held.generation >= record.generation && !file.is_frozen && !planted(Mutant::KeepSavedSize);
        // A marked object takes no request of its file any more. At the limit of layers the file can only be replaced.
        let needs_layer =
            held.tidied && !file.is_frozen && layers::lineage(view, self.volume, record.object)?.0.len() < MAX_LAYERS;
        let size_bytes = if counts { record.size_bytes.max(held.end_bytes) } else { record.size_bytes };
        Ok(FileRepair {
            inode: file.number,
            object: record.object,
            kind: None,
            size_bytes: size_bytes.max(self.end_below(view, file)?),
            generation: record.generation.max(held.generation),
            finish_cut: held.mixed && held.generation > record.generation,
            attach: if needs_layer { Attach::ToFile(Vec::new()) } else { Attach::Nothing },
        })
    }

    /// A file whose family has no unknown layer.
    pub fn file(&self, view: &dyn View, file: &File) -> Result<Option<FileRepair>, StateError> {
        if file.is_settled {
            return Ok(None);
        }
        let (record, held, mut repair) = (&file.record, self.held(file.record.object), self.measured(view, file)?);
        let was_cut = held.generation > record.generation && !file.is_frozen;
        let has_grown = repair.size_bytes > record.size_bytes && (self.loss.is_some() || file.has_exact_size());
        repair.kind = match self.doubt(view, file)? {
            // The advice for `NoData` presumes that the layers below are right.
            Some(FindingKind::NoData) if self.is_guessed(view, file)? => Some(FindingKind::Guessed),
            Some(doubt) => Some(doubt),
            None if was_cut && record.object.is_upper() => Some(FindingKind::LayerTruncated),
            None if was_cut => {
                repair.size_bytes = held.end_bytes;
                Some(FindingKind::Truncated)
            }
            None => has_grown.then_some(FindingKind::Grown),
        };
        // Clones and deletions skip the object of a file that counts as never written.
        let was_written = self.loss.is_some() && held.chunks > 0 && !file.is_written() && !file.is_frozen;
        Ok((repair.kind.is_some() || was_written).then_some(repair))
    }

    fn is_guessed(&self, view: &dyn View, file: &File) -> Result<bool, StateError> {
        let note = findings::find(view, self.volume, file.number, file.record.object)?;
        Ok(note.is_some_and(|note| note.kind == FindingKind::Guessed))
    }

    /// Why the file's own object may not be what the file had.
    fn doubt(&self, view: &dyn View, file: &File) -> Result<Option<FindingKind>, StateError> {
        let (object, held) = (file.record.object, self.held(file.record.object));
        if held.tidied && !planted(Mutant::IgnoreTidyMark) {
            return Ok(Some(if file.is_frozen { FindingKind::SnapshotChanged } else { FindingKind::LayersUnknown }));
        }
        let Some(loss) = self.loss.as_ref().filter(|_| file.record.size_bytes > 0) else { return Ok(None) };
        if held.chunks == 0 || held.deleted {
            let lineage = layers::lineage(view, self.volume, object)?;
            let mut below = lineage.0.iter().map(|below| self.held(object.in_layer(below.layer)));
            let nearest = below.clone().next();
            if held.deleted && !planted(Mutant::DeletedReadsZeros) {
                // A layer is also deleted after it was folded into the one below.
                let may_be_folded = !file.is_frozen && below.any(|lower| lower.chunks > 0);
                return Ok(Some(if held.chunks > 0 || may_be_folded {
                    FindingKind::NoData
                } else {
                    FindingKind::Deleted
                }));
            }
            let was_cut = self.survey.get(object).is_some() && !held.deleted;
            let shows_only_below = !file.is_frozen
                && !file.is_written()
                && nearest.is_none_or(|lower| lower.chunks > 0 && !lower.tidied && !lower.deleted);
            if was_cut || !(loss.knows_all_removals || shows_only_below) {
                return Ok(Some(FindingKind::NoData));
            }
        }
        Ok((file.is_frozen && !loss.has_tidy_marks).then_some(FindingKind::SnapshotUnverified))
    }

    /// Notes on files come first: once a layer is adopted, nothing tells any more that it was unknown.
    pub fn family(&self, view: &dyn View, root: ObjectId, family: &Family) -> Result<Vec<Repair>, StateError> {
        let root_layer: Option<Layer> = fetch(view, &keys::layer(self.volume, root))?;
        if family.files.is_empty() && root_layer.is_none() {
            return Ok(self.unknown_family(root, &family.unknown));
        }
        let is_in_doubt =
            |file: &&File| !file.is_frozen && !family.unknown.is_empty() && !planted(Mutant::IgnoreNewLayers);
        let (in_doubt, others): (Vec<&File>, Vec<&File>) = family.files.iter().partition(is_in_doubt);
        let mut repairs = Vec::new();
        for file in others {
            repairs.extend(self.file(view, file)?.map(Repair::File));
        }
        if let [file] = in_doubt[..]
            && !file.is_settled
            && family.unknown.iter().all(|held| held.object.layer() > file.record.object.layer())
            && layers::lineage(view, self.volume, file.record.object)?.0.len() + family.unknown.len() < MAX_LAYERS
        {
            repairs.push(Repair::File(self.only_file(
                file,
                self.measured(view, file)?,
                family,
                root_layer.map_or(0, |root| root.layers_made),
            )));
            return Ok(repairs);
        }
        for file in in_doubt.into_iter().filter(|file| !file.is_settled) {
            let mut repair = FileRepair { kind: Some(FindingKind::LayersUnknown), ..self.measured(view, file)? };
            if file.record.object == root {
                // The layers need a sealed root to belong to.
                repair.attach = Attach::ToFile(Vec::new());
            }
            repairs.push(Repair::File(repair));
        }
        repairs.extend(family.unknown.iter().map(fragment));
        Ok(repairs)
    }

    /// Whether these are just the first layer that was made since, as it was written and never cut.
    fn is_first_new_layer(&self, layers: &[HeldObject], layers_made: u64, lower: &HeldObject) -> bool {
        let (Some(loss), [layer]) = (&self.loss, layers) else { return false };
        u64::from(layer.object.layer().0) == layers_made + 1 + loss.layer_offset
            && layer.generation == lower.generation
            && !(layer.tidied || layer.deleted || layer.mixed)
    }

    /// Whether the holes of the file's own layer may be freed without a layer above that has them: a copy has none below feature level 31.
    fn may_lack_holes(&self, own: &HeldObject, above: &[HeldObject]) -> bool {
        let is_intact = own.chunks > 0 && !own.tidied && !own.deleted;
        let may_be_flattened = above.iter().any(|layer| self.survey.may_be_flat_copy(layer.object));
        own.object.is_upper() && !is_intact && may_be_flattened && !planted(Mutant::CopyIsNewLayer)
    }

    /// The one file of a family that can be written, and layers that were made on it or beside it.
    fn only_file(&self, file: &File, own: FileRepair, family: &Family, layers_made: u64) -> FileRepair {
        let held = self.held(file.record.object);
        let found: Vec<FoundLayer> = family.unknown.iter().map(FoundLayer::from).collect();
        let size_bytes = family.unknown.iter().map(|held| held.end_bytes).fold(own.size_bytes, u64::max);
        // With nothing else to clone, the first new layer is the one that the file got when it was sealed.
        let had_to_be_sealed = family.files.len() == 1 && (file.is_written() || !file.record.object.is_upper());
        let as_saved = HeldObject { generation: file.record.generation, ..held };
        let is_proved = (had_to_be_sealed || planted(Mutant::TrustAnyLayer))
            && own.generation == file.record.generation
            && self.is_first_new_layer(&family.unknown, layers_made, &as_saved)
            && !self.may_lack_holes(&held, &family.unknown);
        if is_proved || held.tidied || held.deleted {
            let kind = if is_proved { FindingKind::LayersRestored } else { FindingKind::Guessed };
            return FileRepair { kind: Some(kind), size_bytes, attach: Attach::ToFile(found), ..own };
        }
        // The file as it is was true at some time. The guess may mix a clone into it, so it gets a name of its own.
        let attach = Attach::ToLostAndFound { layers: found, size_bytes };
        FileRepair { kind: Some(FindingKind::LayersUnknown), attach, ..own }
    }

    /// A file that was made since, with what snapshots and clones have laid on it.
    fn unknown_family(&self, root: ObjectId, unknown: &[HeldObject]) -> Vec<Repair> {
        let held = self.held(root);
        let uppers: Vec<HeldObject> = unknown.iter().filter(|held| held.object.is_upper()).copied().collect();
        let (stacked, left) = if uppers.len() < MAX_LAYERS { (&uppers[..], &[][..]) } else { (&[][..], &uppers[..]) };
        let is_plain = uppers.is_empty() && !held.tidied;
        let is_proved = !held.deleted && (is_plain || self.is_first_new_layer(&uppers, 0, &held));
        let adoption = Adoption::Family {
            root: FoundLayer::from(&held),
            layers: stacked.iter().map(FoundLayer::from).collect(),
            size_bytes: stacked.iter().map(|held| held.end_bytes).fold(held.end_bytes, u64::max),
            // Sealing also gets around a truncation that has not reached every group.
            seal: !is_plain || held.mixed,
            kind: if is_proved { FindingKind::Unnamed } else { FindingKind::Guessed },
        };
        std::iter::once(Repair::Adopt(adoption)).chain(left.iter().map(fragment)).collect()
    }
}

fn fragment(held: &HeldObject) -> Repair {
    Repair::Adopt(Adoption::Fragment { layer: held.into(), size_bytes: held.end_bytes })
}
