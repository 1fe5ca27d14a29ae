//! What the snapshots of a volume hold: which files, and how much space that nothing else needs.

use crate::error::{Result, While};
use crate::path::TreePath;
use crate::reader::tree_of;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::collections::BTreeMap;
use weft_types::{ErrorKind, FileKind, InodeNumber};
use weft_volume::{Snapshot, Volume};

/// Small files have one group each, so several are asked for together.
const FILES_AT_ONCE: usize = 4;

/// The space that its deletion would free on each replica. `None` from a cluster of an earlier release.
///
/// # Errors
/// When it is deleted meanwhile, or the cluster does not answer.
pub async fn own_bytes(volume: &Volume, snapshot: &Snapshot) -> Result<Option<u64>> {
    let tree = tree_of(volume, snapshot).await?.into_iter();
    let files = tree.filter(|(_, found)| found.kind == FileKind::Regular).map(|(path, found)| (found.inode, path));
    let counts = stream::iter(files.collect::<BTreeMap<_, _>>().into_values())
        .map(|path| volume.own_bytes(path.in_snapshot(snapshot)))
        .buffer_unordered(FILES_AT_ONCE);
    match counts.try_fold(0, async |sum, bytes| Ok(sum + bytes)).await {
        Err(ErrorKind::NotSupported) => Ok(None),
        counted => counted.map(Some).doing(format!("count the space of snapshot `{}`", snapshot.name)),
    }
}

/// The regular files at or below `top`, which may lie in a snapshot. Much cheaper than their attributes.
///
/// # Errors
/// When the cluster does not answer.
pub async fn files_below(volume: &Volume, top: &std::path::Path) -> Result<Vec<(std::path::PathBuf, InodeNumber)>> {
    let doing = format!("list /{}", top.display());
    let found = volume.attributes(top).await.doing(&doing)?;
    if found.kind != FileKind::Directory {
        return Ok(vec![(top.to_owned(), found.inode)]);
    }
    let (mut files, mut directories) = (Vec::new(), vec![top.to_owned()]);
    while let Some(directory) = directories.pop() {
        let mut entries = match volume.list(&directory).await {
            Err(ErrorKind::NotFound) => continue,
            entries => entries.doing(&doing)?,
        };
        while let Some(entry) = entries.next().await.doing(&doing)? {
            match entry.kind() {
                FileKind::Directory if directory.join(entry.name()).as_os_str() == weft_volume::GATEWAYS_DIRECTORY => {}
                FileKind::Directory if directory.join(entry.name()).as_os_str() == weft_volume::HA_DIRECTORY => {}
                FileKind::Directory => directories.push(directory.join(entry.name())),
                FileKind::Regular => files.push((directory.join(entry.name()), entry.inode())),
                _ => {}
            }
        }
    }
    Ok(files)
}

/// For each path, how many snapshots have a regular file there.
///
/// # Errors
/// When the cluster does not answer.
pub async fn snapshots_by_file(volume: &Volume) -> Result<BTreeMap<std::path::PathBuf, usize>> {
    let mut counts = BTreeMap::new();
    let all = match crate::snapshots::list(volume).await {
        Err(crate::Error::NoSnapshotsYet) => return Ok(counts),
        all => all?,
    };
    let files_of = async |snapshot: &Snapshot| {
        let top = TreePath::default().in_snapshot(snapshot);
        let files = match files_below(volume, &top).await {
            // It was deleted meanwhile.
            Err(crate::Error::Volume { cause: ErrorKind::NotFound, .. }) => Vec::new(),
            files => files?,
        };
        Ok(files.into_iter().filter_map(|(path, _)| Some(path.strip_prefix(&top).ok()?.to_owned())).collect::<Vec<_>>())
    };
    let mut trees = std::pin::pin!(stream::iter(&all).map(files_of).buffer_unordered(crate::REQUESTS_IN_FLIGHT));
    while let Some(files) = trees.next().await {
        let files: Result<_> = files;
        files?.into_iter().for_each(|path| *counts.entry(path).or_default() += 1);
    }
    Ok(counts)
}
