//! One backup, from its intent to its commit: intent, packs, manifest, commit marker (decision 0061).
//!
//! Guarantees: it may be killed or paused at any request. A backup that counts has all its packs, whatever prunes run beside it.
//! Must not know: where the snapshot comes from.

use crate::error::{Error, Result};
use crate::format::{BackupId, COMMITS, INTENTS, Intent, MANIFESTS, Manifest, Name, Origin, PackId, Summary};
use crate::mutants::{Mutant, planted};
use crate::packs::{FullPack, Packer, Uploaded};
use crate::repository::Repository;
use crate::upload::{Progress, Source, Upload, aside, uses_of};
use crate::{keys, parity};
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::sync::atomic::Ordering;
use tokio::sync::mpsc;
use weft_backup::{Header, RateLimit};

const PACK_BYTES: u64 = 32 << 20;
const LEAST_PACK_BYTES: u64 = 256 << 10;
/// A pack goes out at the speed of the link. Under a limit it is small enough to keep that short.
const PACK_SECONDS: u64 = 2;

pub(crate) fn pack_bytes(limit_bytes_per_second: Option<NonZeroU64>) -> usize {
    let limited = limit_bytes_per_second.map(|limit| limit.get().saturating_mul(PACK_SECONDS));
    limited.unwrap_or(PACK_BYTES).clamp(LEAST_PACK_BYTES, PACK_BYTES) as usize
}

pub(crate) struct Run<'a> {
    pub repository: &'a Repository,
    pub origin: &'a Origin,
    pub header: &'a Header,
    /// The backup of the header's base.
    pub parent: Option<&'a Manifest>,
    pub bad_packs: &'a BTreeSet<PackId>,
    pub limit_bytes_per_second: Option<NonZeroU64>,
    /// A pack is closed when it has this much.
    pub pack_bytes: usize,
    pub progress: &'a Progress,
}

impl Repository {
    pub(crate) fn path_tag(&self, origin: &Origin) -> u32 {
        self.key.tag(origin.path.as_ref().as_os_str().as_encoded_bytes())
    }

    /// The runs of an origin that have begun and have not ended.
    pub(crate) async fn intents_of(&self, origin: &Origin) -> Result<Vec<(BackupId, Intent)>> {
        let mut intents = Vec::new();
        for id in self.ids_in(INTENTS).await?.into_iter().filter(|id| id.path_tag == self.path_tag(origin)) {
            match self.read::<Intent>(&id.name_in(INTENTS)).await {
                Err(error) if error.is_damage() => {}
                intent => intents.extend(Some((id, intent?)).filter(|(_, intent)| intent.origin == *origin)),
            }
        }
        Ok(intents)
    }
}

impl Run<'_> {
    /// Goes on with an earlier attempt for the same snapshot and parent, and gives up all others. The caller holds the origin's lock.
    pub async fn carry_out(&self, source: &mut impl Source) -> Result<Summary> {
        let Self { repository, origin, .. } = *self;
        let parent = self.parent.map(|parent| parent.summary.id);
        let intent = Intent { origin: origin.clone(), snapshot: self.header.snapshot.id, parent };
        let mut resumed = None;
        for (id, earlier) in repository.intents_of(origin).await? {
            if resumed.is_none() && (earlier == intent || planted(Mutant::ResumeOtherSnapshot)) {
                resumed = Some(id);
            } else {
                repository.bucket.delete(&id.name_in(INTENTS)).await?;
            }
        }
        let summary = match resumed {
            Some(id) => match repository.manifest(id).await {
                Err(Error::Missing(_)) => {
                    self.upload(id, Uploaded::find(repository, id, self.bad_packs).await?, source).await?
                }
                Err(Error::Damaged(name)) => {
                    repository.bucket.delete(&id.name_in(INTENTS)).await?;
                    return Err(Error::Damaged(name));
                }
                manifest => manifest?.summary,
            },
            None => {
                let now = jiff::Timestamp::now().as_millisecond().unsigned_abs();
                let milliseconds = now.max(parent.map_or(0, |parent| parent.milliseconds + 1));
                let id = BackupId {
                    milliseconds,
                    path_tag: repository.path_tag(origin),
                    random: u32::from_le_bytes(keys::random()?),
                };
                repository.write(&id.name_in(INTENTS), &intent).await?;
                self.upload(id, Uploaded::default(), source).await?
            }
        };
        self.commit(&summary).await.map(|()| summary)
    }

    /// Writes the packs, and then the manifest.
    async fn upload(&self, id: BackupId, uploaded: Uploaded, source: &mut impl Source) -> Result<Summary> {
        let Self { repository, parent, progress, .. } = *self;
        let (full, to_put) = mpsc::channel(1);
        let packer = Packer::new(&repository.key, id, self.pack_bytes, full);
        let mut upload = Upload { repository, parent, retired: self.retired(), uploaded, packer, progress };
        let indexing = async move {
            let names = upload.names(source).await?;
            let mut sizes = parent.map(|parent| parent.packs.clone()).unwrap_or_default();
            sizes.append(&mut upload.packer.sizes);
            sizes.append(&mut upload.uploaded.sizes);
            // The channel ends with it.
            drop(upload);
            Ok((names, sizes))
        };
        let ((), (names, mut packs)) = tokio::try_join!(biased; self.put_packs(to_put), indexing)?;
        let uses = uses_of(&names);
        packs.retain(|pack, _| uses.contains_key(pack));
        let added = packs.iter().filter(|(pack, _)| pack.run == id).map(|(_, size)| u64::from(size.object_bytes));
        let summary = self.summary(id, &names, &uses, added.sum());
        let manifest = Manifest { summary, packs, names };
        repository.write(&id.name_in(MANIFESTS), &manifest).await.map(|()| manifest.summary)
    }

    async fn put_packs(&self, mut full: mpsc::Receiver<FullPack>) -> Result {
        let mut limit = RateLimit::new(self.limit_bytes_per_second);
        while let Some((pack, body)) = full.recv().await {
            let object = aside(move || parity::protect(body)).await?;
            let bytes = object.len();
            limit.admit(bytes).await;
            self.repository.bucket.put(&pack.name(), object.into()).await?;
            self.progress.transferred_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        }
        Ok(())
    }

    /// A pack that is mostly unused can be deleted once no backup needs the rest of it.
    fn retired(&self) -> BTreeSet<PackId> {
        let Some(parent) = self.parent else { return BTreeSet::new() };
        let uses = uses_of(&parent.names);
        let retired = parent.packs.iter().filter(|(pack, size)| {
            let is_bad = self.bad_packs.contains(pack) && !planted(Mutant::KeepBadPack);
            is_bad || uses.get(pack).is_some_and(|used| 2 * used < u64::from(size.blob_bytes))
        });
        retired.map(|(pack, _)| *pack).collect()
    }

    fn summary(&self, id: BackupId, names: &[Name], uses: &BTreeMap<PackId, u64>, added_bytes: u64) -> Summary {
        let mut counted = weft_backup::Summary::default();
        names.iter().for_each(|name| counted.count(&name.record));
        Summary {
            id,
            origin: self.origin.clone(),
            snapshot: self.header.snapshot.clone(),
            taken: self.header.taken,
            parent: self.parent.map(|parent| parent.summary.id),
            files: counted.files,
            size_bytes: counted.size_bytes,
            stored_bytes: uses.values().sum(),
            added_bytes,
        }
    }

    /// The manifest exists. If the intent and the parent do too, no sweep has begun that could miss it and delete what it names.
    async fn commit(&self, summary: &Summary) -> Result {
        let (bucket, intent) = (&self.repository.bucket, summary.id.name_in(INTENTS));
        let is_intended =
            async || Ok::<_, Error>(planted(Mutant::CommitWithoutIntent) || bucket.exists(&intent).await?);
        let has_parent = match summary.parent.filter(|_| !planted(Mutant::CommitWithoutParent)) {
            Some(parent) => bucket.exists(&parent.name_in(MANIFESTS)).await?,
            None => true,
        };
        if !has_parent || !is_intended().await? {
            return bucket.delete(&intent).await.and(Err(Error::Overtaken));
        }
        self.repository.write(&summary.id.name_in(COMMITS), summary).await?;
        // A sweep that gave the run up in between deletes the manifest.
        if !is_intended().await? {
            return bucket.delete(&summary.id.name_in(COMMITS)).await.and(Err(Error::Overtaken));
        }
        bucket.delete(&intent).await
    }
}
