//! Passes the data thread's reports on to the metadata leader: changes of in-sync sets, failed disks and events.
//!
//! Guarantees: the reports in flight are bounded; the node exits when the data thread does.

use crate::bridge::ToControl;
use crate::control::exit::{Exit, ExitSignal};
use crate::control::leader::route::{Retry, Route};
use crate::control::local_node::LocalNode;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc};
use weft_meta::read;
use weft_proto::control::{ControlReply, ControlRequest};
use weft_raft::MetaGroup;
use weft_types::limits::KNOWN_CONTENTS_PAGE;
use weft_types::{ErrorKind, EventKind};

/// Set changes, notes and failed disks on their way to the leader.
const MAX_REPORTS_IN_FLIGHT: usize = 64;
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// A failed disk is reported until the leader knows.
const FAILED_DISK_ATTEMPTS: u32 = 100;
/// A cluster that starts may take minutes to have a leader.
const OPEN_KEYS_ATTEMPTS: u32 = 100;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Sends this node's reports to the leader.
pub(crate) struct Reports {
    pub(crate) local: Rc<LocalNode>,
    pub(crate) group: MetaGroup,
    pub(crate) route: Rc<Route>,
    pub(crate) exit: Rc<ExitSignal>,
}

impl Reports {
    /// Carries what the data thread reports to the leader.
    pub(crate) async fn forward(self: Rc<Self>, mut from_data: mpsc::Receiver<ToControl>) {
        let in_flight = Arc::new(Semaphore::new(MAX_REPORTS_IN_FLIGHT));
        while let Some(message) = from_data.recv().await {
            let (request, attempts) = match message {
                ToControl::ChangeSet(request) => (ControlRequest::ChangeSet(request), 1),
                ToControl::DiskFailed { disk, why } => {
                    let Some(incarnation) = self.local.incarnation() else { continue };
                    tracing::error!(%disk, %why, "a disk failed; it is not used any more. Replace it");
                    (ControlRequest::DiskFailed { disk, incarnation }, FAILED_DISK_ATTEMPTS)
                }
                ToControl::Event(kind, what) => (ControlRequest::Event { node: self.local.id, kind, what }, 1),
                ToControl::KnownContents { volume, after, reply } => {
                    let known = self.group.read(|view| read::known_contents(view, volume, after, KNOWN_CONTENTS_PAGE));
                    match known {
                        // Whoever asked may have given up.
                        Ok(known) => drop(reply.send(known)),
                        Err(error) => tracing::error!(%error, "the metadata cannot be read"),
                    }
                    continue;
                }
                ToControl::Ended { why } => {
                    return self.exit.end(Exit::Restart(format!("the data thread ended: {why}")));
                }
            };
            // The data thread keeps the newest while this queue is full.
            let Ok(permit) = Arc::clone(&in_flight).acquire_owned().await else { return };
            let reports = Rc::clone(&self);
            weft_transport::spawn_local(async move {
                reports.report(request, attempts).await;
                drop(permit);
            });
        }
        self.exit.end(Exit::Restart("the data thread is gone".to_owned()));
    }

    /// An earlier release left the node's files readable.
    pub(crate) async fn report_open_keys(self: Rc<Self>) {
        let what = "every user of this machine could read the keys of the cluster until now: `weft cluster rotate-ca` makes them useless";
        tracing::warn!("{what}");
        let what = format!("node {}: {what}", self.local.id);
        self.report(
            ControlRequest::Event { node: self.local.id, kind: EventKind::KeysExposed, what },
            OPEN_KEYS_ATTEMPTS,
        )
        .await;
    }

    async fn report(&self, request: ControlRequest, attempts: u32) {
        for _ in 0..attempts {
            match self.route.ask_leader(request.clone(), REPORT_TIMEOUT, Retry::Always).await {
                Ok(ControlReply::Refused(ErrorKind::Unavailable(why))) | Err(why) => {
                    tracing::debug!(%why, "a report did not reach the leader");
                }
                Ok(ControlReply::Refused(why)) => return tracing::debug!(%why, ?request, "the leader refused a report"),
                Ok(_) => return,
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}
