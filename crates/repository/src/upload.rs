//! Makes the index of a backup from that of its parent, and uploads the segments that it cannot take over.
//!
//! A segment is uploaded if it has changed, or lies in a pack that is damaged or less than half in use. Its bytes always come from the
//! snapshot, and are not uploaded if the repository has them at the same offset of a file that is alike. Must not know: when a backup counts.

use crate::error::{Error, Result};
use crate::extension::encode;
use crate::format::{
    BackupId, Blob, Digest, Manifest, Name, PAGE_SPAN_BYTES, PackId, Page, PageRef, SEGMENT_BYTES, SEGMENTS_PER_PAGE,
    Segment, SegmentId,
};
use crate::keys::{self, RepositoryKey};
use crate::mutants::{Mutant, planted};
use crate::packs::{Packer, Uploaded};
use crate::repository::Repository;
use crate::sharing::{Donors, Lenders, sketch_of};
use crate::usage::Usage;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use weft_backup::reader::{FileData, ReadRange, Reader};
use weft_backup::record::{Contents, Earlier, Entry};
use weft_backup::{Record, TreePath};
use weft_types::ErrorKind;
use weft_volume::{Change, RunKind};

/// One read has up to 1 MiB.
const SEGMENTS_PER_READ: u64 = 16;
const READS_AT_ONCE: usize = 16;
/// Pages of the parent that are fetched ahead.
const PAGES_AT_ONCE: usize = 32;
const UNREADABLE: Segment = Segment { blob: Blob { pack: PackId::UNREADABLE, offset: 0, bytes: 1 }, digest: None };

/// For a progress bar.
#[derive(Default, Debug)]
pub struct Progress {
    pub total_bytes: AtomicU64,
    /// Of the files, whether they had to be transferred or not.
    pub done_bytes: AtomicU64,
    pub transferred_bytes: AtomicU64,
}

/// The names of a snapshot, as [`Reader::next_name`] gives them.
pub(crate) trait Source {
    async fn next_name(&mut self) -> weft_backup::Result<Option<(Record, Option<FileData>)>>;
}

impl Source for Reader<'_> {
    async fn next_name(&mut self) -> weft_backup::Result<Option<(Record, Option<FileData>)>> {
        Reader::next_name(self).await
    }
}

/// The packs whose segments are uploaded again.
#[derive(Default)]
pub(crate) struct Retired {
    pub packs: BTreeSet<PackId>,
    /// Those among them that are sound and mostly unused. A new file may share their segments, which uses them again.
    pub sparse: BTreeSet<PackId>,
    /// Every page of the parent is searched for them. Otherwise only those that change are.
    pub is_searched: bool,
}

pub(crate) struct Upload<'a> {
    pub repository: &'a Repository,
    pub run: BackupId,
    pub parent: Option<&'a Manifest>,
    pub retired: Retired,
    pub uploaded: Uploaded,
    pub packer: Packer<'a>,
    pub progress: &'a Progress,
    pub usage: Usage,
    pub donors: Donors,
    /// For each file, the bytes that the volume could not read.
    pub unreadable: BTreeMap<TreePath, u64>,
}

/// What has to be done about one page.
struct PagePlan<'a> {
    index: u64,
    earlier: Option<&'a PageRef>,
    to_read: BTreeSet<u64>,
    /// They were discarded as a whole.
    zeros: BTreeSet<u64>,
}

/// Walks through the changes of a file and the pages of its earlier version together.
struct Plans<'a> {
    changes: BoxStream<'static, weft_backup::Result<Change>>,
    /// What is left of the last change that was taken.
    next: Option<Change>,
    earlier: std::iter::Peekable<std::vec::IntoIter<(u64, &'a PageRef)>>,
}

impl<'a> Plans<'a> {
    async fn peek(&mut self) -> Result<Option<Change>> {
        if self.next.is_none() {
            self.next = self.changes.try_next().await?;
        }
        Ok(self.next.clone())
    }

    async fn next_page(mut self) -> Result<Option<(PagePlan<'a>, Self)>> {
        let changed = self.peek().await?.map(|change| change.bytes.start / PAGE_SPAN_BYTES);
        let Some(index) = changed.into_iter().chain(self.earlier.peek().map(|(index, _)| *index)).min() else {
            return Ok(None);
        };
        let earlier = self.earlier.next_if(|(at, _)| *at == index).map(|(_, page)| page);
        let mut plan = PagePlan { index, earlier, to_read: BTreeSet::new(), zeros: BTreeSet::new() };
        let page_end = (index + 1) * PAGE_SPAN_BYTES;
        while let Some(Change { bytes, kind }) = self.peek().await?.filter(|change| change.bytes.start < page_end) {
            self.next = (bytes.end > page_end).then_some(Change { bytes: page_end..bytes.end, kind });
            for segment in bytes.start / SEGMENT_BYTES..bytes.end.min(page_end).div_ceil(SEGMENT_BYTES) {
                let is_whole = bytes.start <= segment * SEGMENT_BYTES && (segment + 1) * SEGMENT_BYTES <= bytes.end;
                if kind == RunKind::Zeros && is_whole { &mut plan.zeros } else { &mut plan.to_read }.insert(segment);
            }
        }
        Ok(Some((plan, self)))
    }
}

/// One file on its way.
struct File<'a> {
    name: u32,
    path: &'a TreePath,
    size_bytes: u64,
    /// It has no earlier version.
    is_new: bool,
    /// From here on the earlier version does not count. `None`: all of it does.
    cut_bytes: Option<u64>,
    read: &'a ReadRange,
}

impl<'a> Upload<'a> {
    pub async fn names(&mut self, source: &mut impl Source) -> Result<Vec<Name>> {
        let mut names = Vec::new();
        while let Some((mut record, data)) = source.next_name().await? {
            let pages = match (&mut record, data) {
                (Record::Entry(Entry { path, contents: Contents::File { size_bytes, earlier }, .. }), Some(data)) => {
                    self.file((names.len() as u32, path), *size_bytes, earlier.take(), data).await?
                }
                _ => BTreeMap::new(),
            };
            names.push(Name { record, pages });
        }
        self.packer.close().await?;
        Ok(names)
    }

    /// The size and the pages of a file of the parent.
    fn in_parent(&self, earlier: &Earlier) -> Result<(u64, &'a BTreeMap<u64, PageRef>)> {
        let missing = || Error::NotInBackup(earlier.path.clone());
        let (_, name, size_bytes) = self.parent.and_then(|parent| parent.file(&earlier.path)).ok_or_else(missing)?;
        Ok((size_bytes, &name.pages))
    }

    async fn file(
        &mut self,
        (name, path): (u32, &TreePath),
        size_bytes: u64,
        earlier: Option<Earlier>,
        data: FileData,
    ) -> Result<BTreeMap<u64, PageRef>> {
        let kept_bytes = earlier.as_ref().map_or(0, |earlier| earlier.kept_bytes);
        let (earlier_bytes, earlier) = earlier.map(|earlier| self.in_parent(&earlier)).transpose()?.unzip();
        let kept = earlier.into_iter().flat_map(|pages| pages.range(..kept_bytes.div_ceil(PAGE_SPAN_BYTES)));
        let earlier = kept.map(|(index, page)| (*index, page)).collect::<Vec<_>>().into_iter().peekable();
        let cut_bytes = (Some(kept_bytes) < earlier_bytes).then_some(kept_bytes);
        let file = File { name, path, size_bytes, is_new: kept_bytes == 0, cut_bytes, read: &data.read };

        let (repository, is_searched) = (self.repository, self.retired.is_searched);
        let load = async |plan: PagePlan<'a>| {
            let is_cut = cut_bytes.is_some_and(|cut| cut < (plan.index + 1) * PAGE_SPAN_BYTES);
            if plan.to_read.is_empty() && plan.zeros.is_empty() && !is_cut && !is_searched {
                return Ok((plan, None));
            }
            load_page(repository, plan, size_bytes).await.map(|(plan, page)| (plan, Some(page)))
        };
        let plans = Plans { changes: data.changes.fuse().boxed(), next: None, earlier };
        let mut plans = pin!(stream::try_unfold(plans, Plans::next_page).map_ok(load).try_buffered(PAGES_AT_ONCE));
        let (mut pages, done_before) = (BTreeMap::new(), self.progress.done_bytes.load(Ordering::Relaxed));
        while let Some((plan, loaded)) = plans.try_next().await? {
            let index = plan.index;
            let page = match loaded {
                Some(earlier) => self.page(&file, plan, earlier).await?,
                None => plan.earlier.cloned(),
            };
            pages.extend(page.map(|page| (index, page)));
            self.progress
                .done_bytes
                .store(done_before + size_bytes.min((index + 1) * PAGE_SPAN_BYTES), Ordering::Relaxed);
        }
        self.progress.done_bytes.store(done_before + size_bytes, Ordering::Relaxed);
        Ok(pages)
    }

    async fn page(&mut self, file: &File<'_>, plan: PagePlan<'_>, earlier: Page) -> Result<Option<PageRef>> {
        let PagePlan { index, mut to_read, zeros, earlier: known } = plan;
        let mut page = earlier.clone();
        if let Some(cut_bytes) = file.cut_bytes {
            page.split_off(&cut_bytes.div_ceil(SEGMENT_BYTES));
            let halved = cut_bytes / SEGMENT_BYTES;
            to_read.extend(page.contains_key(&halved).then_some(halved).filter(|_| !planted(Mutant::KeepCutSegment)));
        }
        page.retain(|segment, _| !zeros.contains(segment));
        let moved: Vec<u64> = page.iter().filter(|(_, old)| self.is_retired(old.blob)).map(|(at, _)| *at).collect();
        to_read.extend(&moved);
        page.retain(|segment, _| !to_read.contains(segment));

        let end = SegmentId { name: file.name, index: (index + 1) * SEGMENTS_PER_PAGE };
        for (id, segment) in self.uploaded.take_before(self.repository, end).await? {
            if id.name == file.name && to_read.remove(&id.index) {
                page.insert(id.index, segment);
            }
        }
        let mut fresh = self.read(file, &to_read, &mut page).await?;
        self.share(file, &mut fresh, &earlier, &mut page);
        let sketch = sketch_of(page.values().filter_map(|kept| kept.digest).chain(fresh.iter().map(|new| new.digest)));
        if let Some(sketch) = sketch.filter(|_| !fresh.is_empty() && (fresh.len() >= page.len() || !moved.is_empty())) {
            let lenders = if file.is_new { Lenders::Newest } else { Lenders::Restored };
            self.donors.add_lenders(self.repository, self.run, self.parent, lenders).await?;
            self.parent.iter().for_each(|parent| self.donors.add_parent(parent));
            for donor in self.donors.like(self.repository, index, sketch, known.map(|known| known.blob)).await? {
                self.share(file, &mut fresh, &donor, &mut page);
            }
        }
        for Fresh { index, digest, frame } in fresh {
            let blob = self.packer.add(Some((SegmentId { name: file.name, index }, digest)), frame).await?;
            page.insert(index, Segment { blob, digest: Some(digest) });
        }

        if let Some(known) = known {
            if page == earlier && !self.is_retired(known.blob) {
                return Ok(Some(known.clone()));
            }
            self.usage.count(known.blob, &earlier, -1);
        }
        if page.is_empty() {
            return Ok(None);
        }
        let blob = self.packer.add(None, encode(&page)?).await?;
        self.usage.count(blob, &page, 1);
        if let Some(sketch) = sketch {
            self.donors.add(index, blob, sketch, page);
        }
        Ok(Some(PageRef { blob, uses: BTreeMap::new(), sketch }))
    }

    fn is_retired(&self, blob: Blob) -> bool {
        (blob.pack == PackId::UNREADABLE && !planted(Mutant::KeepUnreadable)) || self.retired.packs.contains(&blob.pack)
    }

    /// Marks in the page those that the volume cannot read.
    async fn read(&mut self, file: &File<'_>, segments: &BTreeSet<u64>, page: &mut Page) -> Result<Vec<Fresh>> {
        let key = &self.repository.key;
        let read = async |run: Range<u64>| match compressed(key, file, run.clone()).await {
            Err(error) if is_unreadable(&error) => {
                let (mut fresh, mut lost) = (Vec::new(), Vec::new());
                for index in run {
                    match compressed(key, file, index..index + 1).await {
                        Err(error) if is_unreadable(&error) => lost.push(index),
                        one => fresh.extend(one?),
                    }
                }
                Ok((fresh, lost))
            }
            fresh => fresh.map(|fresh| (fresh, Vec::new())),
        };
        let (mut reads, mut all) = (pin!(stream::iter(runs(segments)).map(read).buffered(READS_AT_ONCE)), Vec::new());
        while let Some((fresh, lost)) = reads.try_next().await? {
            all.extend(fresh);
            for index in lost {
                page.insert(index, UNREADABLE);
                *self.unreadable.entry(file.path.clone()).or_default() +=
                    SEGMENT_BYTES.min(file.size_bytes - index * SEGMENT_BYTES);
            }
        }
        Ok(all)
    }

    /// Puts those into the page that the donor has already.
    fn share(&self, file: &File<'_>, fresh: &mut Vec<Fresh>, donor: &Page, page: &mut Page) {
        let is_usable = |blob: Blob| {
            let is_in_use_again = file.is_new || self.donors.is_of_restored(blob.pack);
            let is_left = self.is_retired(blob) && !(is_in_use_again && self.retired.sparse.contains(&blob.pack));
            planted(Mutant::ShareBadPack) || !(is_left || self.donors.absent.contains(&blob.pack))
        };
        fresh.retain(|new| {
            let same = donor.get(&new.index).filter(|old| old.digest == Some(new.digest) && is_usable(old.blob));
            page.extend(same.map(|same| (new.index, *same)));
            same.is_none()
        });
    }
}

/// No replica has a good copy. An outage gives other errors.
const fn is_unreadable(error: &Error) -> bool {
    matches!(error, Error::Volume(weft_backup::Error::Volume { cause: ErrorKind::Io(_), .. }))
}

/// Without the earlier page, every segment of its span has to be read.
async fn load_page<'a>(
    repository: &Repository,
    mut plan: PagePlan<'a>,
    size_bytes: u64,
) -> Result<(PagePlan<'a>, Page)> {
    let Some(earlier) = plan.earlier else { return Ok((plan, Page::new())) };
    match repository.read_page(earlier.blob).await {
        Err(error) if error.is_damage() => {
            let first = plan.index * SEGMENTS_PER_PAGE;
            plan.to_read.extend(first..size_bytes.div_ceil(SEGMENT_BYTES).min(first + SEGMENTS_PER_PAGE));
            Ok((PagePlan { earlier: None, ..plan }, Page::new()))
        }
        page => Ok((plan, page?)),
    }
}

/// Neighbouring segments, as far as one read can have them.
fn runs(segments: &BTreeSet<u64>) -> Vec<Range<u64>> {
    let mut runs: Vec<Range<u64>> = Vec::new();
    for &segment in segments {
        match runs.last_mut() {
            Some(run) if run.end == segment && !segment.is_multiple_of(SEGMENTS_PER_READ) => run.end += 1,
            _ => runs.push(segment..segment + 1),
        }
    }
    runs
}

/// A segment as the snapshot has it.
struct Fresh {
    index: u64,
    digest: Digest,
    frame: Vec<u8>,
}

/// The segments of a run that are not all zeros.
async fn compressed(key: &RepositoryKey, file: &File<'_>, run: Range<u64>) -> Result<Vec<Fresh>> {
    let bytes: Bytes = (file.read)(run.start * SEGMENT_BYTES..file.size_bytes.min(run.end * SEGMENT_BYTES)).await?;
    let key = key.clone();
    aside(move || {
        let segments = run.zip(bytes.chunks(SEGMENT_BYTES as usize));
        let with_data = segments.filter(|(_, bytes)| bytes.iter().any(|byte| *byte != 0));
        with_data
            .map(|(index, bytes)| Ok(Fresh { index, digest: key.digest(bytes), frame: keys::compress(bytes)? }))
            .collect()
    })
    .await?
}

/// Computes on another core.
pub(crate) async fn aside<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(|why| Error::store("compute on another thread", why))
}
