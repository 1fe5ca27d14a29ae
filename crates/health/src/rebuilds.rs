//! Findings about rebuilds: when they begin, which lack free space, and which would lack it after the loss of a disk or node.

use crate::finding::{Finding, Severity};
use crate::observation::Observation;
use crate::verdict::{disk_name, of_disk, short};
use std::collections::BTreeMap;
use weft_command::units;
use weft_meta::placement::Wishes;
use weft_meta::spare_space::{DiskUsage, SpareSpace};
use weft_node::data::{chunk_bytes_counter, stopped_resyncs_counter};
use weft_proto::admin::RebuildWait;
use weft_types::DiskId;
use weft_types::limits::REPLACE_AFTER;
use weft_types::map::{DiskRecord, DiskState, NodeState};

/// Free space varies with checkpoints, and a moved replica leaves its data behind for a minute.
const SPACE_SETTLES_WITHIN_SECONDS: i64 = 120;
const LOSSES_NAMED: usize = 3;

pub(crate) fn findings(observed: &Observation) -> Vec<Finding> {
    let mut counters: BTreeMap<&str, u64> = BTreeMap::new();
    for (name, value) in observed.reports.iter().flat_map(|(_, report)| &report.counters) {
        let sum = counters.entry(name).or_default();
        *sum = sum.saturating_add(*value);
    }
    let stopped = active_disks(observed)
        .filter_map(|disk| Some(stopped(observed, disk, *counters.get(stopped_resyncs_counter(disk.id).as_str())?)));
    stopped.chain(without_space(observed)).chain(unabsorbed_losses(observed, &counters)).collect()
}

/// A sentence to append to the finding about a node that is down or a disk that is missing. Empty if there is nothing to add.
pub(crate) fn outlook(observed: &Observation, is_lost: impl Fn(&DiskRecord) -> bool) -> String {
    let lost: Vec<DiskId> = observed.status.map.disks.iter().filter(|disk| is_lost(disk)).map(|disk| disk.id).collect();
    let waits = observed.rebuilds.iter().filter(|rebuild| lost.contains(&rebuild.disk)).map(|rebuild| rebuild.wait);
    match waits.min() {
        Some(RebuildWait::Seconds(0)) => ". The rebuild of its replicas begins now".to_owned(),
        Some(RebuildWait::Seconds(left)) => format!(". The rebuild of its replicas begins in {}", units::seconds(left)),
        Some(RebuildWait::NoSpace) => ". The rebuild of its replicas waits for free space".to_owned(),
        Some(RebuildWait::NoSpare) => ". There is no spare disk to rebuild its replicas on".to_owned(),
        // Maintenance has a finding of its own.
        Some(RebuildWait::Maintenance) | None => String::new(),
    }
}

fn active_disks(observed: &Observation) -> impl Iterator<Item = &DiskRecord> {
    observed.status.map.disks.iter().filter(|disk| disk.state == DiskState::Active)
}

fn stopped(observed: &Observation, disk: &DiskRecord, replicas: u64) -> Finding {
    let what = format!(
        "the resync of {replicas} replicas to {} has stopped, to keep its last free space for guests' writes: delete what is \
         not needed, give it more space, or add a disk; it then continues by itself",
        disk_name(observed, disk)
    );
    of_disk(observed, disk, Finding::new(Severity::Warning, format!("resync to disk {}", short(disk.id)), what))
}

fn without_space(observed: &Observation) -> Option<Finding> {
    let replicas = observed.rebuilds.iter().filter(|rebuild| rebuild.wait == RebuildWait::NoSpace).count();
    let what = format!(
        "{replicas} replicas cannot be rebuilt, because every disk that could take them is nearly full: delete what is not \
         needed, or add a disk"
    );
    let finding = Finding::new(Severity::Warning, "space for rebuilds", what);
    // A node that only reboots needs no rebuild.
    (replicas > 0).then_some(Finding { passes_within_seconds: REPLACE_AFTER.as_secs().cast_signed(), ..finding })
}

/// `None` while the usage of an active disk is unknown: its node is down, or runs an earlier release.
fn unabsorbed_losses(observed: &Observation, counters: &BTreeMap<&str, u64>) -> Option<Finding> {
    let (map, placement) = (&observed.status.map, observed.placement.as_ref()?);
    let usage_of = |disk: &DiskRecord| {
        let (_, free_bytes) = *observed.status.free_bytes.iter().find(|(id, _)| *id == disk.id)?;
        // Chunks may be sparse, and the used space may hold other programs' files. Both are upper bounds.
        let chunk_bytes = *counters.get(chunk_bytes_counter(disk.id).as_str())?;
        let data_bytes = chunk_bytes.min(disk.capacity_bytes.saturating_sub(free_bytes));
        Some((disk.id, DiskUsage { free_bytes, data_bytes }))
    };
    let usage: BTreeMap<DiskId, DiskUsage> = active_disks(observed).map(usage_of).collect::<Option<_>>()?;
    let drained = placement.drained.iter().copied().collect();
    let wishes = Wishes { drained, policies: observed.provisioning.clone().into(), ..Wishes::default() };
    let space = SpareSpace::new(map, &wishes, &usage);

    let mut losses: Vec<(u64, String)> = Vec::new();
    for node in map.nodes.iter().filter(|node| node.state == NodeState::Live) {
        let disks: Vec<&DiskRecord> = active_disks(observed).filter(|disk| disk.node == node.id).collect();
        let ids: Vec<DiskId> = disks.iter().map(|disk| disk.id).collect();
        losses.push((space.shortfall_bytes(&ids), node.name.clone()));
        if disks.len() > 1 {
            losses.extend(disks.iter().map(|disk| (space.shortfall_bytes(&[disk.id]), disk_name(observed, disk))));
        }
    }
    losses.retain(|(bytes, _)| *bytes > 0);
    losses.sort_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
    let most = units::bytes(losses.first()?.0);
    let mut names: Vec<String> = losses.iter().take(LOSSES_NAMED).map(|(_, name)| name.clone()).collect();
    if losses.len() > LOSSES_NAMED {
        names.push(format!("one of {} others", losses.len() - LOSSES_NAMED));
    }
    let what = format!(
        "the cluster has too little free space to absorb the loss of {}: up to {most} of replicas could not be rebuilt; \
         delete what is not needed, or add a disk",
        names.join(" or ")
    );
    let finding = Finding::new(Severity::Warning, "spare space", what);
    Some(Finding { passes_within_seconds: SPACE_SETTLES_WITHIN_SECONDS, ..finding })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::judge;
    use crate::verdict::tests::with_volume;
    use weft_proto::admin::{PendingRebuild, PlacementReport};

    const GIB: u64 = 1 << 30;

    /// The warnings when every disk has so much used and so much in chunks. With `second_disk`, box3 has two disks.
    fn warnings(second_disk: bool, used_gib: u64, chunks_gib: u64) -> String {
        let observed = with_volume(3, |observed| {
            let map = &mut observed.status.map;
            if second_disk {
                map.disks.push(DiskRecord { id: DiskId(4), ..map.disks[2].clone() });
                map.pgs[1].members[2].disk = DiskId(4);
            }
            let disks: Vec<DiskId> = map.disks.iter().map(|disk| disk.id).collect();
            observed.status.free_bytes = disks.iter().map(|disk| (*disk, (100 - used_gib) * GIB)).collect();
            let counters = disks.iter().map(|disk| (chunk_bytes_counter(*disk), chunks_gib * GIB));
            observed.reports[0].1.counters.extend(counters);
            observed.placement = Some(PlacementReport::default());
        });
        judge(&observed).warnings.concat()
    }

    #[test]
    fn a_loss_that_free_space_could_not_absorb_is_a_warning() {
        assert_eq!(warnings(false, 80, 80), "", "there is no spare, however empty the disks are");
        assert_eq!(warnings(true, 44, 90), "");
        assert_eq!(warnings(true, 80, 1), "", "other programs use the space");
        let warning = warnings(true, 46, 90);
        assert!(warning.contains("to absorb the loss of disk ") && warning.contains("of box3: up to 46"), "{warning}");
    }

    #[test]
    fn a_stopped_resync_is_reported_once_for_its_disk() {
        let verdict = judge(&with_volume(3, |observed| {
            for (_, report) in &mut observed.reports[..2] {
                report.counters.push((stopped_resyncs_counter(DiskId(3)), 1));
            }
        }));
        assert_eq!(verdict.findings.iter().map(|f| f.about.as_str()).collect::<Vec<_>>(), ["resync to disk 00000000"]);
        assert!(verdict.warnings[0].starts_with("the resync of 2 replicas to disk 00000000 of box3 has stopped"));
    }

    #[test]
    fn a_node_that_is_down_and_a_missing_disk_say_when_their_rebuild_begins() {
        let said = |is_node_down: bool, wait: RebuildWait| {
            let verdict = judge(&with_volume(3, |observed| {
                let map = &mut observed.status.map;
                if is_node_down {
                    map.nodes[2].state = NodeState::Down;
                } else {
                    map.disks[2].state = DiskState::Missing;
                }
                observed.rebuilds = vec![PendingRebuild { pg: map.pgs[0].pg, disk: DiskId(3), wait }];
            }));
            [verdict.problems, verdict.warnings].concat().concat()
        };
        for is_node_down in [true, false] {
            assert!(said(is_node_down, RebuildWait::Seconds(540)).contains("its replicas begins in 9m 0s"));
            assert!(said(is_node_down, RebuildWait::NoSpare).contains("There is no spare disk"));
            assert!(said(is_node_down, RebuildWait::NoSpace).contains("1 replicas cannot be rebuilt"));
        }
    }
}
