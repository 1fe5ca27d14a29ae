//! Reads a snapshot name by name, and of each file finds what differs from the base. Streams, replication and backups all begin here.

use crate::error::{Error, Result, While};
use crate::path::TreePath;
use crate::record::{Contents, Earlier, Entry, Header, Named, Properties, Record, Sharing};
use crate::relatives::{LEAST_SHARED_BYTES, Relatives};
use crate::{settings, snapshots};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt};
use std::collections::{BTreeMap, btree_map};
use std::ops::Range;
use weft_types::{Attributes, ErrorKind, FileKind, InodeNumber};
use weft_volume::{Access, Change, Changes, File, Snapshot, Volume};

/// Everything in a snapshot. In this order a directory comes before what is in it.
type Tree = BTreeMap<TreePath, Attributes>;

/// Returns all bytes of a range, or fails.
pub type ReadRange = Box<dyn Fn(Range<u64>) -> BoxFuture<'static, Result<Bytes>> + Send + Sync>;

/// The data of one regular file.
pub struct FileData {
    /// In the order of their bytes.
    pub changes: BoxStream<'static, Result<Change>>,
    pub read: ReadRange,
}

/// How far an earlier transfer got: through all names before `path`, and through `offset` bytes of that file.
#[derive(Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize, Debug)]
pub struct Position {
    pub path: TreePath,
    pub offset: u64,
}

pub struct Reader<'a> {
    volume: &'a Volume,
    snapshot: &'a Snapshot,
    base: Option<(&'a Snapshot, Tree)>,
    rest: btree_map::IntoIter<TreePath, Attributes>,
    named: BTreeMap<InodeNumber, TreePath>,
    /// No change before this is reported.
    pub(crate) skip_to: Option<Position>,
    /// With these, a file may be given as the changes to another one that the receiver has.
    pub(crate) relatives: Option<Relatives<'a>>,
    /// Of the last name, if that is such a file.
    pub(crate) sharing: Option<Sharing>,
}

impl<'a> Reader<'a> {
    /// Also returns what the first record has to say.
    ///
    /// # Errors
    /// When the base is doubtful or the volume fails.
    pub async fn open(
        volume: &'a Volume,
        snapshot: &'a Snapshot,
        base: Option<&'a Snapshot>,
    ) -> Result<(Header, Self)> {
        let earlier = match base {
            Some(base) if base.doubtful => return Err(Error::DoubtfulBase(base.name.clone())),
            Some(base) => Some((base, tree_of(volume, base).await?)),
            None => None,
        };
        // Equal ids promise equal contents, and a doubtful snapshot may differ from copies that were made before.
        let id = if snapshot.doubtful { snapshots::random_id()? } else { snapshot.id };
        let header = Header {
            snapshot: Named { name: snapshot.name.clone(), id },
            taken: snapshot.taken,
            path: TreePath::of(snapshot),
            base: base.map(|base| Named { name: base.name.clone(), id: base.id }),
        };
        let rest = tree_of(volume, snapshot).await?.into_iter();
        Ok((
            header,
            Self {
                volume,
                snapshot,
                base: earlier,
                rest,
                named: BTreeMap::new(),
                skip_to: None,
                relatives: None,
                sharing: None,
            },
        ))
    }

    /// The next `Entry` or `HardLink`. After the last one it checks that both snapshots stayed the same all the time.
    ///
    /// # Errors
    /// When they did not, or the volume fails.
    pub async fn next_name(&mut self) -> Result<Option<(Record, Option<FileData>)>> {
        let Some((path, attributes)) = self.rest.next() else {
            for used in self.base.iter().map(|(base, _)| *base).chain([self.snapshot]) {
                snapshots::check_unchanged(self.volume, used).await?;
            }
            return Ok(None);
        };
        if let Some(to) = self.named.insert(attributes.inode, path.clone()) {
            return Ok(Some((Record::HardLink { path, to }, None)));
        }
        let (at, doing) = (path.in_snapshot(self.snapshot), format!("read {path}"));
        let (contents, data) = match attributes.kind {
            FileKind::Regular => self.file(&path, &attributes).await.map(|(contents, data)| (contents, Some(data)))?,
            FileKind::Directory => (Contents::Directory, None),
            FileKind::Symlink => (Contents::Symlink { target: self.volume.read_link(&at).await.doing(&doing)? }, None),
            kind => (Contents::Special { kind, device: attributes.device }, None),
        };
        let mut xattrs = self.volume.xattrs(at).await.doing(&doing)?;
        xattrs.retain(|name, _| !settings::is_setting(name));
        let Attributes { mode, uid: user, gid: group, accessed, modified, .. } = attributes;
        let properties = Properties { mode, user, group, accessed, modified };
        Ok(Some((Record::Entry(Entry { path, contents, properties, xattrs }), data)))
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

    async fn file(&mut self, path: &TreePath, attributes: &Attributes) -> Result<(Contents, FileData)> {
        let doing = format!("read {path} in snapshot `{}`", self.snapshot.name);
        let file = self.volume.open(path.in_snapshot(self.snapshot), Access::Read).await.doing(&doing)?;
        let (earlier_path, earlier_file) = self.open_earlier(path, attributes).await?.unzip();
        let mut changes = file.changes_since(earlier_file.as_ref()).await.doing(&doing)?;
        let kept_bytes = changes.kept_bytes();
        let relatives =
            self.relatives.as_mut().filter(|_| kept_bytes == 0 && attributes.size_bytes >= LEAST_SHARED_BYTES);
        if let Some(done) = self.skip_to.as_ref().filter(|done| *path <= done.path) {
            changes.skip_to(if *path == done.path { done.offset } else { u64::MAX });
            relatives.into_iter().for_each(|relatives| relatives.note_received(path));
        } else if let Some(relatives) = relatives
            && let Some((sharing, since_relative)) = relatives.find(path, &file).await?
        {
            (self.sharing, changes) = (Some(sharing), since_relative);
        }
        let earlier = earlier_path.filter(|_| kept_bytes > 0).map(|path| Earlier { path, kept_bytes });
        let next = async |(mut changes, doing): (Changes, String)| {
            Ok(changes.next().await.doing(&doing)?.map(|change| (change, (changes, doing))))
        };
        let changes = stream::try_unfold((changes, doing.clone()), next).boxed();
        let read = Box::new(move |range| read_all(file.clone(), range, doing.clone()).boxed());
        Ok((Contents::File { size_bytes: attributes.size_bytes, earlier }, FileData { changes, read }))
    }
}

async fn read_all(file: File, range: Range<u64>, doing: String) -> Result<Bytes> {
    let length = (range.end - range.start) as usize;
    let bytes = file.read(range.start, length).await.doing(&doing)?;
    if bytes.len() == length {
        return Ok(bytes);
    }
    Err(Error::of(ErrorKind::Io("the file ends before its changes".to_owned()), doing))
}

pub(crate) async fn tree_of(volume: &Volume, snapshot: &Snapshot) -> Result<Tree> {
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
