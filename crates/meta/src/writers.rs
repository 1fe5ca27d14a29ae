//! Which sessions have a file open for writing, and whether two of them share it on purpose (design 4.9). Changes nothing.

use crate::codec::fetch;
use crate::guests::locks_of;
use crate::records::{EntryRecord, SessionRecord};
use crate::view::{StateError, View};
use crate::{keys, namespace};
use weft_proto::namespace::Writer;
use weft_types::{InodeNumber, LockRange, SessionId, VolumeId};

/// An administrator sets this extended attribute on a shared disk whose guests take no locks.
pub const SHARED_ATTRIBUTE: &str = "user.weft.shared";
/// QEMU locks this byte unless the disk is shareable.
const SOLE_WRITER_BYTE: LockRange = LockRange { first: 201, last: 201 };

/// Without locks, only its name distinguishes an image from a log or a database.
#[must_use]
pub fn is_named_as_image(path: &[u8]) -> bool {
    [".raw", ".img", ".qcow2", ".vmdk"].iter().any(|ending| path.ends_with(ending.as_bytes()))
}

pub(crate) fn of(view: &dyn View, volume: VolumeId, inode: InodeNumber) -> Result<Vec<Writer>, StateError> {
    let mut writers = Vec::new();
    for session in namespace::openers(view, volume, inode)? {
        if namespace::writes(view, volume, inode, session)?
            && let Some(SessionRecord { host, mount_point, .. }) = fetch(view, &keys::session(session))?
        {
            writers.push(Writer { session, host, mount_point });
        }
    }
    Ok(writers)
}

/// Whether the path is an image that both sessions have open for writing, and that nothing marks as shared.
///
/// # Errors
/// When the state cannot be read.
pub fn is_contested(
    view: &dyn View,
    volume: VolumeId,
    path: &[u8],
    sessions: [SessionId; 2],
) -> Result<bool, StateError> {
    let mut inode = InodeNumber::ROOT;
    for name in path.split(|byte| *byte == b'/') {
        let Some(entry) = fetch::<EntryRecord>(view, &keys::entry(volume, inode, name))? else { return Ok(false) };
        inode = entry.inode;
    }
    let writers = of(view, volume, inode)?;
    if !sessions.iter().all(|session| writers.iter().any(|writer| writer.session == *session))
        || view.get(&keys::xattr(volume, inode, SHARED_ATTRIBUTE.as_bytes()))?.is_some()
    {
        return Ok(false);
    }
    let locks = locks_of(view, volume, inode)?.held;
    if locks.is_empty() {
        return Ok(is_named_as_image(path));
    }
    Ok(locks.iter().any(|held| LockRange::OF_GUESTS.contains(held.range) && held.range.overlaps(SOLE_WRITER_BYTE)))
}
