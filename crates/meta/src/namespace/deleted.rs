//! Remembers where a deleted file was for as long as it is open or in the trash, and undeletes it (design 17.2).
//!
//! Guarantees: a deletion costs a few keys, whatever the size of its directory; every record goes with the last file that needs it.

pub(super) mod listing;
pub(super) mod purged;

use super::query::truncation_unknown_to;
use super::snapshots::record_event;
use super::{create, trash};
use crate::codec::fetch;
use crate::features::feature_level;
use crate::mutants::{Mutant, planted};
use crate::records::{InodeBody, InodeRecord, SizeRecovery};
use crate::replay;
use crate::space::Space;
use crate::txn::Fault;
use crate::view::{StateError, View};
use crate::{findings, keys, layers};
use serde::{Deserialize, Serialize};
use weft_proto::namespace::NamespaceReply;
use weft_proto::snapshots::{GATEWAYS_DIRECTORY, HA_DIRECTORY, RECEIVING_DIRECTORY, is_import_draft};
use weft_proto::trash::PathDirectory;
use weft_types::limits::MAX_DIRECTORY_DEPTH;
use weft_types::{ErrorKind, EventKind, FeatureLevel, FileKind, InodeNumber, Timestamp, VolumeId};

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Origin {
    Entry { parent: InodeNumber, name: Vec<u8> },
    ContentsOf(InodeNumber),
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Deletion {
    pub origin: Origin,
    pub at: Timestamp,
    /// Its place in the trash.
    pub number: Option<u64>,
}

impl Deletion {
    /// A session that has not acknowledged the truncation may still write to the former contents (decision 0013).
    pub fn is_settled(&self, space: &Space<'_, '_>) -> Result<bool, StateError> {
        let Origin::ContentsOf(file) = self.origin else { return Ok(true) };
        Ok(truncation_unknown_to(space.txn, space.volume, file)?.is_empty() || planted(Mutant::UndeleteUnderWriter))
    }
}

#[derive(Default, Serialize, Deserialize)]
struct FormerParent {
    /// The deleted files and directories that were in it.
    children: u64,
    /// Once it is removed itself: its parent, and how it was.
    removed: Option<(InodeNumber, PathDirectory)>,
}

pub(super) fn find(view: &dyn View, volume: VolumeId, inode: InodeNumber) -> Result<Option<Deletion>, StateError> {
    fetch(view, &keys::deletion(volume, inode))
}

fn add_child(space: &mut Space<'_, '_>, parent: InodeNumber) -> Result<(), Fault> {
    let key = keys::former_parent(space.volume, parent);
    let known: FormerParent = space.txn.fetch(&key)?.unwrap_or_default();
    Ok(space.txn.put(key, &FormerParent { children: known.children + 1, ..known })?)
}

/// Whether Weft keeps records or unfinished copies there.
fn is_internal(space: &Space<'_, '_>, mut directory: InodeNumber) -> Result<bool, Fault> {
    for _ in 0..MAX_DIRECTORY_DEPTH {
        match space.load(directory)?.body {
            InodeBody::Directory { parent, .. } if parent != InodeNumber::ROOT => directory = parent,
            _ => break,
        }
    }
    for name in [GATEWAYS_DIRECTORY, HA_DIRECTORY, RECEIVING_DIRECTORY] {
        if space.entry(InodeNumber::ROOT, name.as_bytes())?.is_some_and(|entry| entry.inode == directory) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The inode has lost its last name.
pub(super) fn remember(
    space: &mut Space<'_, '_>,
    (parent, name): (InodeNumber, &[u8]),
    number: InodeNumber,
    inode: &InodeRecord,
) -> Result<(), Fault> {
    if inode.kind == FileKind::Directory {
        let key = keys::former_parent(space.volume, number);
        let Some(known) = space.txn.fetch::<FormerParent>(&key)? else { return Ok(()) };
        let directory = PathDirectory { name: name.to_vec(), mode: inode.mode, uid: inode.uid, gid: inode.gid };
        space.txn.put(key, &FormerParent { removed: Some((parent, directory)), ..known })?;
        return add_child(space, parent);
    }
    // Half an import is of no use, and would keep the space for lack of which it may have stopped.
    let is_draft = is_import_draft(name) && feature_level(space.txn)? >= FeatureLevel::SAFE_DEFAULTS;
    let is_for_trash = !is_draft && trash::takes(space, inode.size_bytes)?;
    let is_kept = is_for_trash || inode.open_sessions > 0 && feature_level(space.txn)? >= replay::TRASH;
    if !is_kept || inode.kind != FileKind::Regular || space.is_frozen(number)? || is_internal(space, parent)? {
        return Ok(());
    }
    let place = is_for_trash.then(|| trash::add(space, number, inode.object, inode.size_bytes)).transpose()?;
    let deletion = Deletion { origin: Origin::Entry { parent, name: name.to_vec() }, at: space.now(), number: place };
    space.txn.put(keys::deletion(space.volume, number), &deletion)?;
    add_child(space, parent)
}

/// The file is about to be truncated to zero, as `cp` and `qemu-img create` do. Returns whether a new inode in the trash has taken its object.
pub(super) fn keep_contents(space: &mut Space<'_, '_>, number: InodeNumber) -> Result<bool, Fault> {
    let (volume, file) = (space.volume, space.load(number)?);
    let InodeBody::File { size_unknown, written, .. } = file.body else { return Ok(false) };
    if file.size_bytes == 0
        || file.links == 0
        || !trash::takes(space, file.size_bytes)?
        || planted(Mutant::EmptyPastTrash)
    {
        return Ok(false);
    }
    let (copy, InodeRecord { object, generation, size_bytes, .. }) = (space.new_inode_number()?, file.clone());
    let collected = space.txn.fetch::<SizeRecovery>(&keys::size_recovery(volume, number))?;
    let max_bytes = collected.map_or(file.max_size_bytes, |recovery| recovery.max_bytes);
    // The holder of the size cap may have written past the committed size.
    let size_unknown = size_unknown || file.size_cap.is_some() && max_bytes > size_bytes;
    if size_unknown {
        space.txn.put(
            keys::size_recovery(volume, copy),
            &SizeRecovery { volume, inode: copy, object, generation, max_bytes },
        )?;
    }
    for key_of in [keys::past_cuts, keys::small, keys::xattrs_of] {
        let prefix = key_of(volume, number);
        for (key, value) in space.txn.scan(&prefix, &keys::after_prefix(&prefix), usize::MAX)? {
            space.txn.put_encoded([&key_of(volume, copy), &key[prefix.len()..]].concat(), value);
        }
    }
    findings::inherit(space, number, copy, object)?;
    layers::hand_over(space, object, copy)?;
    let (body, cap_queue) = (InodeBody::File { cut: None, size_unknown, written }, Vec::new());
    space.store(
        copy,
        &InodeRecord {
            links: 0,
            open_sessions: 0,
            size_cap: None,
            max_size_bytes: size_bytes,
            cap_queue,
            body,
            ..file
        },
    )?;
    let place = Some(trash::add(space, copy, object, size_bytes)?);
    space.txn.put(
        keys::deletion(volume, copy),
        &Deletion { origin: Origin::ContentsOf(number), at: space.now(), number: place },
    )?;
    Ok(true)
}

/// The inode is gone for good, or has a name again.
pub(super) fn forget(space: &mut Space<'_, '_>, inode: InodeNumber) -> Result<(), Fault> {
    let Some(deletion) = find(space.txn, space.volume, inode)? else { return Ok(()) };
    space.txn.remove(keys::deletion(space.volume, inode));
    deletion.number.map_or(Ok(()), |number| trash::remove(space, number))?;
    let Origin::Entry { parent, .. } = deletion.origin else { return Ok(()) };
    let mut next = Some(parent);
    while let Some(directory) = next.take() {
        let key = keys::former_parent(space.volume, directory);
        let known: FormerParent = space.txn.require(&key)?;
        if known.children > 1 {
            space.txn.put(key, &FormerParent { children: known.children - 1, ..known })?;
        } else {
            space.txn.remove(key);
            purged::pass_up(space, directory, known.removed.as_ref())?;
            next = known.removed.map(|(parent, _)| parent);
        }
    }
    Ok(())
}

pub(super) fn undelete(
    space: &mut Space<'_, '_>,
    inode: InodeNumber,
    parent: InodeNumber,
    name: &[u8],
) -> Result<NamespaceReply, Fault> {
    if !find(space.txn, space.volume, inode)?.ok_or(ErrorKind::NotFound)?.is_settled(space)? {
        return Err(ErrorKind::WouldBlock.into());
    }
    forget(space, inode)?;
    space.txn.put(keys::nameless(space.volume, inode), &())?;
    let reply = create::link(space, inode, parent, name)?;
    record_event(space, Some(EventKind::FileUndeleted), &format!("{} is undeleted", super::pins::quoted(name)))?;
    Ok(reply)
}
