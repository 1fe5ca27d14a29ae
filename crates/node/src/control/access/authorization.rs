//! Authorization of control requests: by the identity in the peer's certificate, never by what a request claims.
//!
//! Guarantees: a client sends no Raft message and acts for no node; a node acts only for itself and its disks, and not at all once
//! it was removed; a revoked key grants nothing, and a key that is limited to some volumes grants only those (decision 0042).

use crate::known::is_known_by;
use crate::mutants::{Mutant, planted};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use weft_proto::admin::{AdminReply, AdminRequest, DryRun};
use weft_proto::control::ControlRequest;
use weft_proto::namespace::Mutation;
use weft_proto::programs::Process;
use weft_proto::snapshots::{SnapshotChange, SnapshotMark};
use weft_proto::upkeep::Report;
use weft_transport::{PeerIdentity, PeerRole};
use weft_types::access::{Access, Rights, rights_of};
use weft_types::map::{ClusterMap, NodeState, VolumeRecord};
use weft_types::{DiskId, ErrorKind, FeatureLevel, KeyId, NodeId, VolumeId};

/// Why a port closes a connection. The peer reads these texts.
pub(crate) const FORMER_AUTHORITY: &str = "its certificate is from an authority that is no longer trusted";
pub(crate) const FORMER_KEY: &str = "this is not the key by which the node is known";

/// Who asks, by its certificate.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) identity: PeerIdentity,
    /// Its own first, then those that it proved to have had before.
    pub(crate) keys: Vec<KeyId>,
    /// Several mounts of a host share a key, and have an address each. None for this node itself.
    pub(crate) address: Option<SocketAddr>,
    /// What its release knows.
    pub(crate) features: FeatureLevel,
}

impl Caller {
    pub(crate) fn key(&self) -> KeyId {
        self.keys.first().copied().unwrap_or_default()
    }

    /// What its key is good for; `None`: for nothing. A map that has yet to hear of the key knows a former one.
    fn rights<'m>(&self, map: &'m ClusterMap) -> Option<&'m Rights> {
        let member = self.identity.session_owner();
        self.keys.iter().find_map(|key| rights_of(&map.listed, member, *key))
    }
}

/// # Errors
/// When the caller may not ask this.
pub(crate) fn may_ask(caller: &Caller, request: &ControlRequest, map: &ClusterMap) -> Result<(), ErrorKind> {
    has_right(caller, request, map)?;
    let peer = &caller.identity;
    // Its certificate outlives it. What it says of itself is answered with what it has to do.
    if let Some(node) = peer.as_node().filter(|_| !speaks_of_itself(request) && !planted(Mutant::ServeRemoved)) {
        not_removed(node, map)?;
    }
    match request {
        ControlRequest::RegisterNode(register) => is_node(peer, register.node),
        ControlRequest::OnBehalf { .. } if peer.as_node().is_some() || planted(Mutant::AnybodyOnBehalf) => Ok(()),
        ControlRequest::OnBehalf { .. } => Err(refused("only nodes may relay requests")),
        ControlRequest::Relay(request) => may_ask(caller, request, map),
        ControlRequest::Heartbeat(heartbeat) | ControlRequest::HeartbeatWithVitals(heartbeat, _) => {
            is_node(peer, heartbeat.node)
        }
        ControlRequest::SurrenderLease { node, .. }
        | ControlRequest::StoppedCleanly { node, .. }
        | ControlRequest::Note { node, .. }
        | ControlRequest::Event { node, .. } => is_node(peer, *node),
        ControlRequest::DiskAdded { node, .. } | ControlRequest::DescribeDisk { node, .. } => is_node(peer, *node),
        ControlRequest::ChangeSet(change) => has_disk(peer, change.requester, map),
        ControlRequest::DiskFailed { disk, .. } => has_disk(peer, *disk, map),
        // It names all members.
        ControlRequest::GetMap { volume: None, .. } if matches!(peer.role, PeerRole::Client(_)) => {
            Err(refused("a client follows the map of its volume"))
        }
        ControlRequest::SessionLives { volume: None } | ControlRequest::FencedMounts
            if matches!(peer.role, PeerRole::Client(_)) =>
        {
            Err(refused("this needs the administrator's identity"))
        }
        // A client may back up and restore. These events displace only each other.
        ControlRequest::Mutate {
            mutation:
                Mutation::Snapshots(SnapshotChange::Event {
                    kind: weft_types::EventKind::BackupMade | weft_types::EventKind::BackupRestored,
                    ..
                }),
            ..
        } => Ok(()),
        ControlRequest::Mutate {
            mutation:
                Mutation::Snapshots(
                    SnapshotChange::Mark { mark: SnapshotMark::Unprotect, .. }
                    | SnapshotChange::Note { .. }
                    | SnapshotChange::Event { .. },
                ),
            ..
        } if matches!(peer.role, PeerRole::Client(_)) => Err(refused("this needs the administrator's identity")),
        ControlRequest::Running { process: Process::MonitorOf(node), .. }
        | ControlRequest::Report(Report::Alarms { monitor: Process::MonitorOf(node), .. }) => is_node(peer, *node),
        ControlRequest::Running { process: Process::MonitorOn(_), .. }
        | ControlRequest::Report(Report::Alarms { .. })
            if matches!(peer.role, PeerRole::Client(_)) =>
        {
            Err(refused("this needs the administrator's identity"))
        }
        ControlRequest::Join(_) if peer.as_node().is_some() => Ok(()),
        ControlRequest::Join(_) => Err(refused("only nodes may forward join requests")),
        ControlRequest::OpenSession { .. }
        | ControlRequest::SessionHeartbeat { .. }
        | ControlRequest::CloseSession { .. }
        | ControlRequest::StrikeFormer { .. }
        | ControlRequest::GetMap { .. }
        | ControlRequest::Mutate { .. }
        | ControlRequest::Watch { .. }
        | ControlRequest::AskSize { .. }
        | ControlRequest::TellSize { .. }
        | ControlRequest::TellGrowth { .. }
        | ControlRequest::GrowthSeen { .. }
        | ControlRequest::ReturnNames { .. }
        | ControlRequest::Query { .. }
        | ControlRequest::AwaitLock { .. }
        | ControlRequest::RenewCertificate { .. }
        | ControlRequest::AnotherKey { .. }
        | ControlRequest::KeyAge
        | ControlRequest::TellUse { .. }
        | ControlRequest::TellWaits { .. }
        | ControlRequest::Unreached { .. }
        | ControlRequest::SessionLives { .. }
        | ControlRequest::EvictSilent { .. }
        | ControlRequest::SpareSilent { .. }
        | ControlRequest::FencedMounts
        | ControlRequest::Restarted { .. }
        | ControlRequest::Running { .. }
        | ControlRequest::Report(_)
        | ControlRequest::HostEvent { .. }
        | ControlRequest::TrashWanted { .. }
        | ControlRequest::RoomWanted { .. } => Ok(()),
        ControlRequest::Admin(request) => may_administer(peer, request),
        ControlRequest::Leased { .. } => may_ask(caller, &request.clone().without_lease().0, map),
    }
}

/// Whether the caller's key is good for what the request names.
fn has_right(caller: &Caller, request: &ControlRequest, map: &ClusterMap) -> Result<(), ErrorKind> {
    let Some(rights) = caller.rights(map) else {
        return match request.session() {
            _ if planted(Mutant::AnyKey) => Ok(()),
            // A mount takes it for its end, which it is.
            Some(_) => Err(ErrorKind::Fenced),
            None => Err(refused(&format!(
                "the identity of {} was revoked, or not used for a year: join again with a new token",
                caller.identity.member()
            ))),
        };
    };
    if *rights == Rights::Everything || planted(Mutant::AnyVolume) {
        return Ok(());
    }
    if let (ControlRequest::Admin(AdminRequest::RecordDestruction { .. }), Rights::Volumes(volumes)) = (request, rights)
        && volumes.iter().all(|right| right.access == Access::Read)
    {
        return Err(ErrorKind::NotPermitted);
    }
    let name = match request {
        ControlRequest::OpenSession { volume_name, .. } => volume_name,
        _ => match request.volume() {
            Some(id) => &map.volumes.iter().find(|volume| volume.id == id).ok_or(ErrorKind::NotFound)?.name,
            None => return Ok(()),
        },
    };
    match rights.on(name) {
        Some(Access::Write) => Ok(()),
        Some(Access::Read) if !changes_files(request) => Ok(()),
        Some(Access::Read) => Err(ErrorKind::NotPermitted),
        None => Err(refused(&format!("the identity of {} is not for volume {name}", caller.identity.member()))),
    }
}

const fn changes_files(request: &ControlRequest) -> bool {
    match request {
        ControlRequest::Mutate { mutation, .. } => !mutation.is_of_reader(),
        // Only who makes a file longer knows more of its size than others.
        ControlRequest::TellSize { .. } | ControlRequest::TellGrowth { .. } => true,
        ControlRequest::EvictSilent { .. } | ControlRequest::SpareSilent { .. } => true,
        _ => false,
    }
}

/// What a mount may do with the volume that it opens, and whether root of its machine is nobody there.
pub(crate) fn access_to(caller: &Caller, volume: &str, map: &ClusterMap) -> (Access, bool) {
    let rights = caller.rights(map);
    let access = rights.and_then(|rights| rights.on(volume)).unwrap_or(Access::Read);
    (access, rights.is_none_or(|rights| rights.squash_root(volume)))
}

/// An answer as this caller may see it: clients hear nothing of other clients, nor of volumes that are not theirs.
pub(crate) fn shown_to(caller: &Caller, map: &ClusterMap, mut reply: AdminReply) -> AdminReply {
    if !matches!(caller.identity.role, PeerRole::Client(_)) {
        return reply;
    }
    let rights = caller.rights(map).cloned().unwrap_or(Rights::Volumes(Vec::new()));
    let is_its = |volume: &VolumeRecord| rights.on(&volume.name).is_some();
    match &mut reply {
        AdminReply::Cluster(status) => {
            let map = &mut status.map;
            map.listed.clear();
            map.volumes.retain(is_its);
            let volumes: BTreeSet<VolumeId> = map.volumes.iter().map(|volume| volume.id).collect();
            map.pgs.retain(|pg| volumes.contains(&pg.pg.volume));
            map.live_sessions.retain(|session| volumes.contains(&session.volume));
            map.forced.retain(|pg| volumes.contains(&pg.volume));
            map.recoveries.retain(|recovery| volumes.contains(&recovery.pg.volume));
        }
        AdminReply::Volumes(volumes) => volumes.retain(|volume| is_its(&volume.record)),
        _ => {}
    }
    reply
}

const fn speaks_of_itself(request: &ControlRequest) -> bool {
    matches!(
        request,
        ControlRequest::RegisterNode(_)
            | ControlRequest::Heartbeat(_)
            | ControlRequest::HeartbeatWithVitals(..)
            | ControlRequest::SurrenderLease { .. }
            | ControlRequest::StoppedCleanly { .. }
    )
}

fn may_administer(peer: &PeerIdentity, request: &AdminRequest) -> Result<(), ErrorKind> {
    match (&peer.role, request) {
        (PeerRole::Admin(_) | PeerRole::Node(_), _) => Ok(()),
        // A mount asks for sizes (statfs) and an image tool for its volume.
        (PeerRole::Client(_), AdminRequest::ClusterStatus | AdminRequest::ListVolumes) => Ok(()),
        // A client may roll back. The dry run checks its right to the volume.
        (PeerRole::Client(_), AdminRequest::DryRun(DryRun::RollBack { .. } | DryRun::Snapshot { .. })) => Ok(()),
        // A client may delete images and snapshots.
        (PeerRole::Client(_), AdminRequest::RecordDestruction { .. }) => Ok(()),
        (PeerRole::Client(_), _) => Err(refused("this needs the administrator's identity")),
    }
}

/// Whether the caller may send Raft messages, and as which node.
///
/// # Errors
/// When it is no node, was removed, or has another key than the one by which the node is known.
pub(crate) fn raft_peer(caller: &Caller, map: &ClusterMap) -> Result<NodeId, ErrorKind> {
    let node = caller.identity.as_node().ok_or_else(|| refused("only nodes take part in the metadata group"))?;
    if !is_known_by(&map.listed, caller.identity.session_owner(), &caller.keys) {
        return Err(refused(&format!("this is not the key by which node {node} is known")));
    }
    not_removed(node, map).map(|()| node)
}

fn is_node(peer: &PeerIdentity, node: NodeId) -> Result<(), ErrorKind> {
    if peer.as_node() == Some(node) { Ok(()) } else { Err(refused("a node speaks only for itself")) }
}

fn not_removed(node: NodeId, map: &ClusterMap) -> Result<(), ErrorKind> {
    if map.nodes.iter().any(|known| known.id == node && known.state == NodeState::Removed) {
        return Err(ErrorKind::Refused(format!("node {node} was removed from the cluster")));
    }
    Ok(())
}

fn has_disk(peer: &PeerIdentity, disk: DiskId, map: &ClusterMap) -> Result<(), ErrorKind> {
    let owner = map.disks.iter().find(|known| known.id == disk).map(|known| known.node);
    match (peer.as_node(), owner) {
        (Some(node), Some(owner)) if node == owner => Ok(()),
        // A disk this node does not know yet: the state machine decides, with the newest state.
        (Some(_), None) => Ok(()),
        _ => Err(refused("a node speaks only for its own disks")),
    }
}

fn refused(why: &str) -> ErrorKind {
    ErrorKind::Refused(why.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::plant;
    use weft_transport::identity::PeerName;
    use weft_types::map::{DiskRecord, DiskState, NodeRecord};
    use weft_types::{ClusterId, EventKind, Incarnation, MapVersion, RequestNumber, SessionId};

    const CLUSTER: ClusterId = ClusterId(1);

    fn node(id: u64) -> Caller {
        Caller {
            identity: PeerIdentity::node(CLUSTER, NodeId(id)),
            keys: vec![KeyId(u128::from(id))],
            address: None,
            features: FeatureLevel::KNOWN,
        }
    }

    fn client() -> Caller {
        let identity = PeerIdentity::client(CLUSTER, PeerName::new("hv").unwrap());
        Caller { identity, keys: vec![KeyId(100)], address: None, features: FeatureLevel::KNOWN }
    }

    fn map() -> ClusterMap {
        let record = |id, state| NodeRecord {
            id: NodeId(id),
            name: String::new(),
            incarnation: Incarnation(1),
            state,
            control_address: ([127, 0, 0, 1], 1).into(),
            data_address: ([127, 0, 0, 1], 2).into(),
            failure_domain: Vec::new(),
            voter: true,
        };
        ClusterMap {
            cluster: CLUSTER,
            version: MapVersion(1),
            nodes: vec![record(1, NodeState::Live), record(2, NodeState::Live), record(9, NodeState::Removed)],
            disks: vec![DiskRecord { id: DiskId(5), node: NodeId(1), capacity_bytes: 1, state: DiskState::Active }],
            volumes: Vec::new(),
            pgs: Vec::new(),
            live_sessions: Vec::new(),
            forced: Vec::new(),
            recoveries: Vec::new(),
            listed: Vec::new(),
            authorities: Vec::new(),
        }
    }

    #[test]
    fn a_client_sends_no_raft_messages_and_speaks_for_no_node() {
        assert!(raft_peer(&client(), &map()).is_err());
        let surrender = ControlRequest::SurrenderLease { node: NodeId(1), incarnation: Incarnation(1) };
        assert!(may_ask(&client(), &surrender, &map()).is_err());
        let failed = ControlRequest::DiskFailed { disk: DiskId(5), incarnation: Incarnation(1) };
        assert!(may_ask(&client(), &failed, &map()).is_err());
        let remove = ControlRequest::Admin(AdminRequest::RemoveNode { node: NodeId(1) });
        assert!(may_ask(&client(), &remove, &map()).is_err());
        assert!(may_ask(&client(), &ControlRequest::Admin(AdminRequest::ClusterStatus), &map()).is_ok());
    }

    #[test]
    fn a_node_speaks_only_for_itself_and_its_disks_and_not_once_removed() {
        let surrender = ControlRequest::SurrenderLease { node: NodeId(1), incarnation: Incarnation(1) };
        assert!(may_ask(&node(1), &surrender, &map()).is_ok());
        assert!(may_ask(&node(2), &surrender, &map()).is_err());
        let failed = ControlRequest::DiskFailed { disk: DiskId(5), incarnation: Incarnation(1) };
        assert!(may_ask(&node(1), &failed, &map()).is_ok());
        assert!(may_ask(&node(2), &failed, &map()).is_err());
        assert_eq!(raft_peer(&node(2), &map()), Ok(NodeId(2)));
        assert!(raft_peer(&node(9), &map()).is_err());
    }

    #[test]
    fn a_client_records_no_event_and_a_node_only_its_own() {
        let (kind, what) = (EventKind::DiskFailed, String::new);
        let of_node = ControlRequest::Event { node: NodeId(1), kind, what: what() };
        let of_volume = ControlRequest::Mutate {
            session: SessionId(1),
            request: RequestNumber(1),
            low_water: RequestNumber(1),
            volume: VolumeId(1),
            mutation: Mutation::Snapshots(SnapshotChange::Event { kind, what: what() }),
        };
        for request in [&of_node, &of_volume] {
            assert!(may_ask(&node(1), request, &map()).is_ok());
            assert!(may_ask(&client(), request, &map()).is_err());
        }
        assert!(may_ask(&node(2), &of_node, &map()).is_err());
    }

    /// Whether everything is refused that a removed node could do to others with the certificate that it still has.
    fn a_removed_node_is_shut_out() -> bool {
        let requests = [
            ControlRequest::Admin(AdminRequest::ClusterStatus),
            ControlRequest::Admin(AdminRequest::RemoveNode { node: NodeId(1) }),
            ControlRequest::GetMap { volume: None, have: MapVersion(0), wait_ms: 0 },
            ControlRequest::CloseSession { session: SessionId(1) },
        ];
        requests.iter().all(|request| {
            assert!(may_ask(&node(1), request, &map()).is_ok());
            may_ask(&node(9), request, &map()).is_err()
        })
    }

    #[test]
    fn a_removed_node_asks_for_nothing_but_what_it_has_to_do() {
        assert!(a_removed_node_is_shut_out());
        let surrender = ControlRequest::SurrenderLease { node: NodeId(9), incarnation: Incarnation(1) };
        assert!(may_ask(&node(9), &surrender, &map()).is_ok());
        plant(Some(Mutant::ServeRemoved));
        assert!(!a_removed_node_is_shut_out(), "the planted bug has no effect");
        plant(None);
    }
}
