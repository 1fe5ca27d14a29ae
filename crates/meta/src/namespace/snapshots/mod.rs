//! The snapshots of a volume: read-only trees below `/.snapshots`, each with a record (design 8).
//!
//! | file | subject |
//! |---|---|
//! | `hold` | sessions pause, so that there is one moment |
//! | `steps` | the open files are sealed first, and the rest is copied while guests run |
//! | `tree` | reading, copying and removing a directory with all in it |
//! | `roll_back` | putting back what a snapshot has |
//! | `left_out` | the files that a partial snapshot lacks |
//! | `flatten` | giving a file one layer in the place of many |
//! | `guard` | what other mutations may not do, or have to wait for |
//!
//! Must not know: what becomes of the layers of a deleted snapshot (`crate::layers`).

mod flatten;
pub(super) mod guard;
pub(crate) mod hold;
mod left_out;
mod roll_back;
mod steps;
mod tree;

use crate::codec::{self, fetch};
use crate::keys;
use crate::mutants::{Mutant, planted};
use crate::records::{EntryRecord, SessionRecord};
use crate::space::{Space, blank, directory_body};
use crate::txn::Fault;
use crate::view::{StateError, View};
use std::collections::BTreeSet;
use tree::{CopyAs, Tree};
use weft_proto::namespace::NamespaceReply;
use weft_proto::snapshots::{
    NamePath, NewName, NewSnapshot, SNAPSHOTS_DIRECTORY, SealInto, Snapshot, SnapshotChange, SnapshotMark,
};
use weft_types::limits::{MAX_SNAPSHOT_KEEPERS, MAX_SNAPSHOT_NAME_BYTES, SNAPSHOTS_PAGE};
use weft_types::map::VolumeRecord;
use weft_types::{ErrorKind, EventKind, FeatureLevel, FileKind, InodeNumber, NodeId, SessionId, VolumeId};

pub(super) fn change(
    space: &mut Space<'_, '_>,
    session: SessionId,
    change: &SnapshotChange,
) -> Result<NamespaceReply, Fault> {
    match change {
        SnapshotChange::Hold { base, path, into } => return hold::begin(space, session, (*base, path), into),
        SnapshotChange::Paused { hold } => hold::is_still(space.txn, space.volume, session, Some(*hold))?,
        SnapshotChange::Seal { hold } => return hold::seal(space, *hold),
        SnapshotChange::SealInSteps { hold } => return hold::seal_in_steps(space, *hold),
        SnapshotChange::Clone { source, to } if space.is_frozen(*source)? => return tree::clone_to(space, *source, to),
        SnapshotChange::Clone { .. } => return Err(ErrorKind::NotFound.into()),
        SnapshotChange::RollBack { name, path } => {
            roll_back_to(space, name, path)?;
            record_event(
                space,
                Some(EventKind::SnapshotRolledBack),
                &format!("files are rolled back to snapshot {name}"),
            )?;
        }
        SnapshotChange::Delete { name } => delete(space, &load(space, name)?)?,
        SnapshotChange::Mark { name, mark } => set_mark(space, load(space, name)?, mark)?,
        SnapshotChange::Note { what } => record_event(space, None, what)?,
        SnapshotChange::Event { kind, what } => record_event(space, Some(*kind), what)?,
    }
    Ok(NamespaceReply::Done)
}

pub(crate) fn roll_back_to(space: &mut Space<'_, '_>, name: &str, path: &[Vec<u8>]) -> Result<(), Fault> {
    roll_back::roll_back(space, &load(space, name)?, path)
}

/// Only for a transaction that is dropped afterwards: no session owns this hold.
pub(crate) fn try_hold(space: &mut Space<'_, '_>, path: &NamePath, new: NewSnapshot) -> Result<(), Fault> {
    hold::begin(space, SessionId(0), (InodeNumber::ROOT, path), &SealInto::Snapshot(new)).map(drop)
}

/// Empty if the hold would be refused anyway.
pub(crate) fn inodes_below(space: &Space<'_, '_>, base: InodeNumber, path: &NamePath) -> BTreeSet<InodeNumber> {
    Tree::read(space, base, path).iter().flat_map(|tree| &tree.names).map(|name| name.number).collect()
}

pub(super) fn page(view: &dyn View, volume: VolumeId, after: &str) -> Result<Vec<Snapshot>, StateError> {
    let (start, end) = (keys::snapshot(volume, &format!("{after}\0")), keys::after_prefix(&keys::snapshots_of(volume)));
    view.scan(&start, &end, SNAPSHOTS_PAGE)?.iter().map(|(key, bytes)| codec::decode(key, bytes)).collect()
}

/// Data or metadata went back in time, so nobody can say that the snapshots are what they were.
pub(crate) fn doubt_all(space: &mut Space<'_, '_>) -> Result<(), Fault> {
    steps::doubt(space)?;
    flatten::give_up(space)?;
    let all: Vec<Snapshot> = space.txn.all(&keys::snapshots_of(space.volume))?;
    all.into_iter()
        .filter(|snapshot| !snapshot.doubtful && !planted(Mutant::TrustAfterForce))
        .try_for_each(|snapshot| store(space, &Snapshot { doubtful: true, ..snapshot }))
}

fn load(space: &Space<'_, '_>, name: &str) -> Result<Snapshot, Fault> {
    Ok(space.txn.fetch(&keys::snapshot(space.volume, name))?.ok_or(ErrorKind::NotFound)?)
}

fn store(space: &mut Space<'_, '_>, snapshot: &Snapshot) -> Result<(), Fault> {
    Ok(space.txn.put(keys::snapshot(space.volume, &snapshot.name), snapshot)?)
}

fn check_new(space: &mut Space<'_, '_>, new: &NewSnapshot) -> Result<(), Fault> {
    let is_plain = new.name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:+".contains(c));
    if !is_plain || !new.name.starts_with(char::is_alphanumeric) || new.name.len() > MAX_SNAPSHOT_NAME_BYTES {
        let rule = format!(
            "the name of a snapshot has up to {MAX_SNAPSHOT_NAME_BYTES} of a-z, A-Z, 0-9 and -_.:+, and begins with a letter or a digit"
        );
        return Err(ErrorKind::Invalid(rule).into());
    }
    if space.txn.get(&keys::snapshot(space.volume, &new.name))?.is_some() {
        return Err(ErrorKind::Exists.into());
    }
    let most = crate::replay::most_snapshots(crate::features::feature_level(space.txn)?);
    if space.txn.counter(&keys::snapshot_count(space.volume))? >= most {
        return Err(
            ErrorKind::Invalid(format!("the volume has {most} snapshots, which is the most: delete some")).into()
        );
    }
    place_of(space, &new.name).map(drop)
}

/// Where a snapshot's tree is. The first one makes `/.snapshots`.
fn place_of(space: &mut Space<'_, '_>, name: &str) -> Result<NewName, Fault> {
    let parent = match space.entry(InodeNumber::ROOT, SNAPSHOTS_DIRECTORY.as_bytes())? {
        Some(entry) if space.is_frozen(entry.inode)? => entry.inode,
        Some(_) => {
            return Err(ErrorKind::Invalid(format!(
                "the volume has a {SNAPSHOTS_DIRECTORY} of its own, where snapshots are to be: rename that"
            ))
            .into());
        }
        None => {
            let inode = space.new_inode_number()?;
            let mut directory = blank(FileKind::Directory, directory_body(InodeNumber::ROOT), space.now());
            // A file in a snapshot keeps the mode that it had, so a later chmod would not close it.
            let is_private = crate::features::feature_level(space.txn)? >= FeatureLevel::SAFE_DEFAULTS;
            (directory.mode, directory.links) = (if is_private { 0o700 } else { 0o555 }, 2);
            space.store(inode, &directory)?;
            space.txn.put(keys::frozen(space.volume, inode), &())?;
            // By name only: `du`, `rsync` and `rm -r` of the volume do not go through every snapshot.
            space.txn.put(
                keys::entry(space.volume, InodeNumber::ROOT, SNAPSHOTS_DIRECTORY.as_bytes()),
                &EntryRecord { inode, cookie: 0 },
            )?;
            inode
        }
    };
    Ok(NewName { parent, name: name.into() })
}

/// The files are held and durable.
fn make(
    space: &mut Space<'_, '_>,
    base: InodeNumber,
    path: &NamePath,
    new: &NewSnapshot,
) -> Result<NamespaceReply, Fault> {
    space.directory(base)?;
    let (tree, place) = (Tree::read(space, base, path)?, place_of(space, &new.name)?);
    let sizes = tree.names.iter().filter(|name| name.inode.kind == FileKind::Regular).map(|name| name.inode.size_bytes);
    let directory = tree.copy_to(space, &place, CopyAs::Snapshot)?;
    let (files, size_bytes) = (sizes.clone().count() as u32, sizes.fold(0, u64::saturating_add));
    publish(space, Snapshot { files, size_bytes, ..without_files(space, new, path, directory) })
}

fn without_files(space: &Space<'_, '_>, new: &NewSnapshot, path: &NamePath, directory: InodeNumber) -> Snapshot {
    Snapshot {
        name: new.name.clone(),
        id: new.id,
        path: path.clone(),
        taken: new.taken.unwrap_or(space.now()),
        directory,
        files: 0,
        size_bytes: 0,
        protected: false,
        kept_for: Vec::new(),
        doubtful: false,
    }
}

fn publish(space: &mut Space<'_, '_>, snapshot: Snapshot) -> Result<NamespaceReply, Fault> {
    space.txn.count_up(&keys::snapshot_count(space.volume))?;
    store(space, &snapshot)?;
    Ok(NamespaceReply::Snapshots(vec![snapshot]))
}

/// A file of it lives until its last close, as any other, and keeps its layer as it is.
fn delete(space: &mut Space<'_, '_>, snapshot: &Snapshot) -> Result<(), Fault> {
    let name = &snapshot.name;
    if snapshot.protected {
        return Err(
            ErrorKind::Busy(format!("snapshot {name} is protected: `weft snapshot unprotect` ends that")).into()
        );
    }
    if let Some(keeper) = snapshot.kept_for.first() {
        return Err(
            ErrorKind::Busy(format!("snapshot {name} is kept for {keeper}, whose next copy begins there")).into()
        );
    }
    let tree = Tree::read(space, snapshot.directory, &[])?;
    tree.check_not_served(space, |_| false)?;
    super::pins::check_snapshot(space, snapshot)?;
    tree.empty(space, |_| false)?;
    let place = place_of(space, name)?;
    tree::remove_name(space, &place, FileKind::Directory)?;
    space.txn.remove(keys::snapshot(space.volume, name));
    let left = space.txn.counter(&keys::snapshot_count(space.volume))?.saturating_sub(1);
    Ok(space.txn.put(keys::snapshot_count(space.volume), &left)?)
}

fn set_mark(space: &mut Space<'_, '_>, mut snapshot: Snapshot, mark: &SnapshotMark) -> Result<(), Fault> {
    match mark {
        SnapshotMark::Protect => snapshot.protected = true,
        SnapshotMark::Unprotect => snapshot.protected = false,
        SnapshotMark::KeepFor(keeper) if snapshot.kept_for.contains(keeper) => {}
        SnapshotMark::KeepFor(keeper) if keeper.len() > MAX_SNAPSHOT_NAME_BYTES => {
            return Err(ErrorKind::NameTooLong.into());
        }
        SnapshotMark::KeepFor(_) if snapshot.kept_for.len() >= MAX_SNAPSHOT_KEEPERS => {
            return Err(
                ErrorKind::Invalid(format!("a snapshot is kept for at most {MAX_SNAPSHOT_KEEPERS} copies")).into()
            );
        }
        SnapshotMark::KeepFor(keeper) => snapshot.kept_for.push(keeper.clone()),
        SnapshotMark::ReleaseFor(keeper) => snapshot.kept_for.retain(|kept_for| kept_for != keeper),
    }
    store(space, &snapshot)
}

pub(super) fn record_event(space: &mut Space<'_, '_>, kind: Option<EventKind>, what: &str) -> Result<(), Fault> {
    let volume: VolumeRecord = space.txn.require(&keys::volume(space.volume))?;
    crate::events::record_reported(space.txn, NodeId(0), kind, &format!("volume {}: {what}", volume.name)).map(drop)
}

/// A session as people know it.
fn mount_of(view: &dyn View, session: SessionId) -> Result<String, StateError> {
    let record: Option<SessionRecord> = fetch(view, &keys::session(session))?;
    Ok(record
        .map_or_else(|| format!("session {session}"), |record| format!("{} on {}", record.mount_point, record.host)))
}
