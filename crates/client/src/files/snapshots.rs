//! Taking snapshots and clones: hold, flush, seal (design 8.2).
//!
//! Guarantees: what is sealed is durable, so no session ever sends it again; an attempt that fails leaves nothing, and guests get time between
//! two attempts. Must not know: which files are open, here or elsewhere.

use super::requests::unexpected;
use crate::core::retry::timed_out;
use crate::core::{Operation, Placement};
use crate::mutants::{Mutant, planted};
use crate::session::Session;
use std::time::Duration;
use weft_proto::namespace::{Mutation, NamespaceReply, Query};
use weft_proto::snapshots::{HoldState, NewSnapshot, SealInto, Snapshot, SnapshotChange};
use weft_types::limits::{HOLD_LIMIT, SNAPSHOT_PATIENCE, SNAPSHOTS_PAGE};
use weft_types::{BootTime, ErrorKind, HoldId, InodeNumber, SnapshotId};

/// The snapshots of a session's volume.
pub struct Snapshots<'s, S>(pub &'s S);

/// A snapshot whose moment has passed: guests run again, and nothing that they write gets into it.
#[derive(Debug)]
pub struct Sealed {
    id: SnapshotId,
    hold: HoldId,
    /// `Done` while names are left to copy.
    reply: NamespaceReply,
}

impl<S: Session> Snapshots<'_, S> {
    /// # Errors
    /// As [`Self::seal`].
    pub async fn take(&self, base: InodeNumber, path: &[Vec<u8>], new: NewSnapshot) -> Result<Snapshot, ErrorKind> {
        self.finish(self.begin(base, path, new).await?).await
    }

    /// The first part of [`Self::take`]. If [`Self::finish`] does not follow, the leader completes the snapshot.
    ///
    /// # Errors
    /// As [`Self::seal`].
    pub async fn begin(&self, base: InodeNumber, path: &[Vec<u8>], new: NewSnapshot) -> Result<Sealed, ErrorKind> {
        self.begin_as(base, path, new.id, SealInto::Snapshot(new)).await
    }

    /// The same, without the files that can have no further layer.
    ///
    /// # Errors
    /// As [`Self::seal`].
    pub async fn begin_partial(
        &self,
        base: InodeNumber,
        path: &[Vec<u8>],
        new: NewSnapshot,
    ) -> Result<Sealed, ErrorKind> {
        self.begin_as(base, path, new.id, SealInto::PartialSnapshot(new)).await
    }

    async fn begin_as(
        &self,
        base: InodeNumber,
        path: &[Vec<u8>],
        id: SnapshotId,
        into: SealInto,
    ) -> Result<Sealed, ErrorKind> {
        let (hold, reply) = self.hold_and_seal(base, path, into, |hold| SnapshotChange::SealInSteps { hold }).await?;
        Ok(Sealed { id, hold, reply })
    }

    /// Has the files copied that were not open.
    ///
    /// # Errors
    /// `TimedOut`, `Fenced`; `Io` when the cluster gave the snapshot up.
    pub async fn finish(&self, Sealed { id, hold, mut reply }: Sealed) -> Result<Snapshot, ErrorKind> {
        loop {
            reply = match reply {
                NamespaceReply::Snapshots(mut made) if made.len() == 1 => return Ok(made.remove(0)),
                NamespaceReply::Done => match self.change(SnapshotChange::SealInSteps { hold }).await {
                    Err(ErrorKind::Stale) => break,
                    step => step?,
                },
                other => return Err(unexpected(&other)),
            };
        }
        // The leader has made the last step.
        let why = "it was given up, or deleted at once: see `weft events`, and take it again";
        self.list().await?.into_iter().rfind(|made| made.id == id).ok_or_else(|| ErrorKind::Io(why.to_owned()))
    }

    /// Makes a snapshot or a clone of what is at the path, which may be in use, with one command.
    ///
    /// # Errors
    /// What the metadata group refuses; `TimedOut` says what was waited for.
    pub async fn seal(&self, base: InodeNumber, path: &[Vec<u8>], into: SealInto) -> Result<NamespaceReply, ErrorKind> {
        Ok(self.hold_and_seal(base, path, into, |hold| SnapshotChange::Seal { hold }).await?.1)
    }

    async fn hold_and_seal(
        &self,
        base: InodeNumber,
        path: &[Vec<u8>],
        into: SealInto,
        seal: impl Fn(HoldId) -> SnapshotChange,
    ) -> Result<(HoldId, NamespaceReply), ErrorKind> {
        let (began, mut rest) = (self.0.now(), HOLD_LIMIT);
        loop {
            // Little is left to flush while guests wait, and they do not wait at all for a group that is down.
            self.flush().await?;
            let reply = self.change(SnapshotChange::Hold { base, path: path.to_vec(), into: into.clone() }).await?;
            let NamespaceReply::Hold(Some(state)) = reply else { return Err(unexpected(&reply)) };
            let HoldState { id: hold, awaited, .. } = self.until_ready(state).await?;
            if awaited.is_none() {
                self.flush().await?;
                match self.change(seal(hold)).await {
                    Err(ErrorKind::Stale) => {}
                    sealed => return sealed.map(|reply| (hold, reply)),
                }
            }
            let waited = self.0.now().since(began);
            if waited >= SNAPSHOT_PATIENCE {
                let slow = "the disks do not sync within the time that guests may wait: see `weft cluster health`";
                return Err(timed_out(waited, awaited.as_deref().unwrap_or(slow)));
            }
            self.0.sleep(rest.min(SNAPSHOT_PATIENCE - waited)).await;
            rest *= 2;
        }
    }

    /// In the order in which they came to the volume.
    ///
    /// # Errors
    /// `TimedOut`, `Fenced`.
    pub async fn list(&self) -> Result<Vec<Snapshot>, ErrorKind> {
        self.list_after("").await
    }

    /// Those whose names begin with `prefix` and are longer, in the same order.
    ///
    /// # Errors
    /// `TimedOut`, `Fenced`.
    pub async fn list_after(&self, prefix: &str) -> Result<Vec<Snapshot>, ErrorKind> {
        let mut all: Vec<Snapshot> = Vec::new();
        loop {
            let after = all.last().map_or(prefix, |last| &last.name).to_owned();
            let reply = self.0.query(Query::Snapshots { after }).await?;
            let NamespaceReply::Snapshots(mut page) = reply else { return Err(unexpected(&reply)) };
            page.retain(|snapshot| snapshot.name.starts_with(prefix));
            let is_last = page.len() < SNAPSHOTS_PAGE;
            all.extend(page);
            if is_last {
                all.sort_unstable_by_key(|snapshot| snapshot.directory);
                return Ok(all);
            }
        }
    }

    /// How many layers are below a file's own.
    ///
    /// # Errors
    /// `NotFound`, `TimedOut`.
    pub async fn depth(&self, file: InodeNumber) -> Result<usize, ErrorKind> {
        let (_, lineage) = super::requests::layered_record(self.0, file).await?;
        Ok(lineage.0.iter().filter(|below| below.reach != weft_types::Reach::Bytes(0)).count())
    }

    /// The space that only this file of a snapshot holds, on each replica.
    ///
    /// # Errors
    /// `TimedOut`.
    pub async fn own_bytes(&self, file: InodeNumber) -> Result<u64, ErrorKind> {
        super::own_space::own_bytes(self.0, file).await
    }

    /// # Errors
    /// What the metadata group refuses.
    pub async fn change(&self, change: SnapshotChange) -> Result<NamespaceReply, ErrorKind> {
        self.0.mutate(Mutation::Snapshots(change)).await
    }

    /// The last that is heard of a hold before it is ready or over.
    async fn until_ready(&self, mut state: HoldState) -> Result<HoldState, ErrorKind> {
        let began = self.0.now();
        while state.awaited.is_some() {
            self.wait_a_little(began).await;
            let Some(newer) = self.hold(state.id).await? else { break };
            state = newer;
        }
        Ok(state)
    }

    /// `None` when it is over.
    pub(super) async fn hold(&self, id: HoldId) -> Result<Option<HoldState>, ErrorKind> {
        Ok(self.hold_now().await?.filter(|state| state.id == id))
    }

    /// The hold that is under way in the volume.
    pub(crate) async fn hold_now(&self) -> Result<Option<HoldState>, ErrorKind> {
        match self.0.query(Query::Hold { session: self.0.id() }).await? {
            NamespaceReply::Hold(state) => Ok(state),
            other => Err(unexpected(&other)),
        }
    }

    /// Between two looks at a hold. It adds a small part to what guests have waited already.
    pub(super) async fn wait_a_little(&self, began: BootTime) {
        self.0.sleep((self.0.now().since(began) / 8).clamp(Duration::from_micros(500), HOLD_LIMIT / 10)).await;
    }

    async fn flush(&self) -> Result<(), ErrorKind> {
        if planted(Mutant::SealBeforeFlush) {
            return Ok(());
        }
        let pgs = Placement::of(self.0.volume()).groups().collect();
        self.0.submit(None, Operation::Flush { pgs }).await.map(drop)
    }
}
