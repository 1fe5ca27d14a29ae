//! What a volume and its snapshots hold: which files, and how much space that nothing else needs.

use crate::error::{Result, While};
use crate::path::TreePath;
use futures_util::stream::{self, StreamExt};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use weft_types::{FileKind, InodeNumber};
use weft_volume::{GATEWAYS_DIRECTORY, HA_DIRECTORY, ListedFile, ObjectSpace, Snapshot, Volume};

/// The names of so many snapshots are read together, and are in memory at once.
const SNAPSHOTS_PER_BATCH: usize = 32;
const BATCHES_AT_ONCE: usize = 4;

/// Counts the space of any number of the snapshots that existed when it was made.
pub struct Counter<'a> {
    volume: &'a Volume,
    space: Arc<ObjectSpace>,
}

impl<'a> Counter<'a> {
    /// # Errors
    /// When the cluster does not answer.
    pub async fn new(volume: &'a Volume) -> Result<Self> {
        Ok(Self { volume, space: volume.object_space().await.doing("count the space of the volume's files")? })
    }

    /// The space that its deletion would free on each replica.
    ///
    /// # Errors
    /// When the cluster does not answer.
    pub async fn own_bytes(&self, snapshot: &Snapshot) -> Result<u64> {
        let counted = self.volume.own_bytes_of_snapshots(std::slice::from_ref(snapshot), &self.space).await;
        counted.doing(format!("count the space of snapshot `{}`", snapshot.name))
    }

    /// The same for snapshots that are deleted together. That is more than the sum, by the blocks that only they share.
    ///
    /// # Errors
    /// When the cluster does not answer.
    pub async fn joint_bytes(&self, snapshots: &[Snapshot]) -> Result<u64> {
        self.volume.own_bytes_of_snapshots(snapshots, &self.space).await.doing("count the space of the snapshots")
    }
}

/// [`Counter::own_bytes`] of a single snapshot.
///
/// # Errors
/// As there.
pub async fn own_bytes(volume: &Volume, snapshot: &Snapshot) -> Result<u64> {
    Counter::new(volume).await?.own_bytes(snapshot).await
}

/// Gateways and `weft ha` keep their records in files, which are no images.
fn may_have_images(directory: &Path) -> bool {
    directory != Path::new(GATEWAYS_DIRECTORY) && directory != Path::new(HA_DIRECTORY)
}

/// The regular files of the volume, with their sizes and space.
///
/// # Errors
/// When the cluster does not answer.
pub async fn images(volume: &Volume) -> Result<Vec<(PathBuf, ListedFile)>> {
    volume.listed_files("", may_have_images).await.doing("list the files of the volume")
}

/// The regular files at or below `top`, which may lie in a snapshot.
///
/// # Errors
/// When the cluster does not answer.
pub async fn files_below(volume: &Volume, top: &Path) -> Result<Vec<(PathBuf, InodeNumber)>> {
    let doing = format!("list /{}", top.display());
    let found = volume.attributes(top).await.doing(&doing)?;
    if found.kind != FileKind::Directory {
        return Ok(vec![(top.to_owned(), found.inode)]);
    }
    let above = top.to_owned();
    let files = volume.file_names(vec![found.inode], move |below| may_have_images(&above.join(below))).await;
    Ok(files.doing(&doing)?.into_iter().map(|(below, inode)| (top.join(below), inode)).collect())
}

/// For each path at or below `top`, how many snapshots have a regular file there.
///
/// # Errors
/// When the cluster does not answer.
pub async fn snapshots_by_file(volume: &Volume, top: &Path) -> Result<BTreeMap<PathBuf, usize>> {
    fn overlap(one: &Path, other: &Path) -> bool {
        one.starts_with(other) || other.starts_with(one)
    }
    let mut counts = BTreeMap::new();
    let mut all = crate::snapshots::list(volume).await?;
    all.retain(|snapshot| overlap(TreePath::of(snapshot).as_ref(), top));
    let batches = all.chunks(SNAPSHOTS_PER_BATCH).map(|batch| {
        let (directories, top) = (batch.iter().map(|snapshot| snapshot.directory).collect(), top.to_owned());
        volume.file_names(directories, move |directory| overlap(directory, &top))
    });
    let mut batches = std::pin::pin!(stream::iter(batches).buffer_unordered(BATCHES_AT_ONCE));
    while let Some(files) = batches.next().await {
        for (path, _) in files.doing("list the files of the snapshots")? {
            if path.starts_with(top) {
                *counts.entry(path).or_default() += 1;
            }
        }
    }
    Ok(counts)
}
