//! A path of one volume is copied to another volume again and again: who sends, who receives, and how they change places.
//!
//! Each side keeps its own [`Replication`]. Data go only to a side whose setting says that it receives them from this very volume.
//! Transfer, promotion and removal hold one lock in the receiving volume, so nothing arrives after a promotion.

mod inheritance;
mod transfer;

pub(crate) use transfer::can_resume_after;
pub use transfer::{Link, When};

use crate::bases::{self, Base};
use crate::error::{Error, Result, While};
use crate::path::TreePath;
use crate::pattern::{Job, Origin};
use crate::retention::Retention;
use crate::series::{Interval, Series};
use crate::settings::{self, Setting};
use crate::snapshots::{self, Replaced};
use crate::staging::Staging;
use crate::status::Stored;
use crate::time_of_day::TimeOfDay;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::num::NonZeroU64;
use std::path::PathBuf;
use weft_types::EventKind;
use weft_volume::{Snapshot, SnapshotMark, Volume};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Replication {
    pub path: TreePath,
    pub every: Interval,
    pub role: Role,
    peer: Site,
    /// The other side was promoted, so the files here are outdated.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_superseded: bool,
    /// The newest snapshot that was sent needs these backing files from outside the path.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    bases: Vec<Base>,
    #[serde(default, skip_serializing_if = "Origin::is_own")]
    pub origin: Origin,
    /// A pattern has made or changed it, and the other side does not know yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_unannounced: bool,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Sends(Destination),
    Receives,
    /// It has received, is the live side now, and does not send yet.
    Promoted,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Destination {
    /// The directory with an identity of the other cluster, on the boxes that send.
    pub identity: PathBuf,
    pub volume: String,
    /// Which snapshots stay there.
    pub keep: Retention,
    /// Of what is left after compression.
    #[serde(default)]
    pub limit_bytes_per_second: Option<NonZeroU64>,
    /// Guests are frozen for each snapshot.
    #[serde(default)]
    pub freeze: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<TimeOfDay>,
}

/// One volume of one cluster, by their ids.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
struct Site(String);

impl Site {
    async fn of(volume: &Volume) -> Result<Self> {
        let (cluster, volume) = volume.ids().await.doing("identify the volume")?;
        Ok(Self(format!("{cluster}/{volume}")))
    }

    /// What this site sends. Each direction has its own series, so a side that begins to send keeps what it has received.
    fn series(&self, path: &TreePath) -> Series {
        let tag = blake3::hash(format!("{}/{}", self.0, path.tag()).as_bytes()).to_hex();
        Series { prefix: format!("sent-{}", &tag[..6]), path: path.clone() }
    }
}

impl Setting for Replication {
    const KIND: &str = "replication";

    fn path(&self) -> &TreePath {
        &self.path
    }
}

/// How a replication is doing, as one side knows it.
#[derive(Serialize, Debug)]
pub struct Status {
    /// The newest snapshot that both sides have.
    pub snapshot: Option<String>,
    /// Its age: what a promotion would lose.
    pub lag_seconds: Option<u64>,
    pub trouble: Option<String>,
}

#[derive(Serialize, Debug)]
pub struct Promotion {
    pub snapshot: String,
    /// The snapshot of what was at the path before.
    pub kept_as: Option<String>,
}

impl Replication {
    /// # Errors
    /// When the cluster does not answer.
    pub async fn all(volume: &Volume) -> Result<Vec<Self>> {
        settings::all(volume).await
    }

    /// # Errors
    /// When the path has none.
    pub async fn find(volume: &Volume, path: &TreePath) -> Result<Self> {
        settings::find(volume, path).await?.ok_or_else(|| Error::NoReplication(path.clone()))
    }

    /// What the names of all replications begin with among the settings of a volume.
    #[must_use]
    pub fn settings_prefix() -> Vec<u8> {
        format!("{}{}.", weft_proto::job_settings::PREFIX, Self::KIND).into_bytes()
    }

    /// `None` on a side that does not send.
    #[must_use]
    pub const fn destination(&self) -> Option<&Destination> {
        if let Role::Sends(to) = &self.role { Some(to) } else { None }
    }

    /// Whether the live files of the path are those of the other side.
    #[must_use]
    pub fn is_live_elsewhere(&self) -> bool {
        self.is_superseded || self.role == Role::Receives
    }

    /// Why an image would not open at the other side. `stored` has all settings of the volume.
    #[must_use]
    pub fn lack_of_base(&self, stored: &Stored) -> Option<String> {
        let holder = |base: &TreePath, _| {
            let is_sent = |other: &Self| matches!(other.role, Role::Sends(_)) && other.peer == self.peer;
            let mut all = stored.replications().unwrap_or_default().into_iter();
            all.find(|other| is_sent(other) && base.is_within(&other.path)).map(|other| other.bases)
        };
        bases::lack(&self.bases, stored, holder, "send that there too, with `weft replicate add`")
    }

    /// Changes what the sending side has stored, unless an administrator has changed its role meanwhile.
    async fn note(&self, here: &Volume, change: impl FnOnce(&mut Self)) -> Result {
        let stored = settings::find::<Self>(here, &self.path).await?;
        let Some(stored) = stored.filter(|stored| matches!(stored.role, Role::Sends(_))) else { return Ok(()) };
        let mut changed = stored.clone();
        change(&mut changed);
        if changed == stored { Ok(()) } else { settings::store_value(here, &changed).await }
    }

    /// From now on `here` sends and `there` receives. This also changes the settings, and turns the direction after a promotion.
    /// Returns whether either side has changed.
    ///
    /// # Errors
    /// When a side has another role or another peer for the path.
    pub async fn add(here: &Volume, there: &Volume, path: &TreePath, every: Interval, to: Destination) -> Result<bool> {
        let is_changed = Self::add_from(Origin::Own, (here, there), path, every, to).await?;
        Job::Replication.end_exemption(here, path).await.map(|()| is_changed)
    }

    async fn add_from(
        origin: Origin,
        (here, there): (&Volume, &Volume),
        path: &TreePath,
        every: Interval,
        to: Destination,
    ) -> Result<bool> {
        let (this, other) = (Site::of(here).await?, Site::of(there).await?);
        if this == other {
            return Err(Error::ToItself);
        }
        let ours = settings::find::<Self>(here, path).await?;
        let is_promoted = match ours.clone() {
            Some(Self { role: Role::Receives, .. }) => return Err(Error::Receives(path.clone())),
            Some(Self { role: Role::Sends(_), peer, .. }) if peer != other => {
                return Err(Error::OtherPeer(path.clone()));
            }
            ours => ours.is_some_and(|ours| ours.role == Role::Promoted),
        };
        snapshots::check_schedulable(here, path).await?;
        let receiving = Self {
            path: path.clone(),
            every,
            role: Role::Receives,
            peer: this,
            is_superseded: false,
            bases: Vec::new(),
            origin: Origin::Own,
            is_unannounced: false,
        };
        let bases = ours.as_ref().map(|ours| ours.bases.clone()).unwrap_or_default();
        let sending = Self { role: Role::Sends(to), peer: other, bases, origin, ..receiving.clone() };
        if ours.as_ref() == Some(&sending) && settings::find(there, path).await?.as_ref() == Some(&receiving) {
            return Ok(false);
        }
        let expect = async |_: &Staging| {
            match settings::find::<Self>(there, path).await? {
                Some(theirs) if theirs.peer != receiving.peer => return Err(Error::OtherPeer(path.clone())),
                None | Some(Self { role: Role::Receives, .. }) => {}
                Some(Self { role: Role::Sends(_), .. }) if is_promoted => {
                    settings::forget_trouble(there, &receiving).await?
                }
                Some(_) => return Err(Error::PeerIsLive(path.clone())),
            }
            settings::store(there, &receiving).await
        };
        // The receiver first: when this breaks off, nobody sends and the command can be repeated.
        receiving.alone_in(there, expect).await?;
        settings::store(here, &sending).await.map(|()| true)
    }

    /// Ends it on this side. Its snapshots stay, and can be deleted.
    ///
    /// # Errors
    /// While a transfer into this side is under way.
    pub async fn remove(&self, volume: &Volume) -> Result {
        self.alone_in(volume, async |staging| {
            staging.start_over().await?;
            self.release_all_but(volume, None).await?;
            settings::remove(volume, self).await
        })
        .await
    }

    /// For dry runs of [`Replication::remove`] and [`Replication::promote`].
    ///
    /// # Errors
    /// While a transfer into this side is under way.
    pub async fn check_idle(&self, volume: &Volume) -> Result {
        Staging::check_free(volume, &self.label()).await
    }

    /// The snapshot that a promotion would make live.
    ///
    /// # Errors
    /// When this side does not receive, or has nothing yet.
    pub async fn to_promote(&self, volume: &Volume) -> Result<Snapshot> {
        if self.role != Role::Receives {
            return Err(Error::IsLive(self.path.clone()));
        }
        self.newest(volume).await?.ok_or_else(|| Error::NothingReceived(self.path.clone()))
    }

    /// The newest received snapshot becomes the live files, and nothing more is received. The other side is not asked.
    ///
    /// # Errors
    /// As [`Replication::to_promote`]; while a transfer is under way or the files are open.
    pub async fn promote(&self, volume: &Volume, replaced: Replaced) -> Result<Promotion> {
        self.alone_in(volume, async |staging| {
            let current = Self::find(volume, &self.path).await?;
            let snapshot = current.to_promote(volume).await?;
            staging.start_over().await?;
            self.mark(volume, &snapshot.name, SnapshotMark::KeepFor).await?;
            let kept_as = snapshots::roll_back(volume, &snapshot, &self.path, replaced).await?;
            settings::store(volume, &Self { role: Role::Promoted, ..current }).await?;
            settings::forget_trouble(volume, self).await?;
            settings::tell(
                volume,
                EventKind::BackupPromoted,
                &format!("{} was promoted from snapshot {}", self.path, snapshot.name),
            )
            .await;
            Ok(Promotion { snapshot: snapshot.name, kept_as })
        })
        .await
    }

    /// # Errors
    /// When the cluster does not answer.
    pub async fn status(&self, volume: &Volume, now: Timestamp) -> Result<Status> {
        Ok(self.status_in(&self.stored(volume).await?, now))
    }

    /// What it is judged by. A replication that has begun with a snapshot from a disk is known only by the mark on that.
    async fn stored(&self, volume: &Volume) -> Result<Stored> {
        let series = match self.role {
            Role::Sends(_) => Site::of(volume).await?.series(&self.path),
            Role::Receives | Role::Promoted => self.peer.series(&self.path),
        };
        let mut snapshots = series.list(volume).await?;
        if self.role == Role::Promoted || self.newest_in(&snapshots).is_none() {
            snapshots = snapshots::list(volume).await?;
        }
        let root = if self.bases.is_empty() {
            settings::state_of(volume, self).await
        } else {
            settings::of_root(volume).await
        };
        Ok(Stored { root: root?, snapshots })
    }

    /// Tells health on both sides that a transfer is at work, for as long as `work` takes.
    pub async fn while_running<T>(link: Link<'_>, work: impl Future<Output = T>) -> T {
        settings::while_busy::<Self, T>(&[link.here, link.there], work).await
    }

    /// Keeps how a run went, and tells the events when trouble begins or ends.
    ///
    /// # Errors
    /// When the cluster does not answer.
    pub async fn report(&self, volume: &Volume, now: Timestamp, failure: Option<&str>) -> Result {
        let status = self.judge(&self.stored(volume).await?, now, failure);
        settings::report(volume, self, status.trouble.as_deref()).await
    }

    async fn newest(&self, volume: &Volume) -> Result<Option<Snapshot>> {
        Ok(self.newest_in(&snapshots::list(volume).await?).cloned())
    }

    /// A snapshot that has arrived counts even if its sender died before it could mark it.
    pub(crate) fn newest_in<'s>(&self, snapshots: &'s [Snapshot]) -> Option<&'s Snapshot> {
        let (received, label) = (self.peer.series(&self.path), self.label());
        snapshots.iter().rfind(|snapshot| snapshot.kept_for.contains(&label) || received.moment_of(snapshot).is_some())
    }

    fn label(&self) -> String {
        format!("replication-{}", self.path.tag())
    }

    async fn alone_in<T>(&self, volume: &Volume, work: impl AsyncFnOnce(&Staging) -> Result<T>) -> Result<T> {
        let staging = Staging::claim_as_left(volume, &self.label()).await?;
        let done = work(&staging).await;
        staging.leave().await;
        done
    }

    async fn mark(&self, volume: &Volume, name: &str, mark: fn(String) -> SnapshotMark) -> Result {
        volume.mark_snapshot(name, mark(self.label())).await.doing(format!("mark snapshot `{name}`"))
    }

    async fn release_all_but(&self, volume: &Volume, kept: Option<&Snapshot>) -> Result {
        for snapshot in snapshots::list(volume).await? {
            if snapshot.kept_for.contains(&self.label()) && kept.is_none_or(|kept| kept.id != snapshot.id) {
                self.mark(volume, &snapshot.name, SnapshotMark::ReleaseFor).await?;
            }
        }
        Ok(())
    }
}
