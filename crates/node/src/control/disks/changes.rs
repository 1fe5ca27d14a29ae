//! Adding, resizing and releasing disks while the node runs.
//!
//! Guarantees: a disk becomes part of the cluster only after the data thread has opened it; a disk that the cluster still uses is not
//! released. Must not know: where replicas are placed.

use crate::bridge::ToData;
use crate::control::cluster::maps::Maps;
use crate::control::data_link::DataLink;
use crate::control::leader::route::{Retry, Route};
use crate::control::local_node::LocalNode;
use crate::disk_changes::DiskChanges;
use crate::preflight::check_writable;
use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::oneshot;
use weft_proto::admin::{AdminReply, DiskReport};
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::provisioning::NewDisk;
use weft_raft::MetaGroup;
use weft_types::map::{DiskRecord, DiskState};
use weft_types::{DiskId, ErrorKind};

pub(super) const ASK_TIMEOUT: Duration = Duration::from_secs(10);

fn failed(why: impl std::fmt::Display) -> ErrorKind {
    ErrorKind::Io(why.to_string())
}

/// Changes this node's set of disks.
pub(crate) struct Disks {
    pub(crate) changes: DiskChanges,
    pub(crate) local: Rc<LocalNode>,
    pub(crate) group: MetaGroup,
    pub(crate) maps: Rc<Maps>,
    pub(crate) data: Rc<DataLink>,
    pub(crate) route: Rc<Route>,
    /// One disk is added at a time, so that the checks of the next one see it.
    pub(crate) adding: tokio::sync::Mutex<()>,
    /// The directory that is being formatted.
    pub(crate) formatting: RefCell<Option<String>>,
}

impl Disks {
    /// Makes a disk of an empty directory of this machine.
    pub(crate) async fn add(&self, new: NewDisk) -> AdminReply {
        match self.make(new).await {
            Ok(disk) => AdminReply::Disk { disk },
            Err(why) => AdminReply::Failed(why),
        }
    }

    /// The checks of [`Self::add`], without a change.
    pub(crate) async fn check(&self, new: NewDisk) -> Result<(), ErrorKind> {
        if self.formatting.borrow().as_deref().map(Path::new) == Some(Path::new(&new.path)) {
            return Err(ErrorKind::Invalid(format!(
                "{} is being formatted, and will appear in `weft disk list`",
                new.path
            )));
        }
        let (changes, map) = (self.changes.clone(), self.maps.current());
        let report = self.data.ask(ASK_TIMEOUT, |reply| ToData::Report { reply }).await;
        // A new directory may take the place of a failed disk on the same file system.
        let is_active =
            |disk: &DiskReport| map.disks.iter().any(|it| it.id == disk.disk && it.state == DiskState::Active);
        let others: Vec<_> =
            report.into_iter().flat_map(|it| it.disks).filter(is_active).map(|it| it.path.into()).collect();
        let is_retired = |disk: &&DiskRecord| matches!(disk.state, DiskState::Removed | DiskState::Failed);
        let retired: Vec<DiskId> = map.disks.iter().filter(is_retired).map(|disk| disk.id).collect();
        let check = move || {
            let (path, journal) = (Path::new(&new.path), new.journal.as_deref().map(Path::new));
            changes.check(path, journal).map_err(|error| error.to_string())?;
            // The leader would refuse it too, but only after this node has opened it.
            if crate::devices::disk_in(path).is_some_and(|disk| retired.contains(&disk)) {
                return Err(format!("{} holds a disk that has failed or was removed: empty it first", path.display()));
            }
            crate::shared_space::check(path, others.into_iter()).map_err(|error| error.to_string())?;
            std::iter::once(path).chain(journal).try_for_each(check_writable)
        };
        tokio::task::spawn_blocking(check).await.map_err(failed)?.map_err(ErrorKind::Invalid)
    }

    /// The capacity that a new disk in the directory would have.
    pub(crate) async fn measure(&self, path: String) -> AdminReply {
        let journal_mib = self.changes.place().config.journal_mib;
        match tokio::task::spawn_blocking(move || crate::disk_size::capacity_of_new(path.as_ref(), journal_mib)).await {
            Ok(Ok(bytes)) => AdminReply::DiskSize { bytes },
            Ok(Err(error)) => AdminReply::Failed(failed(error)),
            Err(error) => AdminReply::Failed(failed(error)),
        }
    }

    async fn make(&self, new: NewDisk) -> Result<DiskId, ErrorKind> {
        let Some(incarnation) = self.local.incarnation() else {
            return Err(ErrorKind::Unavailable("this node has yet to open its disks".to_owned()));
        };
        let _adding = self.adding.lock().await;
        self.check(new.clone()).await?;
        let (changes, label) = (self.changes.clone(), new.class);
        self.formatting.replace(Some(new.path.clone()));
        // Its journal is filled with zeros, which takes seconds.
        let add = move || changes.add(Path::new(&new.path), new.journal.as_deref().map(Path::new));
        let made = tokio::task::spawn_blocking(add).await;
        self.formatting.take();
        let opened = made.map_err(failed)?.map_err(|error| ErrorKind::Invalid(error.to_string()))?;
        let (disk, capacity_bytes, path) = (opened.id, opened.usable_bytes(), opened.path.clone());
        let (done, taken) = oneshot::channel();
        self.data.send(ToData::AddDisk { disk: Box::new(opened), done }).await;
        taken.await.map_err(failed)?.map_err(failed)?;
        if let Some(detected) = self.detect(path).await
            && let Err(why) = self.describe(disk, detected, label).await
        {
            // Without its label the disk could take the wrong replicas. It registers with the node's next start.
            return Err(ErrorKind::Unavailable(why));
        }
        let request = ControlRequest::DiskAdded { node: self.local.id, incarnation, disk, capacity_bytes };
        match self.route.ask_leader(request, ASK_TIMEOUT, Retry::Always).await {
            Ok(ControlReply::Done) => Ok(disk),
            Ok(ControlReply::Refused(why)) => Err(why),
            Ok(other) => Err(failed(format!("unexpected answer {other:?}"))),
            // It registers with the node's next start, if not before.
            Err(why) => Err(ErrorKind::Unavailable(why)),
        }
    }

    /// Tells the leader the capacity of each disk whose file system was resized. `df`, health and placement go by the map.
    pub(crate) async fn report_resized(&self) {
        let Some(incarnation) = self.local.incarnation() else { return };
        let (reply, report) = oneshot::channel();
        self.data.send(ToData::Report { reply }).await;
        let Ok(report) = report.await else { return };
        let map = self.maps.current();
        for DiskReport { disk, total_bytes: capacity_bytes, .. } in report.disks {
            // The size of a dataset in a pool changes all the time, and is not worth a commit each time.
            let is_resized = |known: &DiskRecord| {
                known.capacity_bytes.abs_diff(capacity_bytes) > (known.capacity_bytes / 100).min(1 << 30)
            };
            if map.disks.iter().any(|known| known.id == disk && known.state == DiskState::Active && is_resized(known)) {
                let request = ControlRequest::DiskAdded { node: self.local.id, incarnation, disk, capacity_bytes };
                if let Err(why) = self.route.ask_leader(request, ASK_TIMEOUT, Retry::Always).await {
                    tracing::debug!(%disk, %why, "the new capacity did not reach the leader; it is sent again");
                }
            }
        }
    }

    /// Lets go of a disk that was removed from the cluster. What is in its directory stays.
    pub(crate) async fn let_go(&self, disk: DiskId) -> AdminReply {
        let is_removed = |known: &DiskRecord| known.id == disk && known.state == DiskState::Removed;
        if !self.maps.current().disks.iter().any(is_removed) {
            return AdminReply::Failed(ErrorKind::Busy(format!("disk {disk} is a part of the cluster")));
        }
        let (done, gone) = oneshot::channel();
        self.data.send(ToData::DropDisk { disk, done }).await;
        let Ok(Some(path)) = gone.await else { return AdminReply::Failed(ErrorKind::NotFound) };
        let changes = self.changes.clone();
        match tokio::task::spawn_blocking(move || changes.forget(disk, &path)).await {
            Ok(Ok(())) => AdminReply::Done,
            Ok(Err(error)) => AdminReply::Failed(failed(error)),
            Err(error) => AdminReply::Failed(failed(error)),
        }
    }
}
