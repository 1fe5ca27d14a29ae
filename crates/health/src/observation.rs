//! Collects the state of a cluster from the metadata leader and all live nodes. The health rules need no other input.

use crate::backups::Backups;
use crate::features::Features;
use crate::volume::VolumeHealth;
use serde::Serialize;
use std::collections::BTreeMap;
use weft_admin::Admin;
use weft_client::NodeAnswer;
use weft_command::Outcome;
use weft_proto::admin::{
    AdminReply, AdminRequest, ClusterStatus, IdentitySummary, NodeReport, PendingRebuild, PlacementReport,
    SessionSummary,
};
use weft_proto::sickness::SicknessReport;
use weft_types::NodeId;
use weft_types::map::{NodeRecord, NodeState};

/// The fields of an observation that the cluster withholds from a client, wholly or for the volumes of others.
pub(crate) const UNKNOWN_TO_CLIENTS: &[&str] =
    &["reports", "volumes", "placement", "clocks_ahead_ms", "mounts", "features", "unknown_nodes"];

/// All that is known of a cluster.
#[derive(Serialize)]
pub struct Observation {
    /// The fields that are empty or incomplete because the identity may not read them.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    pub unknown: &'static [&'static str],
    pub status: ClusterStatus,
    pub reports: Vec<(NodeId, NodeReport)>,
    pub volumes: Vec<(String, VolumeHealth)>,
    /// None of a cluster of an earlier release.
    pub placement: Option<PlacementReport>,
    /// Empty without a leader, and of a cluster of an earlier release.
    #[serde(skip)]
    pub provisioning: weft_proto::provisioning::Provisioning,
    /// Likewise.
    #[serde(skip)]
    pub rebuilds: Vec<PendingRebuild>,
    /// Likewise.
    #[serde(skip)]
    pub sickness: SicknessReport,
    /// Likewise.
    #[serde(skip)]
    pub programs: Vec<(weft_proto::programs::Process, weft_proto::programs::Program)>,
    /// Compared with this machine's.
    pub clocks_ahead_ms: Vec<(NodeId, i64)>,
    /// How long each answer took. The node read its clock at some time within that, so it may be further ahead by as much.
    #[serde(skip)]
    pub clock_doubts_ms: BTreeMap<NodeId, i64>,
    pub mounts: Vec<SessionSummary>,
    pub features: Features,
    #[serde(skip)]
    pub identities: Vec<IdentitySummary>,
    /// Nodes whose state in the map may be out of date: there is no leader, and they do not answer.
    pub unknown_nodes: Vec<NodeId>,
    /// Nodes that the leader has declared down, and that answer this machine.
    #[serde(skip)]
    pub down_and_running: Vec<NodeId>,
    /// Nodes that are live by the leader's word, and have given no report.
    #[serde(skip)]
    pub unanswered: Vec<NodeId>,
    /// `None` until the caller has filled it from [`Backups::read`], which takes several requests for each volume.
    #[serde(skip)]
    pub backups: Option<Backups>,
    /// Likewise, from [`crate::Gateways::read`].
    #[serde(skip)]
    pub gateways: Option<crate::Gateways>,
    /// Likewise, from [`crate::Hosts::read`].
    #[serde(skip)]
    pub hosts: Option<crate::Hosts>,
}

impl Observation {
    /// Whether it was made with a client's identity. Then what is missing from it proves nothing.
    #[must_use]
    pub const fn is_partial(&self) -> bool {
        !self.unknown.is_empty()
    }

    #[must_use]
    pub fn is_in_maintenance(&self, node: NodeId) -> bool {
        self.placement.as_ref().is_some_and(|placement| placement.in_maintenance.contains(&node))
    }
}

/// `None` when it is unknown. Only a leader records that a node is down, so without one only the node's own answer counts.
#[must_use]
pub fn known_state(node: &NodeRecord, status: &ClusterStatus, reports: &[(NodeId, NodeReport)]) -> Option<NodeState> {
    if status.leader.is_some() || node.state == NodeState::Removed {
        return Some(node.state);
    }
    (node.id == status.answering || reports.iter().any(|(id, _)| *id == node.id)).then_some(NodeState::Live)
}

/// The reports that [`known_state`] needs: none while there is a leader.
#[must_use]
pub fn reports_without_leader(admin: &Admin, status: &ClusterStatus) -> Vec<(NodeId, NodeReport)> {
    let reports = ask_without_leader(admin, status).into_iter().filter_map(|answer| match answer.reply {
        Ok(AdminReply::Node(report)) => Some((answer.node, *report)),
        _ => None,
    });
    reports.collect()
}

/// A node that the map calls down may be up again.
fn ask_without_leader(admin: &Admin, status: &ClusterStatus) -> Vec<NodeAnswer> {
    let is_asked = |node: &NodeRecord| status.leader.is_none() && node.state != NodeState::Removed;
    admin.ask_those(status, is_asked, &AdminRequest::NodeReport)
}

fn down_and_running(admin: &Admin, status: &ClusterStatus) -> Vec<NodeId> {
    /// Every poll of a cluster with a dead node takes this much longer.
    const PATIENCE: std::time::Duration = std::time::Duration::from_millis(200);
    let down = status.map.nodes.iter().filter(|node| status.leader.is_some() && node.state == NodeState::Down);
    down.take(3).filter(|node| admin.answers_within(node, PATIENCE)).map(|node| node.id).collect()
}

/// Empty without a leader, and of a cluster of an earlier release.
#[must_use]
pub fn sickness(admin: &Admin, status: &ClusterStatus) -> SicknessReport {
    match status.leader.and_then(|_| admin.ask(AdminRequest::Sickness, "read the latencies").ok()) {
        Some(AdminReply::Sickness(report)) => *report,
        _ => SicknessReport::default(),
    }
}

/// # Errors
/// When no node answers.
pub fn observe(admin: &Admin) -> Outcome<Observation> {
    let status = admin.status()?;
    let (mut reports, mut clocks_ahead_ms, mut clock_doubts_ms) = (Vec::new(), Vec::new(), BTreeMap::new());
    let asked = jiff::Timestamp::now().as_millisecond();
    let (status, answers) = if status.leader.is_some() {
        admin.ask_while_live(status, &AdminRequest::NodeReport)
    } else {
        let answers = ask_without_leader(admin, &status);
        (status, answers)
    };
    for NodeAnswer { node, at, reply } in answers {
        // A node without an answer is shown without its report; `state` tells whether the cluster misses it.
        if let Ok(AdminReply::Node(report)) = reply {
            let here = jiff::Timestamp::try_from(at).unwrap_or_default().as_millisecond();
            let clock = report.counters.iter().find(|(name, _)| name == "wall_clock_ms");
            clocks_ahead_ms.extend(clock.map(|(_, there)| (node, there.cast_signed() - here)));
            clock_doubts_ms.insert(node, (here - asked).max(0));
            reports.push((node, *report));
        }
    }
    let volumes = status.map.volumes.iter().map(|v| (v.name.clone(), VolumeHealth::of(v, &status))).collect();
    // Without a leader nobody knows these.
    let led = |request, doing| status.leader.and_then(|_| admin.ask(request, doing).ok());
    let placement = status.leader.and_then(|_| admin.placement(Vec::new()).ok());
    let mounts = match led(AdminRequest::ListSessions, "list the mounts") {
        Some(AdminReply::Sessions(mounts)) => mounts,
        _ => Vec::new(),
    };
    let identities = match led(AdminRequest::ListIdentities, "list the identities") {
        Some(AdminReply::Identities(identities)) => identities,
        _ => Vec::new(),
    };
    let rebuilds = match led(AdminRequest::PendingRebuilds, "list the pending rebuilds") {
        Some(AdminReply::PendingRebuilds(rebuilds)) => rebuilds,
        _ => Vec::new(),
    };
    let sickness = sickness(admin, &status);
    let features = if admin.is_client() { Features::unknown() } else { Features::ask(admin, &status, &reports) };
    let unknown = status.map.nodes.iter().filter(|node| known_state(node, &status, &reports).is_none());
    let unknown_nodes = unknown.map(|node| node.id).collect();
    let is_asked = |node: &&NodeRecord| node.state == NodeState::Live && status.leader.is_some() && !admin.is_client();
    let live = status.map.nodes.iter().filter(is_asked).map(|node| node.id);
    Ok(Observation {
        unanswered: live.filter(|node| reports.iter().all(|(id, _)| id != node)).collect(),
        unknown: if admin.is_client() { UNKNOWN_TO_CLIENTS } else { &[] },
        provisioning: status.leader.and_then(|_| admin.provisioning().ok()).unwrap_or_default(),
        programs: crate::programs::ask(admin, &status),
        unknown_nodes,
        down_and_running: down_and_running(admin, &status),
        backups: None,
        gateways: None,
        hosts: None,
        status,
        reports,
        volumes,
        placement,
        rebuilds,
        sickness,
        clocks_ahead_ms,
        clock_doubts_ms,
        mounts,
        features,
        identities,
    })
}
