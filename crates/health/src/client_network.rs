//! The finding that a node's Raft messages and heartbeats use the replication network, because the client network fails.

use crate::finding::{Finding, Severity};
use weft_proto::admin::NodeReport;
use weft_types::NodeId;

/// A node whose own link has failed cannot be asked for its report, so the finding names the peers.
pub(crate) fn finding<'n>(name: &str, report: &NodeReport, name_of: impl Fn(NodeId) -> &'n str) -> Option<Finding> {
    let ids = report.counters.iter().filter_map(|(counter, _)| counter.strip_prefix("control_fallback_to_"));
    let peers: Vec<&str> = ids.filter_map(|id| id.parse().ok()).map(|id| name_of(NodeId(id))).collect();
    let what = format!(
        "node {name} sends its control traffic to {} over the replication network, because the client network failed between them: \
         check their links and firewalls",
        peers.join(", ")
    );
    (!peers.is_empty())
        .then(|| Finding::new(Severity::Warning, format!("client network of node {name}"), what).on(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_traffic_on_the_replication_network_is_a_warning_that_names_both_ends() {
        let name_of = |node: NodeId| if node == NodeId(2) { "b" } else { "?" };
        assert_eq!(finding("a", &NodeReport::default(), name_of), None);
        let report = NodeReport { counters: vec![("control_fallback_to_2".to_owned(), 1)], ..NodeReport::default() };
        let found = finding("a", &report, name_of).unwrap();
        assert_eq!((found.about.as_str(), found.severity), ("client network of node a", Severity::Warning));
        assert!(found.what.starts_with("node a sends its control traffic to b over"), "{}", found.what);
    }
}
