//! Says when a node has got more disks than data threads, and has the cores for more.

use weft_admin::Admin;
use weft_proto::admin::{AdminReply, AdminRequest, NodeReport};
use weft_types::map::NodeRecord;

const MEMORY_MIB_PER_THREAD: u64 = 256;

/// A node that does not answer, or is of an earlier release, gets no advice.
pub fn advise(admin: &Admin, node: &NodeRecord) {
    if let Ok(AdminReply::Node(report)) = admin.ask_node(node, AdminRequest::NodeReport)
        && let Some(advice) = advice(&node.name, report.disks.len() as u64, &report)
    {
        eprintln!("weft: note: {advice}");
    }
}

fn advice(name: &str, disks: u64, report: &NodeReport) -> Option<String> {
    let count = |counter| report.counters.iter().find(|(known, _)| known == counter).map(|(_, value)| *value);
    let (threads, with_cores) = (count("data_threads")?, count("data_threads_with_cores_most")?);
    let useful = with_cores.min(disks);
    (useful > threads).then(|| {
        format!(
            "{name} has {disks} disks and cores for {with_cores} data threads, but runs {threads}. If each disk is a file system \
             of its own, deep queues are faster with `data_threads = {useful}` and at least `memory_mib = {}` in its node.toml: open \
             the data ports from 7410 up, and restart the node in maintenance mode (TUNING.md, \"Large nodes\")",
            useful * MEMORY_MIB_PER_THREAD
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_threads_are_advised_only_where_each_has_a_disk_and_cores() {
        let advised = |disks, threads, with_cores: Option<u64>| {
            let with_cores = with_cores.map(|most| ("data_threads_with_cores_most".to_owned(), most));
            let counters = with_cores.into_iter().chain([("data_threads".to_owned(), threads)]).collect();
            advice("a", disks, &NodeReport { counters, ..NodeReport::default() })
        };
        assert!(advised(3, 1, Some(8)).unwrap().contains("`data_threads = 3` and at least `memory_mib = 768`"));
        assert!(advised(9, 2, Some(4)).unwrap().contains("`data_threads = 4`"));
        assert_eq!([advised(2, 2, Some(8)), advised(6, 1, Some(1)), advised(6, 1, None)], [None, None, None]);
    }
}
