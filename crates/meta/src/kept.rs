//! Deleted files that sessions still have open: their room is free only when the last of them lets go (decision 0036).
//!
//! Responsible for: remembering who keeps such a file, from its deletion to the close. Guarantees: the leader learns of it whenever it began to
//! lead, so that the room of a file that only dead hosts have open does not wait for somebody to ask. Must not know: who is dead.

use crate::keys;
use crate::replay::acts_as_protocol_4;
use crate::txn::{Fault, Txn};
use crate::view::View as _;
use serde::{Deserialize, Serialize};
use weft_types::{InodeNumber, SessionId, VolumeId};

/// Who took the last name of a file away.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Deleter {
    /// The session that has it open: a temporary file, of which nobody else knows.
    Itself,
    Another,
}

/// A session that has a deleted file open.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Keeper {
    pub volume: VolumeId,
    pub inode: InodeNumber,
    pub session: SessionId,
    pub deleter: Deleter,
}

/// The last name of a file is gone, and sessions have it open.
pub(crate) fn deleted(txn: &mut Txn<'_>, volume: VolumeId, inode: InodeNumber) -> Result<(), Fault> {
    if acts_as_protocol_4(txn)? {
        return Ok(());
    }
    let openers = keys::openers_of(volume, inode);
    for (key, _) in txn.scan(&openers, &keys::after_prefix(&openers), usize::MAX)? {
        let session = SessionId(keys::last_u64(&key));
        let deleter = if txn.by == Some(session) { Deleter::Itself } else { Deleter::Another };
        txn.put(keys::keeper(volume, inode, session), &Keeper { volume, inode, session, deleter })?;
    }
    txn.touch_work();
    Ok(())
}

/// A session opened the file after its last name was gone, as a kernel may that had just looked it up.
pub(crate) fn opened(txn: &mut Txn<'_>, volume: VolumeId, inode: InodeNumber, session: SessionId) -> Result<(), Fault> {
    if acts_as_protocol_4(txn)? {
        return Ok(());
    }
    txn.put(keys::keeper(volume, inode, session), &Keeper { volume, inode, session, deleter: Deleter::Another })?;
    txn.touch_work();
    Ok(())
}

/// The file has got a name.
pub(crate) fn named(txn: &mut Txn<'_>, volume: VolumeId, inode: InodeNumber) -> Result<(), Fault> {
    txn.remove_all(&keys::keepers_of(volume, inode), usize::MAX)?;
    txn.touch_work();
    Ok(())
}

/// The session has the file open no more.
pub(crate) fn closed(txn: &mut Txn<'_>, volume: VolumeId, inode: InodeNumber, session: SessionId) -> Result<(), Fault> {
    let key = keys::keeper(volume, inode, session);
    if txn.get(&key)?.is_some() {
        txn.remove(key);
        txn.touch_work();
    }
    Ok(())
}

/// A guest has started or stopped. The leader waits longer for a keeper that runs one.
pub(crate) fn guests_changed(txn: &mut Txn<'_>) -> Result<(), Fault> {
    if !txn.scan(keys::KEEPERS, &keys::after_prefix(keys::KEEPERS), 1)?.is_empty() {
        txn.touch_work();
    }
    Ok(())
}
