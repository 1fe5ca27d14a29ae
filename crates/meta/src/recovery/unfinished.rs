//! Work that was under way when the metadata were saved, and that the lost history may have finished (design 3.3).
//!
//! Its temporary files may hold the only copy of a live image's data. Guarantees: afterwards no file from before the recovery is where a
//! command or timer would soon delete it as a leftover. Must not know: what the disks hold.

use super::notes::Pages;
use crate::findings::{self, Note};
use crate::layers::flatten::{self, Flattening};
use crate::mutants::{Mutant, planted};
use crate::namespace::{lost_and_found, trash};
use crate::records::{EntryRecord, InodeBody, InodeRecord};
use crate::space::Space;
use crate::txn::Fault;
use crate::{codec, keys};
use weft_proto::check::FindingKind;
use weft_proto::snapshots::{RECEIVING_DIRECTORY, is_import_draft};
use weft_types::{FileKind, InodeNumber, ObjectId};

/// So much of a leftover's name is kept, which leaves space for a number behind it.
const KEPT_NAME_BYTES: usize = 64;

/// The counters of the volume have leapt.
pub(crate) fn keep(space: &mut Space<'_, '_>) -> Result<(), Fault> {
    settle_flattening(space)?;
    lost_and_found::name_nameless(space)?;
    if !planted(Mutant::LeaveTransfersBehind) {
        keep_received(space)?;
        keep_drafts(space)?;
    }
    if planted(Mutant::PurgeAfterRecovery) { Ok(()) } else { trash::restart_clocks(space) }
}

/// Makes the copy of a flattening a layer of its image. Returns that layer if it may need to hide all below it.
pub(super) fn settle_flattening(space: &mut Space<'_, '_>) -> Result<Option<ObjectId>, Fault> {
    let record = space.txn.fetch::<Flattening>(&keys::flattening(space.volume))?;
    let Some(files) = record.filter(|_| !planted(Mutant::IgnoreFlattening)) else { return Ok(None) };
    let insertion = flatten::insert_copy(space, files)?;
    if insertion.copy.is_some() {
        empty(space, files.view)?;
        empty(space, files.flat)?;
    }
    for &file in &insertion.doubtful {
        note(space, file, FindingKind::Guessed)?;
    }
    Ok(insertion.copy.filter(|_| !insertion.doubtful.is_empty()))
}

/// The file's former object stays as it is.
fn empty(space: &mut Space<'_, '_>, number: InodeNumber) -> Result<(), Fault> {
    let inode = space.load(number)?;
    findings::forget(space, number, inode.object)?;
    space.txn.remove_if_there(keys::size_recovery(space.volume, number))?;
    let (object, body) = (space.new_object()?, InodeBody::File { cut: None, size_unknown: false, written: false });
    space.store(number, &InodeRecord { object, body, size_bytes: 0, max_size_bytes: 0, ..inode })
}

/// The check still judges the file.
fn note(space: &mut Space<'_, '_>, inode: InodeNumber, kind: FindingKind) -> Result<(), Fault> {
    findings::put(space, space.load(inode)?.object, Note { inode, kind, recovery: None })
}

/// The whole directory moves, so that no transfer resumes from a checkpoint without its files.
fn keep_received(space: &mut Space<'_, '_>) -> Result<(), Fault> {
    let Some(top) = space.entry(InodeNumber::ROOT, RECEIVING_DIRECTORY.as_bytes())? else { return Ok(()) };
    let (mut directories, mut has_data) = (vec![top.inode], false);
    while let Some(directory) = directories.pop() {
        for entry in space.txn.all::<EntryRecord>(&keys::entry(space.volume, directory, &[]))? {
            let inode = space.load(entry.inode)?;
            let may_have_data = inode.size_bytes > 0 || matches!(inode.body, InodeBody::File { written: true, .. });
            match inode.kind {
                FileKind::Directory => directories.push(entry.inode),
                // The files at the top are locks.
                FileKind::Regular if directory != top.inode && may_have_data => {
                    has_data = true;
                    note(space, entry.inode, FindingKind::Unnamed)?;
                }
                _ => {}
            }
        }
    }
    if has_data { move_away(space, InodeNumber::ROOT, RECEIVING_DIRECTORY.as_bytes()) } else { Ok(()) }
}

fn keep_drafts(space: &mut Space<'_, '_>) -> Result<(), Fault> {
    let mut pages = Pages::of(keys::of_volume(b'e', space.volume));
    loop {
        let pairs = pages.next(space.txn)?;
        if pairs.is_empty() {
            return Ok(());
        }
        for (key, bytes) in pairs {
            let Some((_, parent, Some(name))) = keys::inode_or_entry(&key) else { continue };
            let file = codec::decode::<EntryRecord>(&key, &bytes)?.inode;
            if is_import_draft(name) && !space.is_frozen(parent)? && space.load(file)?.kind == FileKind::Regular {
                move_away(space, parent, name)?;
                note(space, file, FindingKind::Unnamed)?;
            }
        }
    }
}

/// Without the dot in front, the name is neither hidden nor that of a leftover.
fn move_away(space: &mut Space<'_, '_>, parent: InodeNumber, name: &[u8]) -> Result<(), Fault> {
    let shown = String::from_utf8_lossy(&name[1..name.len().min(KEPT_NAME_BYTES)]);
    lost_and_found::move_in(space, parent, name, shown.trim_start_matches('.'))
}
