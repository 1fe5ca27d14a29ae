//! Which disks an administrator should replace, and the command for it.
//!
//! Guarantees: a command has no text that a user chose, so it needs no quoting; it names exactly one disk.

use crate::memory::Seen;
use serde::Serialize;
use weft_health::Finding;
use weft_types::DiskId;
use weft_types::map::{ClusterMap, DiskRecord, DiskState, NodeState};

/// As `weft disk list` and the findings print an id.
const SHORT_ID_DIGITS: usize = 8;

#[derive(Serialize)]
pub struct Replacement {
    /// `failed`, `missing`, `hanging` or `slow`.
    reason: &'static str,
    /// The command adds the new disk through the running node.
    node_is_up: bool,
    /// `PATH` and `DIR` are for the administrator to fill in. As they stand, the command refuses them.
    command: String,
}

impl Replacement {
    /// `None` for a disk against which health has nothing.
    pub fn of(seen: &Seen, disk: &DiskRecord) -> Option<Self> {
        let (map, disks) = (&seen.observed.status.map, &seen.observed.provisioning.disks);
        let node = map.nodes.iter().find(|node| node.id == disk.node)?;
        let reason = match disk.state {
            DiskState::Failed => "failed",
            DiskState::Missing => "missing",
            DiskState::Active => symptom(&seen.verdict.findings, disk.id, &node.name)?,
            DiskState::Removed => return None,
        };
        let has_journal_elsewhere = disks.get(&disk.id).is_some_and(|traits| traits.detected.external_journal);
        let journal = if has_journal_elsewhere { " --journal DIR" } else { "" };
        let command = format!("weft disk replace {} --with PATH{journal} --yes", short_id(map, disk.id));
        Some(Self { reason, node_is_up: node.state == NodeState::Live, command })
    }
}

/// From health's findings, so that the page and the alarms agree. One finding names all slow disks of a node.
fn symptom(findings: &[Finding], disk: DiskId, node: &str) -> Option<&'static str> {
    let about = |key: String| findings.iter().find(|finding| finding.about == key);
    if about(format!("latency of disk {disk}")).is_some() {
        return Some("hanging");
    }
    about(format!("slow disks {node}"))?.what.contains(&format!("disk {} ", prefix(disk))).then_some("slow")
}

fn prefix(disk: DiskId) -> String {
    disk.to_string().chars().take(SHORT_ID_DIGITS).collect()
}

/// The whole id if another disk has the same prefix.
pub fn short_id(map: &ClusterMap, disk: DiskId) -> String {
    let short = prefix(disk);
    let is_shared = map.disks.iter().any(|other| other.id != disk && other.id.to_string().starts_with(&short));
    if is_shared { disk.to_string() } else { short }
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_health::Severity;

    #[test]
    fn of_the_disks_of_a_node_only_those_that_health_names_are_to_be_replaced() {
        let [slow, hanging, good] = [0xa1, 0xb2, 0xc3].map(|first: u128| DiskId(first << 120));
        let findings = [
            Finding::new(Severity::Warning, "slow disks n", "the disks of n are slow: on disk a1000000 (/d) of n, a"),
            Finding::new(Severity::Problem, format!("latency of disk {hanging}"), ""),
        ];
        assert_eq!(
            [slow, hanging, good].map(|disk| symptom(&findings, disk, "n")),
            [Some("slow"), Some("hanging"), None]
        );
    }
}
