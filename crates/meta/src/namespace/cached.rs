//! What mounts may cache of the namespace: which command changes what, and how it is now (design 9.1).
//!
//! Guarantees: changes are read off the keys that a command writes, so no command can forget to tell. Must not know: who caches what.

pub use crate::applied::{NameChange, Subject};

use crate::codec::fetch;
use crate::keys;
use crate::records::{EntryRecord, InodeBody, InodeRecord};
use crate::space::{check_name, file_record};
use crate::view::{StateError, View};
use std::collections::BTreeSet;
use weft_proto::names::Fact;
use weft_proto::namespace::Query;
use weft_types::{InodeNumber, SessionId, VolumeId};

impl Subject {
    /// What a cache needs to answer this question the next time.
    #[must_use]
    pub fn of(query: &Query) -> Option<Self> {
        match query {
            Query::Lookup { parent, name } => {
                Some(Self { inode: *parent, name: check_name(name).is_ok().then(|| name.clone()) })
            }
            Query::Attributes { inode }
            | Query::GetXattr { inode, .. }
            | Query::ListXattrs { inode }
            | Query::ReadDirectory { inode, .. } => Some(Self { inode: *inode, name: None }),
            _ => None,
        }
    }
}

/// How these are now. A name brings its directory and its inode.
///
/// # Errors
/// When the state cannot be read.
pub fn facts<'s>(
    view: &dyn View,
    volume: VolumeId,
    subjects: impl Iterator<Item = &'s Subject>,
) -> Result<Vec<Fact>, StateError> {
    let (mut inodes, mut names) = (BTreeSet::new(), Vec::new());
    for subject in subjects {
        inodes.insert(subject.inode);
        if let Some(name) = &subject.name {
            let inode = fetch::<EntryRecord>(view, &keys::entry(volume, subject.inode, name))?.map(|entry| entry.inode);
            inodes.extend(inode);
            names.push(Ok(Fact::Name { parent: subject.inode, name: name.clone(), inode }));
        }
    }
    inodes.into_iter().map(|inode| of_inode(view, volume, inode)).chain(names).collect()
}

/// Whether this session has the file open and no other has. Whoever opens it changes its inode.
///
/// # Errors
/// When the state cannot be read.
pub fn is_alone(view: &dyn View, volume: VolumeId, session: SessionId, file: InodeNumber) -> Result<bool, StateError> {
    Ok(view.get(&keys::open(session, file))?.is_some()
        && fetch::<InodeRecord>(view, &keys::inode(volume, file))?.is_some_and(|inode| inode.open_sessions == 1))
}

/// Whether this session has the file open, and no other has it open for writing.
///
/// # Errors
/// When the state cannot be read.
pub fn has_no_other_writer(
    view: &dyn View,
    volume: VolumeId,
    session: SessionId,
    file: InodeNumber,
) -> Result<bool, StateError> {
    if view.get(&keys::open(session, file))?.is_none() {
        return Ok(false);
    }
    let (prefix, reader) = (keys::openers_of(volume, file), crate::codec::encode(&super::opens::ONLY_READS)?);
    let openers = view.scan(&prefix, &keys::after_prefix(&prefix), usize::MAX)?;
    Ok(openers.iter().all(|(key, record)| keys::last_u64(key) == session.0 || *record == reader))
}

fn of_inode(view: &dyn View, volume: VolumeId, number: InodeNumber) -> Result<Fact, StateError> {
    let Some(inode) = fetch::<InodeRecord>(view, &keys::inode(volume, number))? else { return Ok(Fact::Gone(number)) };
    // The root does not count the directory of snapshots.
    let is_empty_directory =
        matches!(inode.body, InodeBody::Directory { entries: 0, .. }) && number != InodeNumber::ROOT;
    let has_xattrs =
        inode.xattrs > 0 || number == InodeNumber::ROOT && super::job_settings::usage(view, volume)?.records > 0;
    Ok(Fact::Inode { record: file_record(number, &inode), has_xattrs, is_empty_directory })
}
