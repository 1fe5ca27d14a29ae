//! The regular files below some directories, with the directories of one depth read together.
//!
//! Guarantees: the number of requests depends on the depth and on the pages that the names fill, and not on the number of directories. A
//! cluster of an earlier release is asked for each directory, many at once. Must not know: what the files are wanted for.

use super::requests::unexpected;
use crate::session::Session;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use weft_proto::namespace::{DetailedEntry, DirectoryCursor, EntryDetail, NamespaceReply, Query, WantedDetail};
use weft_types::limits::MAX_DIRECTORY_PAGE_ENTRIES;
use weft_types::{ErrorKind, FileKind, InodeNumber};

/// Where the leader has to be asked about each file or directory.
pub(crate) const QUERIES_AT_ONCE: usize = 32;
const DIRECTORIES_PER_REQUEST: usize = 1024;

pub(super) struct TreeFile {
    /// From the directory below which it was found.
    pub path: PathBuf,
    pub inode: InodeNumber,
    /// Always `None` from a cluster of an earlier release.
    pub detail: Option<EntryDetail>,
}

/// Whether the cluster uses [`weft_types::FeatureLevel::PROGRAMS`].
pub(super) async fn has_batches(session: &impl Session) -> Result<bool, ErrorKind> {
    match session.query(Query::Directories { from: Vec::new(), detail: WantedDetail::Nothing }).await {
        Ok(_) => Ok(true),
        // A node of an earlier release that is asked to relay it calls it malformed.
        Err(ErrorKind::NotSupported | ErrorKind::Io(_)) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Leaves out the directories for which `enters` is false. What is made or removed meanwhile may be missing or not.
pub(super) async fn files_below(
    session: &impl Session,
    tops: &[InodeNumber],
    wanted: &WantedDetail,
    enters: impl Fn(&Path) -> bool,
) -> Result<Vec<TreeFile>, ErrorKind> {
    let (has_batches, mut files) = (has_batches(session).await?, Vec::new());
    let mut unread: BTreeMap<InodeNumber, PathBuf> = tops.iter().map(|top| (*top, PathBuf::new())).collect();
    while !unread.is_empty() {
        let paths = std::mem::take(&mut unread);
        let cursors: Vec<_> = paths.keys().copied().map(DirectoryCursor::start_of).collect();
        let entries = if has_batches {
            read_together(session, &cursors, wanted).await?
        } else {
            let each = stream::iter(cursors).map(|cursor| read_one(session, cursor));
            each.buffer_unordered(QUERIES_AT_ONCE).try_concat().await?
        };
        for DetailedEntry { parent, name, inode, kind, detail } in entries {
            let Some(path) = paths.get(&parent).map(|parent| parent.join(OsStr::from_bytes(&name))) else { continue };
            match kind {
                FileKind::Directory if enters(&path) => drop(unread.insert(inode, path)),
                FileKind::Regular => files.push(TreeFile { path, inode, detail }),
                _ => {}
            }
        }
    }
    Ok(files)
}

async fn read_together(
    session: &impl Session,
    cursors: &[DirectoryCursor],
    wanted: &WantedDetail,
) -> Result<Vec<DetailedEntry>, ErrorKind> {
    let mut all = Vec::new();
    for mut from in cursors.chunks(DIRECTORIES_PER_REQUEST).map(<[_]>::to_vec) {
        while !from.is_empty() {
            let reply = session.query(Query::Directories { from, detail: wanted.clone() }).await?;
            let NamespaceReply::Directories { entries, rest } = reply else { return Err(unexpected(&reply)) };
            all.extend(entries);
            from = rest;
        }
    }
    Ok(all)
}

async fn read_one(session: &impl Session, cursor: DirectoryCursor) -> Result<Vec<DetailedEntry>, ErrorKind> {
    let (parent, mut after, mut all) = (cursor.directory, cursor.after, Vec::new());
    loop {
        let query = Query::ReadDirectory { inode: parent, after, max_entries: MAX_DIRECTORY_PAGE_ENTRIES };
        let (entries, complete) = match session.query(query).await {
            Ok(NamespaceReply::Directory { entries, complete, .. }) => (entries, complete),
            Ok(other) => return Err(unexpected(&other)),
            Err(ErrorKind::NotFound | ErrorKind::Stale) => return Ok(all),
            Err(error) => return Err(error),
        };
        for entry in entries {
            let (inode, kind) = (entry.record.attributes.inode, entry.record.attributes.kind);
            all.push(DetailedEntry { parent, name: entry.name, inode, kind, detail: None });
            after = entry.cookie;
        }
        if complete {
            return Ok(all);
        }
    }
}
