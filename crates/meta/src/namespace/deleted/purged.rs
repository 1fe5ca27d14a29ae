//! The names of files that have left the trash while others of their directory are still in it, so that `undelete` can say what is missing.
//!
//! Guarantees: a directory remembers a bounded number, and only for as long as its `FormerParent` record exists.

use super::{Deletion, FormerParent, Origin, find};
use crate::codec::fetch;
use crate::features::feature_level;
use crate::keys;
use crate::mutants::{Mutant, planted};
use crate::records::{InodeBody, InodeRecord};
use crate::replay;
use crate::space::Space;
use crate::txn::Fault;
use crate::view::{StateError, View};
use weft_proto::trash::{PathDirectory, PurgedFile};
use weft_types::limits::MAX_SNAPSHOT_PATH_BYTES;
use weft_types::{InodeNumber, VolumeId};

/// The latest, of one directory.
const MOST_PURGED: usize = 16;
/// Of one answer.
const MOST_DIRECTORIES: usize = 32;

fn add(space: &mut Space<'_, '_>, directory: InodeNumber, files: Vec<PurgedFile>) -> Result<(), Fault> {
    let key = keys::purged(space.volume, directory);
    let mut all: Vec<PurgedFile> = space.txn.fetch(&key)?.unwrap_or_default();
    all.retain(|known| files.iter().all(|file| file.path != known.path));
    all.extend(files);
    all.drain(..all.len().saturating_sub(MOST_PURGED));
    Ok(space.txn.put(key, &all)?)
}

pub(in crate::namespace) fn note(space: &mut Space<'_, '_>, deletion: &Deletion) -> Result<(), Fault> {
    let Origin::Entry { parent, name } = &deletion.origin else { return Ok(()) };
    if feature_level(space.txn)? < replay::LONG_HISTORY || planted(Mutant::PurgeWithoutWord) {
        return Ok(());
    }
    add(space, *parent, vec![PurgedFile { path: name.clone(), deleted: deletion.at }])
}

/// The directory's record goes. If it was removed itself, the directory above remembers its files.
pub(super) fn pass_up(
    space: &mut Space<'_, '_>,
    directory: InodeNumber,
    removed: Option<&(InodeNumber, PathDirectory)>,
) -> Result<(), Fault> {
    let key = keys::purged(space.volume, directory);
    let Some(mut files) = space.txn.fetch::<Vec<PurgedFile>>(&key)? else { return Ok(()) };
    space.txn.remove(key);
    let Some((above, PathDirectory { name, .. })) = removed else { return Ok(()) };
    for file in &mut files {
        file.path = [name, &b"/"[..], &file.path].concat();
        file.path.truncate(MAX_SNAPSHOT_PATH_BYTES);
    }
    add(space, *above, files)
}

pub(in crate::namespace) fn beside(
    view: &dyn View,
    volume: VolumeId,
    inode: InodeNumber,
) -> Result<Vec<Vec<PurgedFile>>, StateError> {
    let Some(Deletion { origin: Origin::Entry { parent, .. }, .. }) = find(view, volume, inode)? else {
        return Ok(Vec::new());
    };
    let (mut all, mut next) = (Vec::new(), Some(parent));
    while let Some(directory) = next.take().filter(|_| all.len() < MOST_DIRECTORIES) {
        all.push(fetch(view, &keys::purged(volume, directory))?.unwrap_or_default());
        let former: Option<FormerParent> = fetch(view, &keys::former_parent(volume, directory))?;
        next = match (former.and_then(|former| former.removed), fetch(view, &keys::inode(volume, directory))?) {
            _ if directory == InodeNumber::ROOT => None,
            (Some((above, _)), _) => Some(above),
            (None, Some(InodeRecord { body: InodeBody::Directory { parent, .. }, .. })) => Some(parent),
            _ => None,
        };
    }
    Ok(all)
}
