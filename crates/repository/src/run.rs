//! One backup, from its intent to its commit: intent, packs, manifest and its copy, commit marker (decision 0061).
//!
//! Guarantees: it may be killed or paused at any request. A backup that counts has all its packs, whatever prunes run beside it.
//! It needs to delete or replace no object. Must not know: where the snapshot comes from.

use crate::error::{Error, Result};
use crate::format::{
    Author, BackupId, COMMITS, COPIES, Facts, INTENTS, Intent, MANIFESTS, Manifest, Origin, PACKS, PackId, Summary,
    TOMBSTONES, Tombstone,
};
use crate::mutants::{Mutant, planted};
use crate::packs::{FullPack, Packer, Uploaded};
use crate::repository::Repository;
use crate::sharing::Donors;
use crate::upload::{Progress, Retired, Source, Upload, aside};
use crate::usage::Usage;
use crate::{keys, parity};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::sync::atomic::Ordering;
use tokio::sync::mpsc;
use weft_backup::{Header, RateLimit};

const PACK_BYTES: u64 = 32 << 20;
const LEAST_PACK_BYTES: u64 = 256 << 10;
/// A pack goes out at the speed of the link. Under a limit it is small enough to keep that short.
const PACK_SECONDS: u64 = 2;
const UPLOADS_AT_ONCE: usize = 4;
/// So many pages are read in a second.
const FEW_PAGES: usize = 256;
/// More are all read only to free this part of the backup.
const WORTH_A_SEARCH: u64 = 16;

pub(crate) fn pack_bytes(limit_bytes_per_second: Option<NonZeroU64>) -> usize {
    let limited = limit_bytes_per_second.map(|limit| limit.get().saturating_mul(PACK_SECONDS));
    limited.unwrap_or(PACK_BYTES).clamp(LEAST_PACK_BYTES, PACK_BYTES) as usize
}

pub(crate) struct Run<'a> {
    pub repository: &'a Repository,
    pub origin: &'a Origin,
    pub author: Author,
    pub guests: Option<weft_backup::freeze::GuestState>,
    pub header: &'a Header,
    /// The backup of the header's base.
    pub parent: Option<&'a Manifest>,
    pub bad_packs: &'a BTreeSet<PackId>,
    /// All of the volume. Some may have been restored from backups.
    pub snapshots: &'a [weft_types::SnapshotId],
    pub limit_bytes_per_second: Option<NonZeroU64>,
    /// A pack is closed when it has this much.
    pub pack_bytes: usize,
    pub progress: &'a Progress,
}

impl Repository {
    /// The runs of an origin that have begun, and have neither committed nor been given up. The caller holds the origin's lock.
    pub(crate) async fn intents_of(&self, origin: &Origin) -> Result<Vec<(BackupId, Intent)>> {
        let (mut ids, mut intents) = (self.ids_in(INTENTS).await?, Vec::new());
        ids.retain(|id| self.path_tags(origin).contains(&id.path_tag));
        if !ids.is_empty() {
            ids = &(&ids - &self.ids_in(COMMITS).await?) - &self.ids_in(TOMBSTONES).await?;
        }
        for id in ids {
            match self.read::<Intent>(&id.name_in(INTENTS)).await {
                Err(error) if error.is_damage() => {}
                intent => intents.extend(Some((id, intent?)).filter(|(_, intent)| intent.origin == *origin)),
            }
        }
        Ok(intents)
    }

    /// The next sweep deletes what the run has written.
    pub(crate) async fn give_up(&self, run: BackupId) -> Result {
        self.write(&run.name_in(TOMBSTONES), &Tombstone { runs: [run].into() }).await?;
        self.bucket.tidy(&run.name_in(INTENTS)).await
    }

    /// Gives a run up, and frees its space at once if the keys can: a full repository may not even take a tombstone.
    pub(crate) async fn discard(&self, run: BackupId) -> Result {
        match self.give_up(run).await {
            Err(Error::Full) => self.bucket.tidy(&run.name_in(INTENTS)).await?,
            // A sweep that has listed the manifest would stop at its absence.
            Ok(()) if self.bucket.exists(&run.name_in(MANIFESTS)).await? => return Ok(()),
            given_up => given_up?,
        }
        // Without its intent it cannot commit any more.
        if self.bucket.exists(&run.name_in(INTENTS)).await? || self.bucket.exists(&run.name_in(COMMITS)).await? {
            return Ok(());
        }
        let packs = self.bucket.list(&run.name_in(PACKS)).await?.into_iter().map(|pack| pack.name);
        for name in [run.name_in(MANIFESTS), run.name_in(COPIES)].into_iter().chain(packs) {
            self.bucket.tidy(&name).await?;
        }
        Ok(())
    }
}

impl Run<'_> {
    /// Goes on with an earlier attempt for the same snapshot and parent, and gives up all others. The caller holds the origin's lock.
    pub async fn carry_out(&self, source: &mut impl Source) -> Result<Summary> {
        let Self { repository, origin, author, .. } = *self;
        let parent = self.parent.map(|parent| parent.summary.id);
        let intent = Intent { origin: origin.clone(), snapshot: self.header.snapshot.id, parent, author: Some(author) };
        let mut resumed = None;
        for (id, earlier) in repository.intents_of(origin).await? {
            if resumed.is_none() && (earlier == intent || planted(Mutant::ResumeOtherSnapshot)) {
                resumed = Some(id);
            } else {
                repository.discard(id).await?;
            }
        }
        let id = match resumed {
            Some(id) => id,
            None => {
                let now = jiff::Timestamp::now().as_millisecond().unsigned_abs();
                let milliseconds = now.max(parent.map_or(0, |parent| parent.milliseconds + 1));
                let [path_tag, _] = repository.path_tags(origin);
                let id = BackupId { milliseconds, path_tag, random: u32::from_le_bytes(keys::random()?) };
                repository.write(&id.name_in(INTENTS), &intent).await.map(|()| id)?
            }
        };
        let made = self.finish(id, resumed.is_some(), source).await;
        if made.as_ref().is_err_and(would_fail_again) {
            // The first error is the one to report, and the next run tries this again.
            let _ = repository.discard(id).await;
        }
        made
    }

    async fn finish(&self, id: BackupId, is_resumed: bool, source: &mut impl Source) -> Result<Summary> {
        let Self { repository, parent, .. } = *self;
        let mut bad = self.bad_packs.clone();
        if let Some(parent) = parent.filter(|_| !planted(Mutant::TrustParentPacks)) {
            for pack in repository.absent(parent.packs.clone()).await? {
                if bad.insert(pack) {
                    repository.note_damage(&pack.name(), false).await;
                }
            }
        }
        let written = if is_resumed { Some(repository.manifest(id).await) } else { None };
        let manifest = match written {
            None => self.upload(id, Uploaded::default(), &bad, source).await?,
            Some(Err(Error::Missing(_))) => {
                self.upload(id, Uploaded::find(repository, id, &bad).await?, &bad, source).await?
            }
            Some(manifest) => manifest?,
        };
        let is_checked =
            |pack: &PackId| parent.is_some_and(|parent| parent.packs.contains_key(pack)) && !bad.contains(pack);
        let unchecked = manifest.packs.iter().filter(|(pack, _)| !is_checked(pack) && !planted(Mutant::TrustOwnPacks));
        if let Some(pack) = repository.absent(unchecked.map(|(pack, size)| (*pack, *size))).await?.first() {
            return Err(Error::Missing(pack.name()));
        }
        let object = repository.sealed(&id.name_in(MANIFESTS), &manifest)?;
        for prefix in [MANIFESTS, COPIES] {
            repository.bucket.put(&id.name_in(prefix), object.clone()).await?;
        }
        self.commit(&manifest.summary).await.map(|()| manifest.summary)
    }

    /// Writes the packs, and returns the manifest.
    async fn upload(
        &self,
        id: BackupId,
        uploaded: Uploaded,
        bad: &BTreeSet<PackId>,
        source: &mut impl Source,
    ) -> Result<Manifest> {
        let Self { repository, parent, progress, .. } = *self;
        let (full, to_put) = mpsc::channel(1);
        let mut upload = Upload {
            repository,
            run: id,
            parent,
            retired: self.retired(bad),
            uploaded,
            packer: Packer::new(&repository.key, id, self.pack_bytes, full)?,
            progress,
            usage: parent.map(Usage::of).unwrap_or_default(),
            donors: Donors::beside(self.snapshots),
            unreadable: BTreeMap::new(),
        };
        let indexing = async move {
            let names = upload.names(source).await?;
            let Upload { mut packer, mut uploaded, usage, donors, unreadable, .. } = upload;
            uploaded.sizes.append(&mut packer.sizes);
            // The channel ends with it.
            drop(packer);
            Ok((names, uploaded.sizes, usage, donors.borrowed, unreadable))
        };
        let ((), (names, own, usage, borrowed, unreadable)) =
            tokio::try_join!(biased; self.put_packs(to_put), indexing)?;
        let (mut packs, mut lenders) = (Vec::new(), BTreeSet::new());
        for (pack, used_bytes) in usage.settle(repository, &names).await? {
            let size = match own.get(&pack).or_else(|| parent?.packs.get(&pack)) {
                Some(size) => *size,
                None => {
                    let (size, lender) = borrowed.get(&pack).ok_or_else(|| Error::Missing(pack.name()))?;
                    lenders.insert(*lender);
                    *size
                }
            };
            packs.push((pack, crate::format::PackSize { used_bytes, ..size }));
        }
        let mut counted = weft_backup::Summary::default();
        names.iter().for_each(|name| counted.count(&name.record));
        let added = packs.iter().filter(|(pack, _)| pack.run == id).map(|(_, size)| u64::from(size.object_bytes));
        let summary = Summary {
            id,
            origin: self.origin.clone(),
            snapshot: self.header.snapshot.clone(),
            taken: self.header.taken,
            parent: parent.map(|parent| parent.summary.id),
            files: counted.files,
            size_bytes: counted.size_bytes,
            stored_bytes: packs.iter().map(|(_, size)| size.used_bytes.min(size.blob_bytes.into())).sum(),
            added_bytes: added.sum(),
            facts: Facts {
                author: Some(self.author),
                guests: self.guests,
                unreadable: unreadable.into_iter().chain(left_out(&names).map(|path| (path, 0))).collect(),
                lenders: lenders.into_iter().collect(),
            },
            is_protected: false,
            is_damaged: false,
            stored_seconds: 0,
        };
        Ok(Manifest { summary, packs: packs.into_iter().collect(), names })
    }

    async fn put_packs(&self, full: mpsc::Receiver<FullPack>) -> Result {
        let next = async |(mut full, mut limit): (mpsc::Receiver<FullPack>, RateLimit)| {
            let (pack, body) = full.recv().await?;
            limit.admit(parity::object_bytes(body.len())).await;
            Some(((pack, body), (full, limit)))
        };
        let put = async |(pack, body): FullPack| {
            let object = aside(move || parity::protect(body)).await?;
            let bytes = object.len();
            self.repository.bucket.put(&pack.name(), object.into()).await?;
            self.progress.transferred_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
            Ok(())
        };
        let packs = stream::unfold((full, RateLimit::new(self.limit_bytes_per_second)), next);
        packs.map(put).buffer_unordered(UPLOADS_AT_ONCE).try_collect().await
    }

    /// A pack that is mostly unused can be deleted once no backup needs the rest of it. That of another path stays for that path.
    fn retired(&self, bad: &BTreeSet<PackId>) -> Retired {
        let mut packs = if planted(Mutant::KeepBadPack) { BTreeSet::new() } else { bad.clone() };
        let Some(parent) = self.parent else { return Retired { packs, ..Retired::default() } };
        let is_damaged =
            !parent.summary.facts.unreadable.is_empty() || packs.iter().any(|pack| parent.packs.contains_key(pack));
        let (tags, mut unused_bytes, mut sparse) = (self.repository.path_tags(self.origin), 0, BTreeSet::new());
        for (pack, size) in parent.packs.iter().filter(|(pack, _)| tags.contains(&pack.run.path_tag)) {
            let data_bytes = u64::from(size.blob_bytes).saturating_sub(parity::GUARD_BYTES as u64);
            if 2 * size.used_bytes < data_bytes {
                sparse.extend(packs.insert(*pack).then_some(*pack));
                unused_bytes += data_bytes - size.used_bytes;
            }
        }
        let is_worth =
            parent.pages().count() <= FEW_PAGES || unused_bytes >= parent.summary.stored_bytes / WORTH_A_SEARCH;
        Retired { packs, sparse, is_searched: is_damaged || (unused_bytes > 0 && is_worth) }
    }

    /// The manifest exists. If the intent, the parent and the lenders do too, no sweep has begun that could miss it and delete what it
    /// names.
    async fn commit(&self, summary: &Summary) -> Result {
        let (bucket, intent) = (&self.repository.bucket, summary.id.name_in(INTENTS));
        let is_intended =
            async || Ok::<_, Error>(planted(Mutant::CommitWithoutIntent) || bucket.exists(&intent).await?);
        self.check_bases(summary).await?;
        if !is_intended().await? {
            return Err(Error::Overtaken);
        }
        self.repository.write(&summary.id.name_in(COMMITS), summary).await?;
        // A sweep that gave the run up in between deletes the manifest.
        if !is_intended().await? {
            self.repository.give_up(summary.id).await?;
            return bucket.tidy(&summary.id.name_in(COMMITS)).await.and(Err(Error::Overtaken));
        }
        bucket.tidy(&intent).await
    }

    /// Fails if a prune has removed a backup whose packs this one uses.
    async fn check_bases(&self, summary: &Summary) -> Result {
        let lenders = summary.facts.lenders.iter().copied().filter(|_| !planted(Mutant::CommitWithoutLender));
        for base in summary.parent.filter(|_| !planted(Mutant::CommitWithoutParent)).into_iter().chain(lenders) {
            if !self.repository.bucket.exists(&base.name_in(MANIFESTS)).await? {
                return Err(Error::Overtaken);
            }
        }
        Ok(())
    }
}

/// To resume such a run would stop all later backups of its path. An outage passes.
const fn would_fail_again(error: &Error) -> bool {
    use weft_types::ErrorKind::{Invalid, Io, NotFound};
    match error {
        Error::Volume(weft_backup::Error::Volume { cause, .. }) => matches!(cause, Io(_) | NotFound | Invalid(_)),
        Error::Volume(error) => error.is_of_request(),
        Error::Full | Error::TooLarge | Error::Overtaken | Error::NotInBackup(_) => true,
        _ => error.is_damage(),
    }
}

/// The files that the snapshot itself lacks. Its root, the first name, says so.
fn left_out(names: &[crate::format::Name]) -> impl Iterator<Item = weft_backup::TreePath> {
    let value = names.first().and_then(|root| match &root.record {
        weft_backup::Record::Entry(entry) => entry.xattrs.get(weft_backup::snapshots::LEFT_OUT_ATTRIBUTE),
        _ => None,
    });
    weft_backup::snapshots::paths_left_out(value.map_or(&[], Vec::as_slice))
}
