//! Dispatches each control request to the subject that serves it. The request has been authorized before.
//!
//! Guarantees: a change is answered after its commit; a read is answered under the leader's read lease, or after a quorum round
//! that began after the request arrived (design 3, decision 0010). Must not know: connections.

use super::admin::{Admin, Elsewhere};
use crate::control::access::authorization::Caller;
use crate::control::cluster::maps::Maps;
use crate::control::identities::ca_rotation::CaRotation;
use crate::control::identities::joining::Joining;
use crate::control::leader::leadership::Leadership;
use crate::control::leader::replies::unreadable;
use crate::control::leader::route::{LocalHandler, PendingReply};
use crate::control::lifecycle::admission::Admission;
use crate::control::sessions::file_activity::FileActivity;
use crate::control::sessions::lives::Lives;
use crate::control::sessions::locks;
use crate::control::sessions::names::Names;
use crate::control::sessions::opening::open_session;
use crate::control::sessions::watch::Watches;
use std::convert::identity;
use std::rc::Rc;
use weft_local::clock::boot_time;
use weft_meta::leader::LeaderEvent;
use weft_meta::{Command, read};
use weft_proto::admin::MountUse;
use weft_proto::control::{ControlReply, ControlRequest};
use weft_raft::MetaGroup;
use weft_transport::PeerIdentity;
use weft_types::{ErrorKind, Incarnation, NodeId, SessionId};

/// The subjects that serve control requests.
pub(crate) struct Dispatcher {
    pub(crate) group: MetaGroup,
    pub(crate) maps: Rc<Maps>,
    pub(crate) leader: Rc<Leadership>,
    pub(crate) watches: Rc<Watches>,
    pub(crate) names: Names,
    pub(crate) file_activity: Rc<FileActivity>,
    pub(crate) lives: Lives,
    pub(crate) ca_rotation: Rc<CaRotation>,
    pub(crate) joining: Joining,
    pub(crate) admission: Rc<Admission>,
    pub(crate) admin: Admin,
}

impl LocalHandler for Dispatcher {
    fn handle_locally(self: Rc<Self>, caller: Caller, request: ControlRequest) -> PendingReply {
        Box::pin(async move { self.handle(caller, request).await })
    }
}

impl Dispatcher {
    /// `None` when no answer is to be given: the caller's deadline ends its wait.
    pub(crate) async fn handle(&self, caller: Caller, request: ControlRequest) -> Option<ControlReply> {
        let peer = &caller.identity;
        if let Some(session) = request.session()
            && let Some(refusal) = self.refusal_to_speak(peer, session)
        {
            return Some(refusal);
        }
        let (request, tenant) = match request {
            ControlRequest::HeartbeatWithVitals(heartbeat, vitals) => {
                let (node, incarnation) = (heartbeat.node, heartbeat.incarnation);
                self.leader.step(LeaderEvent::VitalsReceived { node, incarnation, vitals });
                (ControlRequest::Heartbeat(heartbeat), None)
            }
            request => request.without_lease(),
        };
        Some(match request {
            ControlRequest::Heartbeat(heartbeat) => {
                let (of, incarnation, features) = (heartbeat.node, heartbeat.incarnation, caller.features);
                self.leader.step(LeaderEvent::NodeKnows { node: of, incarnation, features });
                // Metadata of protocol 4 lack the keys of the nodes.
                if self.leader.is_leading() {
                    self.know(&caller, of).await;
                }
                return self.leader.heartbeat(|ticket| LeaderEvent::HeartbeatReceived { ticket, heartbeat }).await;
            }
            ControlRequest::SessionHeartbeat { session, .. } => {
                self.leader.step(LeaderEvent::SessionKnows { session, features: caller.features });
                return self.leader.heartbeat(|ticket| LeaderEvent::SessionHeartbeat { ticket, session }).await;
            }
            ControlRequest::ChangeSet(request) => {
                return self.leader.ask(|ticket| LeaderEvent::SetChangeRequested { ticket, request }).await;
            }
            // Answered from this node's own state: a version is a version, wherever it is read.
            ControlRequest::GetMap { volume, have, wait_ms } => self.maps.get(volume, have, wait_ms).await,
            ControlRequest::Admin(request) => {
                ControlReply::Admin(Box::new(match self.admin.handle(&caller, request).await {
                    Ok(reply) => reply,
                    Err(Elsewhere(reply)) => return Some(reply),
                }))
            }
            ControlRequest::SurrenderLease { node: of, incarnation } => self.surrender(of, incarnation).await,
            ControlRequest::StoppedCleanly { node: of, incarnation } => {
                self.leader.change(Command::NodeStopped { node: of, incarnation }).await
            }
            // An hour more or less does not matter.
            ControlRequest::KeyAge => match self.group.read(|view| read::key_age(view, caller.key())) {
                Ok(hours) => ControlReply::KeyAge { hours },
                Err(error) => unreadable(&error),
            },
            _ if !self.leader.is_leading() => self.leader.not_leader(),
            ControlRequest::RegisterNode(register) => {
                if let Err(why) = self.admission.check(&register).await {
                    return Some(ControlReply::Refused(why));
                }
                self.know(&caller, register.node).await;
                self.leader.change(Command::RegisterNode(register)).await
            }
            ControlRequest::AnotherKey { signing_request } => {
                self.ca_rotation.another_key(&caller, &signing_request).await
            }
            ControlRequest::RenewCertificate { signing_request, trusts } => {
                self.ca_rotation.renew(&caller, &signing_request, trusts)
            }
            ControlRequest::DiskFailed { disk, incarnation } => {
                self.leader.change(Command::DiskFailed { disk, incarnation }).await
            }
            ControlRequest::DiskAdded { node: of, incarnation, disk, capacity_bytes } => {
                self.leader.change(Command::AddDisk { disk, node: of, incarnation, capacity_bytes }).await
            }
            ControlRequest::DescribeDisk { node: of, disk, detected, label } => {
                self.leader.change(Command::DescribeDisk { node: of, disk, detected, label }).await
            }
            ControlRequest::Note { node: of, what } => self.leader.change(Command::Note { node: of, what }).await,
            ControlRequest::Event { node: of, kind, what } => {
                self.leader.change(Command::Event { node: of, kind, what }).await
            }
            ControlRequest::OpenSession { volume_name, host, mount_point } => {
                open_session(&self.group, &self.leader, &self.maps, &caller, volume_name, host, mount_point).await
            }
            ControlRequest::CloseSession { session } => self.leader.change(Command::CloseSession { session }).await,
            ControlRequest::StrikeFormer { session } => {
                self.leader.step(LeaderEvent::EvictSession { session });
                ControlReply::Done
            }
            ControlRequest::Mutate { session, request, low_water, volume, mutation } => {
                self.leader.fenced_mounts().take_in(session, volume, &mutation);
                let command = Command::Mutate { session, request, low_water, volume, mutation };
                self.names.mutate(&caller, tenant, volume, command).await
            }
            ControlRequest::Query { volume, query } => return self.names.query(tenant, volume, query).await,
            ControlRequest::ReturnNames { session, version } => self.names.returned(session, version),
            // It was taken apart above.
            ControlRequest::Leased { .. } | ControlRequest::HeartbeatWithVitals(..) => return None,
            // The port takes one of each apart, and no more.
            ControlRequest::Relay(_) | ControlRequest::OnBehalf { .. } => return None,
            ControlRequest::Unreached { session, nodes } => {
                self.leader.step(LeaderEvent::SessionRelayed { session, nodes });
                ControlReply::Done
            }
            ControlRequest::SessionLives { volume } => self.lives.list(volume).await.unwrap_or_else(identity),
            ControlRequest::SpareSilent { volume, other, .. } => {
                self.lives.spare(volume, other).await.unwrap_or_else(identity)
            }
            ControlRequest::FencedMounts => self.lives.fenced().await.unwrap_or_else(identity),
            ControlRequest::EvictSilent { volume, other, silent_ms, .. } => {
                self.lives.evict_silent(volume, other, silent_ms).await.unwrap_or_else(identity)
            }
            ControlRequest::Restarted { session, restarts } => self.lives.restarted(session, restarts),
            ControlRequest::Running { process, program } => {
                self.admin.programs.reported(boot_time(), process, program);
                ControlReply::Done
            }
            ControlRequest::Report(report) => {
                self.admin.take_report(report).await;
                ControlReply::Done
            }
            ControlRequest::HostEvent { session, kind, what } => {
                self.lives.record(session, kind, &what).await.unwrap_or_else(identity)
            }
            ControlRequest::AwaitLock { session, inode, request, wait_ms } => {
                locks::await_lock(&self.group, &self.leader, session, inode, request, wait_ms).await
            }
            ControlRequest::Watch { session, seen, wait_ms } => self.watches.watch(session, seen, wait_ms).await,
            ControlRequest::AskSize { session, volume, inode, holder } => {
                self.watches.ask_size(session, (volume, inode), holder).await
            }
            ControlRequest::TellSize { session, volume, inode, question, told } => {
                self.watches.tell_size(session, (volume, inode), question, told)
            }
            ControlRequest::TrashWanted { volume, .. } => {
                self.leader.step(LeaderEvent::TrashWanted { volume });
                ControlReply::Done
            }
            ControlRequest::RoomWanted { volume, .. } => {
                self.leader.step(LeaderEvent::RoomWanted { volume });
                if self.leader.frees_space(volume) {
                    ControlReply::Refused(ErrorKind::WouldBlock)
                } else {
                    ControlReply::Done
                }
            }
            ControlRequest::TellWaits { session, files } => {
                self.file_activity.told_waits(boot_time(), session, files);
                ControlReply::Done
            }
            ControlRequest::TellUse { session, over_ms, files } => {
                let volume =
                    self.maps.current().live_sessions.iter().find(|live| live.id == session).map(|live| live.volume);
                self.file_activity.told(boot_time(), volume, MountUse { session, over_ms, files });
                ControlReply::Done
            }
            ControlRequest::TellGrowth { session, volume, inode, told } => {
                self.watches.tell_growth(session, (volume, inode), told).await
            }
            ControlRequest::GrowthSeen { session, volume, inode, growth } => {
                self.watches.growth_seen(session, (volume, inode), growth)
            }
            ControlRequest::Join(request) => {
                tracing::info!(name = %request.name, via = %peer, "a process asks to join");
                self.joining.admit(*request).await
            }
        })
    }

    /// The first key by which a node registers speaks for it, and those that it names later. No other one does.
    async fn know(&self, caller: &Caller, registering: NodeId) {
        let member = caller.identity.session_owner();
        if self.maps.current().listed.iter().any(|listed| listed.member == member) {
            return;
        }
        if let Err(error) = self.leader.commit(Command::KnowNode { node: registering, key: caller.key() }).await {
            tracing::debug!(%error, "the key of a node is recorded with its next heartbeat");
        }
    }

    /// A state that lags does not know the newest sessions and lets their requests through; it then leads nobody either. Ids
    /// are never reused and an owner never changes, so what it does know is right.
    fn refusal_to_speak(&self, peer: &PeerIdentity, session: SessionId) -> Option<ControlReply> {
        match self.group.read(|view| read::speaks_for(view, peer.session_owner(), session)) {
            Ok(true) => None,
            Ok(false) => {
                tracing::warn!(%peer, %session, "a request for the session of another member was refused");
                let why = format!("session {session} belongs to another member of the cluster");
                Some(ControlReply::Refused(ErrorKind::Refused(why)))
            }
            Err(error) => Some(unreadable(&error)),
        }
    }

    /// From a parent process that has seen its worker die, or a worker that stops.
    async fn surrender(&self, of: NodeId, incarnation: Incarnation) -> ControlReply {
        if self.leader.is_leading() {
            return self.leader.change(Command::SurrenderLease { node: of, incarnation }).await;
        }
        let status = self.group.status();
        if of != self.group.node()
            && status.leader.is_some_and(|(leader, _)| leader == of)
            && status.voters.contains(&self.group.node())
        {
            // The leader's own parent says that it is dead: nobody has to wait until its silence is long enough. The others
            // refuse their vote while they still believe in it, which costs nothing.
            tracing::info!(leader = %of, "the leader's process is dead; this node stands for election");
            if let Err(error) = self.group.campaign().await {
                tracing::debug!(%error, "cannot stand for election");
            }
        }
        self.leader.not_leader()
    }
}
