//! Putting back what a snapshot has at a path.
//!
//! Guarantees: all of it happens in one command, or nothing; no file that is open is replaced. Directories that are still there stay as they
//! are, for programs may stand in them. Files come back as clones.

use super::tree::{self, Copies, CopyAs, Tree};
use crate::features::feature_level;
use crate::mutants::{Mutant, planted};
use crate::namespace::opens::openers;
use crate::namespace::pins;
use crate::replay;
use crate::space::Space;
use crate::txn::Fault;
use std::collections::BTreeSet;
use weft_proto::snapshots::Snapshot;
use weft_types::{ErrorKind, FileKind, InodeNumber};

pub(super) fn roll_back(space: &mut Space<'_, '_>, snapshot: &Snapshot, path: &[Vec<u8>]) -> Result<(), Fault> {
    if !path.starts_with(&snapshot.path) {
        let taken_of = String::from_utf8_lossy(&snapshot.path.join(&b'/')).into_owned();
        return Err(ErrorKind::Invalid(format!(
            "snapshot {} has only {taken_of:?}: name that, or a path in it",
            snapshot.name
        ))
        .into());
    }
    super::left_out::check_roll_back(space, snapshot, path)?;
    let saved = Tree::read(space, snapshot.directory, path)?;
    let staying = directories_of_both(space, &saved)?;
    let former = match Tree::read(space, InodeNumber::ROOT, path) {
        Ok(present) => {
            let stay: BTreeSet<InodeNumber> = staying.values().copied().collect();
            present.check_not_served(space, |number| stay.contains(&number))?;
            check_closed(space, &present)?;
            present.empty(space, |number| stay.contains(&number))?;
            present.names
        }
        Err(Fault::Refused(ErrorKind::NotFound)) => Vec::new(),
        Err(other) => return Err(other),
    };
    staying.values().try_for_each(|directory| tree::touch_directory(space, *directory))?;
    saved.copy_rest(space, staying, CopyAs::Clone)?;
    if feature_level(space.txn)? < replay::FIRM_PINS || planted(Mutant::RollBackUnpins) {
        return Ok(());
    }
    for name in former {
        if let Some(place) = name.place
            && let Some(entry) = space.entry(place.parent, &place.name)?
            && entry.inode != name.number
        {
            pins::pass_on(space, name.number, entry.inode)?;
        }
    }
    Ok(())
}

/// The directories of the snapshot that the volume has at the same path.
fn directories_of_both(space: &Space<'_, '_>, saved: &Tree) -> Result<Copies, Fault> {
    let mut both = Copies::from([(saved.names[0].number, InodeNumber::ROOT)]);
    for name in saved.names.iter().filter(|name| name.inode.kind == FileKind::Directory) {
        if let Some(place) = &name.place
            && let Some(parent) = both.get(&place.parent)
            && let Some(entry) = space.entry(*parent, &place.name)?
            && space.load(entry.inode)?.kind == FileKind::Directory
        {
            // A snapshot that came from elsewhere may have any name in it.
            if space.is_frozen(entry.inode)? {
                return Err(ErrorKind::ReadOnly.into());
            }
            both.insert(name.number, entry.inode);
        }
    }
    Ok(both)
}

fn check_closed(space: &mut Space<'_, '_>, present: &Tree) -> Result<(), Fault> {
    for name in &present.names {
        if space.is_frozen(name.number)? {
            return Err(ErrorKind::ReadOnly.into());
        }
        if let (Some(place), Some(session)) = (&name.place, openers(space.txn, space.volume, name.number)?.first()) {
            // If its host is dead, the next attempt finds it fenced.
            space.txn.want_session(*session);
            let (mount, file) = (super::mount_of(space.txn, *session)?, String::from_utf8_lossy(&place.name));
            return Err(ErrorKind::Busy(format!("{mount} has {file:?} open: stop what uses it")).into());
        }
    }
    Ok(())
}
