//! Finds a relative of a file that is new to a receiver: a file that it has already, with much of the same data (decision 0078).
//!
//! A replication knows relatives by the layers that they share at the sender, and a restore by samples of the data. Guarantees: a
//! relative leaves its clone half of the layers that a file can have. Must not know: how the clone is filled.

use crate::error::{Error, Result, While};
use crate::path::TreePath;
use crate::record::{Earlier, Sharing};
use crate::snapshots;
use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use weft_types::limits::MAX_LAYERS;
use weft_types::{ErrorKind, ObjectId};
use weft_volume::{Access, Changes, File, FileLineage, Snapshot, Volume};

/// A smaller file is not worth the search.
pub const LEAST_SHARED_BYTES: u64 = 1 << 20;
const DEEPEST_RELATIVE: usize = MAX_LAYERS / 2;
const SNAPSHOTS_AT_ONCE: usize = 32;
/// Each candidate costs some requests.
const CANDIDATES_TRIED: usize = 32;

struct Candidate {
    snapshot: Snapshot,
    path: TreePath,
    file: FileLineage,
}

/// The larger files in the newest of these snapshots of each path.
async fn candidates_in(volume: &Volume, snapshots: impl Iterator<Item = Snapshot>) -> Result<Vec<Candidate>> {
    let newest: BTreeMap<_, _> = snapshots.filter(|one| !one.doubtful).map(|one| (TreePath::of(&one), one)).collect();
    let read = async |snapshot: Snapshot| {
        let files = match volume.lineages(&snapshot).await {
            Err(ErrorKind::NotFound | ErrorKind::Stale) => Vec::new(),
            files => files.doing(format!("list snapshot `{}`", snapshot.name))?,
        };
        let large = files.into_iter().filter(|(_, file)| file.attributes.size_bytes >= LEAST_SHARED_BYTES);
        let candidate = |(path, file): (PathBuf, _)| {
            Some(Candidate { snapshot: snapshot.clone(), path: TreePath::from_path(&path)?, file })
        };
        Ok(large.filter_map(candidate).collect::<Vec<_>>())
    };
    stream::iter(newest.into_values()).map(read).buffered(SNAPSHOTS_AT_ONCE).try_concat().await
}

/// `None` if the file is gone or blocked. Another job may delete its snapshot at any time.
async fn open(volume: &Volume, path: PathBuf) -> Result<Option<File>> {
    match volume.open(&path, Access::Read).await {
        Err(ErrorKind::NotFound | ErrorKind::Stale | ErrorKind::Io(_)) => Ok(None),
        opened => opened.map(Some).doing(format!("open {path:?}")),
    }
}

/// `None` if the file is gone, or too deep for a relative.
async fn usable_depth(volume: &Volume, path: PathBuf) -> Result<Option<usize>> {
    match volume.depth(&path).await {
        Err(ErrorKind::NotFound | ErrorKind::Stale) => Ok(None),
        depth => Ok(Some(depth.doing(format!("read {path:?}"))?).filter(|depth| *depth < DEEPEST_RELATIVE)),
    }
}

/// The sender's side of one transfer.
pub(crate) struct Relatives<'a> {
    here: &'a Volume,
    there: &'a Volume,
    snapshot: &'a Snapshot,
    /// Most transfers bring no new file, so this is read at the first.
    known: Option<Known>,
    /// The new files of this transfer, each with the layers that it has at the receiver at most.
    sent: BTreeMap<TreePath, usize>,
}

struct Known {
    /// Of the snapshots that both sides have, and of the one that is sent.
    candidates: Vec<Candidate>,
    theirs: Vec<Snapshot>,
}

impl<'a> Relatives<'a> {
    pub fn new(here: &'a Volume, there: &'a Volume, snapshot: &'a Snapshot) -> Self {
        Self { here, there, snapshot, known: None, sent: BTreeMap::new() }
    }

    async fn read(&self) -> Result<Known> {
        let mut theirs = snapshots::list(self.there).await?;
        theirs.retain(|one| !one.doubtful);
        let ids: BTreeSet<_> = theirs.iter().map(|one| one.id).collect();
        let common = snapshots::list(self.here).await?.into_iter().filter(|one| ids.contains(&one.id));
        let mut candidates = candidates_in(self.here, common).await?;
        candidates.extend(candidates_in(self.here, std::iter::once(self.snapshot.clone())).await?);
        Ok(Known { candidates, theirs })
    }

    /// A file that an earlier run has brought. Its depth is unknown, so it counts as the deepest that a relative may be.
    pub fn note_received(&mut self, path: &TreePath) {
        self.sent.insert(path.clone(), DEEPEST_RELATIVE - 1);
    }

    /// For a file of the snapshot that shares nothing with the base: its relative, and what it has otherwise.
    pub async fn find(&mut self, path: &TreePath, file: &File) -> Result<Option<(Sharing, Changes)>> {
        if self.known.is_none() {
            self.known = Some(self.read().await?);
        }
        let Some(Known { candidates, theirs }) = &self.known else { return Ok(None) };
        let is_in_transfer = |one: &Candidate| one.snapshot.directory == self.snapshot.directory;
        let Some(own) = candidates.iter().find(|one| is_in_transfer(one) && one.path == *path) else { return Ok(None) };
        let layers: BTreeSet<&ObjectId> = own.file.layers.iter().collect();
        let is_there = |one: &&Candidate| !is_in_transfer(one) || self.sent.contains_key(&one.path);
        let mut ranked: Vec<_> = (candidates.iter().filter(is_there))
            .filter_map(|one| Some((one.file.layers.iter().find(|layer| layers.contains(layer))?, one)))
            .collect();
        // The nearest common ancestor comes first, and on it the file that was changed longest ago, as a template is.
        ranked.sort_by_key(|(common, one)| (Reverse(**common), one.file.attributes.modified));
        for (_, one) in ranked.into_iter().take(CANDIDATES_TRIED) {
            let snapshot = theirs.iter().find(|theirs| theirs.id == one.snapshot.id).filter(|_| !is_in_transfer(one));
            let depth = match snapshot {
                Some(theirs) => usable_depth(self.there, one.path.in_snapshot(theirs)).await?,
                None => self.sent.get(&one.path).copied().filter(|depth| *depth < DEEPEST_RELATIVE),
            };
            let Some(depth) = depth else { continue };
            let Some(relative) = open(self.here, one.path.in_snapshot(&one.snapshot)).await? else { continue };
            match snapshots::check_unchanged(self.here, &one.snapshot).await {
                Err(Error::Vanished(_)) => continue,
                checked => checked?,
            }
            let changes =
                file.changes_since(Some(&relative)).await.doing(format!("compare {path} with {}", one.path))?;
            if let kept_bytes @ 1.. = changes.kept_bytes() {
                let sharing = Sharing::Relative(snapshot.cloned(), Earlier { path: one.path.clone(), kept_bytes });
                self.sent.insert(path.clone(), depth + 1);
                return Ok(Some((sharing, changes)));
            }
        }
        self.sent.insert(path.clone(), 0);
        Ok(None)
    }
}

/// The receiver's side of one restore.
#[derive(Default)]
pub(crate) struct Lookalikes {
    in_snapshots: Option<Vec<Candidate>>,
    /// The files of this restore that began empty, with their sizes.
    received: Vec<(PathBuf, u64)>,
}

impl Lookalikes {
    pub fn note(&mut self, received: PathBuf, size_bytes: u64) {
        self.received.extend((size_bytes >= LEAST_SHARED_BYTES).then_some((received, size_bytes)));
    }

    /// The file of the volume that has most of the samples, if that is a quarter of them.
    pub async fn find(
        &mut self,
        volume: &Volume,
        (path, size_bytes): (&TreePath, u64),
        samples: &[(u64, Bytes)],
    ) -> Result<Option<PathBuf>> {
        let candidates = match &mut self.in_snapshots {
            Some(candidates) => candidates,
            unread => unread.insert(candidates_in(volume, snapshots::list(volume).await?.into_iter()).await?),
        };
        candidates.retain(|one| one.file.layers.len() <= DEEPEST_RELATIVE);
        candidates.sort_by_key(|one| {
            (one.path != *path, one.file.attributes.size_bytes != size_bytes, one.file.attributes.modified)
        });
        // The files of one family are alike, so one stands for all.
        let mut families = BTreeSet::new();
        let stored = candidates.iter().filter(|one| families.insert(one.file.layers.first().map(|top| top.root())));
        let stored = stored.map(|one| one.path.in_snapshot(&one.snapshot)).take(CANDIDATES_TRIED);
        self.received.sort_by_key(|(_, bytes)| *bytes != size_bytes);
        let received = self.received.iter().map(|(path, _)| path.clone()).take(CANDIDATES_TRIED);
        let (mut best, mut least_hits) = (None, samples.len().div_ceil(4).max(1));
        for candidate in stored.chain(received).collect::<Vec<_>>() {
            let Some(file) = open(volume, candidate.clone()).await? else { continue };
            let has = async |(offset, bytes): &(u64, Bytes)| {
                file.read(*offset, bytes.len()).await.is_ok_and(|found| found == *bytes)
            };
            let hits = join_all(samples.iter().map(has)).await.into_iter().filter(|is_hit| *is_hit).count();
            if hits >= least_hits {
                (best, least_hits) = (Some(candidate), hits + 1);
            }
            if hits == samples.len() {
                break;
            }
        }
        Ok(best)
    }
}
