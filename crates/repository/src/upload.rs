//! Makes the index of a backup from that of its parent, and uploads the segments that it cannot take over.
//!
//! A segment is uploaded if it has changed, or lies in a pack that is damaged or less than half in use. Its bytes always come from the
//! snapshot. Must not know: when a backup counts.

use crate::error::{Error, Result};
use crate::format::{
    Blob, Manifest, Name, PAGE_SPAN_BYTES, PackId, Page, PageRef, SEGMENT_BYTES, SEGMENTS_PER_PAGE, SegmentId,
};
use crate::keys;
use crate::mutants::{Mutant, planted};
use crate::packs::{Packer, Uploaded};
use crate::repository::{Repository, decode, encode};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use weft_backup::Record;
use weft_backup::reader::{FileData, ReadRange, Reader};
use weft_backup::record::{Contents, Earlier, Entry};
use weft_volume::{Change, RunKind};

/// One read has up to 1 MiB.
const SEGMENTS_PER_READ: u64 = 16;
const READS_AT_ONCE: usize = 16;
/// Pages of the parent that are fetched ahead.
const PAGES_AT_ONCE: usize = 8;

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

/// The bytes of each pack that some names use.
pub(crate) fn uses_of(names: &[Name]) -> BTreeMap<PackId, u64> {
    let mut uses = BTreeMap::new();
    for (pack, bytes) in names.iter().flat_map(|name| name.pages.values()).flat_map(|page| &page.uses) {
        *uses.entry(*pack).or_default() += u64::from(*bytes);
    }
    uses
}

pub(crate) struct Upload<'a> {
    pub repository: &'a Repository,
    pub parent: Option<&'a Manifest>,
    /// The new index names none of these.
    pub retired: BTreeSet<PackId>,
    pub uploaded: Uploaded,
    pub packer: Packer<'a>,
    pub progress: &'a Progress,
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
    size_bytes: u64,
    /// From here on the earlier version does not count. `None`: all of it does.
    cut_bytes: Option<u64>,
    read: &'a ReadRange,
}

impl<'a> Upload<'a> {
    pub async fn names(&mut self, source: &mut impl Source) -> Result<Vec<Name>> {
        let mut names = Vec::new();
        while let Some((mut record, data)) = source.next_name().await? {
            let pages = match (&mut record, data) {
                (Record::Entry(Entry { contents: Contents::File { size_bytes, earlier }, .. }), Some(data)) => {
                    self.file(names.len() as u32, *size_bytes, earlier.take(), data).await?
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
        name: u32,
        size_bytes: u64,
        earlier: Option<Earlier>,
        data: FileData,
    ) -> Result<BTreeMap<u64, PageRef>> {
        let kept_bytes = earlier.as_ref().map_or(0, |earlier| earlier.kept_bytes);
        let (earlier_bytes, earlier) = earlier.map(|earlier| self.in_parent(&earlier)).transpose()?.unzip();
        let kept = earlier.into_iter().flat_map(|pages| pages.range(..kept_bytes.div_ceil(PAGE_SPAN_BYTES)));
        let earlier = kept.map(|(index, page)| (*index, page)).collect::<Vec<_>>().into_iter().peekable();
        let cut_bytes = (Some(kept_bytes) < earlier_bytes).then_some(kept_bytes);
        let file = File { name, size_bytes, cut_bytes, read: &data.read };

        let (repository, retired) = (self.repository, self.retired.clone());
        let load = async |plan: PagePlan<'a>| {
            let is_cut = cut_bytes.is_some_and(|cut| cut < (plan.index + 1) * PAGE_SPAN_BYTES);
            let stays = |page: &PageRef| !page.uses.keys().any(|pack| retired.contains(pack));
            if plan.to_read.is_empty() && plan.zeros.is_empty() && !is_cut && plan.earlier.is_some_and(stays) {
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
                Some(page) => self.page(&file, plan, page).await?,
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

    async fn page(&mut self, file: &File<'_>, plan: PagePlan<'_>, mut page: Page) -> Result<Option<PageRef>> {
        let PagePlan { index, mut to_read, zeros, .. } = plan;
        if let Some(cut_bytes) = file.cut_bytes {
            page.split_off(&cut_bytes.div_ceil(SEGMENT_BYTES));
            let halved = cut_bytes / SEGMENT_BYTES;
            to_read.extend(page.contains_key(&halved).then_some(halved).filter(|_| !planted(Mutant::KeepCutSegment)));
        }
        page.retain(|segment, _| !zeros.contains(segment));
        to_read.extend(page.iter().filter(|(_, blob)| self.retired.contains(&blob.pack)).map(|(segment, _)| *segment));
        page.retain(|segment, _| !to_read.contains(segment));

        let end = SegmentId { name: file.name, index: (index + 1) * SEGMENTS_PER_PAGE };
        for (segment, blob) in self.uploaded.take_before(self.repository, end).await? {
            if segment.name == file.name && to_read.remove(&segment.index) {
                page.insert(segment.index, blob);
            }
        }
        let reads = stream::iter(runs(&to_read)).map(|run| compressed(file, run)).buffered(READS_AT_ONCE);
        let mut reads = pin!(reads);
        while let Some(segments) = reads.try_next().await? {
            for (index, frame) in segments {
                page.insert(index, self.packer.add(Some(SegmentId { name: file.name, index }), frame).await?);
            }
        }
        if page.is_empty() {
            return Ok(None);
        }
        let (blob, mut uses) = (self.packer.add(None, encode(&page)?).await?, BTreeMap::new());
        page.values().chain([&blob]).for_each(|blob: &Blob| *uses.entry(blob.pack).or_default() += blob.bytes);
        Ok(Some(PageRef { blob, uses }))
    }
}

/// Without the earlier page, every segment of its span has to be read.
async fn load_page<'a>(
    repository: &Repository,
    mut plan: PagePlan<'a>,
    size_bytes: u64,
) -> Result<(PagePlan<'a>, Page)> {
    let Some(earlier) = plan.earlier else { return Ok((plan, Page::new())) };
    match repository.read_page(earlier).await {
        Err(error) if error.is_damage() => {
            let first = plan.index * SEGMENTS_PER_PAGE;
            plan.to_read.extend(first..size_bytes.div_ceil(SEGMENT_BYTES).min(first + SEGMENTS_PER_PAGE));
            Ok((plan, Page::new()))
        }
        page => Ok((plan, page?)),
    }
}

impl Repository {
    pub(crate) async fn read_page(&self, page: &PageRef) -> Result<Page> {
        let frames = self.read_blobs(&[page.blob]).await?;
        frames.first().and_then(|frame| decode(frame)).ok_or_else(|| Error::Damaged(page.blob.pack.name()))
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

/// The segments of a run that are not all zeros.
async fn compressed(file: &File<'_>, run: Range<u64>) -> Result<Vec<(u64, Vec<u8>)>> {
    let bytes: Bytes = (file.read)(run.start * SEGMENT_BYTES..file.size_bytes.min(run.end * SEGMENT_BYTES)).await?;
    aside(move || {
        let segments = run.zip(bytes.chunks(SEGMENT_BYTES as usize));
        let with_data = segments.filter(|(_, bytes)| bytes.iter().any(|byte| *byte != 0));
        with_data.map(|(index, bytes)| Ok((index, keys::compress(bytes)?))).collect()
    })
    .await?
}

/// Computes on another core.
pub(crate) async fn aside<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(|why| Error::store("compute on another thread", why))
}
