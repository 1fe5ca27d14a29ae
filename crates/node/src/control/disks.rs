//! Disks that a person adds to this node, or takes from it, while it runs.
//!
//! Guarantees: a disk is part of the cluster only when the data thread has it; one that the cluster still counts on is not let go. Must not know: where
//! replicas go.

use super::node::Node;
use super::route::{Retry, ask_leader};
use crate::bridge::ToData;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::oneshot;
use weft_proto::admin::AdminReply;
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::protocol4::upgrade_first;
use weft_types::map::DiskState;
use weft_types::{DiskId, ErrorKind};

const ASK_TIMEOUT: Duration = Duration::from_secs(10);

fn failed(why: impl std::fmt::Display) -> ErrorKind {
    ErrorKind::Io(why.to_string())
}

/// Makes a disk of an empty directory of this machine.
pub(crate) async fn add(node: &Rc<Node>, path: PathBuf) -> AdminReply {
    match make(node, path).await {
        Ok(disk) => AdminReply::Disk { disk },
        Err(why) => AdminReply::Failed(why),
    }
}

async fn make(node: &Rc<Node>, path: PathBuf) -> Result<DiskId, ErrorKind> {
    let Some(incarnation) = node.incarnation.get() else {
        return Err(ErrorKind::Unavailable("this node has yet to open its disks".to_owned()));
    };
    if node.has_log_of_protocol_4() {
        return Err(upgrade_first());
    }
    let changes = node.disk_changes.clone();
    // Its journal is filled with zeros, which takes seconds.
    let made = tokio::task::spawn_blocking(move || changes.add(&path)).await.map_err(failed)?;
    let opened = made.map_err(|error| ErrorKind::Invalid(error.to_string()))?;
    let (disk, capacity_bytes) = (opened.id, opened.usable_bytes());
    let (done, taken) = oneshot::channel();
    node.tell_data(ToData::AddDisk { disk: Box::new(opened), done }).await;
    taken.await.map_err(failed)?.map_err(failed)?;
    let request = ControlRequest::DiskAdded { node: node.id(), incarnation, disk, capacity_bytes };
    match ask_leader(node, request, ASK_TIMEOUT, Retry::Always).await {
        Ok(ControlReply::Done) => Ok(disk),
        Ok(ControlReply::Refused(why)) => Err(why),
        Ok(other) => Err(failed(format!("unexpected answer {other:?}"))),
        // It registers with the node's next start, if not before.
        Err(why) => Err(ErrorKind::Unavailable(why)),
    }
}

/// Lets go of a disk that was removed from the cluster. What is in its directory stays.
pub(crate) async fn let_go(node: &Rc<Node>, disk: DiskId) -> AdminReply {
    let is_removed = |known: &weft_types::map::DiskRecord| known.id == disk && known.state == DiskState::Removed;
    if !node.maps.current().disks.iter().any(is_removed) {
        return AdminReply::Failed(ErrorKind::Busy(format!("disk {disk} is a part of the cluster")));
    }
    let (done, gone) = oneshot::channel();
    node.tell_data(ToData::DropDisk { disk, done }).await;
    let Ok(Some(path)) = gone.await else { return AdminReply::Failed(ErrorKind::NotFound) };
    let changes = node.disk_changes.clone();
    match tokio::task::spawn_blocking(move || changes.forget(&path)).await {
        Ok(Ok(())) => AdminReply::Done,
        Ok(Err(error)) => AdminReply::Failed(failed(error)),
        Err(error) => AdminReply::Failed(failed(error)),
    }
}
