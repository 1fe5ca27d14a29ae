//! Backs a path of a volume up: finishes what an earlier run has left, chooses the snapshot and its base, and keeps the next base.
//!
//! Guarantees: a doubtful snapshot is no base and is not resumed; snapshots of failed runs do not pile up.

use crate::error::{Error, Result};
use crate::format::{BackupId, COMMITS, INTENTS, Manifest, Origin, PackId, Summary};
use crate::repository::Repository;
use crate::run::{Run, pack_bytes};
use crate::upload::Progress;
use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::sync::atomic::Ordering;
use weft_backup::backups::Backup;
use weft_backup::freeze::Guests;
use weft_backup::reader::Reader;
use weft_backup::{Interval, TreePath, snapshots};
use weft_volume::{Snapshot, SnapshotId, Volume};

pub struct Job<'a> {
    pub repository: &'a Repository,
    pub volume: &'a Volume,
    pub volume_name: &'a str,
    pub backup: &'a Backup,
    /// This one is backed up. `None`: a new one is taken.
    pub snapshot: Option<&'a Snapshot>,
    /// No new snapshot is taken if this interval has its backup.
    pub unless_within: Option<Interval>,
    pub limit_bytes_per_second: Option<NonZeroU64>,
    pub progress: &'a Progress,
}

/// A snapshot of the volume, and its backup.
type Base = (Snapshot, Manifest);

impl Job<'_> {
    /// # Errors
    /// When the cluster does not answer.
    pub async fn origin(&self) -> Result<Origin> {
        let (cluster, volume) =
            self.volume.ids().await.map_err(|cause| weft_backup::Error::of(cause, "identify the volume"))?;
        let (site, path) = (format!("{cluster}/{volume}"), self.backup.path.clone());
        Ok(Origin { site, volume: self.volume_name.to_owned(), path })
    }

    /// Returns the backups that it has made: first the resumed one, if there was any.
    ///
    /// # Errors
    /// [`weft_backup::Error::UnderWay`] while another machine does the same; when the volume or the repository fails.
    pub async fn run(&self, guests: Option<&impl Guests>) -> Result<Vec<Summary>> {
        let lock = self.backup.lock(self.volume).await?;
        let made = self.run_alone(guests).await;
        lock.remove().await;
        made
    }

    async fn run_alone(&self, guests: Option<&impl Guests>) -> Result<Vec<Summary>> {
        let (origin, bad_packs) = (self.origin().await?, self.repository.repair_noted().await?);
        let mut made = Vec::new();
        if let Some((snapshot, base)) = self.interrupted(&origin).await? {
            made.push(self.back_up(&origin, &snapshot, base, &bad_packs).await?);
        }
        let is_done = match (self.snapshot, self.unless_within) {
            (Some(wanted), _) => made.iter().any(|made| made.snapshot.id == wanted.id),
            (None, Some(every)) => !self.status().await?.is_due(every, jiff::Timestamp::now()),
            (None, None) => false,
        };
        if is_done {
            return Ok(made);
        }
        let base = self.newest_base(&origin).await?;
        let snapshot = match self.snapshot {
            Some(snapshot) => snapshot.clone(),
            None => {
                self.backup.keep_only(self.volume, base.as_ref().map(|(base, _)| base)).await?;
                self.backup.take_snapshot(self.volume, guests).await?
            }
        };
        made.push(self.back_up(&origin, &snapshot, base, &bad_packs).await?);
        Ok(made)
    }

    async fn status(&self) -> Result<Backup> {
        Ok(Backup::of(self.volume, &self.backup.repository, &self.backup.path).await?)
    }

    async fn trusted_snapshots(&self) -> Result<Vec<Snapshot>> {
        let all = snapshots::list(self.volume).await?.into_iter();
        Ok(all.filter(|snapshot| !snapshot.doubtful && TreePath::of(snapshot) == self.backup.path).collect())
    }

    /// `None` when the backup cannot be read, or the volume lacks its snapshot.
    async fn base(&self, backup: BackupId, snapshots: &[Snapshot]) -> Result<Option<Base>> {
        match self.repository.manifest(backup).await {
            Err(error) if error.is_damage() => Ok(None),
            manifest => manifest.map(|manifest| Some((find(snapshots, manifest.summary.snapshot.id)?, manifest))),
        }
    }

    /// A backup from another cluster will do, if its snapshot was restored or replicated to this one.
    async fn newest_base(&self, origin: &Origin) -> Result<Option<Base>> {
        let (snapshots, path_tag) = (self.trusted_snapshots().await?, self.repository.path_tag(origin));
        let backups = self.repository.list_where(|id| id.path_tag == path_tag).await?.backups;
        for backup in backups.iter().rev().filter(|backup| find(&snapshots, backup.snapshot.id).is_some()) {
            if let Some(base) = self.base(backup.id, &snapshots).await? {
                return Ok(Some(base));
            }
        }
        Ok(None)
    }

    async fn interrupted(&self, origin: &Origin) -> Result<Option<(Snapshot, Option<Base>)>> {
        let (snapshots, bucket) = (self.trusted_snapshots().await?, &self.repository.bucket);
        for (id, intent) in self.repository.intents_of(origin).await? {
            if bucket.exists(&id.name_in(COMMITS)).await? {
                bucket.delete(&id.name_in(INTENTS)).await?;
                continue;
            }
            let Some(snapshot) = find(&snapshots, intent.snapshot) else { continue };
            let Some(parent) = intent.parent else { return Ok(Some((snapshot, None))) };
            if let Some(base) = self.base(parent, &snapshots).await? {
                return Ok(Some((snapshot, Some(base))));
            }
        }
        Ok(None)
    }

    async fn back_up(
        &self,
        origin: &Origin,
        snapshot: &Snapshot,
        base: Option<Base>,
        bad_packs: &BTreeSet<PackId>,
    ) -> Result<Summary> {
        let Self { repository, volume, limit_bytes_per_second, progress, .. } = *self;
        progress.total_bytes.store(snapshot.size_bytes, Ordering::Relaxed);
        progress.done_bytes.store(0, Ordering::Relaxed);
        let (base, parent) = base.unzip();
        let (header, mut reader) = Reader::open(volume, snapshot, base.as_ref()).await?;
        let run = Run {
            repository,
            origin,
            header: &header,
            parent: parent.as_ref(),
            bad_packs,
            limit_bytes_per_second,
            pack_bytes: pack_bytes(limit_bytes_per_second),
            progress,
        };
        let summary = run.carry_out(&mut reader).await?;
        Backup { last_seconds: Some(summary.taken.seconds), ..self.status().await? }.store(volume).await?;
        self.backup.keep_only(volume, Some(snapshot)).await.map_err(Error::from).map(|()| summary)
    }
}

fn find(snapshots: &[Snapshot], id: SnapshotId) -> Option<Snapshot> {
    snapshots.iter().find(|snapshot| snapshot.id == id).cloned()
}
