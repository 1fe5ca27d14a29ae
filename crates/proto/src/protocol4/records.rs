//! The records that have fewer fields in protocol 4, and their conversions.

use crate::admin::{self, TokenRole};
use serde::{Deserialize, Serialize};
use weft_types::access::Rights;
use weft_types::map::{self, DiskRecord, NodeRecord, PgRecord, VolumeRecord};
use weft_types::{ClusterId, DiskId, MapVersion, NodeId, PgId, SessionId, SessionOwner, VolumeId};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
struct LiveSession {
    id: SessionId,
    owner: SessionOwner,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ClusterMap {
    cluster: ClusterId,
    version: MapVersion,
    nodes: Vec<NodeRecord>,
    disks: Vec<DiskRecord>,
    volumes: Vec<VolumeRecord>,
    pgs: Vec<PgRecord>,
    live_sessions: Vec<LiveSession>,
    forced: Vec<PgId>,
}

impl From<map::ClusterMap> for ClusterMap {
    fn from(map: map::ClusterMap) -> Self {
        let map::ClusterMap { cluster, version, nodes, disks, volumes, pgs, live_sessions, forced, .. } = map;
        let live_sessions = live_sessions.iter().map(|live| LiveSession { id: live.id, owner: live.owner }).collect();
        Self { cluster, version, nodes, disks, volumes, pgs, live_sessions, forced }
    }
}

impl From<ClusterMap> for map::ClusterMap {
    fn from(map: ClusterMap) -> Self {
        let ClusterMap { cluster, version, nodes, disks, volumes, pgs, live_sessions, forced } = map;
        // The map of a mount has one volume. Only nodes ask for the volume of a session, and they read their own state.
        let volume = if let [only] = &volumes[..] { only.id } else { VolumeId(0) };
        let live_sessions =
            live_sessions.into_iter().map(|LiveSession { id, owner }| map::LiveSession { id, owner, volume }).collect();
        let (recoveries, listed, authorities) = Default::default();
        Self { cluster, version, nodes, disks, volumes, pgs, live_sessions, forced, recoveries, listed, authorities }
    }
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ClusterStatus {
    map: ClusterMap,
    leader: Option<NodeId>,
    answering: NodeId,
    last_heartbeat_ms: Vec<(NodeId, u64)>,
    free_bytes: Vec<(DiskId, u64)>,
}

impl From<admin::ClusterStatus> for ClusterStatus {
    fn from(status: admin::ClusterStatus) -> Self {
        let admin::ClusterStatus { map, leader, answering, last_heartbeat_ms, free_bytes } = status;
        Self { map: map.into(), leader, answering, last_heartbeat_ms, free_bytes }
    }
}

impl From<ClusterStatus> for admin::ClusterStatus {
    fn from(ClusterStatus { map, leader, answering, last_heartbeat_ms, free_bytes }: ClusterStatus) -> Self {
        Self { map: map.into(), leader, answering, last_heartbeat_ms, free_bytes }
    }
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SessionSummary {
    session: SessionId,
    volume: VolumeId,
    host: String,
    mount_point: String,
    struck: bool,
}

impl From<admin::SessionSummary> for SessionSummary {
    fn from(admin::SessionSummary { session, volume, host, mount_point, struck, .. }: admin::SessionSummary) -> Self {
        Self { session, volume, host, mount_point, struck }
    }
}

impl From<SessionSummary> for admin::SessionSummary {
    fn from(SessionSummary { session, volume, host, mount_point, struck }: SessionSummary) -> Self {
        Self { session, volume, host, mount_point, struck, silent_ms: None }
    }
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct TokenSummary {
    id: String,
    role: TokenRole,
    name: String,
    expires_at_seconds: i64,
    used: bool,
}

impl From<admin::TokenSummary> for TokenSummary {
    fn from(admin::TokenSummary { id, role, name, expires_at_seconds, used, .. }: admin::TokenSummary) -> Self {
        Self { id, role, name, expires_at_seconds, used }
    }
}

impl From<TokenSummary> for admin::TokenSummary {
    fn from(TokenSummary { id, role, name, expires_at_seconds, used }: TokenSummary) -> Self {
        Self { id, role, name, expires_at_seconds, used, rights: Rights::Everything }
    }
}
