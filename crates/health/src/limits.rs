//! The warnings about limits that are near, each with its remedy. `limits/table.txt` says what becomes of every other limit.

use crate::finding::{Finding, Severity};
use std::collections::BTreeMap;
use weft_command::shell_word;
use weft_ha::overview::VmState;
use weft_ha::record::MOST_VMS;
use weft_proto::upkeep::{Limit, NearLimit, is_near};
use weft_types::map::ClusterMap;

/// What is counted, and what to do. `place` is a word for the shell.
fn described(limit: Limit, place: &str) -> (&'static str, String) {
    let other_volume = "put further VMs into another volume";
    match limit {
        Limit::Nodes => ("nodes", "put further nodes into a second cluster".into()),
        Limit::RemovedNodes => (
            "removed nodes",
            "after the last no node can join, so move the volumes to a new cluster with `weft replicate`".into(),
        ),
        Limit::Disks => ("disks", "remove the failed ones with `weft disk remove`, or use larger disks".into()),
        Limit::Volumes => ("volumes", "delete those that are not needed with `weft volume delete`".into()),
        Limit::Sessions => {
            ("sessions", "see `weft client list`, and end those of dead hosts with `weft client evict`".into())
        }
        Limit::Keys => ("keys of identities", "revoke those that are not needed with `weft identity revoke`".into()),
        Limit::KeysOfMember => ("keys", "give each machine an identity of its own with `weft token create`".into()),
        Limit::Members => (
            "identities, revoked and expired ones included",
            "`weft cluster rotate-ca` lets the cluster forget the revoked and expired ones".into(),
        ),
        Limit::Tokens => ("unused tokens", "revoke those that are not needed with `weft token revoke`".into()),
        Limit::Snapshots => ("snapshots", format!("lower the --keep of `weft schedule set`, or {other_volume}")),
        Limit::SnapshotNames => (
            "files and directories in one snapshot",
            "give each of its directories a schedule, backup or replication of its own, and delete this snapshot"
                .into(),
        ),
        Limit::JobSettings | Limit::JobSettingsBytes => (
            if limit == Limit::JobSettings { "records of jobs" } else { "bytes in the records of jobs" },
            format!(
                "end those that are not needed with `weft backup remove` or `weft schedule remove`, or {other_volume}"
            ),
        ),
        Limit::Layers => (
            "layers",
            format!(
                "run `weft image flatten {place}`; layers that only its snapshots need also go when those are deleted"
            ),
        ),
        Limit::LayerNumbers => (
            "snapshots over its life, with those of its template and all clones of that",
            "put a full copy in its place, with `cp` or `virsh blockcopy`, and the same for the template".into(),
        ),
    }
}

pub(crate) fn findings(map: &ClusterMap, near: &[NearLimit]) -> Vec<Finding> {
    let finding = |near: &NearLimit| {
        let volume = near.volume.and_then(|id| map.volumes.iter().find(|volume| volume.id == id));
        let place = format!("{}{}", volume.map_or("", |volume| &volume.name), near.of.trim_end_matches('/'));
        let (counted, remedy) = described(near.limit, &shell_word(place.as_bytes()));
        let (who, used, most) = (if place.is_empty() { "the cluster" } else { &place }, near.used, near.limit.most());
        let what = format!("{who} has {used} {counted}, of at most {most}: {remedy}");
        let finding = Finding::new(Severity::Warning, format!("limit {:?} of {who}", near.limit), what);
        if volume.is_some() { finding.at(&place) } else { finding }
    };
    near.iter().map(finding).collect()
}

pub(crate) fn of_protected_vms(vms: &[VmState]) -> Vec<Finding> {
    let mut counts = BTreeMap::<&str, u64>::new();
    vms.iter().for_each(|vm| *counts.entry(&vm.volume).or_default() += 1);
    counts.into_iter().filter_map(|(volume, count)| of_vm_count(volume, count)).collect()
}

fn of_vm_count(volume: &str, count: u64) -> Option<Finding> {
    is_near(count, MOST_VMS as u64).then(|| {
        let what =
            format!("{volume} has {count} protected VMs, of at most {MOST_VMS}: put further VMs into another volume");
        Finding::new(Severity::Warning, format!("limit ProtectedVms of {volume}"), what).at(volume)
    })
}

#[cfg(test)]
mod tests;
