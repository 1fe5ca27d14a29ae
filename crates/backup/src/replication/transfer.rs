//! One round of a replication: take a snapshot, send what changed, let go of the one before.
//!
//! Both lists of snapshots say where it stands, and a checkpoint on the receiving side how far a broken round got. It may be killed
//! anywhere, because the new common snapshot is kept on both sides before the old one is released on either.

use super::{Destination, Replication, Role, Site};
use crate::bases::Base;
use crate::error::{Error, Result, While};
use crate::freeze::{self, Guests, Timing};
use crate::path::TreePath;
use crate::rate_limit::RateLimit;
use crate::receive::{Resumable, receive_as};
use crate::record::Summary;
use crate::send::{data_to_send, send_from};
use crate::series::Series;
use crate::space::{Floor, Reserve};
use crate::staging::{Checkpoint, Staging};
use crate::{QUEUED_RECORDS, settings, snapshots};
use jiff::{Timestamp, Unit};
use weft_types::{ErrorKind, EventKind};
use weft_volume::{Compression, Snapshot, SnapshotMark, Volume};

/// The two volumes of a transfer.
#[derive(Clone, Copy)]
pub struct Link<'a> {
    pub here: &'a Volume,
    pub there: &'a Volume,
    /// Of the session with `there`.
    pub compression: &'a Compression,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum When {
    /// Once in each interval.
    Due,
    Now,
}

impl Replication {
    /// Finishes a broken transfer, and brings the other side up to date. Returns what was sent: nothing, if nothing was due.
    ///
    /// # Errors
    /// [`Error::UnderWay`] while another box does it; when the other side does not receive from here; when either fails.
    pub async fn transfer(&self, link: Link<'_>, when: When, guests: &impl Guests) -> Result<Vec<Summary>> {
        let Role::Sends(destination) = &self.role else { return Err(Error::Receives(self.path.clone())) };
        let Link { here, there, .. } = link;
        let this = Site::of(here).await?;
        let series = this.series(&self.path);
        // Not even a lock is made in a volume that has not agreed.
        let expected = self.check_expected(there, &this).await;
        if matches!(expected, Err(Error::PeerIsLive(_))) {
            self.note(here, |ours| ours.is_superseded = true).await?;
        }
        expected?;
        if when == When::Due && self.is_up_to_date(link, destination, &series).await? {
            return Ok(Vec::new());
        }
        self.alone_in(there, async |staging| {
            self.check_expected(there, &this).await?;
            let round = Round { replication: self, destination, link, series: &series, staging };
            let (mut base, mut sent) = (self.newest_common(here, there).await?, Vec::new());
            if let Some((snapshot, checkpoint)) = round.broken(base.as_ref()).await? {
                sent.push(round.send(&snapshot, base.as_ref(), Some(checkpoint)).await?);
                base = self.newest_common(here, there).await?;
            }
            let now = Timestamp::now();
            let last = base
                .as_ref()
                .filter(|base| base.kept_for.contains(&self.label()))
                .and_then(|base| series.moment_of(base));
            if when == When::Due && !self.every.is_due(destination.at.as_ref(), last, now) {
                return Ok(sent);
            }
            let (at, last_seconds) = (destination.at.as_ref(), last.map(Timestamp::as_second));
            let (timing, guests) =
                (Timing { every: self.every, at, last_seconds }, destination.freeze.then_some(guests));
            if when == When::Due && freeze::leaves_to_others(here, self, guests, (timing, now)).await? {
                return Ok(sent);
            }
            // What failed rounds have left must not pile up.
            delete_all_but(here, &series, base.as_ref()).await?;
            snapshots::check_source(here, &self.path).await?;
            snapshots::check_room(here).await?;
            let name = series.name_at(now.round(Unit::Millisecond).unwrap_or(now));
            let snapshot = freeze::take(here, self, &name, guests).await?;
            sent.push(round.send(&snapshot, base.as_ref(), None).await?);
            Ok(sent)
        })
        .await
    }

    /// Whether this interval's transfer is complete. Most runs end here, at a cost that does not depend on the other replications.
    async fn is_up_to_date(&self, link: Link<'_>, destination: &Destination, series: &Series) -> Result<bool> {
        let is_base = |snapshot: &&Snapshot| !snapshot.doubtful && snapshot.kept_for.contains(&self.label());
        let ours = series.list(link.here).await?;
        let [only] = &ours[..] else { return Ok(false) };
        Ok(is_base(&only)
            && !self.every.is_due(destination.at.as_ref(), series.moment_of(only), Timestamp::now())
            && series.list(link.there).await?.iter().filter(is_base).any(|theirs| theirs.id == only.id))
    }

    async fn check_expected(&self, there: &Volume, this: &Site) -> Result {
        match settings::find::<Self>(there, &self.path).await?.filter(|theirs| theirs.peer == *this) {
            Some(Self { role: Role::Receives, .. }) => Ok(()),
            Some(_) => Err(Error::PeerIsLive(self.path.clone())),
            None => Err(Error::NotExpected(self.path.clone())),
        }
    }

    /// Any snapshot of the path will do, also one that was carried there on a disk.
    async fn newest_common(&self, here: &Volume, there: &Volume) -> Result<Option<Snapshot>> {
        let theirs = snapshots::list(there).await?;
        Ok(snapshots::list(here).await?.into_iter().rfind(|ours| {
            let is_there = theirs.iter().any(|other| other.id == ours.id && !other.doubtful);
            is_there && !ours.doubtful && TreePath::of(ours) == self.path
        }))
    }
}

struct Round<'a> {
    replication: &'a Replication,
    destination: &'a Destination,
    link: Link<'a>,
    series: &'a Series,
    staging: &'a Staging,
}

impl Round<'_> {
    async fn loss_count(&self) -> Result<u64> {
        self.link.there.loss_count().await.doing("read the state of the other side")
    }

    /// The transfer that can go on. What is left of any other is removed.
    async fn broken(&self, base: Option<&Snapshot>) -> Result<Option<(Snapshot, Checkpoint)>> {
        if let Some(checkpoint) = self.staging.checkpoint().await?
            && checkpoint.base == base.map(|base| base.id)
            && checkpoint.loss_count == self.loss_count().await?
            && let Some(snapshot) = snapshots::list(self.link.here).await?.into_iter().find(|snapshot| {
                snapshot.id == checkpoint.snapshot && !snapshot.doubtful && self.series.moment_of(snapshot).is_some()
            })
        {
            return Ok(Some((snapshot, checkpoint)));
        }
        self.staging.start_over().await.map(|()| None)
    }

    async fn send(&self, snapshot: &Snapshot, base: Option<&Snapshot>, from: Option<Checkpoint>) -> Result<Summary> {
        let (Link { here, there, .. }, replication) = (self.link, self.replication);
        let copied = self.copy(snapshot, base, from).await;
        if !copied.as_ref().is_err_and(can_resume_after) {
            self.staging.start_over().await?;
        }
        let summary = copied?;
        if base.is_none() {
            let what = format!("{} was replicated in full: the two sides had no snapshot in common", replication.path);
            settings::tell(here, EventKind::BackupCopiedInFull, &what).await;
        }
        for volume in [there, here] {
            replication.mark(volume, &snapshot.name, SnapshotMark::KeepFor).await?;
        }
        for volume in [there, here] {
            replication.release_all_but(volume, Some(snapshot)).await?;
        }
        delete_all_but(here, self.series, Some(snapshot)).await?;
        let bases = Base::all_of(here, snapshot, &replication.path).await?;
        replication.note(here, |ours| ours.bases = bases).await?;
        let moment = self.series.moment_of(snapshot).unwrap_or_else(Timestamp::now);
        self.series.thin_out(there, &self.destination.keep, self.destination.at.as_ref(), moment).await?;
        Ok(summary)
    }

    async fn copy(&self, snapshot: &Snapshot, base: Option<&Snapshot>, from: Option<Checkpoint>) -> Result<Summary> {
        let done = from.as_ref().map(|checkpoint| checkpoint.done.clone());
        let (Link { here, there, .. }, mut floor) = (self.link, Floor::new(self.link.there, Reserve::Keep));
        floor
            .check(snapshot.size_bytes, async || data_to_send((here, there), snapshot, base, done.clone()).await)
            .await?;
        let resumable = Resumable { loss_count: self.loss_count().await?, from, has_gaps: Default::default() };
        let limit = RateLimit::new(self.destination.limit_bytes_per_second).after(self.link.compression);
        let (to, records) = tokio::sync::mpsc::channel(QUEUED_RECORDS);
        let sending = send_from((here, Some(there)), snapshot, base, done, to);
        match tokio::join!(sending, receive_as(self.staging, records, (limit, floor), Some(resumable))) {
            (Err(cause), Err(Error::BrokenOff)) => Err(cause),
            (_, received) => received,
        }
    }
}

/// A link or a cluster that is down comes back. Files that are missing do not, and those of a full volume should go.
pub(crate) const fn can_resume_after(error: &Error) -> bool {
    use ErrorKind::{Exists, NoSpace, NotFound};
    !error.is_of_request()
        && !matches!(
            error,
            Error::Vanished(_) | Error::AtFloor | Error::Volume { cause: NotFound | Exists | NoSpace, .. }
        )
}

async fn delete_all_but(volume: &Volume, series: &Series, kept: Option<&Snapshot>) -> Result {
    for snapshot in series.list(volume).await? {
        if series.moment_of(&snapshot).is_some() && kept.is_none_or(|kept| kept.id != snapshot.id) {
            snapshots::delete_if_free(volume, &snapshot).await?;
        }
    }
    Ok(())
}
