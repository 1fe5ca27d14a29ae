//! Backs a path of a volume up: finishes what an earlier run has left, chooses the snapshot and its base, and keeps the next base.
//!
//! Guarantees: a doubtful snapshot is no base and is not resumed; snapshots of failed runs do not pile up.

use crate::error::{Error, Result};
use crate::format::{Author, BackupId, Manifest, Origin, PackId, Summary};
use crate::repository::Repository;
use crate::run::{Run, pack_bytes};
use crate::upload::Progress;
use futures_util::TryStreamExt;
use jiff::Timestamp;
use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::sync::atomic::Ordering;
use std::time::{Duration, UNIX_EPOCH};
use weft_backup::backups::Backup;
use weft_backup::freeze::{GuestStates, Guests};
use weft_backup::reader::Reader;
use weft_backup::{Interval, TimeOfDay, TreePath, snapshots};
use weft_volume::{EventKind, Snapshot, SnapshotId, Volume};

pub struct Job<'a> {
    pub repository: &'a Repository,
    pub volume: &'a Volume,
    pub volume_name: &'a str,
    pub backup: &'a Backup,
    /// This one is backed up. `None`: a new one is taken.
    pub snapshot: Option<&'a Snapshot>,
    /// A schedule takes no new snapshot if this interval has its backup. `None`: the backup is made by hand.
    pub unless_within: Option<(Interval, Option<&'a TimeOfDay>)>,
    /// An interrupted backup is given up, and not resumed.
    pub starts_over: bool,
    pub limit_bytes_per_second: Option<NonZeroU64>,
    pub progress: &'a Progress,
}

/// A snapshot of the volume, and its backup.
type Base = (Snapshot, Manifest);

impl Origin {
    /// # Errors
    /// When the cluster does not answer.
    pub async fn of(volume: &Volume, name: &str, path: &TreePath) -> Result<Self> {
        let (cluster, volume) =
            volume.ids().await.map_err(|cause| weft_backup::Error::of(cause, "identify the volume"))?;
        Ok(Self { site: format!("{cluster}/{volume}"), volume: name.to_owned(), path: path.clone() })
    }

    /// The id of the cluster.
    #[must_use]
    pub fn cluster(&self) -> &str {
        self.site.split_once('/').map_or(&self.site, |(cluster, _)| cluster)
    }
}

impl Job<'_> {
    /// # Errors
    /// When the cluster does not answer.
    pub async fn origin(&self) -> Result<Origin> {
        Origin::of(self.volume, self.volume_name, &self.backup.path).await
    }

    /// Returns the backups that it has made: first the resumed one, if there was any.
    ///
    /// # Errors
    /// [`weft_backup::Error::UnderWay`] while another machine does the same; when the volume or the repository fails.
    pub async fn run(&self, guests: Option<&impl Guests>) -> Result<Vec<Summary>> {
        self.backup.check_repository(&self.repository.identity())?;
        let lock = self.backup.lock(self.volume).await?;
        let made = async { self.run_alone(guests, lock.claimed_at().await?).await }.await;
        lock.remove().await;
        made
    }

    /// `now` is the cluster's time. With this machine's, a wrong clock would make a backup at every tick.
    async fn run_alone(&self, guests: Option<&impl Guests>, now: Timestamp) -> Result<Vec<Summary>> {
        self.repository.complete().await?;
        let (origin, bad_packs) = (self.origin().await?, self.repository.repair_noted().await?);
        let mut made = Vec::new();
        if let Some((snapshot, base, author)) = self.interrupted(&origin).await?.filter(|_| !self.starts_over) {
            match self.back_up((&origin, author), &snapshot, base, &bad_packs).await {
                // It was given up, and a new snapshot may not have its cause.
                Err(_) if self.interrupted(&origin).await?.is_none() => {}
                resumed => made.push(resumed?),
            }
        }
        let is_done = match (self.snapshot, self.unless_within) {
            (Some(wanted), _) => made.iter().any(|made| made.snapshot.id == wanted.id),
            (None, Some((every, at))) => !self.status().await?.is_due(every, at, now),
            (None, None) => false,
        };
        if is_done {
            return Ok(made);
        }
        let mut bases = self.bases(&origin).await?;
        let snapshot = match self.snapshot {
            Some(snapshot) => snapshot.clone(),
            None => {
                self.backup.keep_only(self.volume, bases.first().map(|(base, _)| base)).await?;
                self.backup.take_snapshot(self.volume, guests).await?
            }
        };
        if let [(newest, _), (restored, _)] = &bases[..]
            && find(&self.trusted_snapshots().await?, restored.id).is_some()
            && self.changed_bytes(&snapshot, restored).await? < self.changed_bytes(&snapshot, newest).await?
        {
            bases.reverse();
        }
        if bases.is_empty() && self.status().await?.last_seconds.is_none() {
            self.protect_predecessor(&origin).await?;
        }
        let author = if self.unless_within.is_some() { Author::Schedule } else { Author::Hand };
        made.push(self.back_up((&origin, author), &snapshot, bases.into_iter().next(), &bad_packs).await?);
        Ok(made)
    }

    /// Protects the last backup of a deleted VM whose name a new VM has taken. The new VM's retention would prune it otherwise.
    async fn protect_predecessor(&self, origin: &Origin) -> Result {
        let Some(last) = self.repository.list_of(origin).await?.pop() else { return Ok(()) };
        let created = match self.volume.metadata(&origin.path).await {
            // A snapshot can be backed up after its path was deleted.
            Err(weft_volume::Error::NotFound | weft_volume::Error::NotDirectory) => return Ok(()),
            top => top.map_err(|cause| weft_backup::Error::of(cause, format!("find {}", origin.path)))?.created,
        };
        let taken = Duration::new(last.taken.seconds.unsigned_abs(), last.taken.nanoseconds);
        if created.duration_since(UNIX_EPOCH).is_ok_and(|created| created > taken) {
            self.repository.protect(last.id, true).await
        } else {
            Ok(())
        }
    }

    async fn changed_bytes(&self, snapshot: &Snapshot, base: &Snapshot) -> Result<u64> {
        let ((_, mut reader), mut bytes) = (Reader::open(self.volume, snapshot, Some(base)).await?, 0);
        while let Some((_, data)) = reader.next_name().await? {
            let Some(mut data) = data else { continue };
            while let Some(change) = data.changes.try_next().await? {
                bytes += change.bytes.end - change.bytes.start;
            }
        }
        Ok(bytes)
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

    /// The newest backup whose snapshot is here, and then an older one whose snapshot has come here later, as by a restore. A backup from
    /// another cluster will do.
    async fn bases(&self, origin: &Origin) -> Result<Vec<Base>> {
        let (snapshots, tags) = (self.trusted_snapshots().await?, self.repository.path_tags(origin));
        let backups = self.repository.list_where(|id| tags.contains(&id.path_tag)).await?.backups;
        let arrival = |backup: &&Summary| find(&snapshots, backup.snapshot.id).map(|snapshot| snapshot.directory);
        let (here, mut bases) = (backups.iter().filter(|backup| arrival(backup).is_some()), Vec::new());
        for backup in here.clone().rev() {
            if let Some(newest) = self.base(backup.id, &snapshots).await? {
                bases.push(newest);
                if let Some(last) = here.max_by_key(arrival).filter(|last| arrival(last) > arrival(&backup)) {
                    bases.extend(self.base(last.id, &snapshots).await?);
                }
                break;
            }
        }
        Ok(bases)
    }

    async fn interrupted(&self, origin: &Origin) -> Result<Option<(Snapshot, Option<Base>, Author)>> {
        let snapshots = self.trusted_snapshots().await?;
        for (_, intent) in self.repository.intents_of(origin).await? {
            let (Some(snapshot), Some(author)) = (find(&snapshots, intent.snapshot), intent.author) else { continue };
            let Some(parent) = intent.parent else { return Ok(Some((snapshot, None, author))) };
            if let Some(base) = self.base(parent, &snapshots).await? {
                return Ok(Some((snapshot, Some(base), author)));
            }
        }
        Ok(None)
    }

    async fn back_up(
        &self,
        (origin, author): (&Origin, Author),
        snapshot: &Snapshot,
        base: Option<Base>,
        bad_packs: &BTreeSet<PackId>,
    ) -> Result<Summary> {
        let Self { repository, volume, limit_bytes_per_second, progress, .. } = *self;
        progress.total_bytes.store(snapshot.size_bytes, Ordering::Relaxed);
        progress.done_bytes.store(0, Ordering::Relaxed);
        let (base, parent) = base.unzip();
        let (header, mut reader) = Reader::open(volume, snapshot, base.as_ref()).await?;
        let here: Vec<SnapshotId> = snapshots::list(volume).await?.iter().map(|snapshot| snapshot.id).collect();
        let run = Run {
            guests: GuestStates::read(volume).await?.of(snapshot.id),
            snapshots: &here,
            repository,
            origin,
            author,
            header: &header,
            parent: parent.as_ref(),
            bad_packs,
            limit_bytes_per_second,
            pack_bytes: pack_bytes(limit_bytes_per_second),
            progress,
        };
        let summary = run.carry_out(&mut reader).await?;
        // The unreadable header of an image is among what the backup lacks already.
        let bases = weft_backup::bases::Base::all_of(volume, snapshot, &origin.path).await;
        let bases = if summary.lack().is_some() { bases.unwrap_or_default() } else { bases? };
        let made = |backup: &mut Backup| {
            backup.bases = bases;
            backup.last_seconds = Some(summary.taken.seconds);
            backup.repository_id = Some(repository.identity());
            backup.unreadable = summary.lack();
        };
        self.backup.update(volume, made).await?;
        let what = format!("{} was backed up to {} as {}", origin.path, self.backup.repository, summary.id.short());
        weft_backup::record_event(volume, EventKind::BackupMade, &what).await;
        self.backup.keep_only(volume, Some(snapshot)).await.map_err(Error::from).map(|()| summary)
    }
}

fn find(snapshots: &[Snapshot], id: SnapshotId) -> Option<Snapshot> {
    snapshots.iter().find(|snapshot| snapshot.id == id).cloned()
}
