//! One round of a replication: take a snapshot, send what changed, let go of the one before.
//!
//! It remembers nothing: both lists of snapshots say where it stands. It may be killed anywhere, because the new common snapshot is
//! kept on both sides before the old one is released on either.

use super::{Replication, Role, Site};
use crate::error::{Error, Result};
use crate::path::TreePath;
use crate::record::Summary;
use crate::series::Series;
use crate::staging::Staging;
use crate::{QUEUED_RECORDS, receive, send, settings, snapshots};
use jiff::{Timestamp, Unit};
use weft_types::EventKind;
use weft_volume::{Snapshot, SnapshotMark, Volume};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum When {
    /// Once in each interval.
    Due,
    Now,
}

impl Replication {
    /// Brings the other side up to date. `None`: nothing was due.
    ///
    /// # Errors
    /// [`Error::UnderWay`] while another box does it; when the other side does not receive from here; when either fails.
    pub async fn transfer(&self, here: &Volume, there: &Volume, now: Timestamp, when: When) -> Result<Option<Summary>> {
        let Role::Sends(destination) = &self.role else { return Err(Error::Receives(self.path.clone())) };
        let this = Site::of(here).await?;
        let series = this.series(&self.path);
        // Not even a lock is made in a volume that has not agreed.
        self.check_expected(there, &this).await?;
        self.alone_in(there, async |staging| {
            self.check_expected(there, &this).await?;
            let base = self.newest_common(here, there).await?;
            let last = base
                .as_ref()
                .filter(|base| base.kept_for.contains(&self.label()))
                .and_then(|base| series.moment_of(base));
            if when == When::Due && last.is_some_and(|last| self.every.slot(last) == self.every.slot(now)) {
                return Ok(None);
            }
            // What failed rounds have left must not pile up.
            delete_all_but(here, &series, base.as_ref()).await?;
            snapshots::check_source(here, &self.path).await?;
            snapshots::check_room(here).await?;
            let moment = now.round(Unit::Millisecond).unwrap_or(now);
            let snapshot = snapshots::take(here, &self.path, &series.name_at(moment)).await?;
            let summary = copy(here, &snapshot, base.as_ref(), staging).await?;
            if base.is_none() {
                settings::tell(
                    here,
                    EventKind::BackupCopiedInFull,
                    &format!("{} was replicated in full: the two sides had no snapshot in common", self.path),
                )
                .await;
            }
            for volume in [there, here] {
                self.mark(volume, &snapshot.name, SnapshotMark::KeepFor).await?;
            }
            for volume in [there, here] {
                self.release_all_but(volume, Some(&snapshot)).await?;
            }
            delete_all_but(here, &series, Some(&snapshot)).await?;
            series.thin_out(there, &destination.keep, moment).await?;
            Ok(Some(summary))
        })
        .await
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

async fn copy(here: &Volume, snapshot: &Snapshot, base: Option<&Snapshot>, staging: &Staging) -> Result<Summary> {
    let (to, from) = tokio::sync::mpsc::channel(QUEUED_RECORDS);
    match tokio::join!(send(here, snapshot, base, to), receive(staging, from)) {
        (Err(cause), Err(Error::BrokenOff)) => Err(cause),
        (_, received) => received,
    }
}

async fn delete_all_but(volume: &Volume, series: &Series, kept: Option<&Snapshot>) -> Result {
    for snapshot in snapshots::list(volume).await? {
        if series.moment_of(&snapshot).is_some() && kept.is_none_or(|kept| kept.id != snapshot.id) {
            snapshots::delete_if_free(volume, &snapshot).await?;
        }
    }
    Ok(())
}
