//! A snapshot becomes records. Of the data only those are read that differ from the base.

use crate::error::{Error, Result, While};
use crate::path::TreePath;
use crate::record::{Contents, Earlier, Entry, Header, MAX_DATA_BYTES, Named, Properties, Record, Summary};
use crate::{REQUESTS_IN_FLIGHT, settings, snapshots};
use futures_util::stream::{self, TryStreamExt};
use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::pin;
use tokio::sync::mpsc;
use weft_types::{Attributes, ErrorKind, FileKind};
use weft_volume::{Access, Change, Changes, File, RunKind, Snapshot, Volume};

/// Everything in a snapshot. In this order a directory comes before what is in it.
type Tree = BTreeMap<TreePath, Attributes>;

/// Sends all records of a snapshot, for somebody who has `base`. The last one is sent only when all others were right.
///
/// # Errors
/// When the base is doubtful or the volume fails; [`Error::BrokenOff`] when nobody takes the records.
pub async fn send(
    volume: &Volume,
    snapshot: &Snapshot,
    base: Option<&Snapshot>,
    to: mpsc::Sender<Record>,
) -> Result<Summary> {
    let earlier = match base {
        Some(base) if base.doubtful => return Err(Error::DoubtfulBase(base.name.clone())),
        Some(base) => Some((base, tree_of(volume, base).await?)),
        None => None,
    };
    let mut sender = Sender { volume, snapshot, base: earlier, to, summary: Summary::default() };
    // Equal ids promise equal contents, and a doubtful snapshot may differ from copies that were made before.
    let id = if snapshot.doubtful { snapshots::random_id()? } else { snapshot.id };
    let header = Header {
        snapshot: Named { name: snapshot.name.clone(), id },
        taken: snapshot.taken,
        path: TreePath::of(snapshot),
        base: base.map(|base| Named { name: base.name.clone(), id: base.id }),
    };
    sender.put(Record::Begin(header)).await?;
    let mut named = BTreeMap::new();
    for (path, attributes) in tree_of(volume, snapshot).await? {
        match named.insert(attributes.inode, path.clone()) {
            Some(to) => sender.put(Record::HardLink { path, to }).await?,
            None => sender.inode(&path, &attributes).await?,
        }
    }
    for used in base.into_iter().chain([snapshot]) {
        snapshots::check_unchanged(volume, used).await?;
    }
    sender.put(Record::End).await?;
    Ok(sender.summary)
}

async fn tree_of(volume: &Volume, snapshot: &Snapshot) -> Result<Tree> {
    let doing = format!("list snapshot `{}`", snapshot.name);
    let (mut tree, mut to_visit) = (Tree::new(), vec![TreePath::default()]);
    while let Some(path) = to_visit.pop() {
        let attributes = volume.attributes(path.in_snapshot(snapshot)).await.doing(&doing)?;
        if attributes.kind == FileKind::Directory {
            let mut entries = volume.list(path.in_snapshot(snapshot)).await.doing(&doing)?;
            while let Some(entry) = entries.next().await.doing(&doing)? {
                to_visit.push(path.child(entry.name()).ok_or_else(|| Error::PathTooLong(path.clone()))?);
            }
        }
        tree.insert(path, attributes);
    }
    Ok(tree)
}

struct Sender<'a> {
    volume: &'a Volume,
    snapshot: &'a Snapshot,
    base: Option<(&'a Snapshot, Tree)>,
    to: mpsc::Sender<Record>,
    summary: Summary,
}

impl Sender<'_> {
    async fn put(&mut self, record: Record) -> Result {
        self.summary.count(&record);
        self.to.send(record).await.map_err(|_| Error::BrokenOff)
    }

    async fn inode(&mut self, path: &TreePath, attributes: &Attributes) -> Result {
        let contents = match attributes.kind {
            FileKind::Regular => return self.file(path, attributes).await,
            FileKind::Directory => Contents::Directory,
            FileKind::Symlink => {
                let target = self.volume.read_link(path.in_snapshot(self.snapshot)).await;
                Contents::Symlink { target: target.doing(format!("read {path}"))? }
            }
            kind => Contents::Special { kind, device: attributes.device },
        };
        self.entry(path, attributes, contents).await
    }

    async fn entry(&mut self, path: &TreePath, attributes: &Attributes, contents: Contents) -> Result {
        let mut xattrs = self.volume.xattrs(path.in_snapshot(self.snapshot)).await.doing(format!("read {path}"))?;
        xattrs.retain(|name, _| !settings::is_setting(name));
        let Attributes { mode, uid: user, gid: group, accessed, modified, .. } = *attributes;
        let properties = Properties { mode, user, group, accessed, modified };
        self.put(Record::Entry(Entry { path: path.clone(), contents, properties, xattrs })).await
    }

    /// Opens the file of the base that has this path or, after a rename, this time of birth. A wrong guess costs only bytes.
    async fn open_earlier(&self, path: &TreePath, attributes: &Attributes) -> Result<Option<(TreePath, File)>> {
        let Some((base, tree)) = &self.base else { return Ok(None) };
        // The files of a cloned directory are all born at once.
        let born_with_it = tree
            .iter()
            .filter(|(_, other)| other.kind == FileKind::Regular && other.created == attributes.created)
            .min_by_key(|(at, other)| {
                (at.as_ref().file_name() != path.as_ref().file_name(), other.size_bytes.abs_diff(attributes.size_bytes))
            });
        let mut candidates = tree.get_key_value(path).into_iter().chain(born_with_it);
        let Some((path, _)) = candidates.find(|(_, other)| other.kind == FileKind::Regular) else { return Ok(None) };
        let file = self.volume.open(path.in_snapshot(base), Access::Read).await;
        Ok(Some((path.clone(), file.doing(format!("open {path} in snapshot `{}`", base.name))?)))
    }

    async fn file(&mut self, path: &TreePath, attributes: &Attributes) -> Result {
        let doing = format!("read {path} in snapshot `{}`", self.snapshot.name);
        let file = self.volume.open(path.in_snapshot(self.snapshot), Access::Read).await.doing(&doing)?;
        let (earlier_path, earlier_file) = self.open_earlier(path, attributes).await?.unzip();
        let changes = file.changes_since(earlier_file.as_ref()).await.doing(&doing)?;
        let kept_bytes = changes.kept_bytes();
        let earlier = earlier_path.filter(|_| kept_bytes > 0).map(|path| Earlier { path, kept_bytes });
        self.entry(path, attributes, Contents::File { size_bytes: attributes.size_bytes, earlier }).await?;

        let next =
            |mut changes: Changes| async { Ok::<_, ErrorKind>(changes.next().await?.map(|change| (change, changes))) };
        let pieces =
            stream::try_unfold(changes, next).map_ok(|change| stream::iter(pieces(change).map(Ok))).try_flatten();
        let mut records = pin!(pieces.map_ok(|piece| read(&file, piece)).try_buffered(REQUESTS_IN_FLIGHT));
        while let Some(record) = records.try_next().await.doing(&doing)? {
            // Behind what is kept the receiver has zeros anyway.
            if !matches!(&record, Record::Zeros(range) if range.start >= kept_bytes) {
                self.put(record).await?;
            }
        }
        Ok(())
    }
}

fn pieces(change: Change) -> impl Iterator<Item = Change> {
    let Change { bytes: Range { mut start, end }, kind } = change;
    std::iter::from_fn(move || {
        let bytes = match kind {
            RunKind::Data => start..end.min((start + 1).next_multiple_of(MAX_DATA_BYTES)),
            RunKind::Zeros => start..end,
        };
        start = bytes.end;
        (!bytes.is_empty()).then_some(Change { bytes, kind })
    })
}

async fn read(file: &File, piece: Change) -> std::result::Result<Record, ErrorKind> {
    if piece.kind == RunKind::Data {
        let (offset, length) = (piece.bytes.start, (piece.bytes.end - piece.bytes.start) as usize);
        let bytes = file.read(offset, length).await?;
        if bytes.len() != length {
            return Err(ErrorKind::Io("the file ends before its changes".to_owned()));
        }
        if bytes.iter().any(|byte| *byte != 0) {
            return Ok(Record::Data { offset, bytes });
        }
    }
    Ok(Record::Zeros(piece.bytes))
}
