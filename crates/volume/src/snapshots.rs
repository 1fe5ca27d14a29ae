//! Snapshots and clones of a volume, by path.

use crate::path::Names;
use crate::volume::{Volume, find};
use std::path::Path;
use std::time::Duration;
use weft_client::Sealed;
use weft_proto::snapshots::{
    NewName, NewSnapshot, SNAPSHOTS_DIRECTORY, SealInto, Snapshot, SnapshotChange, SnapshotMark,
};
use weft_types::{ErrorKind, EventKind};

/// A program may have ended so long before the cluster hears that its files are closed.
const LATE_CLOSE: Duration = Duration::from_millis(250);

impl Volume {
    /// Takes a snapshot of a file, or of a directory with all that is in it, at one moment on all hosts. It is durable when this returns,
    /// and is read at `.snapshots/NAME/PATH`.
    ///
    /// # Errors
    /// `NotFound`; `Exists` for a name that is taken; `Invalid` past a limit; `TimedOut` names a host that does not pause.
    pub async fn take_snapshot(&self, path: impl AsRef<Path>, new: NewSnapshot) -> Result<Snapshot, ErrorKind> {
        self.take_snapshot_below("", path, new).await
    }

    /// The first part of [`Volume::take_snapshot`], for a caller that has frozen guests: they may be thawed when this returns. Its time
    /// depends little on the files that are not open.
    ///
    /// # Errors
    /// As there.
    pub async fn begin_snapshot(&self, path: impl AsRef<Path>, new: NewSnapshot) -> Result<Sealed, ErrorKind> {
        let path = Names::of(path.as_ref())?;
        self.ask(move |session| async move {
            session.client.snapshots().begin(session.client.root(), path.all(), new).await
        })
        .await
    }

    /// The same, without the files that can have no further layer. The snapshot's directory names them in the extended attribute
    /// `trusted.weft-left-out`.
    ///
    /// # Errors
    /// As there.
    pub async fn begin_partial_snapshot(&self, path: impl AsRef<Path>, new: NewSnapshot) -> Result<Sealed, ErrorKind> {
        let path = Names::of(path.as_ref())?;
        self.ask(move |session| async move {
            session.client.snapshots().begin_partial(session.client.root(), path.all(), new).await
        })
        .await
    }

    /// The second part. Without it the snapshot appears too, a few seconds later.
    ///
    /// # Errors
    /// `TimedOut`; `Io` when the cluster gave the snapshot up.
    pub async fn finish_snapshot(&self, sealed: Sealed) -> Result<Snapshot, ErrorKind> {
        self.ask(move |session| async move { session.client.snapshots().finish(sealed).await }).await
    }

    /// [`Volume::take_snapshot`] of `base/path`, as if `base` were the root of the volume: for a copy of a snapshot that was put together there.
    ///
    /// # Errors
    /// As [`Volume::take_snapshot`].
    pub async fn take_snapshot_below(
        &self,
        base: impl AsRef<Path>,
        path: impl AsRef<Path>,
        new: NewSnapshot,
    ) -> Result<Snapshot, ErrorKind> {
        let (base, path) = (Names::of(base.as_ref())?, Names::of(path.as_ref())?);
        self.ask(move |session| async move {
            let base = find(&session.client, base.all()).await?;
            session.client.snapshots().take(base, path.all(), new).await
        })
        .await
    }

    /// All snapshots, in the order in which they came to this volume.
    ///
    /// # Errors
    /// `TimedOut`.
    pub async fn snapshots(&self) -> Result<Vec<Snapshot>, ErrorKind> {
        self.ask(|session| async move { session.client.snapshots().list().await }).await
    }

    /// Those whose names begin with `prefix` and are longer. The cost does not depend on the others.
    ///
    /// # Errors
    /// `TimedOut`.
    pub async fn snapshots_named(&self, prefix: &str) -> Result<Vec<Snapshot>, ErrorKind> {
        let prefix = prefix.to_owned();
        self.ask(|session| async move { session.client.snapshots().list_after(&prefix).await }).await
    }

    /// The space that only this file of a snapshot holds: what the snapshot's deletion would free of it, on each replica. The time that
    /// this takes is in proportion to what changed until the next snapshot.
    ///
    /// # Errors
    /// `NotFound`.
    pub async fn own_bytes(&self, file: impl AsRef<Path>) -> Result<u64, ErrorKind> {
        let path = Names::of(file.as_ref())?;
        self.ask(move |session| async move {
            session.client.snapshots().own_bytes(find(&session.client, path.all()).await?).await
        })
        .await
    }

    /// A number that changes whenever the volume may have lost writes, flushed ones too.
    ///
    /// # Errors
    /// When no leader answers.
    pub async fn loss_count(&self) -> Result<u64, ErrorKind> {
        self.ask(|session| async move { session.client.loss_count().await }).await
    }

    /// Its room comes back in the background. Clones of it, and programs that have its files open, go on.
    ///
    /// # Errors
    /// `NotFound`; `Busy` when it is protected or kept for somebody.
    pub async fn delete_snapshot(&self, name: &str) -> Result<(), ErrorKind> {
        self.change_snapshots(SnapshotChange::Delete { name: name.to_owned() }).await
    }

    /// # Errors
    /// `NotFound`.
    pub async fn mark_snapshot(&self, name: &str, mark: SnapshotMark) -> Result<(), ErrorKind> {
        self.change_snapshots(SnapshotChange::Mark { name: name.to_owned(), mark }).await
    }

    /// What is at `path` becomes what the snapshot has there, in one step. What was made there since goes. The path is that of the
    /// snapshot or one below it, and need not exist any more.
    ///
    /// # Errors
    /// `NotFound`; `Invalid` for a path outside of the snapshot; `Busy` names a host that has one of the files open.
    pub async fn roll_back(&self, name: &str, path: impl AsRef<Path>) -> Result<(), ErrorKind> {
        let path = Names::of(path.as_ref())?.all().to_vec();
        let change = SnapshotChange::RollBack { name: name.to_owned(), path };
        self.ask(|session| async move {
            let snapshots = session.client.snapshots();
            match snapshots.change(change.clone()).await {
                Err(ErrorKind::Busy(_)) => {
                    tokio::time::sleep(LATE_CLOSE).await;
                    snapshots.change(change).await
                }
                done => done,
            }
        })
        .await
        .map(drop)
    }

    /// Makes a writable copy of a file or directory that shares its data. The source may be in use, or below `.snapshots`.
    ///
    /// # Errors
    /// As [`Volume::take_snapshot`].
    pub async fn clone_path(&self, from: impl AsRef<Path>, to: impl AsRef<Path>) -> Result<(), ErrorKind> {
        let (from, to) = (Names::of(from.as_ref())?, Names::of(to.as_ref())?);
        self.ask(move |session| async move {
            let (client, (directory, name)) = (&session.client, to.split()?);
            let to = NewName { parent: find(client, directory).await?, name: name.to_vec() };
            if from.all().first().is_some_and(|first| first == SNAPSHOTS_DIRECTORY.as_bytes()) {
                let source = find(client, from.all()).await?;
                client.snapshots().change(SnapshotChange::Clone { source, to }).await.map(drop)
            } else {
                client.snapshots().seal(client.root(), from.all(), SealInto::Clone(to)).await.map(drop)
            }
        })
        .await
    }

    /// Adds a sentence about this volume to the cluster's events.
    ///
    /// # Errors
    /// `Refused` for anybody but an administrator.
    pub async fn note(&self, what: &str) -> Result<(), ErrorKind> {
        self.change_snapshots(SnapshotChange::Note { what: what.to_owned() }).await
    }

    /// As [`Self::note`], with a kind, which decides how severe the event is.
    ///
    /// # Errors
    /// `Refused` for anybody but an administrator.
    pub async fn record_event(&self, kind: EventKind, what: &str) -> Result<(), ErrorKind> {
        self.change_snapshots(SnapshotChange::Event { kind, what: what.to_owned() }).await
    }

    async fn change_snapshots(&self, change: SnapshotChange) -> Result<(), ErrorKind> {
        self.ask(|session| async move { session.client.snapshots().change(change).await.map(drop) }).await
    }
}
