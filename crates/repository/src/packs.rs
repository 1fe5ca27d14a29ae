//! Gathers blobs into packs and uploads them, finds the segments in the packs of an interrupted run, and reads blobs back.
//!
//! Guarantees: every pack has a new name, so a resumed run overwrites none; two packs at most are in memory while one is filled.

use crate::error::{Error, Result};
use crate::format::{BackupId, Blob, PACKS, PackId, PackSize, SegmentId, TableOfContents};
use crate::keys::{self, ObjectKey, RepositoryKey};
use crate::parity;
use crate::repository::{REQUESTS_AT_ONCE, Repository, decode, encode};
use futures_util::stream::{self, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::mpsc;

/// A pack's name and its body.
pub(crate) type FullPack = (PackId, Vec<u8>);

struct OpenPack {
    id: PackId,
    key: ObjectKey,
    body: Vec<u8>,
    contents: TableOfContents,
}

pub(crate) struct Packer<'a> {
    key: &'a RepositoryKey,
    run: BackupId,
    pack_bytes: usize,
    open: Option<OpenPack>,
    full: mpsc::Sender<FullPack>,
    pub sizes: BTreeMap<PackId, PackSize>,
}

impl<'a> Packer<'a> {
    pub fn new(key: &'a RepositoryKey, run: BackupId, pack_bytes: usize, full: mpsc::Sender<FullPack>) -> Self {
        Self { key, run, pack_bytes, open: None, full, sizes: BTreeMap::new() }
    }

    pub async fn add(&mut self, segment: Option<SegmentId>, frame: Vec<u8>) -> Result<Blob> {
        let mut pack = match self.open.take() {
            Some(pack) => pack,
            None => {
                let id = PackId { run: self.run, random: keys::random()? };
                OpenPack { id, key: self.key.of_pack(&id.name())?, body: Vec::new(), contents: Vec::new() }
            }
        };
        let offset = pack.body.len() as u32;
        let sealed = pack.key.seal(offset, frame)?;
        let blob = Blob { pack: pack.id, offset, bytes: sealed.len() as u32 };
        pack.body.extend(sealed);
        pack.contents.push((segment, blob.bytes));
        let is_full = pack.body.len() >= self.pack_bytes;
        self.open = Some(pack);
        if is_full {
            self.close().await?;
        }
        Ok(blob)
    }

    pub async fn close(&mut self) -> Result {
        let Some(OpenPack { id, key, mut body, contents }) = self.open.take() else { return Ok(()) };
        let blob_bytes = body.len() as u32;
        body.extend(key.seal(blob_bytes, encode(&contents)?)?);
        body.extend(blob_bytes.to_le_bytes());
        self.sizes.insert(id, PackSize { blob_bytes, object_bytes: parity::object_bytes(body.len()) as u32 });
        self.full.send((id, body)).await.map_err(|_| weft_backup::Error::BrokenOff.into())
    }
}

/// Each blob of a pack, with the segment that it holds.
fn blobs_of(pack: PackId, contents: TableOfContents) -> impl Iterator<Item = (Option<SegmentId>, Blob)> {
    contents.into_iter().scan(0u32, move |offset, (segment, bytes)| {
        Some((segment, Blob { pack, offset: std::mem::replace(offset, offset.saturating_add(bytes)), bytes }))
    })
}

/// Whether every blob in a pack's body decrypts.
pub(crate) fn is_sound(key: &RepositoryKey, pack: PackId, body: &[u8]) -> bool {
    let check = || {
        let (key, (body, offset)) = (key.of_pack(&pack.name()).ok()?, body.split_last_chunk()?);
        let offset = u32::from_le_bytes(*offset);
        let contents = decode(&key.open(offset, body.get(offset as usize..)?)?)?;
        blobs_of(pack, contents).try_for_each(|(_, blob)| open_blob(&key, blob, body, 0).map(drop))
    };
    check().is_some()
}

/// `bytes` begin at `start` in the pack.
fn open_blob(key: &ObjectKey, blob: Blob, bytes: &[u8], start: u32) -> Option<Vec<u8>> {
    let at = blob.offset.checked_sub(start)? as usize;
    key.open(blob.offset, bytes.get(at..at + blob.bytes as usize)?)
}

impl Repository {
    /// Decrypts blobs of one pack, which come in rising order, with one request. If one is damaged, the whole pack is fetched for its
    /// parity.
    pub(crate) async fn read_blobs(&self, blobs: &[Blob]) -> Result<Vec<Vec<u8>>> {
        let (Some(first), Some(last)) = (blobs.first(), blobs.last()) else { return Ok(Vec::new()) };
        let name = first.pack.name();
        let key = self.key.of_pack(&name)?;
        let open = |bytes: &[u8], start| blobs.iter().map(|blob| open_blob(&key, *blob, bytes, start)).collect();
        if let Some(frames) =
            open(&self.bucket.get_range(&name, first.range().start..last.range().end).await?, first.offset)
        {
            return Ok(frames);
        }
        let body = parity::recover(self.bucket.get(&name).await?.into());
        let frames: Option<_> = body.and_then(|(body, _)| open(&body, 0));
        self.note_damage(&name, frames.is_some()).await;
        frames.ok_or(Error::Damaged(name))
    }

    /// With the bytes of all its other blobs.
    async fn table_of_contents(&self, pack: PackId, object_bytes: u32) -> Result<(TableOfContents, u32)> {
        let name = pack.name();
        let damaged = || Error::Damaged(name.clone());
        let end =
            parity::body_bytes(object_bytes as usize).and_then(|body| body.checked_sub(4)).ok_or_else(damaged)? as u32;
        let offset = self.bucket.get_range(&name, end.into()..u64::from(end) + 4).await?;
        let offset = u32::from_le_bytes(offset[..].try_into().map_err(|_| damaged())?);
        let bytes = end.checked_sub(offset).filter(|bytes| *bytes > 0).ok_or_else(damaged)?;
        let frames = self.read_blobs(&[Blob { pack, offset, bytes }]).await?;
        Ok((frames.first().and_then(|frame| decode(frame)).ok_or_else(damaged)?, offset))
    }
}

/// The segments that earlier attempts of a run have uploaded. Only the tables of the packs around the current page are in memory.
#[derive(Default)]
pub(crate) struct Uploaded {
    /// Each behind its first segment.
    unread: BTreeSet<(SegmentId, PackId)>,
    segments: BTreeMap<SegmentId, Blob>,
    pub sizes: BTreeMap<PackId, PackSize>,
}

impl Uploaded {
    pub async fn find(repository: &Repository, run: BackupId, bad: &BTreeSet<PackId>) -> Result<Self> {
        let listed = repository.bucket.list(&run.name_in(PACKS)).await?.into_iter();
        let packs =
            listed.filter_map(|object| Some((PackId::of_object(&object.name)?, u32::try_from(object.bytes).ok()?)));
        let read = async |(pack, bytes)| (pack, bytes, repository.table_of_contents(pack, bytes).await);
        let tables = stream::iter(packs.filter(|(pack, _)| !bad.contains(pack))).map(read).buffered(REQUESTS_AT_ONCE);
        let (mut tables, mut uploaded) = (std::pin::pin!(tables), Self::default());
        while let Some((pack, object_bytes, table)) = tables.next().await {
            if table.as_ref().is_err_and(Error::is_damage) {
                continue;
            }
            let (contents, blob_bytes) = table?;
            uploaded.sizes.insert(pack, PackSize { blob_bytes, object_bytes });
            uploaded.unread.extend(contents.iter().find_map(|(segment, _)| Some(((*segment)?, pack))));
        }
        Ok(uploaded)
    }

    /// Those before `end`. Each call has to name a later one.
    pub async fn take_before(&mut self, repository: &Repository, end: SegmentId) -> Result<BTreeMap<SegmentId, Blob>> {
        while let Some(&(_, pack)) = self.unread.first().filter(|(first, _)| *first < end) {
            self.unread.pop_first();
            let (contents, _) = repository.table_of_contents(pack, self.sizes[&pack].object_bytes).await?;
            self.segments.extend(blobs_of(pack, contents).filter_map(|(segment, blob)| Some((segment?, blob))));
        }
        let rest = self.segments.split_off(&end);
        Ok(std::mem::replace(&mut self.segments, rest))
    }
}
