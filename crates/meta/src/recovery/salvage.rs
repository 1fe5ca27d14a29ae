//! The files of a volume as saved metadata and the surviving disks show them, without a cluster (design 19).
//!
//! Guarantees: the findings are those of the check after a recovery, and so are the names in `lost+found`. Changes nothing.

use super::examine::{Examination, Survey};
use super::{leap_in_volume, unfinished};
use crate::codec::decode;
use crate::command::recovery::{Adoption, Attach, FileRepair, FoundLayer, Repair};
use crate::features::feature_level;
use crate::records::{EntryRecord, InodeRecord};
use crate::space::Space;
use crate::txn::{Fault, Txn};
use crate::view::{StateError, View};
use crate::{findings, keys, layers};
use std::collections::{BTreeMap, BTreeSet};
use weft_proto::check::{FindingKind, FindingState};
use weft_types::{
    Below, FeatureLevel, FileKind, InodeNumber, LayerNumber, Lineage, ObjectId, Reach, Timestamp, VolumeId,
};

/// What the size of a file rests on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum End {
    /// It cannot have changed, or the groups show that it has not.
    Known,
    /// Any group may have writes behind it.
    IfNotGrown,
    /// A lost command has set the size, and the file may end in a hole. Or its newest layers are not known.
    Unknown,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SavedFile {
    /// Within the volume, without a slash in front.
    pub path: Vec<u8>,
    pub object: ObjectId,
    pub lineage: Lineage,
    pub size_bytes: u64,
    pub end: End,
    pub was_truncated: bool,
    pub finding: Option<FindingKind>,
    /// The finding casts no doubt on what lies before this offset.
    pub certain_bytes: u64,
}

impl SavedFile {
    #[must_use]
    pub fn may_be_longer(&self) -> bool {
        self.end != End::Known
    }

    fn found(name: &str, object: ObjectId, size_bytes: u64, kind: FindingKind) -> Self {
        let (path, lineage) = (format!("lost+found/{name}").into_bytes(), Lineage::NONE);
        let finding = Some(kind);
        Self { path, object, lineage, size_bytes, end: End::Unknown, was_truncated: false, finding, certain_bytes: 0 }
    }

    fn with_on_top(mut self, layers: &[FoundLayer]) -> Self {
        for layer in layers {
            self.lineage.0.insert(0, Below { layer: self.object.layer(), reach: Reach::All });
            self.object = layer.object;
            self.was_truncated |= layer.generation.0 > 0;
        }
        self
    }

    /// The file as it is if this layer is the copy of a flattening, below which nothing shows. `None`: nothing does anyway.
    fn starting_at(&self, number: InodeNumber, copy: LayerNumber) -> Option<Self> {
        let kept = self.lineage.with_top(self.object).0.iter().position(|below| below.layer == copy)?;
        let path = format!("lost+found/inode-{number}-from-layer-{}", copy.0).into_bytes();
        let (lineage, finding) = (Lineage(self.lineage.0[..kept].to_vec()), Some(FindingKind::Guessed));
        (lineage != self.lineage).then(|| Self { path, lineage, finding, ..self.clone() })
    }
}

/// All regular files, those of snapshots included, in the order of their paths.
///
/// # Errors
/// When the metadata cannot be read.
pub fn files(view: &dyn View, volume: VolumeId, survey: &Survey) -> Result<Vec<SavedFile>, StateError> {
    let mut recovered = Txn::new(view, Timestamp { seconds: 0, nanoseconds: 0 });
    let doubtful_copy = settle_flattening(&mut recovered, volume)?;
    let view: &dyn View = &recovered;
    let may_lack_holes = feature_level(view)? < FeatureLevel::COVERING_COPIES;
    let mut examination = Examination::of_saved(view, volume, survey.clone())?;
    while !examination.find_unknown(view)? {}
    examination.confirm(survey);
    while !examination.judge(view)? {}
    let (mut files, mut repairs) = (Vec::new(), BTreeMap::new());
    for repair in examination.repairs {
        match repair {
            Repair::File(repair) => drop(repairs.insert(repair.inode, repair)),
            Repair::Adopt(adoption) => adopt(&mut files, adoption),
            Repair::Free(_) => {}
        }
    }
    let (mut paths, prefix) = (paths(view, volume)?, keys::inodes_of(volume));
    for (key, bytes) in view.scan(&prefix, &keys::after_prefix(&prefix), usize::MAX)? {
        let (number, record) = (InodeNumber(keys::last_u64(&key)), decode::<InodeRecord>(&key, &bytes)?);
        if record.kind != FileKind::Regular {
            continue;
        }
        let noted = findings::find(view, volume, number, record.object)?.map(|note| note.kind);
        let mut file = SavedFile {
            path: Vec::new(),
            object: record.object,
            lineage: layers::lineage(view, volume, record.object)?,
            size_bytes: record.size_bytes,
            end: if view.get(&keys::frozen(volume, number))?.is_some() { End::Known } else { End::IfNotGrown },
            was_truncated: record.generation.0 > 0 || record.object.is_upper(),
            finding: noted.filter(|kind| kind.state() != FindingState::Repaired),
            certain_bytes: 0,
        };
        let mut copies = Vec::from_iter(doubtful_copy.filter(|copy| copy.root() == record.object.root()));
        if let Some(repair) = repairs.remove(&number) {
            if let (true, Some(FindingKind::Guessed), Attach::ToFile(layers)) =
                (may_lack_holes, repair.kind, &repair.attach)
            {
                copies.extend(layers.iter().map(|layer| layer.object).filter(|layer| survey.may_be_flat_copy(*layer)));
            }
            file = repaired(file, repair, &mut files);
        }
        files.extend(copies.iter().filter_map(|copy| file.starting_at(number, copy.layer())));
        let names = paths.remove(&number).unwrap_or_else(|| vec![format!("lost+found/deleted-inode-{number}").into()]);
        files.extend(names.into_iter().map(|path| SavedFile { path, ..file.clone() }));
    }
    files.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(files)
}

/// As a recovery does it.
fn settle_flattening(txn: &mut Txn<'_>, volume: VolumeId) -> Result<Option<ObjectId>, StateError> {
    let key = keys::flattening(volume);
    if txn.get(&key)?.is_none() {
        return Ok(None);
    }
    let settled =
        leap_in_volume(txn, volume, 1).and_then(|()| unfinished::settle_flattening(&mut Space::new(txn, volume)));
    settled.map_err(|fault| match fault {
        Fault::State(error) => error,
        refused => StateError::Corrupt { key: keys::text(&key), why: format!("{refused:?}") },
    })
}

fn repaired(file: SavedFile, repair: FileRepair, others: &mut Vec<SavedFile>) -> SavedFile {
    use FindingKind::{Guessed, LayerTruncated, LayersUnknown, Truncated};
    // Some groups still have what the truncation has cut off.
    let kind = if repair.finish_cut { Some(LayerTruncated) } else { repair.kind };
    let was_truncated = file.was_truncated || repair.generation.0 > 0;
    let is_end_lost = matches!(kind, Some(Truncated | LayerTruncated | LayersUnknown | Guessed));
    let end = if is_end_lost && file.end != End::Known { End::Unknown } else { file.end };
    let file = SavedFile { size_bytes: repair.size_bytes, end, finding: file.finding.or(kind), was_truncated, ..file };
    match repair.attach {
        Attach::Nothing => file,
        Attach::ToFile(layers) => file.with_on_top(&layers),
        Attach::ToLostAndFound { layers, size_bytes } => {
            let path = format!("lost+found/inode-{}-with-newer-layers", repair.inode).into_bytes();
            let guess = SavedFile { path, size_bytes, finding: Some(Guessed), ..file.clone() };
            others.push(guess.with_on_top(&layers));
            file
        }
    }
}

fn adopt(files: &mut Vec<SavedFile>, adoption: Adoption) {
    match adoption {
        Adoption::Family { root, layers, size_bytes, seal, kind } => {
            let kind = if seal && layers.is_empty() { FindingKind::Guessed } else { kind };
            let named = |name: &str, kind| SavedFile {
                was_truncated: root.generation.0 > 0,
                ..SavedFile::found(name, root.object, size_bytes, kind)
            };
            files.push(named(&format!("object-{}", root.object), kind).with_on_top(&layers));
            // Each may be a snapshot, or the image of which a clone was made.
            for (count, below) in [root].iter().chain(&layers).take(layers.len()).enumerate() {
                let name = format!("object-{}-up-to-layer-{}", root.object, below.object.layer().0);
                files.push(named(&name, FindingKind::Guessed).with_on_top(&layers[..count]));
            }
        }
        Adoption::Fragment { layer: FoundLayer { object, .. }, size_bytes } => {
            let name = format!("object-{}-layer-{}", object.root(), object.layer().0);
            files.push(SavedFile::found(&name, object, size_bytes, FindingKind::Guessed));
        }
    }
}

fn paths(view: &dyn View, volume: VolumeId) -> Result<BTreeMap<InodeNumber, Vec<Vec<u8>>>, StateError> {
    let (mut paths, mut listed) = (BTreeMap::<_, Vec<_>>::new(), BTreeSet::from([InodeNumber::ROOT]));
    let mut directories = vec![(InodeNumber::ROOT, Vec::new())];
    while let Some((directory, front)) = directories.pop() {
        let prefix = keys::entry(volume, directory, &[]);
        for (key, bytes) in view.scan(&prefix, &keys::after_prefix(&prefix), usize::MAX)? {
            let (inode, path) = (decode::<EntryRecord>(&key, &bytes)?.inode, [&front, &key[prefix.len()..]].concat());
            if listed.insert(inode) {
                directories.push((inode, [&path[..], b"/"].concat()));
            }
            paths.entry(inode).or_default().push(path);
        }
    }
    Ok(paths)
}
