//! The cluster's side of backups to a repository: their snapshots, their lock, and the status that health and metrics show.
//!
//! Any host that writes to the volume can change this status. So nothing in it says where a backup goes, or which backups are kept.

use crate::bases::{self, Base};
use crate::error::{Error, Result, While};
use crate::freeze::{self, Guests, Timing};
use crate::path::TreePath;
use crate::pattern::Origin;
use crate::series::{Interval, Series};
use crate::settings::{self, Setting};
use crate::snapshots;
use crate::staging::Staging;
use crate::status::Stored;
use crate::time_of_day::TimeOfDay;
use jiff::{Timestamp, Unit};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use weft_volume::{Snapshot, SnapshotMark, Volume};

const KEEPER: &str = "backup-";
/// A container may have a new host name for each run.
const MAX_HOSTS: usize = 16;

/// The backups of one path in one repository.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct Backup {
    pub path: TreePath,
    /// Its name on the machines that run the backups.
    pub repository: String,
    /// `None`: they are run by hand, and are never late.
    pub every: Option<Interval>,
    /// When the snapshot of the last good one was taken.
    pub last_seconds: Option<i64>,
    /// The identity of the repository, which a name on another machine has to lead to as well.
    #[serde(default)]
    pub repository_id: Option<String>,
    /// What the newest backup lacks, because the volume could not read it.
    #[serde(default)]
    pub unreadable: Option<String>,
    /// The ids of the newest few backups that cannot be restored in full.
    #[serde(default)]
    pub damaged: Vec<String>,
    #[serde(default)]
    pub verification: Verification,
    /// When all this was last compared with the repository.
    #[serde(default)]
    pub compared_milliseconds: Option<i64>,
    /// The machines that have its schedule. `None` is unknown: a run of an earlier release drops the field.
    #[serde(default)]
    pub hosts: Option<BTreeSet<String>>,
    /// Within which time its schedule reads all backups back. `None` is never, or unknown as with `hosts`.
    #[serde(default)]
    pub verify_every: Option<Interval>,
    /// What the newest backup needs from outside its path.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub bases: Vec<Base>,
    /// A pattern leaves a path with its own schedule alone, also on a machine that does not have that schedule.
    #[serde(default, skip_serializing_if = "Origin::is_own")]
    pub origin: Origin,
}

/// How far a schedule has got with reading its backups back.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct Verification {
    /// When the round that is under way began.
    pub round_seconds: Option<i64>,
    pub steps_done: u16,
    /// All that was in the repository at this time has been read back since.
    pub complete_seconds: Option<i64>,
}

impl Setting for Backup {
    const KIND: &str = "backup";

    fn path(&self) -> &TreePath {
        &self.path
    }

    fn tag(&self) -> String {
        blake3::hash(format!("{}/{}", self.repository, self.path.tag()).as_bytes()).to_hex()[..10].to_owned()
    }
}

#[derive(Serialize, Debug)]
pub struct Status {
    /// Of the last good backup's snapshot.
    pub age_seconds: Option<u64>,
    /// Of the last full verification.
    pub verified_age_seconds: Option<u64>,
    pub trouble: Option<String>,
}

/// Whether a snapshot's `kept_for` names a backup.
#[must_use]
pub fn is_keeper(name: &str) -> bool {
    name.starts_with(KEEPER)
}

impl Backup {
    /// What the volume has stored of it, or a new one.
    ///
    /// # Errors
    /// When the cluster does not answer.
    pub async fn of(volume: &Volume, repository: &str, path: &TreePath) -> Result<Self> {
        let new = Self { path: path.clone(), repository: repository.to_owned(), ..Self::default() };
        let stored = settings::find_tag::<Self>(volume, &new.tag()).await?;
        Ok(stored.filter(|one| one.repository == repository && one.path == *path).unwrap_or(new))
    }

    /// # Errors
    /// When the cluster does not answer.
    pub async fn all(volume: &Volume) -> Result<Vec<Self>> {
        settings::all(volume).await
    }

    /// # Errors
    /// When the cluster does not answer.
    pub async fn store(&self, volume: &Volume) -> Result {
        settings::store(volume, self).await
    }

    /// Changes what the volume has stored of it now, and returns the result.
    ///
    /// # Errors
    /// When the cluster does not answer.
    pub async fn update(&self, volume: &Volume, change: impl FnOnce(&mut Self)) -> Result<Self> {
        let stored = Self::of(volume, &self.repository, &self.path).await?;
        let mut changed = stored.clone();
        change(&mut changed);
        if changed != stored {
            // A new date would keep a schedule that has no backup yet from ever becoming late.
            let is_same_schedule = changed.every == stored.every;
            if is_same_schedule { settings::store_value(volume, &changed).await } else { changed.store(volume).await }?;
        }
        Ok(changed)
    }

    /// # Errors
    /// When earlier backups under this name went to another repository.
    pub fn check_repository(&self, id: &str) -> Result {
        match &self.repository_id {
            Some(known) if known != id => Err(Error::OtherRepository(self.repository.clone())),
            _ => Ok(()),
        }
    }

    /// Why an image of the newest backup could not be restored from its repository. `stored` has all settings of the volume.
    #[must_use]
    pub fn lack_of_base(&self, stored: &Stored) -> Option<String> {
        let holder = |base: &TreePath, modified_seconds| {
            let holder = stored.backups().unwrap_or_default().into_iter().find(|other| {
                other.repository == self.repository
                    && base.is_within(&other.path)
                    && other.last_seconds >= Some(modified_seconds)
            });
            holder.map(|other| other.bases)
        };
        let remedy =
            format!("back that up to {} too, with `weft backup schedule` or `weft backup run`", self.repository);
        bases::lack(&self.bases, stored, holder, &remedy)
    }

    pub fn add_host(&mut self, host: String) {
        let hosts = self.hosts.get_or_insert_default();
        if hosts.len() < MAX_HOSTS {
            hosts.insert(host);
        }
    }

    /// Forgets the machine of a removed node. Either name may lack its domain. If the machine still runs the schedule, it adds itself again.
    pub fn remove_host(&mut self, node: &str) {
        let is_short_for = |short: &str, long: &str| long.split('.').next() == Some(short);
        if let Some(hosts) = &mut self.hosts {
            hosts.retain(|host| !(host == node || is_short_for(host, node) || is_short_for(node, host)));
        }
    }

    #[must_use]
    pub fn has_lost_schedule(&self) -> bool {
        self.every.is_some() && self.hosts.as_ref().is_some_and(BTreeSet::is_empty)
    }

    /// Whether the interval that `now` lies in has no backup yet. One from a clock that was ahead does not count.
    #[must_use]
    pub fn is_due(&self, every: Interval, at: Option<&TimeOfDay>, now: Timestamp) -> bool {
        every.is_due(at, self.last_seconds.and_then(|seconds| Timestamp::from_second(seconds).ok()), now)
    }

    /// # Errors
    /// When the cluster does not answer.
    pub async fn status(&self, volume: &Volume) -> Result<Status> {
        Ok(self.status_in(
            &Stored { root: settings::state_of(volume, self).await?, snapshots: Vec::new() },
            Timestamp::now(),
        ))
    }

    /// Tells health that backups of the volume are being made, for as long as `work` takes.
    pub async fn while_running<T>(volume: &Volume, work: impl Future<Output = T>) -> T {
        settings::while_busy::<Self, T>(&[volume], work).await
    }

    /// Keeps how a scheduled run went, and tells the events when trouble begins or ends.
    ///
    /// # Errors
    /// When the cluster does not answer.
    pub async fn report(&self, volume: &Volume, failure: Option<&str>) -> Result {
        settings::report(volume, self, failure).await
    }

    /// One machine at a time backs a path up to a repository. [`Staging::remove`] gives the lock back.
    ///
    /// # Errors
    /// [`crate::Error::UnderWay`] while another one does.
    pub async fn lock(&self, volume: &Volume) -> Result<Staging> {
        Staging::claim(volume, &self.label()).await
    }

    /// The same for a verification. One session holds only one of the two at a time.
    ///
    /// # Errors
    /// [`crate::Error::UnderWay`] while another machine has it.
    pub async fn lock_verification(&self, volume: &Volume) -> Result<Staging> {
        Staging::claim(volume, &format!("verify-{}", self.tag())).await
    }

    /// Whether a backup that is due is left to a machine that can freeze the guests.
    ///
    /// # Errors
    /// When the cluster does not answer.
    pub async fn is_left_to_others(
        &self,
        volume: &Volume,
        guests: Option<&impl Guests>,
        (every, at): (Interval, Option<&TimeOfDay>),
        now: Timestamp,
    ) -> Result<bool> {
        let timing = Timing { every, at, last_seconds: self.last_seconds };
        freeze::leaves_to_others(volume, self, guests, (timing, now)).await
    }

    /// # Errors
    /// When the path is missing, or the volume is nearly full.
    pub async fn take_snapshot(&self, volume: &Volume, guests: Option<&impl Guests>) -> Result<Snapshot> {
        snapshots::check_source(volume, &self.path).await?;
        snapshots::check_room(volume).await?;
        let now = Timestamp::now();
        freeze::take(volume, self, &self.series().name_at(now.round(Unit::Millisecond).unwrap_or(now)), guests).await
    }

    /// Keeps `base` for the next backup, and releases or deletes the snapshots that earlier runs have left.
    ///
    /// # Errors
    /// When the cluster does not answer.
    pub async fn keep_only(&self, volume: &Volume, base: Option<&Snapshot>) -> Result {
        let mark = async |name: &str, mark: fn(String) -> SnapshotMark| {
            volume.mark_snapshot(name, mark(self.label())).await.doing(format!("mark snapshot `{name}`"))
        };
        if let Some(base) = base {
            mark(&base.name, SnapshotMark::KeepFor).await?;
        }
        for mut snapshot in snapshots::list(volume).await? {
            if base.is_some_and(|base| base.directory == snapshot.directory) {
                continue;
            }
            if snapshot.kept_for.contains(&self.label()) {
                mark(&snapshot.name, SnapshotMark::ReleaseFor).await?;
                snapshot.kept_for.retain(|keeper| *keeper != self.label());
            }
            if self.series().moment_of(&snapshot).is_some() {
                snapshots::delete_if_free(volume, &snapshot).await?;
            }
        }
        Ok(())
    }

    /// For a dry run of [`Backup::remove`].
    ///
    /// # Errors
    /// While a backup is under way.
    pub async fn check_idle(&self, volume: &Volume) -> Result {
        Staging::check_free(volume, &self.label()).await
    }

    /// Removes its status and its snapshots from the volume.
    ///
    /// # Errors
    /// While a backup is under way.
    pub async fn remove(&self, volume: &Volume) -> Result {
        let lock = self.lock(volume).await?;
        let removed = async {
            self.keep_only(volume, None).await?;
            settings::remove(volume, self).await
        };
        let removed = removed.await;
        lock.remove().await;
        removed
    }

    fn label(&self) -> String {
        format!("{KEEPER}{}", self.tag())
    }

    fn series(&self) -> Series {
        Series { prefix: self.label(), path: self.path.clone() }
    }
}
