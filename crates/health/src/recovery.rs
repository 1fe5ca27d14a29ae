//! What `weft cluster health` says about recoveries: a check that has not run, blocked files, and old copies of the metadata.

use crate::finding::{Finding, Severity};
use crate::observation::Observation;
use weft_command::units;
use weft_proto::admin::NodeReport;
use weft_proto::check::counters::{FILES_BLOCKED, METADATA_COPY_AGE_SECONDS, VOLUMES_UNCHECKED};
use weft_types::NodeId;

/// Twice the longest interval at which a node saves the metadata.
const OLD_COPY_SECONDS: u64 = 2 * 3600;

pub fn findings(observed: &Observation) -> Vec<Finding> {
    let name = |id: NodeId| {
        let node = observed.status.map.nodes.iter().find(|node| node.id == id);
        node.map_or_else(|| format!("node {id}"), |node| node.name.clone())
    };
    of_reports(&observed.reports, name)
}

fn of_reports(reports: &[(NodeId, NodeReport)], name: impl Fn(NodeId) -> String) -> Vec<Finding> {
    let counter = |report: &NodeReport, wanted: &str| {
        report.counters.iter().find(|(name, _)| name == wanted).map_or(0, |(_, value)| *value)
    };
    let highest = |wanted| reports.iter().map(|(_, report)| counter(report, wanted)).max().unwrap_or(0);
    let mut findings = Vec::new();
    let mut add = |severity, about: String, what: String| findings.push(Finding::new(severity, about, what));
    if let volumes @ 1.. = highest(VOLUMES_UNCHECKED) {
        let what = format!(
            "the metadata were recovered, and volumes cannot be mounted until they are checked ({volumes} left): \
             `weft cluster check` says what the check waits for"
        );
        add(Severity::Problem, "check after recovery".to_owned(), what);
    }
    if let files @ 1.. = highest(FILES_BLOCKED) {
        let what = format!(
            "files that may be damaged by a recovery of the metadata fail with EIO ({files}): `weft cluster check` names them"
        );
        add(Severity::Warning, "blocked files".to_owned(), what);
    }
    for (node, report) in reports {
        if let age @ OLD_COPY_SECONDS.. = counter(report, METADATA_COPY_AGE_SECONDS) {
            let (name, age) = (name(*node), units::seconds(age));
            let what = format!(
                "the copy of the metadata on a disk of {name} is {age} old: the node's log says why it cannot save; \
                 until then run `weft cluster backup FILE`"
            );
            findings.push(Finding::new(Severity::Warning, format!("metadata copy of {name}"), what).on(&name));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pending_check_is_a_problem_and_blocked_files_and_an_old_copy_are_warnings() {
        let judged = |name: &str, value| {
            let report = NodeReport { counters: vec![(name.to_owned(), value)], ..NodeReport::default() };
            let reports = [(NodeId(1), NodeReport::default()), (NodeId(2), report)];
            let findings = of_reports(&reports, |id| format!("n{id}"));
            findings.into_iter().map(|finding| (finding.severity, finding.about)).collect::<Vec<_>>()
        };
        assert_eq!(judged(VOLUMES_UNCHECKED, 1), [(Severity::Problem, "check after recovery".to_owned())]);
        assert_eq!(judged(FILES_BLOCKED, 3), [(Severity::Warning, "blocked files".to_owned())]);
        assert_eq!(judged(METADATA_COPY_AGE_SECONDS, 7200), [(Severity::Warning, "metadata copy of n2".to_owned())]);
        assert_eq!(judged(METADATA_COPY_AGE_SECONDS, 3700), []);
        assert_eq!(judged(VOLUMES_UNCHECKED, 0), []);
    }
}
