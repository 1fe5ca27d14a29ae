//! The findings about work that nobody watches: the trash, the renewal of keys, alarms, mounts at boot, and the nodes' own reports.
//!
//! Guarantees: an answer that is missing is a finding too (design 20).

use crate::finding::{Finding, Severity};
use crate::observation::Observation;
use crate::verdict::{disk_counter, disk_name, disk_path, name_of, of_disk, short};
use weft_admin::Admin;
use weft_command::units;
use weft_node::control::{diverged_counter, outvoted_bytes_counter};
use weft_proto::admin::{AdminReply, AdminRequest};
use weft_proto::programs::Process;
use weft_proto::upkeep::{Report, Upkeep};
use weft_types::NodeId;
use weft_types::map::{ClusterMap, NodeState};

/// A restart of a service, or a change of leaders.
const PASSES_WITHIN_SECONDS: i64 = 60;
/// Saved copies are worth a word from one part in so many of their disk on.
const OUTVOTED_PARTS: u64 = 100;

/// `None` for an identity that may not ask.
pub(crate) fn ask(admin: &Admin, observed: &Observation) -> Option<Result<Upkeep, String>> {
    (!observed.is_partial()).then(|| match admin.ask(AdminRequest::Upkeep, "ask the metadata leader") {
        Ok(AdminReply::Upkeep(upkeep)) => Ok(*upkeep),
        Ok(other) => Err(weft_admin::unexpected(&other).to_string()),
        Err(why) => Err(why.to_string()),
    })
}

fn warning(about: String, what: &str) -> Finding {
    let finding = Finding::new(Severity::Warning, about, what.replace(char::is_control, "?"));
    Finding { passes_within_seconds: PASSES_WITHIN_SECONDS, ..finding }
}

pub(crate) fn findings(observed: &Observation) -> Vec<Finding> {
    let map = &observed.status.map;
    let mut findings: Vec<Finding> = observed.unanswered.iter().map(|node| without_report(map, *node)).collect();
    findings.extend(outvoted(observed).chain(diverged(observed)));
    let Some(hosts) = &observed.hosts else { return findings };
    findings.extend(crate::limits::of_protected_vms(&hosts.protected.vms));
    match &hosts.upkeep {
        Some(Ok(upkeep)) => findings.extend(judge(map, upkeep)),
        Some(Err(why)) => {
            let what = format!(
                "it is unknown whether limits are near, and whether the trash, key renewals and alarms work: {why}"
            );
            findings.push(warning(UNKNOWN.to_owned(), &what));
        }
        None => {}
    }
    findings
}

const UNKNOWN: &str = "upkeep";

/// Whether the finding `unknown` leaves it open if the one with the key `about` has ended.
pub(crate) fn hides(unknown: &str, about: &str) -> bool {
    unknown == UNKNOWN
        && ["limit ", "trash of ", "key of ", "alarms of ", "blocked mount "].iter().any(|kind| about.starts_with(kind))
}

fn without_report(map: &ClusterMap, node: NodeId) -> Finding {
    let name = name_of(map, node);
    let what = format!(
        "{name} is up and gives this machine no report, so the state of its disks and its scrub is unknown: check the path to \
         its control port, and its log"
    );
    warning(format!("report of {name}"), &what).on(name)
}

fn outvoted(observed: &Observation) -> impl Iterator<Item = Finding> {
    observed.status.map.disks.iter().filter_map(|disk| {
        let bytes = disk_counter(observed, disk, outvoted_bytes_counter)?;
        let (name, path) = (disk_name(observed, disk), disk_path(observed, disk.id));
        let what = format!(
            "repairs have saved {} of outvoted chunks on {name}: when the guests' data have proved right, delete the files in \
             {path}/outvoted",
            units::bytes(bytes)
        );
        let finding = of_disk(observed, disk, warning(format!("outvoted on {}", short(disk.id)), &what));
        (bytes >= disk.capacity_bytes / OUTVOTED_PARTS).then_some(finding)
    })
}

fn diverged(observed: &Observation) -> impl Iterator<Item = Finding> {
    observed.status.map.disks.iter().filter(|disk| disk_counter(observed, disk, diverged_counter).is_some()).map(|disk| {
        let (name, path) = (disk_name(observed, disk), disk_path(observed, disk.id));
        let what = format!(
            "{name} had acknowledged writes that the other replicas have lost, so guests may have read old data: see `weft events`, \
             check or restore those guests, and then delete the files in {path}/diverged"
        );
        let finding = Finding::new(Severity::Problem, format!("diverged on {}", short(disk.id)), what.replace(char::is_control, "?"));
        of_disk(observed, disk, finding)
    })
}

fn judge(map: &ClusterMap, upkeep: &Upkeep) -> Vec<Finding> {
    let mut findings = crate::limits::findings(map, &upkeep.near_limits);
    for name in map.volumes.iter().filter(|volume| upkeep.overdue_trashes.contains(&volume.id)).map(|it| &it.name) {
        let what = format!(
            "the trash of {name} keeps files past their time: see the oldest in `weft image list {name} --deleted`, and look for a \
             host that hangs in `weft client list`"
        );
        findings.push(warning(format!("trash of {name}"), &what).at(name));
    }
    findings.extend(upkeep.old_keys.iter().map(|(member, hours)| old_key(map, member, hours / 24)));
    // A node that is down has a finding of its own.
    let server = |monitor: &Process| match monitor {
        Process::MonitorOf(id) => {
            map.nodes.iter().find(|node| node.id == *id && node.state == NodeState::Live).map(|node| node.name.clone())
        }
        Process::MonitorOn(host) => Some(host.clone()),
        Process::Session(_) => None,
    };
    for name in upkeep.silent_monitors.iter().filter_map(server) {
        let what = format!(
            "the monitor on {name} had a receiver for alarms, and has stopped reporting: run `systemctl restart weft-monitor` \
             there; if it is to send none, run it once without --hook and --webhook"
        );
        findings.push(warning(format!("alarms of {name}"), &what).on(&name));
    }
    for report in &upkeep.reports {
        findings.extend(match report {
            Report::Alarms { monitor, failure, .. } => server(monitor).zip(failure.as_ref()).map(|(name, why)| {
                let what = format!("the alarms of the monitor on {name} do not arrive ({why}): repair the receiver");
                warning(format!("alarms of {name}"), &what).on(&name)
            }),
            Report::BlockedMount { host, mount_point } => {
                let what = format!(
                    "{host} cannot mount {mount_point}, because that directory is not empty: move its files away, and mount the \
                     volume again, as with `mount {}`",
                    weft_command::shell_word(mount_point.as_bytes())
                );
                Some(warning(format!("blocked mount {host} {mount_point}"), &what).on(host).at(mount_point))
            }
        });
    }
    findings
}

fn old_key(map: &ClusterMap, member: &str, days: u64) -> Finding {
    let node = member.strip_prefix("node-").and_then(|id| id.parse().ok()).map(|id| name_of(map, NodeId(id)));
    let what = node.map_or_else(
        || {
            format!(
                "{member} uses a key that is {days} days old, and does not renew it: let it write to the directory of its \
                 identity, or give it a new one"
            )
        },
        |name| format!("{name} has not renewed its key for {days} days: its log says why"),
    );
    warning(format!("key of {member}"), &what).on(node.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::tests::cluster;

    #[test]
    fn missing_evidence_is_a_finding_as_a_reported_failure_is() {
        let warnings = |upkeep, unanswered| {
            let mut hosts = crate::Hosts::default();
            hosts.upkeep = Some(upkeep);
            crate::judge(&Observation { hosts: Some(hosts), unanswered, ..cluster(3, 3, 0) }).warnings.join("\n")
        };
        assert_eq!(warnings(Ok(Upkeep::default()), Vec::new()), "");
        assert!(
            warnings(Ok(Upkeep::default()), vec![NodeId(2)]).starts_with("box2 is up and gives this machine no report")
        );
        assert!(warnings(Err("timed out".to_owned()), Vec::new()).starts_with("it is unknown whether"));
        let upkeep = Upkeep {
            old_keys: vec![("node-3".to_owned(), 6000), ("client-hv1".to_owned(), 9000)],
            silent_monitors: vec![Process::MonitorOf(NodeId(1))],
            reports: vec![Report::BlockedMount { host: "hv\n1".to_owned(), mount_point: "/mnt/my vms".to_owned() }],
            ..Upkeep::default()
        };
        let all = warnings(Ok(upkeep), Vec::new());
        let expected =
            ["box3 has not renewed its key for 250", "client-hv1 uses", "the monitor on box1", "hv?1 cannot"];
        assert_eq!(all.lines().count(), expected.len(), "{all}");
        assert!(all.lines().zip(expected).all(|(line, start)| line.starts_with(start)), "{all}");
        assert!(all.contains("`mount '/mnt/my vms'`"), "{all}");
    }
}
