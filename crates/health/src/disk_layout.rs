//! The findings about disks that are too small to be used, that share their space, whose file system ignores fsync, or whose pool is out of reach.

use crate::finding::{Finding, Severity};
use crate::observation::Observation;
use crate::verdict::{disk_counter, disk_name, of_disk, report_of, short};
use std::collections::BTreeSet;
use weft_meta::balance::too_small;
use weft_meta::placement::candidates;
use weft_meta::policy::Policies;
use weft_node::devices::stack::Stack;
use weft_node::devices::watch::failed_discards_counter;
use weft_types::DiskId;
use weft_types::map::{DiskRecord, DiskState};

/// The empty disks that are too small for a volume.
fn unused(observed: &Observation) -> BTreeSet<DiskId> {
    let (map, policies) = (&observed.status.map, Policies::from(observed.provisioning.clone()));
    let all = candidates(&map.nodes, &map.disks);
    let mut small: BTreeSet<DiskId> =
        map.volumes.iter().flat_map(|volume| too_small(volume, policies.of(volume.id), &policies, &all)).collect();
    for member in map.pgs.iter().flat_map(|pg| &pg.members) {
        small.remove(&member.disk);
    }
    small
}

/// That of a plain device when the node does not answer.
fn stack_below(observed: &Observation, disk: &DiskRecord) -> Stack {
    report_of(observed, disk.node).map(|report| Stack::from_counters(&report.counters, disk.id)).unwrap_or_default()
}

pub(crate) fn remedy_for_space(observed: &Observation, disk: &DiskRecord) -> String {
    let stack = stack_below(observed, disk);
    if stack.pool.is_none() {
        return "delete what is not needed, or make its file system larger".to_owned();
    }
    format!(
        "it is on {stack}, so delete what is not needed, or extend the pool; a larger file system helps only if the pool has room"
    )
}

pub(crate) fn findings(observed: &Observation) -> Vec<Finding> {
    let (unused, mut findings) = (unused(observed), Vec::new());
    for disk in observed.status.map.disks.iter().filter(|disk| disk.state == DiskState::Active) {
        let (id, name) = (short(disk.id), disk_name(observed, disk));
        let mut warn = |about: String, what: String| {
            findings.push(of_disk(observed, disk, Finding::new(Severity::Warning, about, what)));
        };
        if unused.contains(&disk.id) {
            let what = format!(
                "{name} stays empty, because it is too small beside the others, and a replica on it would make its volume smaller: \
                 run `weft disk remove {id}`, or use it for a volume with more --groups"
            );
            warn(format!("size of disk {id}"), what);
        }
        if disk_counter(observed, disk, weft_node::shared_space::counter).is_some() {
            let what = format!(
                "{name} is on the same file system or pool as another disk, so their free space counts twice, and writes can fail or hang \
                 before `df` shows none: run `weft disk remove` for all but one of them"
            );
            warn(format!("file system of disk {id}"), what);
        }
        if stack_below(observed, disk).has_unreadable_pool() {
            let what = format!(
                "{name} is on a pool whose free space cannot be read, so the disk fails if the pool fills up: run `systemctl restart \
                 weft-devices.socket` on its node"
            );
            warn(format!("pool of disk {id}"), what);
        } else if disk_counter(observed, disk, failed_discards_counter).is_some() {
            let what = format!(
                "{name} cannot return deleted data to its pool: allow discards in every layer below it, as with `discard` in \
                 /etc/crypttab or `lvchange --discards passdown`"
            );
            warn(format!("discards of disk {id}"), what);
        }
        if disk_counter(observed, disk, weft_node::volatile::unsynced_counter).is_some() {
            let what = format!(
                "{name} or its journal is on a file system where fsync does not make data durable, so a power loss can destroy flushed \
                 writes: mount it without `nobarrier` or `volatile` and restart the node, or replace the disk if it has ext2"
            );
            warn(format!("syncs of disk {id}"), what);
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::tests::with_volume;

    #[test]
    fn the_remedy_for_a_full_disk_on_a_pool_names_the_pool() {
        let observed = with_volume(3, |observed| {
            let counters = [("thin", 1), ("pool_bytes", 100), ("pool_free_bytes", 3)];
            observed.reports[0].1.counters.extend(counters.map(|(name, n)| (format!("{name}_below_{}", DiskId(1)), n)));
        });
        let [pooled, plain] = [0, 1].map(|at| remedy_for_space(&observed, &observed.status.map.disks[at]));
        assert!(pooled.contains("thin (pool 97 % full)") && pooled.contains("extend the pool"), "{pooled}");
        assert!(!plain.contains("pool"), "{plain}");
    }
}
