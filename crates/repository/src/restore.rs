//! Turns a backup, or a part of it, into the records of a snapshot.
//!
//! Guarantees: only decrypted bytes are passed on, in the order of their offsets, and the last record only after all others. Data that
//! are lost end the restore, unless the caller asks for their ranges. Must not know: who takes the records.

use crate::error::{Error, Result};
use crate::format::{BackupId, Blob, Manifest, Name, PAGE_SPAN_BYTES, PackId, Page, PageRef, SEGMENT_BYTES};
use crate::keys;
use crate::repository::Repository;
use crate::upload::{Progress, aside};
use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::{Semaphore, mpsc};
use weft_backup::reader::Position;
use weft_backup::record::{Contents, Entry, MAX_DATA_BYTES, Named, Sharing};
use weft_backup::{Header, LEAST_SHARED_BYTES, Record, TreePath};
use weft_types::BLOCK_SIZE;

const SAMPLES: usize = 16;
/// Pages whose segments a forecast keeps in memory.
const PAGES_COMPARED: u64 = 256;
const PAGES_AT_ONCE: usize = 8;
/// So many segments are fetched and put in order together: 16 MiB.
const SEGMENTS_PER_WINDOW: usize = 256;
const WINDOWS_AT_ONCE: usize = 6;
const REQUESTS_AT_ONCE: usize = 64;
const SEGMENTS_PER_READ: usize = 64;
/// To fetch this much in vain is cheaper than another request.
const MAX_GAP_BYTES: u64 = 128 << 10;

/// Segments by their index in the file, expanded. An error says why one is lost.
pub(crate) type Segments = BTreeMap<u64, Result<Vec<u8>>>;

/// What a restore has left as zeros.
#[derive(Default)]
pub struct Losses {
    pub ranges: RefCell<Vec<(TreePath, Range<u64>)>>,
    /// Set before any record behind the first range is sent.
    pub any: Arc<AtomicBool>,
}

pub struct Restore<'a> {
    pub repository: &'a Repository,
    pub backup: BackupId,
    /// What the backup has at and below this is sent, as a snapshot of this path.
    pub path: &'a TreePath,
    pub snapshot: Named,
    /// The data before this are left out.
    pub from: Option<Position>,
    /// With this it goes on past lost data.
    pub losses: Option<&'a Losses>,
    pub progress: &'a Progress,
    /// For a volume, where a file can share its data with a relative.
    pub sends_samples: bool,
}

/// A segment is larger than a block, and the holes around sparse data must not take space in the volume.
fn without_outer_zeros(bytes: &[u8]) -> std::ops::Range<usize> {
    let has_data = |block: &[u8]| block != &[0; BLOCK_SIZE][..block.len()];
    let (first, last) = (bytes.chunks(BLOCK_SIZE).position(has_data), bytes.chunks(BLOCK_SIZE).rposition(has_data));
    first.unwrap_or(0) * BLOCK_SIZE..bytes.len().min((last.unwrap_or(0) + 1) * BLOCK_SIZE)
}

/// A part is copied, because a session keeps unflushed writes and budgets them by their length. A slice would hold its whole segment.
fn data_record(offset: u64, bytes: Vec<u8>) -> Record {
    let kept = without_outer_zeros(&bytes);
    let offset = offset + kept.start as u64;
    let bytes = if kept.len() == bytes.len() { bytes } else { bytes[kept].to_vec() };
    Record::Data { offset, bytes: bytes.into() }
}

impl Restore<'_> {
    /// # Errors
    /// When the backup has no such path, or is damaged; [`weft_backup::Error::BrokenOff`] when the records are not taken.
    pub async fn send(&self, to: mpsc::Sender<Record>) -> Result {
        let Self { path, progress, .. } = *self;
        let manifest = self.repository.manifest(self.backup).await?;
        let names = select(&manifest, path)?;
        progress.total_bytes.store(names.iter().map(|(record, _)| size_of(record)).sum(), Ordering::Relaxed);
        let put = async |record| to.send(record).await.map_err(|_| Error::from(weft_backup::Error::BrokenOff));
        let (snapshot, taken) = (self.snapshot.clone(), manifest.summary.taken);
        put(Record::Begin(Header { snapshot, taken, path: path.clone(), base: None })).await?;
        let mut done_bytes = 0;
        for (record, name) in names {
            if let Record::Entry(Entry {
                path, contents: Contents::File { size_bytes: LEAST_SHARED_BYTES.., .. }, ..
            }) = &record
                && self.sends_samples
                && self.start_in(path) == Some(0)
            {
                put(Record::Sharing(Sharing::Samples(self.samples(name).await?))).await?;
            }
            put(record.clone()).await?;
            if let Record::Entry(Entry { path, contents: Contents::File { size_bytes, .. }, .. }) = &record {
                let put_data = async |offset, bytes: Vec<u8>| {
                    progress.done_bytes.fetch_max(done_bytes + offset, Ordering::Relaxed);
                    put(data_record(offset, bytes)).await
                };
                self.file(path, name, *size_bytes, put_data).await?;
                done_bytes += size_bytes;
            }
        }
        put(Record::End).await
    }

    /// Blocks that are spread over a file's data. The restore itself reports those that are lost.
    async fn samples(&self, name: &Name) -> Result<Vec<(u64, Bytes)>> {
        let spread = |count: usize, wanted: usize| count.div_ceil(wanted).max(1);
        let pages = name.pages.values().step_by(spread(name.pages.len(), SAMPLES));
        let (per_page, mut chosen) = (SAMPLES / pages.len().max(1), Page::new());
        for page in join_all(pages.map(|page| self.repository.read_page(page.blob))).await.into_iter().flatten() {
            let step = spread(page.len(), per_page);
            chosen.extend(page.into_iter().skip(step / 2).step_by(step));
        }
        let segments = self.repository.fetch(&chosen, &Semaphore::new(SAMPLES), &Progress::default()).await?;
        let block_of = |(index, bytes): (u64, Result<Vec<u8>>)| {
            let bytes = bytes.ok()?;
            let start = without_outer_zeros(&bytes).start;
            Some((
                index * SEGMENT_BYTES + start as u64,
                Bytes::copy_from_slice(bytes[start..].chunks(BLOCK_SIZE).next()?),
            ))
        };
        Ok(segments.into_iter().filter_map(block_of).collect())
    }

    /// An estimate of the space that the records take, where clones share their segments. It reads the list of each file's segments.
    ///
    /// # Errors
    /// When the backup cannot be read.
    pub async fn data_bytes(&self) -> Result<u64> {
        let (manifest, mut segments) = (self.repository.manifest(self.backup).await?, 0_u64);
        // Which segments are shared is counted on a part of them, so that memory stays bounded.
        let stride = (manifest.pages().count() as u64).div_ceil(PAGES_COMPARED).max(1);
        let (mut compared, mut distinct) = (0_u64, BTreeSet::new());
        for (record, name) in select(&manifest, self.path)? {
            let Record::Entry(Entry { path, .. }) = &record else { continue };
            let start = self.start_in(path).unwrap_or(u64::MAX);
            let pages =
                name.pages.range(start / PAGE_SPAN_BYTES..).map(|(_, page)| self.repository.read_page(page.blob));
            let mut pages = stream::iter(pages).buffer_unordered(PAGES_AT_ONCE);
            while let Some(page) = pages.next().await {
                // The restore itself reports a page that is lost.
                for (index, segment) in page.unwrap_or_default().range(start.div_ceil(SEGMENT_BYTES)..) {
                    segments += 1;
                    if index.is_multiple_of(stride) {
                        compared += 1;
                        distinct.insert((*index, segment.blob));
                    }
                }
            }
        }
        Ok((segments * distinct.len() as u64).checked_div(compared).unwrap_or(segments) * SEGMENT_BYTES)
    }

    /// Where the data of a file begin that the receiver lacks. `None` if it has all.
    fn start_in(&self, path: &TreePath) -> Option<u64> {
        match &self.from {
            Some(done) if *path < done.path => None,
            Some(done) if *path == done.path => Some(done.offset),
            _ => Some(0),
        }
    }

    async fn file(
        &self,
        path: &TreePath,
        name: &Name,
        size_bytes: u64,
        put: impl AsyncFn(u64, Vec<u8>) -> Result,
    ) -> Result {
        let Some(start) = self.start_in(path) else { return Ok(()) };
        let (repository, requests) = (self.repository, Semaphore::new(REQUESTS_AT_ONCE));
        let windows_of = async |(index, page): (&u64, &PageRef)| match repository.read_page(page.blob).await {
            Ok(page) => {
                let segments: Vec<_> =
                    page.into_iter().filter(|(segment, _)| segment * SEGMENT_BYTES >= start).collect();
                segments
                    .chunks(SEGMENTS_PER_WINDOW)
                    .map(|window| Ok(window.iter().copied().collect::<Page>()))
                    .collect()
            }
            Err(error) => vec![Err((*index, error))],
        };
        let pages = stream::iter(name.pages.range(start / PAGE_SPAN_BYTES..)).map(windows_of).buffered(PAGES_AT_ONCE);
        let fetch = async |window: std::result::Result<Page, (u64, Error)>| match window {
            Ok(window) => Ok(Ok(repository.fetch(&window, &requests, self.progress).await?)),
            Err((index, error)) if error.is_damage() => Ok(Err((index, error))),
            Err((_, error)) => Err(error),
        };
        // Requests go on while the receiver is busy.
        let (fetched, mut windows) = mpsc::channel(1);
        let fetching = async move {
            let mut all = pin!(pages.flat_map(stream::iter).map(fetch).buffered(WINDOWS_AT_ONCE));
            while let Some(window) = all.next().await {
                if fetched.send(window).await.is_err() {
                    break;
                }
            }
            Ok(())
        };
        let sending = async {
            while let Some(window) = windows.recv().await {
                match window? {
                    Ok(segments) => self.window(path, segments, size_bytes, &put).await?,
                    Err((page, error)) => {
                        self.lose(path, page * PAGE_SPAN_BYTES..size_bytes.min((page + 1) * PAGE_SPAN_BYTES), error)?
                    }
                }
            }
            Ok(())
        };
        tokio::try_join!(fetching, sending).map(drop)
    }

    /// Neighbouring segments go as one record.
    async fn window(
        &self,
        path: &TreePath,
        segments: Segments,
        size_bytes: u64,
        put: &impl AsyncFn(u64, Vec<u8>) -> Result,
    ) -> Result {
        let (mut start, mut joined) = (0, Vec::new());
        for (segment, bytes) in segments {
            let offset = segment * SEGMENT_BYTES;
            let is_joined =
                bytes.is_ok() && start + joined.len() as u64 == offset && !offset.is_multiple_of(MAX_DATA_BYTES);
            if !is_joined && !joined.is_empty() {
                put(start, std::mem::take(&mut joined)).await?;
            }
            start = offset - joined.len() as u64;
            let length = size_bytes.saturating_sub(offset).min(SEGMENT_BYTES);
            match bytes {
                Ok(bytes) => joined.extend_from_slice(&bytes[..bytes.len().min(length as usize)]),
                Err(error) => self.lose(path, offset..offset + length, error)?,
            }
        }
        if joined.is_empty() { Ok(()) } else { put(start, joined).await }
    }

    fn lose(&self, path: &TreePath, bytes: Range<u64>, cause: Error) -> Result {
        let Some(losses) = self.losses else {
            return Err(Error::Lost { path: path.clone(), offset: bytes.start, cause: Box::new(cause) });
        };
        losses.any.store(true, Ordering::SeqCst);
        let mut ranges = losses.ranges.borrow_mut();
        match ranges.last_mut() {
            Some((of, last)) if of == path && last.end == bytes.start => last.end = bytes.end,
            _ => ranges.push((path.clone(), bytes)),
        }
        Ok(())
    }
}

impl Repository {
    pub(crate) async fn fetch(&self, segments: &Page, requests: &Semaphore, progress: &Progress) -> Result<Segments> {
        let read = async |read: Vec<(Blob, u64)>| {
            let (blobs, indexes): (Vec<Blob>, Vec<u64>) = read.into_iter().unzip();
            let (pack, _turn) = (blobs[0].pack, requests.acquire().await);
            let lost = |why: fn(String) -> Error| {
                indexes.iter().map(|index| (*index, Err(why(pack.name())))).collect::<Vec<_>>()
            };
            if pack == PackId::UNREADABLE {
                return Ok(lost(|_| Error::NeverRead));
            }
            let frames = match self.read_each(&blobs).await {
                Err(Error::Missing(_)) => return Ok(lost(Error::Missing)),
                Err(Error::Damaged(_)) => return Ok(lost(Error::Damaged)),
                frames => frames?,
            };
            progress
                .transferred_bytes
                .fetch_add(blobs.iter().map(|blob| u64::from(blob.bytes)).sum(), Ordering::Relaxed);
            let expand = move |frame: Option<Vec<u8>>| {
                frame
                    .and_then(|frame| keys::expand(&frame, SEGMENT_BYTES as usize))
                    .ok_or_else(|| Error::Damaged(pack.name()))
            };
            aside(move || indexes.into_iter().zip(frames.into_iter().map(expand)).collect()).await
        };
        let reads = stream::iter(reads_of(segments)).map(read).buffer_unordered(REQUESTS_AT_ONCE);
        Ok(reads.try_concat().await?.into_iter().collect())
    }
}

const fn size_of(record: &Record) -> u64 {
    if let Record::Entry(Entry { contents: Contents::File { size_bytes, .. }, .. }) = record { *size_bytes } else { 0 }
}

/// The records at, below and above `top`, each with the name that has its data.
fn select<'m>(manifest: &'m Manifest, top: &TreePath) -> Result<Vec<(Record, &'m Name)>> {
    // For each path the entry that it leads to, and for each such entry its first selected path.
    let (mut entries, mut selected_as) = (BTreeMap::<&TreePath, (&Entry, &Name)>::new(), BTreeMap::new());
    let mut selected = Vec::new();
    for name in &manifest.names {
        let (path, found) = match &name.record {
            Record::Entry(entry) => (&entry.path, Some((entry, name))),
            Record::HardLink { path, to } => (path, entries.get(to).copied()),
            _ => continue,
        };
        let Some((entry, holder)) = found else { continue };
        entries.insert(path, (entry, holder));
        if path.is_within(top) || top.is_within(path) {
            selected.push(match *selected_as.entry(&entry.path).or_insert(path) {
                first if first == path => (Record::Entry(Entry { path: path.clone(), ..entry.clone() }), holder),
                first => (Record::HardLink { path: path.clone(), to: first.clone() }, name),
            });
        }
    }
    let is_held = entries.contains_key(top) && top.is_within(&manifest.summary.origin.path);
    if is_held { Ok(selected) } else { Err(Error::NotInBackup(top.clone())) }
}

/// The segments of a page, those together that lie near one another in one pack.
fn reads_of(page: &Page) -> Vec<Vec<(Blob, u64)>> {
    let mut blobs: Vec<(Blob, u64)> = page.iter().map(|(index, segment)| (segment.blob, *index)).collect();
    blobs.sort_unstable();
    let is_near =
        |a: &(Blob, u64), b: &(Blob, u64)| a.0.pack == b.0.pack && b.0.range().start <= a.0.range().end + MAX_GAP_BYTES;
    blobs.chunk_by(is_near).flat_map(|near| near.chunks(SEGMENTS_PER_READ)).map(<[_]>::to_vec).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_of_one_block_does_not_hold_the_memory_of_its_segment() {
        let mut segment = vec![0; SEGMENT_BYTES as usize];
        segment[BLOCK_SIZE..2 * BLOCK_SIZE].fill(7);
        let Record::Data { offset, bytes } = data_record(SEGMENT_BYTES, segment) else { panic!("no data") };
        assert_eq!((offset, &bytes[..]), (SEGMENT_BYTES + BLOCK_SIZE as u64, &[7; BLOCK_SIZE][..]));
        assert_eq!(bytes.try_into_mut().unwrap().capacity(), BLOCK_SIZE);
    }

    #[test]
    fn only_whole_blocks_of_zeros_around_the_data_are_left_out() {
        for (places, kept) in [([0, 0], 0..4096), ([4096, 12_288], 4096..16_384), ([8191, 20_999], 4096..21_000)] {
            let mut bytes = vec![0; 21_000];
            places.into_iter().for_each(|place| bytes[place] = 1);
            assert_eq!(without_outer_zeros(&bytes), kept);
        }
    }
}
