//! Space by device class, and findings about quotas, placement policies, encryption and the replication network.

use crate::finding::{Finding, Severity};
use crate::observation::Observation;
use serde::Serialize;
use std::collections::BTreeMap;
use weft_command::units;
use weft_meta::placement::{Candidate, candidates};
use weft_meta::policy::{Fit, Policies};
use weft_proto::admin::NodeReport;
use weft_types::NodeId;
use weft_types::devices::{DeviceClass, VolumePolicy};
use weft_types::map::{DiskState, PgRecord, VolumeRecord, VolumeState};
use weft_types::quota::{QUOTA_WARNING_PERCENT, Quota};

/// With less than this a guest's next write to a growing image may be refused.
const QUOTA_FULL_BELOW_BYTES: u64 = 1 << 20;
/// A node that restarts comes back within this time, and needs no spare.
const RESTART_SECONDS: i64 = 60;

/// The active disks of one class that have reported, over all replicas.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct ClassSpace {
    /// `ssd`, `hdd` or `unknown`.
    pub class: String,
    pub disks: usize,
    pub total_bytes: u64,
    pub free_bytes: u64,
}

#[must_use]
pub fn space_by_class(observed: &Observation) -> Vec<ClassSpace> {
    let mut classes = BTreeMap::<Option<DeviceClass>, ClassSpace>::new();
    for disk in observed.status.map.disks.iter().filter(|disk| disk.state == DiskState::Active) {
        let Some((_, free_bytes)) = observed.status.free_bytes.iter().find(|(id, _)| *id == disk.id) else { continue };
        let class = observed.provisioning.class_of(disk.id);
        let name = class.map_or_else(|| "unknown".to_owned(), |class| class.to_string());
        let space = classes.entry(class).or_insert(ClassSpace { class: name, disks: 0, total_bytes: 0, free_bytes: 0 });
        space.disks += 1;
        space.total_bytes += disk.capacity_bytes;
        space.free_bytes += free_bytes;
    }
    classes.into_values().collect()
}

pub(crate) fn findings(observed: &Observation) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut has_encrypted_volume = false;
    for volume in observed.status.map.volumes.iter().filter(|volume| volume.state == VolumeState::Active) {
        let policy = observed.provisioning.policy_of(volume.id);
        has_encrypted_volume |= policy.encrypted;
        findings.extend(observed.provisioning.quotas.get(&volume.id).and_then(|quota| of_quota(&volume.name, *quota)));
        findings.extend(missing_spare(observed, volume, policy));
    }
    for (node, report) in &observed.reports {
        let name = name_of(observed, *node);
        if has_encrypted_volume && counter(report, "directory_encrypted") == Some(0) {
            let what = format!(
                "node {name}: its directory is not on LUKS, and holds the file names of encrypted volumes and the cluster's keys: move it there"
            );
            findings.push(Finding::new(Severity::Warning, format!("plain directory of node {name}"), what).on(name));
        }
        findings.extend(of_network(observed, name, report));
    }
    findings
}

fn name_of(observed: &Observation, id: NodeId) -> &str {
    observed.status.map.nodes.iter().find(|node| node.id == id).map_or("?", |node| &node.name)
}

fn counter(report: &NodeReport, wanted: &str) -> Option<u64> {
    report.counters.iter().find(|(name, _)| name == wanted).map(|(_, value)| *value)
}

fn of_quota(name: &str, quota: Quota) -> Option<Finding> {
    let (severity, effect) = match quota.used_percent() {
        percent if percent < QUOTA_WARNING_PERCENT => return None,
        _ if quota.free_bytes() < QUOTA_FULL_BELOW_BYTES => (Severity::Problem, ", so no file can grow"),
        _ => (Severity::Warning, ""),
    };
    let (percent, limit) = (quota.used_percent(), units::bytes(quota.limit_bytes));
    let what = format!(
        "volume {name} uses {percent} % of its quota of {limit}{effect}: delete files, or run `weft volume set {name} --quota SIZE`"
    );
    Some(Finding::new(severity, format!("quota of volume {name}"), what).at(name))
}

/// Groups that lack a replica although there are disks for one, because the policy admits none of them.
fn missing_spare(observed: &Observation, volume: &VolumeRecord, policy: VolumePolicy) -> Option<Finding> {
    if policy == VolumePolicy::default() {
        return None;
    }
    let map = &observed.status.map;
    let (usable, policies) = (candidates(&map.nodes, &map.disks), Policies::from(observed.provisioning.clone()));
    let is_stuck = |pg: &&PgRecord| {
        let live: Vec<&Candidate> = usable.iter().filter(|candidate| pg.member(candidate.disk).is_some()).collect();
        let mut spares = usable.iter().filter(|spare| live.iter().all(|member| member.node != spare.node)).peekable();
        live.len() < usize::from(pg.replicas)
            && spares.peek().is_some()
            && spares.all(|spare| policies.fit(pg, live.iter().map(|member| member.disk), spare.disk) == Fit::Never)
    };
    let stuck = map.pgs.iter().filter(|pg| pg.pg.volume == volume.id).filter(is_stuck).count();
    let (name, class) = (&volume.name, policy.classes.text(volume.replicas));
    let encrypted = if policy.encrypted { ", encrypted" } else { "" };
    let what = format!(
        "volume {name}: {stuck} placement groups stay degraded, because no spare disk suits its policy (class {class}{encrypted}): add \
         such a disk, or change the policy with `weft volume set`"
    );
    let finding = Finding::new(Severity::Problem, format!("spares of volume {name}"), what).at(name);
    let planned = observed.placement.as_ref().is_some_and(|placement| !placement.in_maintenance.is_empty());
    (stuck > 0).then_some(Finding { passes_within_seconds: RESTART_SECONDS, planned, ..finding })
}

fn of_network(observed: &Observation, name: &str, report: &NodeReport) -> Option<Finding> {
    let peers = report
        .counters
        .iter()
        .filter_map(|(counter, _)| counter.strip_prefix("replication_fallback_to_")?.parse().ok());
    let peers: Vec<&str> = peers.map(|id| name_of(observed, NodeId(id))).collect();
    let what = if counter(report, "replication_network_unbound") > Some(0) {
        format!(
            "node {name} cannot bind replication_listen, and replicates over the client network: give the machine that address"
        )
    } else if peers.is_empty() {
        return None;
    } else {
        format!(
            "node {name} replicates to {} over the client network, because the replication network failed: check its links, MTU and \
             firewall; it is used again after 30 s of health",
            peers.join(", ")
        )
    };
    Some(Finding::new(Severity::Warning, format!("replication network of node {name}"), what).on(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::tests::with_volume;
    use weft_types::DiskId;
    use weft_types::map::DiskRecord;

    #[test]
    fn a_quota_is_a_warning_before_it_is_a_problem() {
        let severity = |used_mib: u64| {
            let quota = Quota { limit_bytes: 1000 << 20, used_bytes: used_mib << 20, is_counting: false };
            of_quota("v", quota).map(|finding| finding.severity)
        };
        let (warning, problem) = (Some(Severity::Warning), Some(Severity::Problem));
        assert_eq!([899, 900, 999, 1000, 5000].map(severity), [None, warning, warning, problem, problem]);
    }

    #[test]
    fn a_group_is_reported_when_only_its_policy_keeps_it_from_a_spare() {
        let found = |encrypted: bool| {
            findings(&with_volume(3, |observed| {
                let map = &mut observed.status.map;
                map.disks.push(DiskRecord { id: DiskId(99), ..map.disks[0].clone() });
                map.disks[0].state = DiskState::Failed;
                observed
                    .provisioning
                    .policies
                    .insert(map.volumes[0].id, VolumePolicy { encrypted, ..VolumePolicy::default() });
            }))
        };
        assert!(found(false).is_empty());
        assert!(found(true)[0].what.contains("no spare disk suits its policy (class any, encrypted)"));
    }
}
