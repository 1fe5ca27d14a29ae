//! The findings about disks, journals and node directories that lie in memory.

use crate::finding::{Finding, Severity};
use crate::observation::Observation;
use crate::verdict::{disk_name, disk_path, name_of, of_disk, short};
use weft_node::volatile::{DIRECTORY_COUNTER, disk_counter, journal_counter};
use weft_types::NodeId;
use weft_types::map::DiskState;

/// A node with any of these must not be rebooted.
pub(crate) fn findings(observed: &Observation, node: NodeId) -> Vec<Finding> {
    let (map, mut findings) = (&observed.status.map, Vec::new());
    let name = name_of(map, node);
    let reports = || observed.reports.iter().filter(|(id, _)| *id == node);
    let has = |wanted: &str| reports().flat_map(|(_, report)| &report.counters).any(|(counter, _)| counter == wanted);
    if has(DIRECTORY_COUNTER) {
        let what = format!(
            "the directory of {name} is in memory, so a reboot destroys the node's identity and metadata: stop the node, move \
             the directory to a disk, and start the node"
        );
        findings.push(Finding::new(Severity::Warning, format!("directory of node {name} in memory"), what).on(name));
    }
    for disk in map.disks.iter().filter(|disk| disk.node == node && disk.state == DiskState::Active) {
        let (short, named) = (short(disk.id), disk_name(observed, disk));
        let (about, what) = if has(&disk_counter(disk.id)) {
            let remedy = format!("run `weft disk replace {short} --with PATH --yes` with a directory on a disk");
            (format!("disk {short} in memory"), format!("{named} is in memory, so a reboot destroys it: {remedy}"))
        } else if has(&journal_counter(disk.id)) {
            let path = weft_command::shell_word(disk_path(observed, disk.id).as_bytes());
            let what = format!(
                "the journal of {named} is in memory, so a reboot destroys the disk: stop the node, and run \
                 `weft disk move-journal {path} --to DIR` there"
            );
            (format!("journal of disk {short} in memory"), what)
        } else {
            continue;
        };
        findings.push(of_disk(observed, disk, Finding::new(Severity::Warning, about, what)));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::judge;
    use crate::verdict::tests::with_volume;
    use weft_types::DiskId;

    #[test]
    fn what_is_in_memory_is_a_warning_and_keeps_its_node_from_a_reboot_until_it_is_gone() {
        let verdict = |counter: &str, state| {
            judge(&with_volume(3, |observed| {
                observed.reports[1].1.counters.push((counter.to_owned(), 1));
                observed.status.map.disks[1].state = state;
            }))
        };
        for (counter, remedy) in [
            (DIRECTORY_COUNTER.to_owned(), "move the directory"),
            (disk_counter(DiskId(2)), "weft disk replace"),
            (journal_counter(DiskId(2)), "weft disk move-journal"),
        ] {
            let found = verdict(&counter, DiskState::Active);
            assert!(found.warnings.len() == 1 && found.warnings[0].contains(remedy), "{found:?}");
            assert_eq!(found.findings[0].node.as_deref(), Some("box2"));
            assert_eq!(found.may_reboot, ["box1", "box3"]);
        }
        assert_eq!(verdict(&disk_counter(DiskId(2)), DiskState::Removed).warnings, [""; 0]);
    }
}
