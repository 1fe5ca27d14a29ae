//! Gathers blobs into packs and uploads them, finds the segments in the packs of an interrupted run, and reads blobs back.
//!
//! Guarantees: every pack has a new name, so a resumed run overwrites none; a full pack waits for a free upload before the next is begun.

use crate::error::{Error, Result};
use crate::extension::{decode, encode};
use crate::format::{
    BackupId, Blob, Digest, PACKS, PackId, PackSize, Packed, Page, Segment, SegmentId, TableOfContents,
};
use crate::keys::{self, ObjectKey, RepositoryKey, TAG_BYTES};
use crate::parity::{self, GUARD_BYTES};
use crate::repository::{REQUESTS_AT_ONCE, Repository};
use crate::upload::aside;
use bytes::Bytes;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::mpsc;

/// To list the packs of more runs one by one takes longer than to list all.
const MOST_RUNS_LISTED: usize = 64;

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
    /// Random. The names of its packs count on from it, so that they compress in a manifest.
    attempt: [u8; 8],
    pack_bytes: usize,
    open: Option<OpenPack>,
    full: mpsc::Sender<FullPack>,
    pub sizes: BTreeMap<PackId, PackSize>,
}

impl<'a> Packer<'a> {
    pub fn new(key: &'a RepositoryKey, run: BackupId, pack_bytes: usize, full: mpsc::Sender<FullPack>) -> Result<Self> {
        Ok(Self { key, run, attempt: keys::random()?, pack_bytes, open: None, full, sizes: BTreeMap::new() })
    }

    pub async fn add(&mut self, segment: Option<(SegmentId, Digest)>, frame: Vec<u8>) -> Result<Blob> {
        let mut pack = match self.open.take() {
            Some(pack) => pack,
            None => {
                let mut id = PackId { run: self.run, random: [0; 12] };
                id.random[..8].copy_from_slice(&self.attempt);
                id.random[8..].copy_from_slice(&(self.sizes.len() as u32).to_be_bytes());
                let contents = vec![Packed { segment: None, bytes: GUARD_BYTES as u32, digest: None }];
                OpenPack { id, key: self.key.of_pack(&id.name())?, body: vec![0; GUARD_BYTES], contents }
            }
        };
        let offset = pack.body.len() as u32;
        let sealed = pack.key.seal(offset, frame)?;
        let blob = Blob { pack: pack.id, offset, bytes: sealed.len() as u32 };
        pack.body.extend(sealed);
        let (segment, digest) = segment.unzip();
        pack.contents.push(Packed { segment, bytes: blob.bytes, digest });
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
        write_guard(&key, &mut body)?;
        let object_bytes = parity::object_bytes(body.len()) as u32;
        self.sizes.insert(id, PackSize { blob_bytes, object_bytes, used_bytes: 0 });
        self.full.send((id, body)).await.map_err(|_| weft_backup::Error::BrokenOff.into())
    }
}

fn write_guard(key: &ObjectKey, body: &mut [u8]) -> Result {
    let (guard, rest) = body.split_at_mut(GUARD_BYTES);
    guard.copy_from_slice(&key.seal(0, parity::guard_of(rest, GUARD_BYTES - TAG_BYTES))?);
    Ok(())
}

/// Each blob of a pack, with the segment that it holds.
fn blobs_of(pack: PackId, contents: TableOfContents) -> impl Iterator<Item = (Option<SegmentId>, Segment)> {
    contents.into_iter().scan(0u32, move |offset, Packed { segment, bytes, digest }| {
        let blob = Blob { pack, offset: std::mem::replace(offset, offset.saturating_add(bytes)), bytes };
        Some((segment, Segment { blob, digest }))
    })
}

/// The blobs in a pack's body that do not decrypt. `None`: nor does its table of contents.
fn bad_blobs(key: &ObjectKey, pack: PackId, body: &[u8]) -> Option<Vec<Blob>> {
    let (body, offset) = body.split_last_chunk()?;
    let offset = u32::from_le_bytes(*offset);
    let blobs =
        blobs_of(pack, decode(&key.open(offset, body.get(offset as usize..)?)?)?).map(|(_, segment)| segment.blob);
    Some(blobs.filter(|blob| open_blob(key, *blob, body, 0).is_none()).collect())
}

/// What is left of a pack.
pub(crate) struct Salvaged {
    pub body: Vec<u8>,
    /// Every blob of the body decrypts.
    pub is_sound: bool,
    /// The object needed no repair.
    pub is_intact: bool,
}

pub(crate) fn salvage(key: &RepositoryKey, pack: PackId, object: Bytes) -> Result<Salvaged> {
    let key = key.of_pack(&pack.name())?;
    let recovered = parity::body_bytes(object.len()).and_then(|_| parity::recover(object.to_vec()));
    let (mut body, is_intact) = recovered.unwrap_or_else(|| (object.to_vec(), false));
    let is_sound = |body: &[u8]| bad_blobs(&key, pack, body).is_some_and(|bad| bad.is_empty());
    let bad = bad_blobs(&key, pack, &body);
    match bad.as_deref() {
        Some([]) => return Ok(Salvaged { body, is_sound: true, is_intact }),
        // The rest decrypts, so this seals the same bytes again.
        Some([Blob { offset: 0, bytes, .. }]) if *bytes as usize == GUARD_BYTES && has_guard(&key, &body) => {
            write_guard(&key, &mut body)?;
        }
        _ => {
            if let Some((guard, rest)) = body.split_at_mut_checked(GUARD_BYTES)
                && let Some(guard) = key.open(0, guard)
            {
                parity::recover_by_guard(rest, &guard);
            }
        }
    }
    Ok(Salvaged { is_sound: is_sound(&body), body, is_intact: false })
}

/// Only a pack with a guard has an extension in its table of contents.
fn has_guard(key: &ObjectKey, body: &[u8]) -> bool {
    let has_extension = || {
        let (body, offset) = body.split_last_chunk()?;
        let offset = u32::from_le_bytes(*offset);
        let table = keys::expand(&key.open(offset, body.get(offset as usize..)?)?, crate::format::MAX_INDEX_BYTES)?;
        Some(!postcard::take_from_bytes::<TableOfContents>(&table).ok()?.1.is_empty())
    };
    has_extension() == Some(true)
}

/// `bytes` begin at `start` in the pack.
fn open_blob(key: &ObjectKey, blob: Blob, bytes: &[u8], start: u32) -> Option<Vec<u8>> {
    let at = blob.offset.checked_sub(start)? as usize;
    key.open(blob.offset, bytes.get(at..at + blob.bytes as usize)?)
}

impl Repository {
    /// Decrypts blobs of one pack, which come in rising order, with one request. If one is damaged, the whole pack is fetched for its
    /// parity. `None` for each that is beyond repair.
    pub(crate) async fn read_each(&self, blobs: &[Blob]) -> Result<Vec<Option<Vec<u8>>>> {
        let (Some(first), Some(last)) = (blobs.first(), blobs.last()) else { return Ok(Vec::new()) };
        let (pack, name) = (first.pack, first.pack.name());
        let key = self.key.of_pack(&name)?;
        let open =
            |bytes: &[u8], start| blobs.iter().map(|blob| open_blob(&key, *blob, bytes, start)).collect::<Vec<_>>();
        let frames = match self.bucket.get_range(&name, first.range().start..last.range().end).await {
            Err(Error::Damaged(_)) => vec![None],
            bytes => open(&bytes?, first.offset),
        };
        if frames.iter().all(Option::is_some) {
            return Ok(frames);
        }
        let mut salvaged = self.salvaged.lock().await;
        if let Some((_, body)) = salvaged.as_ref().filter(|(last, _)| *last == pack) {
            return Ok(open(body, 0));
        }
        let (object, key) = (self.bucket.get(&name).await?, self.key.clone());
        let Salvaged { body, is_sound, .. } = aside(move || salvage(&key, pack, object)).await??;
        self.note_damage(&name, is_sound).await;
        Ok(open(&salvaged.insert((pack, body.into())).1, 0))
    }

    async fn read_blob(&self, blob: Blob) -> Result<Vec<u8>> {
        self.read_each(&[blob]).await?.pop().flatten().ok_or_else(|| Error::Damaged(blob.pack.name()))
    }

    pub(crate) async fn read_page(&self, blob: Blob) -> Result<Page> {
        decode(&self.read_blob(blob).await?).ok_or_else(|| Error::Damaged(blob.pack.name()))
    }

    /// Those of these packs that are not there, or have another length.
    pub(crate) async fn absent(&self, packs: impl IntoIterator<Item = (PackId, PackSize)>) -> Result<BTreeSet<PackId>> {
        let mut absent: BTreeMap<PackId, PackSize> = packs.into_iter().collect();
        let runs: BTreeSet<BackupId> = absent.keys().map(|pack| pack.run).collect();
        let prefixes = match runs.len() {
            ..=MOST_RUNS_LISTED => runs.iter().map(|run| run.name_in(PACKS)).collect(),
            _ => vec![PACKS.to_owned()],
        };
        let listings = stream::iter(&prefixes).map(|prefix| self.bucket.list(prefix)).buffered(REQUESTS_AT_ONCE);
        let mut listings = std::pin::pin!(listings);
        while let Some(listing) = listings.try_next().await? {
            for listed in listing {
                let is_whole =
                    |pack: &PackId| absent.get(pack).is_some_and(|size| listed.bytes == u64::from(size.object_bytes));
                if let Some(pack) = PackId::of_object(&listed.name).filter(is_whole) {
                    absent.remove(&pack);
                }
            }
        }
        Ok(absent.into_keys().collect())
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
        Ok((decode(&self.read_blob(Blob { pack, offset, bytes }).await?).ok_or_else(damaged)?, offset))
    }
}

/// The segments that earlier attempts of a run have uploaded. Only the tables of the packs around the current page are in memory.
#[derive(Default)]
pub(crate) struct Uploaded {
    /// Each behind its first segment.
    unread: BTreeSet<(SegmentId, PackId)>,
    segments: BTreeMap<SegmentId, Segment>,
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
            uploaded.sizes.insert(pack, PackSize { blob_bytes, object_bytes, used_bytes: 0 });
            uploaded.unread.extend(contents.iter().find_map(|packed| Some((packed.segment?, pack))));
        }
        Ok(uploaded)
    }

    /// Those before `end`. Each call has to name a later one.
    pub async fn take_before(
        &mut self,
        repository: &Repository,
        end: SegmentId,
    ) -> Result<BTreeMap<SegmentId, Segment>> {
        while let Some(&(_, pack)) = self.unread.first().filter(|(first, _)| *first < end) {
            self.unread.pop_first();
            let (contents, _) = repository.table_of_contents(pack, self.sizes[&pack].object_bytes).await?;
            self.segments.extend(blobs_of(pack, contents).filter_map(|(id, segment)| Some((id?, segment))));
        }
        let rest = self.segments.split_off(&end);
        Ok(std::mem::replace(&mut self.segments, rest))
    }
}
