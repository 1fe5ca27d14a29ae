//! Findings from the counters of a node's data threads: its scrub, and ports that a firewall blocks.

use crate::finding::Finding;
use weft_proto::admin::NodeReport;
use weft_types::Severity;

const DAY_SECONDS: u64 = 24 * 3600;
/// Links are missing for a moment whenever a node starts.
const LINKS_COME_WITHIN_SECONDS: i64 = 30;

pub(crate) fn findings(name: &str, report: &NodeReport) -> Vec<Finding> {
    let count =
        |counter: &str| report.counters.iter().find(|(known, _)| known == counter).map_or(0, |(_, value)| *value);
    let finding = |severity, counter: &str, what: &dyn Fn(u64) -> String| {
        let value = Some(count(counter)).filter(|value| *value > 0)?;
        Some(
            Finding::new(severity, format!("{counter} of node {name}"), format!("node {name}: {}", what(value)))
                .on(name),
        )
    };
    let days = count("scrub_age_seconds_max") / DAY_SECONDS;
    let overdue = finding(Severity::Warning, "scrub_overdue_replicas", &|replicas| {
        format!(
            "the scrub of {replicas} replicas is overdue, the oldest was verified {days} days ago: run `weft volume scrub VOLUME`, and remove from node.toml what limits the scrub or turns it off"
        )
    });
    let unrepairable = finding(Severity::Problem, "scrub_unrepairable_blocks", &|blocks| {
        format!(
            "the scrub could not repair {blocks} damaged blocks: `weft events` names them; run `weft volume scrub VOLUME --wait` when all replicas are up"
        )
    });
    let undecided = finding(Severity::Problem, "scrub_undecided_chunks", &|chunks| {
        if count("scrub_stopped_repairs") > 0 {
            return format!(
                "replicas differ in {chunks} chunks, and their repair was refused: `weft events` says why, and what to run"
            );
        }
        format!(
            "replicas differ in {chunks} chunks, and no majority decides: `weft events` names their disks; run `weft volume scrub VOLUME --wait --trust DISK` with the one that is right"
        )
    });
    let unlinked = finding(Severity::Warning, "data_threads_unlinked_most", &|threads| {
        format!(
            "{threads} data threads of nodes that are up cannot be reached: open their ports (from 7410 up by default) for UDP and TCP"
        )
    });
    let unlinked = unlinked.map(|finding| Finding { passes_within_seconds: LINKS_COME_WITHIN_SECONDS, ..finding });
    [overdue, unrepairable, undecided, unlinked].into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overdue_scrub_is_a_warning_and_replicas_that_differ_are_a_problem() {
        let found = |counters: &[(&str, u64)]| {
            let counters = counters.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect();
            findings("a", &NodeReport { counters, ..NodeReport::default() })
        };
        assert!(found(&[("scrub_age_seconds_max", 13 * DAY_SECONDS), ("scrub_overdue_replicas", 0)]).is_empty());
        let all = found(&[
            ("scrub_age_seconds_max", 15 * DAY_SECONDS),
            ("scrub_overdue_replicas", 3),
            ("scrub_undecided_chunks", 1),
        ]);
        assert_eq!(
            all.iter().map(|finding| finding.severity).collect::<Vec<_>>(),
            [Severity::Warning, Severity::Problem]
        );
        assert!(all[0].what.contains("3 replicas is overdue, the oldest was verified 15 days ago"), "{}", all[0].what);
        let refused = found(&[("scrub_undecided_chunks", 100), ("scrub_stopped_repairs", 1)]);
        assert!(refused[0].what.contains("their repair was refused"), "{}", refused[0].what);
    }
}
