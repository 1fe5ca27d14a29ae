//! Findings about components that work badly: quarantines, nodes that flap, and parties that cannot reach each other.

use crate::finding::{Finding, Severity};
use crate::observation::Observation;
use crate::verdict::{disk_name, name_of, names_of, of_disk, report_of};
use weft_proto::sickness::{Quarantine, QuarantineStage, Suspect, Symptom};
use weft_types::map::{DiskState, NodeState};
use weft_types::{DiskId, NodeId};

/// So many outages or quarantines within [`MEMORY_SECONDS`] are reported, also between them.
const REPEATS: usize = 3;
const MEMORY_SECONDS: i64 = 3600;
/// A disk that owes an answer for so long is named even if the leader cannot take it out.
const HUNG_MS: u64 = 5000;

pub(crate) fn findings(observed: &Observation) -> Vec<Finding> {
    let mut findings = of_disks(observed);
    findings.extend(observed.sickness.quarantines.iter().filter_map(|record| of_link(observed, record)));
    findings.extend(of_outages(observed));
    findings.extend(of_cuts(observed));
    findings
}

fn recent(observed: &Observation, times_seconds: &[i64]) -> usize {
    times_seconds.iter().filter(|at| observed.sickness.now_seconds - **at < MEMORY_SECONDS).count()
}

const fn effect(stage: Option<QuarantineStage>) -> &'static str {
    match stage {
        Some(QuarantineStage::Demoted) => "It is in quarantine and holds no primaries",
        Some(QuarantineStage::Excluded) => {
            "It is in quarantine: writes go on without it wherever enough other replicas are in sync"
        }
        None => "It is in use",
    }
}

fn stalled_ms(observed: &Observation, disk: DiskId) -> Option<u64> {
    observed.sickness.disks.iter().find(|vitals| vitals.disk == disk).map(|vitals| vitals.stalled_ms)
}

pub(crate) fn hangs(observed: &Observation, disk: DiskId) -> bool {
    stalled_ms(observed, disk).is_some_and(|ms| ms >= HUNG_MS)
}

/// Slow disks have a finding of their own.
fn of_disks(observed: &Observation) -> Vec<Finding> {
    let report = &observed.sickness;
    let active = observed.status.map.disks.iter().filter(|disk| disk.state == DiskState::Active);
    let findings = active.filter_map(|disk| {
        let record = report.quarantines.iter().find(|record| record.suspect == Suspect::Disk(disk.id));
        let stage = record.and_then(|record| record.stage);
        let measured = stalled_ms(observed, disk.id);
        let stalled_ms = measured.unwrap_or(0);
        let is_held = stage.is_some() && record.is_some_and(|record| record.symptom == Symptom::HungDisk);
        let times = record.map_or(0, |record| recent(observed, &record.began_at_seconds));
        let (severity, state) = if stalled_ms >= HUNG_MS || (is_held && stalled_ms >= 1000) {
            (Severity::Problem, format!("hangs: it has not answered for {} s", stalled_ms / 1000))
        } else if is_held && measured.is_none() {
            (Severity::Warning, "hung when its node last reported".to_owned())
        } else if is_held {
            (Severity::Warning, "hung, and answers again".to_owned())
        } else if times >= REPEATS {
            (Severity::Warning, format!("was hung or slow {times} times within an hour"))
        } else {
            return None;
        };
        let what = format!(
            "{} {state}. {}. Check it with `dmesg` and `smartctl -a`",
            disk_name(observed, disk),
            if stage.is_none() && severity == Severity::Problem {
                "Writes wait for those of its replicas that are in sync"
            } else {
                effect(stage)
            }
        );
        let finding = Finding::new(severity, format!("latency of disk {}", disk.id), what);
        Some(Finding { planned: observed.is_in_maintenance(disk.node), ..of_disk(observed, disk, finding) })
    });
    findings.collect()
}

fn of_link(observed: &Observation, record: &Quarantine) -> Option<Finding> {
    let Suspect::Node(node) = record.suspect else { return None };
    let (name, times) = (present_name(observed, node)?, recent(observed, &record.began_at_seconds));
    let late = observed.sickness.nodes.iter().find(|(id, _)| *id == node).and_then(|(_, of)| of.late_percent());
    let state = match (record.stage, record.symptom) {
        (None, _) if times < REPEATS => return None,
        (None, _) => format!("was in quarantine {times} times within an hour"),
        (Some(_), Symptom::Flapping) => "flaps: it fails and returns again and again".to_owned(),
        // A node that is dying answers late too, and has a finding of its own once it is down.
        (Some(_), _) => format!("loses packets or answers late ({} % of probes)", late?),
    };
    let what = format!("{name} {state}. {}. Check its cable, switch port and load", effect(record.stage));
    let finding = Finding::new(Severity::Warning, format!("link of node {name}"), what).on(name);
    Some(Finding { planned: observed.is_in_maintenance(node), ..finding })
}

fn present_name(observed: &Observation, node: NodeId) -> Option<&str> {
    let mut nodes = observed.status.map.nodes.iter();
    nodes.find(|known| known.id == node && known.state != NodeState::Removed).map(|known| known.name.as_str())
}

fn of_outages(observed: &Observation) -> impl Iterator<Item = Finding> {
    observed.sickness.outages.iter().filter_map(|outages| {
        let (name, times) = (present_name(observed, outages.node)?, recent(observed, &outages.down_at_seconds));
        let what = format!(
            "{name} went down {times} times within an hour: read its log and check its network. `weft node readmit \
             {name}` clears this once it is repaired"
        );
        let finding = Finding::new(Severity::Warning, format!("outages of node {name}"), what).on(name);
        (times >= REPEATS).then(|| Finding { planned: observed.is_in_maintenance(outages.node), ..finding })
    })
}

fn of_cuts(observed: &Observation) -> impl Iterator<Item = Finding> {
    let map = &observed.status.map;
    let pairs = observed.sickness.cut_pairs.iter().map(|(one, other)| {
        // A node that has just died answers no probe either, and the map lists it as live until its lease ends.
        let silent = names_of(map, [*one, *other].into_iter().filter(|node| report_of(observed, *node).is_none()));
        let (names, one, other) = (names_of(map, [*one, *other]), name_of(map, *one), name_of(map, *other));
        let what = if silent.is_empty() || observed.is_partial() {
            format!("{one} and {other} cannot reach each other: check the switches and firewalls between them")
        } else {
            format!(
                "{one} and {other} cannot reach each other, and this machine has no answer from {silent} either: check \
                 whether the node runs, then the switches and firewalls"
            )
        };
        Finding::new(Severity::Warning, format!("link between {names}"), what).on(&names)
    });
    let hosts = observed.sickness.relayed.iter().filter_map(|(session, nodes)| {
        let mount = observed.mounts.iter().find(|mount| mount.session == *session)?;
        // No host reaches a node that has died, and that has a finding of its own.
        let running =
            nodes.iter().copied().filter(|node| observed.is_partial() || report_of(observed, *node).is_some());
        running.clone().next()?;
        let (host, names) = (&mount.host, names_of(map, running));
        let what = format!(
            "host {host} cannot reach {names}, so its mount {} goes through another node: check the switches and \
             firewalls between them",
            mount.mount_point
        );
        let key = format!("links of mount {} on {host}", mount.mount_point);
        Some(Finding::new(Severity::Warning, key, what).on(&names).at(&mount.mount_point))
    });
    pairs.chain(hosts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::tests::with_volume;

    #[test]
    fn a_silent_node_is_suspected_before_the_network() {
        let mut observed = with_volume(3, |observed| observed.sickness.cut_pairs = vec![(NodeId(1), NodeId(3))]);
        assert!(findings(&observed)[0].what.contains("each other: check the switches"));
        observed.reports.retain(|(node, _)| *node != NodeId(3));
        assert!(findings(&observed)[0].what.contains("no answer from box3 either: check whether the node runs"));
    }
}
