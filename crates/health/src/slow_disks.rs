//! The finding that writes wait for the disks of a node: most often the first sign of a dying one.

use crate::finding::{Finding, Severity};
use crate::observation::Observation;
use crate::verdict::{disk_counter, disk_name, disk_path};
use weft_node::data::stalled_percent_counter;
use weft_proto::sickness::{DiskWork, Suspect, Symptom};
use weft_proto::slow_syncs::warning::{
    FEWEST_SYNCS, SLOW_BY_ITSELF_MS, SLOW_MS, STALL, STALLED_PERCENT, STALLING_MS, TIMES_THE_FASTEST,
};
use weft_types::map::{DiskRecord, NodeRecord};

/// Less may be one burst.
const SHORTEST_WINDOW_SECONDS: u64 = 45;

/// One for each node, because receivers of alarms know the key `slow disks NODE`.
pub(crate) fn findings(observed: &Observation) -> Vec<Finding> {
    let report = &observed.sickness;
    let fastest_ms = report.disks.iter().filter_map(|disk| mean_ms(disk.work)).min().unwrap_or(0);
    let work_of = |disk: &DiskRecord| report.disks.iter().find(|vitals| vitals.disk == disk.id).map(|v| v.work);
    let in_quarantine = |disk: &DiskRecord| {
        let mut records = report.quarantines.iter().filter(|record| record.suspect == Suspect::Disk(disk.id));
        records.any(|record| record.stage.is_some() && record.symptom == Symptom::SlowDisk)
    };
    // An idle disk, or one of an earlier release, is no evidence that the others could do better.
    let stalled_percent = |disk: &DiskRecord| {
        work_of(disk).and_then(mean_ms).and_then(|_| disk_counter(observed, disk, stalled_percent_counter))
    };
    let least_percent = observed.status.map.disks.iter().filter_map(stalled_percent).min().unwrap_or(0);
    let stalls = |disk: &DiskRecord| {
        stalled_percent(disk).filter(|percent| *percent >= STALLED_PERCENT.max(least_percent * TIMES_THE_FASTEST))
    };
    let of_node = |node: &NodeRecord| {
        let is_told = |disk: &&DiskRecord| {
            in_quarantine(disk)
                || stalls(disk).is_some()
                || work_of(disk).is_some_and(|work| is_slow(work, report.window_seconds, fastest_ms))
        };
        let disks = observed.status.map.disks.iter().filter(|disk| disk.node == node.id);
        let slow: Vec<&DiskRecord> = disks.filter(is_told).collect();
        let describe = |disk: &&DiskRecord| {
            let took = work_of(disk).and_then(DiskWork::mean_sync_us).map_or_else(String::new, |us| {
                format!(" a sync took {} ms on average over {} s, and", us / 1000, report.window_seconds)
            });
            let took = stalls(disk).map_or(took, |percent| {
                format!(" syncs of over {} ms took {percent} % of the last minute, and", STALL.as_millis())
            });
            let is_in_sync = observed.status.map.pgs.iter().any(|pg| pg.in_sync().any(|member| member.disk == disk.id));
            let effect = match (in_quarantine(disk), is_in_sync) {
                (true, true) => {
                    "it is in quarantine, but writes wait for it wherever the data would otherwise exist only once"
                }
                (true, false) => "it is in quarantine until it keeps up again",
                (false, _) => "writes wait for it",
            };
            format!("on {},{took} {effect}", disk_name(observed, disk))
        };
        let what = format!(
            "the disks of {} are slow: {}. Check them with `dmesg` and `smartctl -a`; `weft disk replace DISK --with \
             PATH --yes` moves the data off one",
            node.name,
            slow.iter().map(describe).collect::<Vec<_>>().join("; ")
        );
        let paths = slow.iter().map(|disk| disk_path(observed, disk.id)).collect::<Vec<_>>().join(", ");
        let finding = Finding::new(Severity::Warning, format!("slow disks {}", node.name), what);
        let planned = observed.is_in_maintenance(node.id);
        (!slow.is_empty()).then(|| Finding { planned, ..finding.on(&node.name).at(&paths) })
    };
    observed.status.map.nodes.iter().filter_map(of_node).collect()
}

fn mean_ms(work: DiskWork) -> Option<u64> {
    work.mean_sync_us().filter(|_| work.syncs >= FEWEST_SYNCS).map(|us| us / 1000)
}

fn is_slow(work: DiskWork, window_seconds: u64, fastest_ms: u64) -> bool {
    let is_busy = 2 * work.sync_us >= window_seconds * 1_000_000;
    let slow_from_ms = if is_busy { STALLING_MS } else { SLOW_MS };
    let limit_ms = (fastest_ms * TIMES_THE_FASTEST).clamp(slow_from_ms, SLOW_BY_ITSELF_MS);
    window_seconds >= SHORTEST_WINDOW_SECONDS && mean_ms(work).is_some_and(|ms| ms >= limit_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::tests::with_volume;
    use weft_proto::sickness::DiskVitals;
    use weft_types::DiskId;

    /// Of three disks, each with so many syncs of 5 ms on average, and the share of stalls that its node reports.
    fn told(disks: [(u64, Option<u64>); 3]) -> Vec<String> {
        let observed = with_volume(3, |observed| {
            observed.sickness.window_seconds = 60;
            for ((id, (syncs, percent)), (_, report)) in (1..).map(DiskId).zip(disks).zip(&mut observed.reports) {
                let work = DiskWork { syncs, sync_us: syncs * 5000, appended_bytes: 0 };
                observed.sickness.disks.push(DiskVitals { disk: id, work, stalled_ms: 0 });
                report.counters.extend(percent.map(|percent| (stalled_percent_counter(id), percent)));
            }
        });
        findings(&observed).into_iter().map(|finding| finding.what).collect()
    }

    #[test]
    fn a_disk_that_stalls_between_quick_syncs_is_told_unless_all_do() {
        let found = told([(9000, Some(0)), (9000, Some(2)), (9000, Some(85))]);
        assert!(found.len() == 1 && found[0].contains("of box3 are slow") && found[0].contains("85 %"), "{found:?}");
        assert_eq!(told([(9000, Some(0)), (9000, Some(0)), (9000, Some(30))]), [""; 0], "a burst");
        assert_eq!(told([(9000, Some(60)), (9000, Some(70)), (9000, Some(85))]), [""; 0], "all are busy");
        assert_eq!(told([(0, Some(0)), (9000, None), (9000, Some(85))]), [""; 0], "nothing to compare with");
    }

    /// Which of two disks are slow, each with so many syncs a second that take so many milliseconds.
    fn judged(window_seconds: u64, disks: [(u64, u64); 2]) -> [bool; 2] {
        let works = disks.map(|(count, ms)| {
            let syncs = count * window_seconds;
            DiskWork { syncs, sync_us: syncs * ms * 1000, appended_bytes: 0 }
        });
        let fastest_ms = works.into_iter().filter_map(mean_ms).min().unwrap_or(0);
        works.map(|work| is_slow(work, window_seconds, fastest_ms))
    }

    #[test]
    fn a_slow_disk_is_told_and_a_busy_cluster_is_not() {
        assert_eq!(judged(60, [(50, 2), (5, 150)]), [false, true]);
        assert_eq!(judged(60, [(12, 3), (10, 89)]), [false, true], "it stalls nine tenths of the time");
        assert_eq!(judged(60, [(1, 3), (1, 89)]), [false; 2], "few writes wait");
        assert_eq!(judged(60, [(50, 2), (50, 15)]), [false; 2], "rotating disks");
        assert_eq!(judged(60, [(50, 120), (50, 150)]), [false; 2], "all are busy");
        assert_eq!(judged(60, [(1, 1500), (1, 1200)]), [true; 2], "nobody can work with that");
        assert_eq!(judged(60, [(0, 0), (0, 0)]), [false; 2]);
        assert_eq!(judged(10, [(50, 2), (5, 150)]), [false; 2], "a new leader has not seen enough");
    }
}
