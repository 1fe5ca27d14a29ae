//! The names, sizes and space of many files, for commands that list them.
//!
//! Guarantees: no request is made for a file that is idle; space that a group did not report is unknown, and not estimated. Must not know:
//! which files this session has open.

use super::object_space::{GROUP_PATIENCE, Held, ObjectSpace};
use super::own_space::{deleted_together, own_bytes_in, own_layers};
use super::requests::{allocated_in_groups, exact_record, layered_record};
use super::tree::{self, QUERIES_AT_ONCE, TreeFile};
use crate::core::Placement;
use crate::session::{Session, within};
use futures_util::future::{join_all, try_join};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use weft_proto::namespace::{EntryDetail, FileRecord, SizeKnowledge, WantedDetail};
use weft_types::{BLOCK_SIZE, ErrorKind, FileKind, InodeNumber, Lineage, ObjectId, PgId, Reach, Timestamp};

/// Small files have one group each, so several are counted together.
const COUNTED_AT_ONCE: usize = 4;

/// A regular file as a listing shows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListedFile {
    pub inode: InodeNumber,
    pub size_bytes: u64,
    /// May be a second old while the file is being written.
    pub modified: Timestamp,
    /// On each replica. `None` when a placement group did not answer.
    pub allocated_bytes: Option<u64>,
}

/// A regular file with the space of each of its layers. Clones have layers in common.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LayeredFile {
    pub attributes: weft_types::Attributes,
    /// On each replica. `None` when a placement group did not answer.
    pub layers: BTreeMap<ObjectId, Option<u64>>,
}

/// A regular file with the layers that show in it, its own first.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileLineage {
    pub attributes: weft_types::Attributes,
    pub layers: Vec<ObjectId>,
}

/// The listings of a session's volume. They leave out the directories for which `enters` is false, and their paths begin below a top.
pub struct Listings<'s, S>(pub &'s S);

impl<S: Session> Listings<'_, S> {
    /// # Errors
    /// `TimedOut`, `Fenced`.
    pub async fn names(
        &self,
        tops: &[InodeNumber],
        enters: impl Fn(&Path) -> bool,
    ) -> Result<Vec<(PathBuf, InodeNumber)>, ErrorKind> {
        let files = tree::files_below(self.0, tops, &WantedDetail::Nothing, enters).await?;
        Ok(files.into_iter().map(|file| (file.path, file.inode)).collect())
    }

    /// # Errors
    /// `TimedOut`, `Fenced`.
    pub async fn files(
        &self,
        top: InodeNumber,
        enters: impl Fn(&Path) -> bool,
    ) -> Result<Vec<(PathBuf, ListedFile)>, ErrorKind> {
        self.described(top, enters, async |counter, inode, detail| counter.describe(inode, detail).await).await
    }

    /// # Errors
    /// `TimedOut`, `Fenced`.
    pub async fn layered_files(
        &self,
        top: InodeNumber,
        enters: impl Fn(&Path) -> bool,
    ) -> Result<Vec<(PathBuf, LayeredFile)>, ErrorKind> {
        self.described(top, enters, async |counter, inode, detail| counter.layers(inode, detail).await).await
    }

    async fn described<T>(
        &self,
        top: InodeNumber,
        enters: impl Fn(&Path) -> bool,
        describe: impl AsyncFn(&Counter<'_, S>, InodeNumber, Option<EntryDetail>) -> Result<T, ErrorKind>,
    ) -> Result<Vec<(PathBuf, T)>, ErrorKind> {
        let tops = [top];
        let listing = tree::files_below(self.0, &tops, &WantedDetail::Lineage, enters);
        let (files, space) = try_join(listing, ObjectSpace::read(self.0)).await?;
        let (counter, describe) = (&Counter { session: self.0, space, silent: RefCell::default() }, &describe);
        let describe = |TreeFile { path, inode, detail }: TreeFile| async move {
            match describe(counter, inode, detail).await {
                Err(ErrorKind::NotFound | ErrorKind::Stale) => Ok(None),
                described => described.map(|file| Some((path, file))),
            }
        };
        let all: Vec<_> = stream::iter(files).map(describe).buffer_unordered(QUERIES_AT_ONCE).try_collect().await?;
        Ok(all.into_iter().flatten().collect())
    }

    /// # Errors
    /// `NotFound`, `TimedOut`, `Fenced`.
    pub async fn file(&self, inode: InodeNumber) -> Result<ListedFile, ErrorKind> {
        Counter { session: self.0, space: ObjectSpace::default(), silent: RefCell::default() }
            .describe(inode, None)
            .await
    }

    /// # Errors
    /// `TimedOut`, `Fenced`.
    pub async fn object_space(&self) -> Result<ObjectSpace, ErrorKind> {
        ObjectSpace::read(self.0).await
    }

    /// The space that only the snapshots with these directories hold, on each replica. `space` was read after they were taken.
    ///
    /// # Errors
    /// `TimedOut`.
    pub async fn own_bytes(&self, directories: &[InodeNumber], space: &ObjectSpace) -> Result<u64, ErrorKind> {
        let files = tree::files_below(self.0, directories, &WantedDetail::OwnLayers, |_| true).await?;
        let layers = stream::iter(files).map(async |file| match file.detail {
            Some(EntryDetail::OwnLayers(layers)) => Ok(layers),
            _ => own_layers(self.0, file.inode).await,
        });
        let files = deleted_together(layers.buffer_unordered(QUERIES_AT_ONCE).try_collect().await?);
        let counts = stream::iter(&files).map(|layers| own_bytes_in(self.0, layers, space));
        counts.buffer_unordered(COUNTED_AT_ONCE).try_fold(0, async |sum, bytes| Ok(sum + bytes)).await
    }

    /// Asks no placement group.
    ///
    /// # Errors
    /// `TimedOut`, `Fenced`.
    pub async fn lineages(&self, top: InodeNumber) -> Result<Vec<(PathBuf, FileLineage)>, ErrorKind> {
        let mut all = Vec::new();
        for TreeFile { path, inode, detail } in
            tree::files_below(self.0, &[top], &WantedDetail::Lineage, |_| true).await?
        {
            let (FileRecord { attributes, object, .. }, lineage) = record_of(self.0, inode, detail).await?;
            let shown = lineage.with_top(object).0.into_iter().filter(|below| below.reach != Reach::Bytes(0));
            all.push((
                path,
                FileLineage { attributes, layers: shown.map(|below| object.in_layer(below.layer)).collect() },
            ));
        }
        Ok(all)
    }
}

async fn record_of(
    session: &impl Session,
    inode: InodeNumber,
    detail: Option<EntryDetail>,
) -> Result<(FileRecord, Lineage), ErrorKind> {
    match detail {
        Some(EntryDetail::Layered { record, lineage }) => Ok((record, lineage)),
        _ => layered_record(session, inode).await,
    }
}

struct Counter<'s, S> {
    session: &'s S,
    space: ObjectSpace,
    /// Groups that did not answer about one file. The files after it do not wait for them again.
    silent: RefCell<BTreeSet<PgId>>,
}

impl<S: Session> Counter<'_, S> {
    async fn layers(&self, inode: InodeNumber, detail: Option<EntryDetail>) -> Result<LayeredFile, ErrorKind> {
        let (mut record, lineage) = record_of(self.session, inode, detail).await?;
        let (top, mut layers) = (record.object, BTreeMap::new());
        for below in &lineage.with_top(top).0 {
            record.object = top.in_layer(below.layer);
            layers.insert(record.object, self.allocated_bytes(&record, &Lineage::NONE).await);
        }
        Ok(LayeredFile { attributes: record.attributes, layers })
    }

    async fn describe(&self, inode: InodeNumber, detail: Option<EntryDetail>) -> Result<ListedFile, ErrorKind> {
        let (mut record, lineage) = record_of(self.session, inode, detail).await?;
        let may_be_longer = match record.knowledge {
            SizeKnowledge::Exact => false,
            SizeKnowledge::Holder { max_size_bytes, .. } => max_size_bytes > record.attributes.size_bytes,
            SizeKnowledge::Collecting => true,
        };
        if may_be_longer {
            record.attributes = exact_record(self.session, inode).await?.attributes;
        }
        let (size_bytes, modified) = (record.attributes.size_bytes, record.attributes.modified);
        Ok(ListedFile { inode, size_bytes, modified, allocated_bytes: self.allocated_bytes(&record, &lineage).await })
    }

    /// The figure that `stat` shows.
    async fn allocated_bytes(&self, record: &FileRecord, lineage: &Lineage) -> Option<u64> {
        if record.attributes.kind != FileKind::Regular {
            return Some(record.attributes.allocated_bytes);
        }
        let (volume, object, size_bytes) = (self.session.volume(), record.object, record.attributes.size_bytes);
        let chunks = size_bytes.div_ceil(volume.chunk_size.bytes().into());
        let (layers, mut bytes, mut to_ask) = (lineage.with_top(object), 0, Vec::new());
        for pg in Placement::of(volume).groups_of_object(object, chunks) {
            match self.space.held(pg, object, &layers) {
                Held::NoChunk => {}
                Held::Bytes(held) => bytes += held,
                Held::NotCounted if !self.silent.borrow().contains(&pg) => to_ask.push(pg),
                Held::NotCounted | Held::NoAnswer => return None,
            }
        }
        let ask = |pg: PgId| async move {
            let answer =
                within(self.session, GROUP_PATIENCE, allocated_in_groups(self.session, object, lineage, vec![pg]));
            let allocated = answer.await.and_then(Result::ok);
            if allocated.is_none() {
                self.silent.borrow_mut().insert(pg);
            }
            allocated
        };
        bytes += join_all(to_ask.into_iter().map(ask)).await.into_iter().sum::<Option<u64>>()?;
        // A block counts in each layer that has it.
        Some(if object.is_upper() { bytes.min(size_bytes.next_multiple_of(BLOCK_SIZE as u64)) } else { bytes })
    }
}
