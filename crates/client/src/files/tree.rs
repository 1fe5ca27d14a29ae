//! The regular files below some directories, with the directories of one depth read together.
//!
//! Guarantees: the number of requests depends on the depth and on the pages that the names fill, and not on the number of directories.
//! Must not know: what the files are wanted for.

use super::requests::unexpected;
use crate::session::Session;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use weft_proto::namespace::{DetailedEntry, DirectoryCursor, EntryDetail, NamespaceReply, Query, WantedDetail};
use weft_types::{ErrorKind, FileKind, InodeNumber};

/// Where the leader has to be asked about each file.
pub(crate) const QUERIES_AT_ONCE: usize = 32;
const DIRECTORIES_PER_REQUEST: usize = 1024;

pub(super) struct TreeFile {
    /// From the directory below which it was found.
    pub path: PathBuf,
    pub inode: InodeNumber,
    pub detail: Option<EntryDetail>,
}

/// Leaves out the directories for which `enters` is false. What is made or removed meanwhile may be missing or not.
pub(super) async fn files_below(
    session: &impl Session,
    tops: &[InodeNumber],
    wanted: &WantedDetail,
    enters: impl Fn(&Path) -> bool,
) -> Result<Vec<TreeFile>, ErrorKind> {
    let mut files = Vec::new();
    let mut unread: BTreeMap<InodeNumber, PathBuf> = tops.iter().map(|top| (*top, PathBuf::new())).collect();
    while !unread.is_empty() {
        let paths = std::mem::take(&mut unread);
        let cursors: Vec<_> = paths.keys().copied().map(DirectoryCursor::start_of).collect();
        let entries = read_together(session, &cursors, wanted).await?;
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
