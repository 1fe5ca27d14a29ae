//! What nodes know of damage on their disks until it is repaired, and of space that was set aside and is no longer (design 6.8).

use crate::finding::{Finding, Severity};
use crate::observation::Observation;
use crate::verdict::{disk_counter, disk_name, of_disk, short};
use weft_node::data::{damaged_chunks_counter, hollow_files_counter, lacks_preallocation_counter};
use weft_types::DiskId;
use weft_types::map::{DiskRecord, DiskState};

/// A node repairs a few chunks, examines its files and takes its space again within this time.
const PASSES_WITHIN_SECONDS: i64 = 60;

pub(crate) fn findings(observed: &Observation) -> impl Iterator<Item = Finding> {
    let active = observed.status.map.disks.iter().filter(|disk| disk.state == DiskState::Active);
    active.flat_map(|disk| of_one(observed, disk)).flatten()
}

fn of_one(observed: &Observation, disk: &DiskRecord) -> [Option<Finding>; 3] {
    let finding = |severity, key: &str, counter: fn(DiskId) -> String, what: &dyn Fn(u64) -> String| {
        let count = disk_counter(observed, disk, counter).filter(|count| *count > 0)?;
        let what = format!("{} {}", disk_name(observed, disk), what(count));
        let finding = Finding::new(severity, format!("{key} of disk {}", short(disk.id)), what);
        Some(Finding { passes_within_seconds: PASSES_WITHIN_SECONDS, ..of_disk(observed, disk, finding) })
    };
    let plural = |count| if count == 1 { "" } else { "s" };
    let damaged = finding(Severity::Problem, "damage", damaged_chunks_counter, &|chunks| {
        format!(
            "has damaged data in {chunks} chunk{}, which the node repairs from other replicas: if this lasts, start all nodes and \
             see `weft events`",
            plural(chunks)
        )
    });
    let hollow = finding(Severity::Warning, "hollow files", hollow_files_counter, &|files| {
        format!(
            "has {files} data file{} with less space than expected, as after a sparse copy or a repair of the file system: the node \
             is looking for lost data",
            plural(files)
        )
    });
    let unreserved = finding(Severity::Warning, "preallocation", lacks_preallocation_counter, &|_| {
        "lacks space that was set aside for it, as after a sparse copy: if this lasts, free some space on its file system".to_owned()
    });
    [damaged, hollow, unreserved]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::tests::with_volume;
    use crate::{Verdict, judge};

    fn verdict(counter: fn(DiskId) -> String, count: u64) -> Verdict {
        judge(&with_volume(3, |observed| observed.reports[1].1.counters.push((counter(DiskId(2)), count))))
    }

    #[test]
    fn known_damage_is_a_problem_of_its_disk_until_it_is_repaired() {
        let found = verdict(damaged_chunks_counter, 3);
        assert!(!found.healthy && found.problems[0].contains("of box2 has damaged data in 3 chunks"), "{found:?}");
        assert_eq!(found.findings.len(), 1);
        assert_eq!(found.findings[0].node.as_deref(), Some("box2"));
        assert_eq!(found.findings[0].about, verdict(damaged_chunks_counter, 1).findings[0].about);
        assert_eq!(verdict(damaged_chunks_counter, 0).findings, []);
    }

    #[test]
    fn hollow_files_and_lost_preallocation_are_warnings() {
        let (hollow, unreserved) = (verdict(hollow_files_counter, 1), verdict(lacks_preallocation_counter, 1));
        assert!(hollow.healthy && hollow.warnings[0].contains("has 1 data file with less space"), "{hollow:?}");
        assert!(unreserved.healthy && unreserved.warnings[0].contains("lacks space that was set"), "{unreserved:?}");
    }
}
