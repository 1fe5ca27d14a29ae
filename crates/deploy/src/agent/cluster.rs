//! The cluster as this server sees it, with its node's identity if it has one, and the maintenance of that node during an upgrade.

use super::{Answer, failed};
use crate::facts::{ClusterView, IDENTITY_DIRECTORY, NODE_DIRECTORY, NodeView, ServiceView, VmView};
use std::path::Path;
use weft_admin::{Admin, PATIENCE, identity, maintenance};
use weft_command::Outcome;
use weft_health::{Backups, Gateways, Hosts, Observation, Severity, Verdict, judge, observe_settled};
use weft_local::files::Readers;
use weft_node::Place;
use weft_proto::admin::{AdminRequest, SessionSummary};
use weft_types::map::{DiskState, NodeRecord, NodeState, VolumeState};
use weft_types::{NodeId, SessionKind};

/// Tells the maintenance that an upgrade has begun from the administrator's own, also after a reboot.
pub(super) const UPGRADE_MARK: &str = "/var/lib/weft/upgrading";

fn connect(named: Option<&Path>) -> Outcome<Admin> {
    let place = Place::open(Path::new(NODE_DIRECTORY), None).ok().filter(|_| named.is_none());
    match place.and_then(|place| identity::of_node(&place).ok()) {
        Some(identity) => Admin::connect_as(&identity, PATIENCE),
        None => Admin::connect_with(named.unwrap_or(Path::new(IDENTITY_DIRECTORY)), PATIENCE),
    }
}

pub(super) fn view(identity: Option<&Path>) -> Answer<ClusterView> {
    let observe = || -> Outcome<Observation> {
        let admin = connect(identity)?;
        let mut observed = observe_settled(&admin)?;
        observed.backups = Backups::read(&admin, &observed);
        observed.gateways = Gateways::read(&admin, &observed);
        observed.hosts = Hosts::read(&admin, &observed, None);
        Ok(observed)
    };
    let observed = observe().map_err(|failure| failure.to_string())?;
    let (verdict, map) = (judge(&observed), &observed.status.map);
    let findings = |severity| {
        let of_severity = verdict.findings.iter().filter(|finding| finding.severity == severity);
        of_severity.map(|finding| (finding.about.clone(), finding.what.clone())).collect()
    };
    let mut hosts: Vec<String> = observed.mounts.iter().filter(is_daemon).map(|session| session.host.clone()).collect();
    hosts.sort();
    hosts.dedup();
    let services = observed.gateways.iter().flat_map(|gateways| &gateways.services);
    let nodes = map.nodes.iter().filter(|node| node.state != NodeState::Removed);
    Ok(ClusterView {
        cluster: map.cluster.to_string(),
        nodes: nodes.map(|node| node_view(node, &observed, &verdict)).collect(),
        volumes: map
            .volumes
            .iter()
            .filter(|one| one.state == VolumeState::Active)
            .map(|one| one.name.clone())
            .collect(),
        replicas: map.volumes.iter().map(|one| (one.name.clone(), one.replicas)).collect(),
        hosts,
        services: services
            .map(|one| ServiceView { name: one.name.clone(), owner: one.owner.clone(), standbys: one.standbys.len() })
            .collect(),
        vms: observed
            .hosts
            .iter()
            .flat_map(|hosts| hosts.protected.vms.clone())
            .map(|vm| VmView {
                name: vm.name,
                volume: vm.volume,
                host: vm.host,
                allowed_hosts: vm.allowed_hosts,
                obstacles: vm.obstacles,
                unmovable: vm.unmovable,
            })
            .collect(),
        problems: findings(Severity::Problem),
        warnings: findings(Severity::Warning),
        feature_level: observed.features.used,
        is_feature_level_held_back: observed.features.used < observed.features.known,
    })
}

fn is_daemon(session: &&SessionSummary) -> bool {
    let place = session.mount_point.as_str();
    let is_daemon = place.starts_with('/') || [SessionKind::GATEWAY, weft_ha::AGENT_PROGRAM].contains(&place);
    is_daemon && !session.struck && session.silent_ms.is_none()
}

fn node_view(node: &NodeRecord, observed: &Observation, verdict: &Verdict) -> NodeView {
    let disks = observed.status.map.disks.iter();
    NodeView {
        id: node.id,
        name: node.name.clone(),
        state: node.state,
        incarnation: node.incarnation,
        control_address: node.control_address,
        data_address: node.data_address,
        active_disks: disks.filter(|disk| disk.node == node.id && disk.state == DiskState::Active).count(),
        is_leader: observed.status.leader == Some(node.id),
        is_in_maintenance: observed.is_in_maintenance(node.id),
        holds_lease: observed.reports.iter().any(|(id, report)| *id == node.id && report.lease_held),
        may_reboot: verdict.may_reboot.contains(&node.name),
    }
}

/// The mark exists for at least as long as the maintenance.
pub(super) fn maintenance(node: NodeId, on: bool) -> Answer<()> {
    let mark = Path::new(UPGRADE_MARK);
    if on {
        weft_local::files::replace(mark, b"", Readers::Everybody).map_err(failed(format!("write {UPGRADE_MARK}")))?;
    }
    let change = || -> Outcome {
        let admin = connect(None)?;
        admin.ask(AdminRequest::SetMaintenance { node, on }, "change the maintenance of the node")?;
        if on { maintenance::wait_until_idle(&admin, node) } else { Ok(()) }
    };
    change().map_err(|failure| failure.to_string())?;
    if on { Ok(()) } else { weft_local::files::remove(mark).map_err(failed(format!("remove {UPGRADE_MARK}"))) }
}
