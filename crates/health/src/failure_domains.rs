//! Findings about failure domains whose loss would stop the cluster.

use crate::finding::{Finding, Severity};
use crate::observation::Observation;
use weft_meta::failure_domains::{CriticalDomain, critical};

/// Voters follow a node that joins within seconds.
const VOTERS_FOLLOW_WITHIN_SECONDS: i64 = 60;

pub(crate) fn findings(observed: &Observation) -> Vec<Finding> {
    if observed.status.leader.is_none() {
        return Vec::new();
    }
    critical(&observed.status.map).iter().map(finding).collect()
}

fn finding(domain: &CriticalDomain) -> Finding {
    let CriticalDomain { name, stops_metadata, blocked_groups } = domain;
    let mut effects = Vec::new();
    if *stops_metadata {
        effects.push("the metadata group would lose its majority".to_owned());
    }
    if *blocked_groups > 0 {
        effects.push(format!("{blocked_groups} placement groups would have too few replicas for writes"));
    }
    let what = format!(
        "the cluster would not survive the loss of failure domain {name}, because {}: unless replicas are still moving, add \
         nodes in other domains until there are three domains",
        effects.join(", and ")
    );
    let finding = Finding::new(Severity::Warning, format!("failure domain {name}"), what);
    Finding { passes_within_seconds: VOTERS_FOLLOW_WITHIN_SECONDS, ..finding }
}

#[cfg(test)]
mod tests {
    use crate::judge;
    use crate::verdict::tests::with_volume;

    #[test]
    fn a_failure_domain_that_the_cluster_cannot_lose_is_named() {
        let verdict = |racks: &[&str]| {
            judge(&with_volume(3, |observed| {
                for (node, rack) in observed.status.map.nodes.iter_mut().zip(racks) {
                    node.failure_domain = vec![(*rack).to_owned()];
                }
            }))
        };
        assert!(verdict(&[]).findings.is_empty() && verdict(&["a", "b", "c"]).findings.is_empty());
        let two_racks = verdict(&["a", "a", "b"]);
        assert!(two_racks.healthy && two_racks.findings.len() == 1, "{two_racks:?}");
        assert_eq!(two_racks.findings[0].about, "failure domain a");
        assert!(two_racks.warnings[0].contains("would lose its majority, and 2 placement groups would have too few"));
    }
}
