//! A snapshot in steps: one command seals the files that are open, and further ones copy the rest while guests run (design 8.2).
//!
//! Guarantees: the work of the first command does not depend on the number of idle files, and that of each other one is bounded; the snapshot has
//! neither name nor record until it is complete. Must not know: how the idle files are kept from changing (`guard`), and who asks for a step.

use super::left_out::LeftOut;
use super::tree::{self, Copies, CopyAs, Name, Tree};
use crate::mutants::{Mutant, planted};
use crate::namespace::remove;
use crate::space::Space;
use crate::txn::{Fault, Txn};
use crate::view::{StateError, View};
use crate::{codec, keys};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use weft_proto::namespace::{DirectoryCursor, NamespaceReply};
use weft_proto::snapshots::{NamePath, NewName, NewSnapshot, Snapshot};
use weft_types::{FileKind, InodeNumber, VolumeId};

/// Names and extended attributes that one step copies. It decides the effect of a command, so another value needs a feature level.
const STEP_RECORDS: usize = 32;

/// What a hold covers and no session has open. It is apart from the hold, which every paused session reads again and again.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Idle(BTreeMap<InodeNumber, FileKind>);

impl Idle {
    pub fn add(&mut self, inode: InodeNumber, kind: FileKind) {
        self.0.insert(inode, kind);
    }

    pub fn has(&self, inode: InodeNumber) -> bool {
        self.0.contains_key(&inode)
    }

    pub fn has_file(&self, inode: InodeNumber) -> bool {
        self.0.get(&inode) == Some(&FileKind::Regular)
    }

    pub fn has_directory(&self, inode: InodeNumber) -> bool {
        self.0.get(&inode) == Some(&FileKind::Directory)
    }
}

#[derive(Serialize, Deserialize)]
struct Progress {
    /// Counts the names that are copied so far.
    snapshot: Snapshot,
    /// The copy of a file that was open has no name until its directory is read.
    copies: Copies,
    unread: VecDeque<DirectoryCursor>,
}

pub(super) enum Step {
    More,
    /// The snapshot, or `Done` if it was given up.
    Ended(NamespaceReply),
}

pub(super) fn has_begun(view: &dyn View, volume: VolumeId) -> Result<bool, StateError> {
    Ok(view.get(&keys::held_progress(volume))?.is_some())
}

pub(super) fn has_copied(space: &Space<'_, '_>, inode: InodeNumber) -> Result<bool, Fault> {
    let progress: Option<Progress> = space.txn.fetch(&keys::held_progress(space.volume))?;
    Ok(progress.is_some_and(|progress| progress.copies.contains_key(&inode)))
}

/// The moment of the snapshot. Copies what may change from now on: the open files, and the directories above the path. Returns whether a
/// directory is left to read.
pub(super) fn begin(
    space: &mut Space<'_, '_>,
    (base, path): (InodeNumber, &NamePath),
    open: &BTreeSet<InodeNumber>,
    new: &NewSnapshot,
) -> Result<bool, Fault> {
    space.directory(base)?;
    let all_snapshots = super::place_of(space, &new.name)?.parent;
    let top = copy_of(space, base, all_snapshots)?;
    let mut progress = Progress {
        snapshot: super::without_files(space, new, path, top),
        copies: Copies::from([(base, top)]),
        unread: VecDeque::from([DirectoryCursor::start_of(base)]),
    };
    let mut parent = base;
    for name in path {
        let inode = tree::resolve(space, parent, std::slice::from_ref(name))?;
        progress.unread.clear();
        progress.copy_name(space, parent, name.clone(), inode)?;
        parent = inode;
    }
    for &file in open.iter().filter(|file| **file != parent && !planted(Mutant::ResumeBeforeSeal)) {
        progress.copies.insert(file, copy_of(space, file, top)?);
    }
    space.txn.put(keys::held_progress(space.volume), &progress)?;
    Ok(!progress.unread.is_empty())
}

pub(super) fn advance(space: &mut Space<'_, '_>) -> Result<Step, Fault> {
    let key = keys::held_progress(space.volume);
    let mut progress: Progress = space.txn.require(&key)?;
    // The files that are left would show another moment. After a recovery, their new layers would also mislead the check.
    if progress.snapshot.doubtful && !planted(Mutant::CopyAfterLoss) {
        return give_up(space).map(|()| Step::Ended(NamespaceReply::Done));
    }
    let (mut records, left_out) = (0, LeftOut::of_hold(space)?);
    while let Some(&DirectoryCursor { directory, after }) = progress.unread.front() {
        if records >= STEP_RECORDS {
            space.txn.put(key, &progress)?;
            return Ok(Step::More);
        }
        let start = keys::cookie(space.volume, directory, after.saturating_add(1));
        let end = keys::after_prefix(&keys::cookies_of(space.volume, directory));
        let Some((cookie_key, bytes)) = space.txn.scan(&start, &end, 1)?.pop() else {
            progress.unread.pop_front();
            continue;
        };
        progress.unread[0].after = keys::last_u64(&cookie_key);
        let (name, inode): (Vec<u8>, InodeNumber) = codec::decode(&cookie_key, &bytes)?;
        let is_root = progress.snapshot.path.is_empty() && directory == InodeNumber::ROOT;
        if !(left_out.has(inode) || is_root && tree::is_left_out(space, &name)?) {
            records += progress.copy_name(space, directory, name, inode)?;
        }
    }
    let place = super::place_of(space, &progress.snapshot.name)?;
    tree::give_name(space, &place, progress.snapshot.directory)?;
    tree::touch_directory(space, place.parent)?;
    left_out.mark(space, progress.snapshot.directory)?;
    crate::upkeep::note_snapshot(space, &progress.snapshot, progress.copies.len())?;
    super::publish(space, progress.snapshot).map(Step::Ended)
}

impl Progress {
    /// Returns how many names and extended attributes that were.
    fn copy_name(
        &mut self,
        space: &mut Space<'_, '_>,
        parent: InodeNumber,
        name: Vec<u8>,
        inode: InodeNumber,
    ) -> Result<usize, Fault> {
        let to = NewName { parent: self.copies[&parent], name };
        let copy = match self.copies.get(&inode) {
            Some(copy) => *copy,
            None => copy_of(space, inode, to.parent)?,
        };
        self.copies.insert(inode, copy);
        tree::give_name(space, &to, copy)?;
        let record = space.load(copy)?;
        if record.kind == FileKind::Directory {
            self.unread.push_back(DirectoryCursor::start_of(inode));
        } else if record.kind == FileKind::Regular {
            self.snapshot.files += 1;
            self.snapshot.size_bytes = self.snapshot.size_bytes.saturating_add(record.size_bytes);
        }
        Ok(1 + record.xattrs as usize)
    }
}

fn copy_of(space: &mut Space<'_, '_>, number: InodeNumber, parent: InodeNumber) -> Result<InodeNumber, Fault> {
    let source = Name { place: None, number, inode: space.load(number)? };
    tree::copy_inode(space, &source, parent, CopyAs::Snapshot)
}

/// Data or metadata went back in time. The next step gives the snapshot up.
pub(super) fn doubt(space: &mut Space<'_, '_>) -> Result<(), Fault> {
    let key = keys::held_progress(space.volume);
    let Some(mut progress) = space.txn.fetch::<Progress>(&key)? else { return Ok(()) };
    progress.snapshot.doubtful = true;
    Ok(space.txn.put(key, &progress)?)
}

/// Deletes what is copied so far, as the deletion of a snapshot does.
pub(super) fn give_up(space: &mut Space<'_, '_>) -> Result<(), Fault> {
    let progress: Progress = space.txn.require(&keys::held_progress(space.volume))?;
    let top = progress.snapshot.directory;
    let mut nameless = vec![top];
    for copy in progress.copies.into_values() {
        nameless.extend(space.find(copy)?.filter(|record| record.links == 0).map(|_| copy));
    }
    Tree::read(space, top, &[])?.empty(space, |_| false)?;
    for copy in nameless {
        let mut record = space.load(copy)?;
        remove::drop_name(space, None, copy, &mut record)?;
    }
    Ok(())
}

/// With the end of every hold.
pub(super) fn forget(txn: &mut Txn<'_>, volume: VolumeId) -> Result<(), StateError> {
    for key in [keys::held_idle(volume), keys::held_progress(volume), keys::held_left_out(volume)] {
        if txn.get(&key)?.is_some() {
            txn.remove(key);
        }
    }
    Ok(())
}
