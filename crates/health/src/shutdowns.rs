//! The finding about a node that still runs while its machine migrates guests or waits for other hosts, and then stops.

use crate::finding::{Finding, Severity};
use weft_proto::admin::NodeReport;

/// systemd forces a shutdown after this time.
const LONGEST_SECONDS: i64 = 30 * 60;

pub(crate) fn is_under_way(report: &NodeReport) -> bool {
    report.counters.iter().any(|(name, _)| name == weft_node::SHUTDOWN_COUNTER)
}

pub(crate) fn finding(node: &str, report: &NodeReport) -> Option<Finding> {
    is_under_way(report).then(|| {
        let what = format!("the machine of {node} is shutting down, so its node is about to stop");
        let finding = Finding::new(Severity::Warning, format!("shutdown of {node}"), what).on(node);
        Finding { passes_within_seconds: LONGEST_SECONDS, ..finding }
    })
}

#[cfg(test)]
mod tests {
    use crate::judge;
    use crate::verdict::tests::with_volume;

    #[test]
    fn no_reboot_is_offered_that_would_stop_writes_together_with_a_shutdown() {
        let before = judge(&with_volume(3, |_| {}));
        assert_eq!((before.may_reboot.len(), before.warnings.len()), (3, 0));
        let during = judge(&with_volume(3, |observed| {
            observed.reports[2].1.counters.push((weft_node::SHUTDOWN_COUNTER.to_owned(), 1));
        }));
        assert_eq!(during.may_reboot, [""; 0]);
        assert!(during.healthy && during.warnings.concat().contains("box3 is shutting down"), "{during:?}");
    }
}
