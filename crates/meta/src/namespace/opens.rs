//! Who has what open, and who alone knows a file's size (design 7 size).

use super::delete::store_or_drop;
use super::{caps, notices};
use crate::features::feature_level;
use crate::keys;
use crate::locks;
use crate::mutants::{Mutant, planted};
use crate::records::{InodeBody, SizeRecovery};
use crate::replay;
use crate::space::{Space, file_record, small};
use crate::txn::{Fault, Txn};
use crate::view::{StateError, View};
use weft_proto::namespace::{NamespaceReply, OtherSessions};
use weft_proto::pins::WriteLock;
use weft_types::limits::MAX_OPENS_PER_SESSION;
use weft_types::{ErrorKind, FeatureLevel, FileKind, InodeNumber, SessionId, VolumeId};

/// The record of an opener that cannot write. The empty one, which earlier feature levels give to every opener, counts as a writer's.
pub(super) const ONLY_READS: bool = true;
/// The record of a writer that has opened the image of another host's guest, and has not used it yet. Its next open is its first use.
const IDLE_WRITER: bool = false;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
}

/// How a session lets go of an inode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ending {
    /// It has closed this file, and goes on.
    Closed,
    /// It committed its size before.
    Clean,
    /// It may have grown the file without telling; the placement groups know.
    Fenced,
}

/// What a session that opens a file for writing may do without asking again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Expectation {
    /// The file is there and will probably keep its size.
    KeepsSize,
    /// It is new or was emptied, and will be filled.
    Grows,
}

/// A session counts as a reader only while none of its opens was for writing.
fn note_access(
    space: &mut Space<'_, '_>,
    session: SessionId,
    number: InodeNumber,
    access: Access,
    is_first: bool,
) -> Result<(), Fault> {
    let opener = keys::opener(space.volume, number, session);
    match access {
        Access::Read if is_first || planted(Mutant::WriterBecomesReader) => space.txn.put(opener, &ONLY_READS)?,
        Access::Write if !planted(Mutant::ReaderStaysReader) => space.txn.put(opener, &())?,
        Access::Read | Access::Write => {}
    }
    Ok(())
}

pub(super) fn open(
    space: &mut Space<'_, '_>,
    session: SessionId,
    number: InodeNumber,
    access: Access,
    expectation: Expectation,
) -> Result<NamespaceReply, Fault> {
    let mut inode = space.load(number)?;
    if access == Access::Write && inode.kind == FileKind::Directory {
        return Err(ErrorKind::IsDirectory.into());
    }
    if inode.links == 0 && inode.open_sessions == 0 {
        refuse_file_in_trash(space, number)?;
    }
    let is_idle = match inode.size_cap {
        Some(holder) if holder != session && access == Access::Write && expectation == Expectation::KeepsSize => {
            feature_level(space.txn)? >= FeatureLevel::SAFE_DEFAULTS
                && !writes(space.txn, space.volume, number, session)?
                && crate::guests::runs_guests(space.txn, holder)?
                && !planted(Mutant::OpenEvictsGuests)
        }
        _ => false,
    };
    let key = keys::open(session, number);
    let is_first = space.txn.get(&key)?.is_none();
    if is_first {
        count_open(space, session)?;
        inode.open_sessions += 1;
        space.txn.put(key, &())?;
        space.txn.put(keys::opener(space.volume, number, session), &())?;
        if inode.links == 0 && inode.kind == FileKind::Regular {
            crate::kept::opened(space.txn, space.volume, number, session)?;
        }
    }
    if feature_level(space.txn)? >= replay::LOCAL_READS {
        note_access(space, session, number, access, is_first)?;
    }
    if is_idle {
        space.txn.put(keys::opener(space.volume, number, session), &IDLE_WRITER)?;
    }
    space.txn.opened_for_writing = (access == Access::Write).then_some(number);
    if access == Access::Write
        && let InodeBody::File { written, .. } = &mut inode.body
    {
        *written = true;
        if !space.txn.stays_within_room && !planted(Mutant::SmallForAnybody) {
            small::end(space, number)?;
        }
        match inode.size_cap {
            Some(_) if is_idle => {}
            // A writer need not make the file longer: the holder is left alone, unless it is gone.
            Some(holder) if holder != session => space.txn.want_session(holder),
            // Until the size that a fenced holder left is collected, nobody may grow the file from a wrong one.
            None if !caps::is_free(&inode) || !inode.cap_queue.is_empty() => {}
            _ => {
                inode.size_cap = Some(session);
                let room = match expectation {
                    Expectation::KeepsSize => inode.size_bytes,
                    Expectation::Grows => caps::room_for(space, number, inode.size_bytes)?,
                };
                inode.max_size_bytes = inode.max_size_bytes.max(inode.size_bytes).max(room);
            }
        }
    }
    space.store(number, &inode)?;
    let size_cap = inode.size_cap == Some(session);
    // Who has room to make it longer has to know who reads it.
    let others =
        if expectation == Expectation::Grows { caps::others(space, &inode)? } else { OtherSessions::NothingToSay };
    Ok(NamespaceReply::Opened { record: file_record(number, &inode), size_cap, others })
}

/// Counts a further open of the session against its limit.
fn count_open(space: &mut Space<'_, '_>, session: SessionId) -> Result<(), Fault> {
    let key = keys::window(session);
    let mut window: crate::records::RequestWindow = space.txn.require(&key)?;
    if window.opens >= MAX_OPENS_PER_SESSION {
        return Err(ErrorKind::Busy(format!("a mount has at most {MAX_OPENS_PER_SESSION} files open")).into());
    }
    window.opens += 1;
    space.txn.put(key, &window)?;
    Ok(())
}

/// The session has the inode open no more. The last one to let go of a file without a name ends it.
pub(crate) fn release(
    txn: &mut Txn<'_>,
    volume: VolumeId,
    session: SessionId,
    number: InodeNumber,
    ending: Ending,
) -> Result<(), Fault> {
    let key = keys::open(session, number);
    if txn.get(&key)?.is_none() {
        // Closed before: a close has nothing to fail with.
        return Ok(());
    }
    txn.remove(key);
    let window_key = keys::window(session);
    let mut window: crate::records::RequestWindow = txn.require(&window_key)?;
    window.opens = window.opens.saturating_sub(1);
    txn.put(window_key, &window)?;
    let gone = if ending == Ending::Closed { WriteLock::Released } else { WriteLock::Kept };
    locks::drop_session(txn, locks::Place { volume, inode: number }, session, gone)?;
    crate::kept::closed(txn, volume, number, session)?;
    let mut space = Space::new(txn, volume);
    let Some(mut inode) = space.find(number)? else { return Ok(()) };
    inode.open_sessions = inode.open_sessions.saturating_sub(1);
    space.txn.remove(keys::opener(volume, number, session));
    let may_have_grown = inode.size_cap == Some(session) && inode.max_size_bytes > inode.size_bytes;
    if may_have_grown
        && ending == Ending::Fenced
        && let InodeBody::File { size_unknown, .. } = &mut inode.body
    {
        *size_unknown = true;
        let (object, generation, max_bytes) = (inode.object, inode.generation, inode.max_size_bytes);
        let recovery = SizeRecovery { volume, inode: number, object, generation, max_bytes };
        space.txn.put(keys::size_recovery(volume, number), &recovery)?;
        space.txn.touch_work();
    }
    caps::give_up(&mut space, session, (number, &mut inode))?;
    notices::forget(&mut space, session, number)?;
    store_or_drop(&mut space, number, &inode)
}

/// Only the trash keeps a deleted inode that no session has open. An NFS server may still have a handle of that inode.
fn refuse_file_in_trash(space: &Space<'_, '_>, number: InodeNumber) -> Result<(), Fault> {
    let is_refused = super::deleted::find(space.txn, space.volume, number)?.is_some()
        && feature_level(space.txn)? >= FeatureLevel::SAFE_DEFAULTS
        && !planted(Mutant::OpenFileInTrash);
    if is_refused { Err(ErrorKind::NotFound.into()) } else { Ok(()) }
}

/// Whether the session has the file open, and may write to it.
pub(crate) fn writes(
    view: &dyn View,
    volume: VolumeId,
    inode: InodeNumber,
    session: SessionId,
) -> Result<bool, StateError> {
    let reader = crate::codec::encode(&ONLY_READS)?;
    Ok(view.get(&keys::opener(volume, inode, session))?.is_some_and(|record| record != reader))
}

/// A session is an active writer if it [`writes`] the file, unless it has only opened the image of another host's guest.
pub(crate) fn is_active_writer(
    view: &dyn View,
    volume: VolumeId,
    inode: InodeNumber,
    session: SessionId,
) -> Result<bool, StateError> {
    Ok(view.get(&keys::opener(volume, inode, session))? == Some(crate::codec::encode(&())?))
}

/// Sessions that have the inode open.
///
/// # Errors
/// When the state cannot be read.
pub fn openers(view: &dyn View, volume: VolumeId, inode: InodeNumber) -> Result<Vec<SessionId>, StateError> {
    let prefix = keys::openers_of(volume, inode);
    let pairs = view.scan(&prefix, &keys::after_prefix(&prefix), usize::MAX)?;
    Ok(pairs.iter().map(|(key, _)| SessionId(keys::last_u64(key))).collect())
}
