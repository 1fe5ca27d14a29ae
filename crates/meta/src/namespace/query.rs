//! Questions about a volume's namespace. They change nothing.

use super::{job_settings, listing, snapshots};
use crate::features::feature_level;
use crate::keys;
use crate::locks;
use crate::records::{EntryRecord, InodeBody, InodeRecord, NoticeRecord, VolumeUsageRecord};
use crate::space::{check_name, file_record};
use crate::view::{StateError, View};
use crate::{codec, layers};
use weft_proto::namespace::{DirectoryEntry, FileRecord, NamespaceReply, Query};
use weft_types::limits::MAX_DIRECTORY_PAGE;
use weft_types::{ErrorKind, FeatureLevel, FileKind, InodeNumber, SessionId, VolumeId};

enum Fault {
    Refused(ErrorKind),
    State(StateError),
}
impl From<ErrorKind> for Fault {
    fn from(error: ErrorKind) -> Self {
        Self::Refused(error)
    }
}
impl From<StateError> for Fault {
    fn from(error: StateError) -> Self {
        Self::State(error)
    }
}

/// Answers one question.
///
/// # Errors
/// When the state cannot be read. A refusal is the inner error.
pub fn query(
    view: &dyn View,
    volume: VolumeId,
    query: &Query,
) -> Result<Result<NamespaceReply, ErrorKind>, StateError> {
    match answer(view, volume, query) {
        Ok(reply) => Ok(Ok(reply)),
        Err(Fault::Refused(error)) => Ok(Err(error)),
        Err(Fault::State(error)) => Err(error),
    }
}

/// The session that alone knows the size of a file. Who answers a stat passes it to the leader as `SessionWanted`: a live
/// holder is left alone, a lapsed one is struck, so that the size becomes known (attack stat-dead-holder).
///
/// # Errors
/// When the state cannot be read.
pub fn size_holder(view: &dyn View, volume: VolumeId, inode: InodeNumber) -> Result<Option<SessionId>, StateError> {
    let record: Option<InodeRecord> = codec::fetch(view, &keys::inode(volume, inode))?;
    Ok(record.and_then(|r| r.size_cap))
}

fn answer(view: &dyn View, volume: VolumeId, query: &Query) -> Result<NamespaceReply, Fault> {
    match query {
        Query::Lookup { parent, name } => lookup(view, volume, *parent, name),
        Query::Attributes { inode } => Ok(NamespaceReply::Record(file_record(*inode, &load(view, volume, *inode)?))),
        Query::ReadLink { inode } => match load(view, volume, *inode)?.body {
            InodeBody::Symlink { target } => Ok(NamespaceReply::Target(target)),
            _ => Err(ErrorKind::Invalid("not a symbolic link".to_owned()).into()),
        },
        Query::ReadDirectory { inode, after, max_entries } => {
            read_directory(view, volume, *inode, *after, *max_entries)
        }
        Query::GetXattr { inode, name } => {
            load(view, volume, *inode)?;
            let setting = job_settings::key_of(view, volume, *inode, name)?;
            let value = codec::fetch(view, &setting.unwrap_or_else(|| keys::xattr(volume, *inode, name)))?;
            Ok(NamespaceReply::Xattr(value.ok_or(ErrorKind::NoAttribute)?))
        }
        Query::ListXattrs { inode } => {
            load(view, volume, *inode)?;
            let prefix = keys::xattrs_of(volume, *inode);
            let pairs = view.scan(&prefix, &keys::after_prefix(&prefix), usize::MAX)?;
            let mut names: Vec<_> = pairs.into_iter().map(|(key, _)| key[prefix.len()..].to_vec()).collect();
            if *inode == InodeNumber::ROOT {
                names.append(&mut job_settings::names(view, volume)?);
            }
            Ok(NamespaceReply::XattrNames(names))
        }
        Query::JobSettings { prefix, after } => {
            Ok(NamespaceReply::JobSettings(job_settings::page(view, volume, prefix, after)?))
        }
        Query::PurgedBeside { inode } => {
            Ok(NamespaceReply::Purged(super::deleted::purged::beside(view, volume, *inode)?))
        }
        Query::LockConflict { inode, session, owner, range, kind } => {
            let found = locks::conflict(view, (volume, *inode), (*session, *owner), *range, *kind)??;
            Ok(NamespaceReply::LockConflict(found))
        }
        Query::LockHolder { inode, session, owner, range } => {
            let found =
                locks::conflict(view, (volume, *inode), (*session, *owner), *range, weft_types::LockKind::Exclusive)??;
            Ok(NamespaceReply::LockConflict(found))
        }
        Query::Lineage { inode } => {
            let record = file_record(*inode, &load(view, volume, *inode)?);
            Ok(NamespaceReply::Layered { lineage: layers::lineage(view, volume, record.object)?, record })
        }
        Query::OwnLayers { inode } => {
            let InodeRecord { object, size_bytes, .. } = load(view, volume, *inode)?;
            Ok(NamespaceReply::OwnLayers(layers::own::own_layers(view, volume, object, size_bytes)?))
        }
        Query::Directories { from, detail } => Ok(listing::page(view, volume, from, detail)?),
        Query::Deleted(wanted) => Ok(NamespaceReply::Deleted(super::deleted::listing::page(view, volume, *wanted)?)),
        Query::WriteLock { inode, session } => {
            Ok(NamespaceReply::WriteLock(locks::write_lock(view, locks::Place { volume, inode: *inode }, *session)?))
        }
        Query::LockHistory { .. } if feature_level(view)? < FeatureLevel::LOCK_HISTORY => {
            Err(ErrorKind::NotSupported.into())
        }
        Query::LockHistory { inode, session } => {
            let place = locks::Place { volume, inode: *inode };
            Ok(NamespaceReply::LockHistory(locks::lock_history(view, place, *session)?))
        }
        Query::LockingServices { inode } => {
            Ok(NamespaceReply::Sessions(crate::guests::locking_services(view, volume, *inode)?))
        }
        Query::UnlockedImages => Ok(NamespaceReply::Inodes(crate::guests::unlocked_images(view, volume)?)),
        Query::Writers { inode } => Ok(NamespaceReply::Writers(crate::writers::of(view, volume, *inode)?)),
        Query::SlowDisks => {
            let policies = crate::provisioning::policies(view)?;
            Ok(NamespaceReply::Disks(
                policies.disks.keys().copied().filter(|disk| !policies.may_lead(volume, *disk)).collect(),
            ))
        }
        Query::Quota => Ok(NamespaceReply::Quota(crate::quota::of(view, volume)?)),
        Query::Hold { session } => Ok(NamespaceReply::Hold(snapshots::hold::state(view, volume, *session)?)),
        Query::Snapshots { after } => Ok(NamespaceReply::Snapshots(snapshots::page(view, volume, after)?)),
        Query::VolumeUsage => {
            let usage: Option<VolumeUsageRecord> = codec::fetch(view, &keys::usage(volume))?;
            Ok(NamespaceReply::Usage { volume, inodes: usage.ok_or(ErrorKind::NotFound)?.inodes })
        }
        Query::TruncationUnknownTo { inode } => {
            Ok(NamespaceReply::Sessions(truncation_unknown_to(view, volume, *inode)?))
        }
    }
}

/// Sessions that have the inode open and have not acknowledged its last truncation.
///
/// # Errors
/// When the state cannot be read.
pub fn truncation_unknown_to(
    view: &dyn View,
    volume: VolumeId,
    inode: InodeNumber,
) -> Result<Vec<SessionId>, StateError> {
    let prefix = keys::openers_of(volume, inode);
    let mut unknown = Vec::new();
    for (key, _) in view.scan(&prefix, &keys::after_prefix(&prefix), usize::MAX)? {
        let session = SessionId(keys::last_u64(&key));
        let notice: Option<NoticeRecord> = codec::fetch(view, &keys::notice(session, inode))?;
        if notice.is_some_and(|n| n.truncated.is_some()) {
            unknown.push(session);
        }
    }
    Ok(unknown)
}

fn load(view: &dyn View, volume: VolumeId, inode: InodeNumber) -> Result<InodeRecord, Fault> {
    Ok(codec::fetch(view, &keys::inode(volume, inode))?.ok_or(ErrorKind::NotFound)?)
}

fn directory_parent(view: &dyn View, volume: VolumeId, inode: InodeNumber) -> Result<InodeNumber, Fault> {
    let record = load(view, volume, inode)?;
    match record.body {
        InodeBody::Directory { parent, .. } if record.kind == FileKind::Directory => Ok(parent),
        _ => Err(ErrorKind::NotDirectory.into()),
    }
}

fn lookup(view: &dyn View, volume: VolumeId, parent: InodeNumber, name: &[u8]) -> Result<NamespaceReply, Fault> {
    // The kernel resolves the first two itself, except for handles of what it has forgotten: an NFS server asks so, for files too.
    let inode = match name {
        b"." => parent,
        b".." => directory_parent(view, volume, parent)?,
        name => {
            directory_parent(view, volume, parent)?;
            check_name(name)?;
            let entry: Option<EntryRecord> = codec::fetch(view, &keys::entry(volume, parent, name))?;
            entry.ok_or(ErrorKind::NotFound)?.inode
        }
    };
    Ok(NamespaceReply::Record(file_record(inode, &load(view, volume, inode)?)))
}

fn read_directory(
    view: &dyn View,
    volume: VolumeId,
    directory: InodeNumber,
    after: u64,
    max_entries: u32,
) -> Result<NamespaceReply, Fault> {
    let parent = directory_parent(view, volume, directory)?;
    let page = max_entries.clamp(1, MAX_DIRECTORY_PAGE) as usize;
    let start = keys::cookie(volume, directory, after.saturating_add(1));
    let end = keys::after_prefix(&keys::cookies_of(volume, directory));
    let mut pairs = view.scan(&start, &end, page + 1)?;
    let complete = pairs.len() <= page;
    pairs.truncate(page);
    let mut entries = Vec::with_capacity(pairs.len());
    for (key, bytes) in pairs {
        let (name, inode): (Vec<u8>, InodeNumber) = codec::decode(&key, &bytes)?;
        let cookie = key.iter().rev().take(8).rev().fold(0, |value, byte| (value << 8) | u64::from(*byte));
        let record: FileRecord = file_record(inode, &load(view, volume, inode)?);
        entries.push(DirectoryEntry { name, cookie, record });
    }
    Ok(NamespaceReply::Directory { parent, entries, complete })
}
