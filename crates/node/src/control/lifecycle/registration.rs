//! Registration of this node with the leader: its incarnation, its heartbeats and its lease.
//!
//! Guarantees: nothing is served under an incarnation that is not durable here; a lease runs from when its heartbeat was
//! sent, by CLOCK_BOOTTIME (design 4.1), so a suspended machine resumes without one. Must not know: what a lease permits.

use super::admission::Admission;
use crate::bridge::{DataFacts, ToData};
use crate::control::cluster::maps::Maps;
use crate::control::data_link::{DataLink, OpenedData};
use crate::control::exit::{Exit, ExitSignal};
use crate::control::leader::route::{Retry, Route};
use crate::control::local_node::LocalNode;
use crate::control::relay::map_feed::MapFeed;
use crate::supervisor::WorkerFacts;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};
use weft_local::clock::{boot_time, until_multiple_of};
use weft_proto::control::{ControlReply, ControlRequest, NodeHeartbeat, RegisterNode};
use weft_types::limits::{HEARTBEAT_INTERVAL, NODE_LEASE};
use weft_types::{ErrorKind, Incarnation, StartId};

const REGISTER_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Heartbeats on their way: as many as fit into a lease.
const MAX_HEARTBEATS_IN_FLIGHT: usize = 8;
/// An answer that comes later than this is worth little; a fresh heartbeat is on its way.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(1500);
const SURRENDER_TIMEOUT: Duration = Duration::from_secs(5);

/// Registers this process and keeps its lease.
pub(crate) struct Registration {
    /// See `ControlConfig`.
    pub(crate) publish_as_process: Option<u32>,
    pub(crate) local: Rc<LocalNode>,
    pub(crate) maps: Rc<Maps>,
    pub(crate) data: Rc<DataLink>,
    pub(crate) route: Rc<Route>,
    pub(crate) admission: Rc<Admission>,
    pub(crate) map_feed: Rc<MapFeed>,
    pub(crate) exit: Rc<ExitSignal>,
}

impl Registration {
    /// Registers once the disks are open, then sends heartbeats for as long as the node runs.
    pub(crate) async fn live(self: Rc<Self>, opened: oneshot::Receiver<Result<OpenedData, String>>) {
        let data = match opened.await {
            Ok(Ok(data)) => data,
            Ok(Err(why)) => return self.exit.end(Exit::NeedsAPerson(why)),
            Err(_) => return self.exit.end(Exit::Restart("the disks were not opened".to_owned())),
        };
        tracing::info!(data = %data.address, disks = data.disks.len(), "disks are open");
        let Some(incarnation) = self.register(data).await else { return };
        let in_flight = Arc::new(Semaphore::new(MAX_HEARTBEATS_IN_FLIGHT));
        let mut interval = tokio::time::interval(HEARTBEAT_INTERVAL);
        loop {
            interval.tick().await;
            interval.reset_after(until_multiple_of(HEARTBEAT_INTERVAL));
            // A full set of unanswered heartbeats: the next one waits for one of them to end.
            let Ok(permit) = Arc::clone(&in_flight).try_acquire_owned() else { continue };
            let registration = Rc::clone(&self);
            weft_transport::spawn_local(async move {
                registration.heartbeat(incarnation).await;
                drop(permit);
            });
        }
    }

    /// `None` when the node has to end.
    async fn register(&self, data: OpenedData) -> Option<Incarnation> {
        let start = match crate::setup::random_id() {
            Ok(id) => StartId(id),
            Err(why) => {
                self.exit.end(Exit::NeedsAPerson(why.to_string()));
                return None;
            }
        };
        let request = RegisterNode {
            node: self.local.id,
            start,
            previous: self.local.identity().incarnation,
            control_address: self.local.control_address,
            data_address: data.address,
            disks: data.disks,
        };
        let mut last_why = String::new();
        let (incarnation, map_version) = loop {
            let request = ControlRequest::RegisterNode(request.clone());
            match self.route.ask_leader(request, REGISTER_TIMEOUT, Retry::Always).await {
                Ok(ControlReply::Registered { incarnation, map_version }) => break (incarnation, map_version),
                Ok(ControlReply::Refused(
                    why @ (ErrorKind::Refused(_) | ErrorKind::NotFound | ErrorKind::Invalid(_)),
                )) => {
                    self.admission.end_refused(&why);
                    return None;
                }
                Ok(ControlReply::Refused(why)) => note_change(&mut last_why, &why.to_string()),
                Ok(other) => note_change(&mut last_why, &format!("unexpected answer {other:?}")),
                Err(why) => {
                    note_change(&mut last_why, &why);
                    self.admission.end_if_shut_out().await;
                }
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        };
        // Durable first: the next registration has to name it (design 3, 5.4).
        if let Err(error) = super::incarnation::save(self, incarnation, map_version).await {
            self.exit.end(Exit::NeedsAPerson(format!("the incarnation could not be made durable: {error}")));
            return None;
        }
        self.local.set_hello(incarnation);
        if let Some(process_id) = self.publish_as_process {
            let facts = WorkerFacts { process_id, node: self.local.id, incarnation };
            if let Err(error) = facts.publish(&self.local.layout) {
                tracing::warn!(%error, "the supervisor cannot be notified; after a crash, failover will wait for the lease to expire");
            }
        }
        tracing::info!(%incarnation, "registered");
        self.data.send(ToData::Registered { incarnation, map_version }).await;
        self.local.set_incarnation(incarnation);
        self.maps.registered_at(map_version);
        self.map_feed.send_to_data(self.maps.current()).await;
        Some(incarnation)
    }

    async fn heartbeat(&self, incarnation: Incarnation) {
        let DataFacts { reachable, free_bytes, vitals, .. } = self.data.facts();
        let applied = self.data.applied();
        let request = NodeHeartbeat { node: self.local.id, incarnation, applied, reachable, free_bytes };
        let request = ControlRequest::HeartbeatWithVitals(request, vitals);
        // Before anything else happens to it: the lease runs from here.
        let sent = boot_time();
        match self.route.ask_leader(request, HEARTBEAT_TIMEOUT, Retry::Always).await {
            Ok(ControlReply::HeartbeatAnswer { map_version }) => {
                self.data.send(ToData::Lease { until: sent + NODE_LEASE, map_version }).await;
            }
            Ok(ControlReply::Refused(ErrorKind::Refused(why))) => {
                // It was called dead, or another process registered as this node.
                self.exit.end(Exit::Restart(format!("this incarnation is over: {why}")));
            }
            Ok(other) => tracing::debug!(?other, "a heartbeat got no lease"),
            Err(why) => tracing::debug!(%why, "a heartbeat was not answered"),
        }
    }

    /// Gives the lease back by a commit, so that nobody waits for it to lapse.
    pub(crate) async fn surrender(&self) {
        let Some(incarnation) = self.local.incarnation() else { return };
        let request = ControlRequest::StoppedCleanly { node: self.local.id, incarnation };
        match self.route.ask_leader(request, SURRENDER_TIMEOUT, Retry::Always).await {
            Ok(ControlReply::Done) => tracing::info!(%incarnation, "lease surrendered"),
            Ok(other) => tracing::warn!(?other, "the lease could not be surrendered; it lapses by itself"),
            Err(why) => tracing::warn!(%why, "the lease could not be surrendered; it lapses by itself"),
        }
    }
}

fn note_change(last: &mut String, why: &str) {
    if last != why {
        tracing::info!(%why, "cannot register yet");
        why.clone_into(last);
    }
}
