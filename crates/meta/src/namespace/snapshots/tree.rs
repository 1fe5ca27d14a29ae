//! A directory with all that is in it, within one command: reading it, copying it, removing it.
//!
//! Guarantees: the work is bounded, and nothing here calls itself however deep the tree is; names of one file stay names of one file. Must not
//! know: whether the files stand still.

use crate::codec::{self, fetch_all};
use crate::features::feature_level;
use crate::keys;
use crate::layers;
use crate::mutants::{Mutant, planted};
use crate::namespace::remove;
use crate::namespace::served::Claims;
use crate::records::{InodeBody, InodeRecord};
use crate::replay;
use crate::space::{Space, add_link, check_name, directory_body, touch};
use crate::txn::Fault;
use crate::view::View;
use std::collections::BTreeMap;
use weft_proto::namespace::NamespaceReply;
use weft_proto::snapshots::{GATEWAYS_DIRECTORY, HA_DIRECTORY, NewName, RECEIVING_DIRECTORY};
use weft_proto::upkeep::Limit;
use weft_types::limits::{MAX_SNAPSHOT_NAMES, MAX_SNAPSHOT_PATH_BYTES, MAX_SNAPSHOT_XATTR_BYTES};
use weft_types::{ErrorKind, FileKind, InodeNumber};

pub(super) struct Name {
    /// The top of the tree has none.
    pub place: Option<NewName>,
    pub number: InodeNumber,
    pub inode: InodeRecord,
}

/// Each directory comes before what is in it.
pub(super) struct Tree {
    pub names: Vec<Name>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CopyAs {
    Snapshot,
    Clone,
}

/// For inodes of a tree, their copies.
pub(super) type Copies = BTreeMap<InodeNumber, InodeNumber>;

pub(super) fn resolve(space: &Space<'_, '_>, base: InodeNumber, path: &[Vec<u8>]) -> Result<InodeNumber, Fault> {
    if path.iter().map(|name| name.len() + 1).sum::<usize>() > MAX_SNAPSHOT_PATH_BYTES {
        return Err(ErrorKind::NameTooLong.into());
    }
    path.iter().try_fold(base, |parent, name| {
        space.directory(parent)?;
        Ok(space.entry(parent, name)?.ok_or(ErrorKind::NotFound)?.inode)
    })
}

impl Tree {
    /// From `top` only the way to `path`, and from there everything.
    pub fn read(space: &Space<'_, '_>, top: InodeNumber, path: &[Vec<u8>]) -> Result<Self, Fault> {
        let mut names = vec![Name { place: None, number: top, inode: space.load(top)? }];
        let mut at = 0;
        while let Some(parent) = names.get(at).map(|name| name.number) {
            let entries: Vec<(Vec<u8>, InodeNumber)> = match path.get(at) {
                Some(name) => vec![(name.clone(), resolve(space, parent, &path[at..=at])?)],
                None => fetch_all(space.txn, &keys::cookies_of(space.volume, parent), MAX_SNAPSHOT_NAMES + 1)?,
            };
            for (name, number) in entries {
                if !(path.is_empty() && parent == InodeNumber::ROOT && is_left_out(space, &name)?) {
                    names.push(Name { place: Some(NewName { parent, name }), number, inode: space.load(number)? });
                }
            }
            if names.len() > MAX_SNAPSHOT_NAMES {
                return Err(too_much(&format!("{MAX_SNAPSHOT_NAMES} files and directories")));
            }
            at += 1;
        }
        if names.iter().map(|name| u64::from(name.inode.xattr_bytes)).sum::<u64>() > MAX_SNAPSHOT_XATTR_BYTES {
            return Err(too_much(&format!("{} MiB of extended attributes", MAX_SNAPSHOT_XATTR_BYTES >> 20)));
        }
        Ok(Self { names })
    }

    /// Copies it to a new name, and returns the copy of its top.
    pub fn copy_to(&self, space: &mut Space<'_, '_>, to: &NewName, how: CopyAs) -> Result<InodeNumber, Fault> {
        let top = &self.names[0];
        let copy = copy_inode(space, top, to.parent, how)?;
        give_name(space, to, copy)?;
        touch_directory(space, to.parent)?;
        self.copy_rest(space, Copies::from([(top.number, copy)]), how)?;
        Ok(copy)
    }

    /// Copies all but the directories that have a copy. The top has one.
    pub fn copy_rest(&self, space: &mut Space<'_, '_>, mut copies: Copies, how: CopyAs) -> Result<(), Fault> {
        for name in &self.names {
            let Some(place) = &name.place else { continue };
            let to = NewName { parent: copies[&place.parent], name: place.name.clone() };
            let copy = match copies.get(&name.number) {
                Some(_) if name.inode.kind == FileKind::Directory => continue,
                Some(copy) => *copy,
                None => copy_inode(space, name, to.parent, how)?,
            };
            copies.insert(name.number, copy);
            give_name(space, &to, copy)?;
        }
        Ok(())
    }

    /// Refuses if a gateway service depends on what [`Self::empty`] would remove. A LUN is named before its directories.
    pub fn check_not_served(&self, space: &Space<'_, '_>, stays: impl Fn(InodeNumber) -> bool) -> Result<(), Fault> {
        let claims = Claims::read(space)?;
        let mut going = self.names.iter().rev().filter(|name| !stays(name.number) && !planted(Mutant::EmptyServedTree));
        let objection = going.find_map(|name| claims.objection(name.number, || path_of(&self.names, name)));
        objection.map_or(Ok(()), |why| Err(ErrorKind::Busy(why).into()))
    }

    /// Removes all below its top but the directories that `stays` names.
    pub fn empty(&self, space: &mut Space<'_, '_>, stays: impl Fn(InodeNumber) -> bool) -> Result<(), Fault> {
        for name in self.names.iter().rev().filter(|name| !stays(name.number)) {
            if let Some(place) = &name.place {
                remove_name(space, place, name.inode.kind)?;
            }
        }
        Ok(())
    }
}

/// Of the names in the root of a volume.
pub(super) fn is_left_out(space: &Space<'_, '_>, name: &[u8]) -> Result<bool, Fault> {
    let is_of_gateways = name == GATEWAYS_DIRECTORY.as_bytes() && feature_level(space.txn)? >= replay::GATEWAYS;
    let is_of_ha = name == HA_DIRECTORY.as_bytes() && feature_level(space.txn)? >= replay::HIGH_AVAILABILITY;
    Ok(is_of_gateways || is_of_ha || name == RECEIVING_DIRECTORY.as_bytes())
}

/// From the top of the tree, for messages.
pub(super) fn path_of(names: &[Name], name: &Name) -> String {
    format!("/{}", String::from_utf8_lossy(&relative_path_of(names, name)).replace(char::is_control, "?"))
}

pub(super) fn relative_path_of(names: &[Name], name: &Name) -> Vec<u8> {
    let parent = |place: &&NewName| names.iter().find(|other| other.number == place.parent)?.place.as_ref();
    let mut steps: Vec<_> = std::iter::successors(name.place.as_ref(), parent).map(|place| &place.name[..]).collect();
    steps.reverse();
    steps.join(&b'/')
}

fn too_much(limit: &str) -> Fault {
    ErrorKind::Invalid(format!("there are more than {limit} in it: take its directories one by one")).into()
}

pub(super) fn remove_name(space: &mut Space<'_, '_>, place: &NewName, kind: FileKind) -> Result<(), Fault> {
    let remove = if kind == FileKind::Directory { remove::remove_directory } else { remove::unlink };
    remove(space, place.parent, &place.name).map(drop)
}

pub(super) fn check_free(space: &Space<'_, '_>, to: &NewName) -> Result<(), Fault> {
    check_name(&to.name)?;
    space.directory(to.parent)?;
    if space.is_frozen(to.parent)? {
        return Err(ErrorKind::ReadOnly.into());
    }
    space.entry(to.parent, &to.name)?.map_or(Ok(()), |_| Err(ErrorKind::Exists.into()))
}

/// The source belongs to a snapshot, or is held.
pub(super) fn clone_to(space: &mut Space<'_, '_>, source: InodeNumber, to: &NewName) -> Result<NamespaceReply, Fault> {
    check_free(space, to)?;
    let clone = Tree::read(space, source, &[])?.copy_to(space, to, CopyAs::Clone)?;
    if feature_level(space.txn)? >= replay::LONG_HISTORY {
        note_clone(space, clone, to)?;
    }
    Ok(NamespaceReply::Record(space.record(clone)?))
}

/// A clone begins with all layers of its source, and health has to name it before its first snapshot.
fn note_clone(space: &mut Space<'_, '_>, clone: InodeNumber, place: &NewName) -> Result<(), Fault> {
    let (names, mut top) = (Tree::read(space, clone, &[])?.names, None);
    for name in names.iter().filter(|name| name.inode.kind == FileKind::Regular) {
        let depth = layers::lineage(space.txn, space.volume, name.inode.object)?.0.len();
        if !Limit::Layers.is_near(depth as u64) {
            continue;
        }
        if top.is_none() {
            top = path_in_volume(space, place)?;
        }
        let Some(top) = &top else { break };
        let path = || format!("{top}{}", path_of(&names, name).trim_end_matches('/'));
        crate::upkeep::note_file(space, (name.number, name.inode.object), depth, path)?;
    }
    Ok(())
}

/// For messages. `None` for what is being received, and where finding it would take long.
fn path_in_volume(space: &Space<'_, '_>, place: &NewName) -> Result<Option<String>, Fault> {
    const DEEPEST: usize = 16;
    let (mut steps, mut directory) = (vec![place.name.clone()], place.parent);
    while directory != InodeNumber::ROOT {
        let InodeBody::Directory { parent, .. } = space.load(directory)?.body else { return Ok(None) };
        let entries: Vec<(Vec<u8>, InodeNumber)> =
            fetch_all(space.txn, &keys::cookies_of(space.volume, parent), MAX_SNAPSHOT_NAMES)?;
        let found = entries.into_iter().find(|(_, number)| *number == directory && steps.len() < DEEPEST);
        let Some((name, _)) = found else { return Ok(None) };
        steps.insert(0, name);
        directory = parent;
    }
    let path = format!("/{}", String::from_utf8_lossy(&steps.join(&b'/')).replace(char::is_control, "?"));
    Ok((!is_left_out(space, &steps[0])?).then_some(path))
}

/// A copy without a name, which nobody has open.
pub(super) fn copy_inode(
    space: &mut Space<'_, '_>,
    source: &Name,
    parent: InodeNumber,
    how: CopyAs,
) -> Result<InodeNumber, Fault> {
    let number = space.new_inode_number()?;
    let max_size_bytes = source.inode.size_bytes;
    let mut copy = InodeRecord {
        links: 0,
        open_sessions: 0,
        size_cap: None,
        max_size_bytes,
        cap_queue: Vec::new(),
        ..source.inode.clone()
    };
    if copy.kind == FileKind::Directory {
        (copy.body, copy.links) = (directory_body(parent), 1);
    } else if copy.kind == FileKind::Regular {
        copy.body = InodeBody::File { cut: None, size_unknown: false, written: false };
        crate::findings::inherit(space, source.number, number, copy.object)?;
        copy.object = match how {
            CopyAs::Snapshot => layers::seal(space, source.number, Some(number))?,
            CopyAs::Clone if space.is_frozen(source.number)? => layers::lay_on(space, copy.object, number)?,
            CopyAs::Clone => layers::branch(space, source.number, number)?,
        };
    }
    match how {
        CopyAs::Snapshot => space.txn.put(keys::frozen(space.volume, number), &())?,
        CopyAs::Clone => (copy.created, copy.changed) = (space.now(), space.now()),
    }
    let prefix = keys::xattrs_of(space.volume, source.number);
    for (key, bytes) in space.txn.scan(&prefix, &keys::after_prefix(&prefix), copy.xattrs as usize)? {
        let value: Vec<u8> = codec::decode(&key, &bytes)?;
        space.txn.put(keys::xattr(space.volume, number, &key[prefix.len()..]), &value)?;
    }
    space.store(number, &copy)?;
    Ok(number)
}

/// The times of the directory stay: it may be a copy itself.
pub(super) fn give_name(space: &mut Space<'_, '_>, to: &NewName, number: InodeNumber) -> Result<(), Fault> {
    if space.entry(to.parent, &to.name)?.is_some() {
        return Err(ErrorKind::Exists.into());
    }
    let (mut directory, mut inode) = (space.load(to.parent)?, space.load(number)?);
    space.insert_entry((to.parent, &mut directory), &to.name, number)?;
    add_link(&mut inode)?;
    if inode.kind == FileKind::Directory {
        add_link(&mut directory)?;
    }
    space.store(to.parent, &directory)?;
    space.store(number, &inode)
}

pub(super) fn touch_directory(space: &mut Space<'_, '_>, number: InodeNumber) -> Result<(), Fault> {
    let mut directory = space.load(number)?;
    touch(&mut directory, space.now());
    space.store(number, &directory)
}
