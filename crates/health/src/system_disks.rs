//! The findings that a node's system disk, which holds Raft's log, is slow or nearly full.

use crate::finding::{Finding, Severity};
use weft_command::units;
use weft_node::full_directory::{BYTES_COUNTERS, INODES_COUNTERS};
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

/// When less than a tenth is free, and less than this, health warns or reports a problem. A node stops at 32 MiB or 16 inodes.
const BYTES_FLOORS: [(Severity, u64); 2] = [(Severity::Problem, 512 << 20), (Severity::Warning, 8 << 30)];
const INODES_FLOORS: [(Severity, u64); 2] = [(Severity::Problem, 1000), (Severity::Warning, 100_000)];

pub(crate) fn lack_of_space(name: &str, report: &NodeReport) -> Option<Finding> {
    let counter = |wanted: &str| report.counters.iter().find(|(counter, _)| counter == wanted).map(|(_, value)| *value);
    let judge = |[free, all]: [&str; 2], floors: [(Severity, u64); 2], shown: fn(u64) -> String| {
        let (free, all) = (counter(free)?, counter(all)?);
        let (severity, _) = floors.into_iter().find(|(_, floor)| free < *floor && free < all / 10)?;
        Some((severity, shown(free)))
    };
    let inodes = judge(INODES_COUNTERS, INODES_FLOORS, |count| format!("{count} inodes"));
    let (severity, left) =
        judge(BYTES_COUNTERS, BYTES_FLOORS, units::bytes).into_iter().chain(inodes).min_by_key(|it| it.0)?;
    let what = format!(
        "node {name}: its system disk has only {left} free; when that is full the node stops, and without most nodes all guests \
         hang: delete other files from the file system of the node's directory"
    );
    Some(Finding::new(severity, format!("space on the system disk of node {name}"), what).on(name))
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
