//! Turns a backup, or a part of it, into the records of a snapshot.
//!
//! Guarantees: only decrypted bytes are passed on, and the last record only after all others. Must not know: who takes the records.

use crate::error::{Error, Result};
use crate::format::{BackupId, Blob, Manifest, Name, Page, SEGMENT_BYTES};
use crate::keys;
use crate::repository::Repository;
use crate::upload::{Progress, aside};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::Ordering;
use tokio::sync::mpsc;
use weft_backup::record::{Contents, Entry, MAX_DATA_BYTES, Named};
use weft_backup::{Header, Record, TreePath};

const PAGES_AT_ONCE: usize = 4;
const READS_AT_ONCE: usize = 8;
const SEGMENTS_PER_READ: usize = 64;
/// To fetch this much in vain is cheaper than another request.
const MAX_GAP_BYTES: u64 = 128 << 10;

impl Repository {
    /// Sends what the backup has at and below `path`, as a snapshot of that path.
    ///
    /// # Errors
    /// When it has no such path, or is damaged; [`weft_backup::Error::BrokenOff`] when nobody takes the records.
    pub async fn restore(
        &self,
        backup: BackupId,
        path: &TreePath,
        snapshot: Named,
        progress: &Progress,
        to: mpsc::Sender<Record>,
    ) -> Result {
        let manifest = self.manifest(backup).await?;
        let names = select(&manifest, path)?;
        progress.total_bytes.store(names.iter().map(|(record, _)| size_of(record)).sum(), Ordering::Relaxed);
        let put = async |record| to.send(record).await.map_err(|_| Error::from(weft_backup::Error::BrokenOff));
        put(Record::Begin(Header { snapshot, taken: manifest.summary.taken, path: path.clone(), base: None })).await?;
        let mut done_bytes = 0;
        for (record, name) in names {
            let size_bytes = size_of(&record);
            put(record).await?;
            let pages = stream::iter(name.pages.values()).map(|page| self.read_page(page)).buffered(PAGES_AT_ONCE);
            let reads = pages.map_ok(|page| stream::iter(reads_of(page).into_iter().map(Ok))).try_flatten();
            let mut reads =
                pin!(reads.map_ok(|read| self.fetch(read, size_bytes, progress)).try_buffered(READS_AT_ONCE));
            while let Some(pieces) = reads.try_next().await? {
                for (offset, bytes) in pieces {
                    progress.done_bytes.fetch_max(done_bytes + offset, Ordering::Relaxed);
                    put(Record::Data { offset, bytes: bytes.into() }).await?;
                }
            }
            done_bytes += size_bytes;
        }
        put(Record::End).await
    }

    /// Returns bytes of the file behind their offsets, neighbours joined.
    async fn fetch(&self, read: Vec<(Blob, u64)>, size_bytes: u64, progress: &Progress) -> Result<Vec<(u64, Vec<u8>)>> {
        let (blobs, segments): (Vec<Blob>, Vec<u64>) = read.into_iter().unzip();
        let frames = self.read_blobs(&blobs).await?;
        progress.transferred_bytes.fetch_add(blobs.iter().map(|blob| u64::from(blob.bytes)).sum(), Ordering::Relaxed);
        let expand = move || {
            let mut pieces: Vec<(u64, Vec<u8>)> = Vec::new();
            for (segment, frame) in segments.into_iter().zip(frames) {
                let offset = segment.checked_mul(SEGMENT_BYTES)?;
                let mut bytes = keys::expand(&frame, SEGMENT_BYTES as usize)?;
                bytes.truncate(size_bytes.saturating_sub(offset).min(SEGMENT_BYTES) as usize);
                match pieces.last_mut() {
                    Some((start, joined))
                        if *start + joined.len() as u64 == offset && !offset.is_multiple_of(MAX_DATA_BYTES) =>
                    {
                        joined.extend(bytes);
                    }
                    _ => pieces.push((offset, bytes)),
                }
            }
            Some(pieces)
        };
        aside(expand).await?.ok_or_else(|| Error::Damaged(blobs[0].pack.name()))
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
fn reads_of(page: Page) -> Vec<Vec<(Blob, u64)>> {
    let mut blobs: Vec<(Blob, u64)> = page.into_iter().map(|(segment, blob)| (blob, segment)).collect();
    blobs.sort_unstable();
    let is_near =
        |a: &(Blob, u64), b: &(Blob, u64)| a.0.pack == b.0.pack && b.0.range().start <= a.0.range().end + MAX_GAP_BYTES;
    blobs.chunk_by(is_near).flat_map(|near| near.chunks(SEGMENTS_PER_READ)).map(<[_]>::to_vec).collect()
}
