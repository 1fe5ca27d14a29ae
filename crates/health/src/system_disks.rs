//! The finding that a node's system disk, which holds Raft's log, is slow.

use crate::finding::{Finding, Severity};
use weft_proto::admin::NodeReport;

/// A commit takes two syncs one after the other, so changes of names are noticeably slow from here on.
const SLOW_SYNC_MS: u64 = 250;
/// A burst of other writes to that disk is over by then.
const BURST_SECONDS: i64 = 60;

pub(crate) fn finding(name: &str, report: &NodeReport) -> Option<Finding> {
    let (_, sync_ms) = report.counters.iter().find(|(counter, _)| counter == "system_disk_sync_ms")?;
    let what = format!(
        "node {name}: its system disk is slow, a sync of the metadata takes {sync_ms} ms, which delays file operations and failovers: \
         stop other writes to that disk, or move the node's directory to a faster one"
    );
    let finding = Finding::new(Severity::Warning, format!("system disk of node {name}"), what).on(name);
    (*sync_ms >= SLOW_SYNC_MS).then_some(Finding { passes_within_seconds: BURST_SECONDS, ..finding })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_system_disk_is_a_warning_that_names_its_node() {
        let found = |sync_ms: u64| {
            let counters = vec![("system_disk_sync_ms".to_owned(), sync_ms)];
            finding("a", &NodeReport { counters, ..NodeReport::default() })
        };
        assert_eq!([finding("a", &NodeReport::default()), found(249)], [None, None]);
        let slow = found(800).unwrap();
        assert_eq!((slow.about.as_str(), slow.severity), ("system disk of node a", Severity::Warning));
        assert!(slow.what.contains("800 ms") && slow.node.as_deref() == Some("a"), "{slow:?}");
    }
}
