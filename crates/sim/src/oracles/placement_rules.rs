//! Checks that moving replicas and removing disks never costs a group redundancy that it needs (design 5.11).

use crate::cluster::{Cluster, has_replicas_on_one_node};
use crate::failure::Oracle;
use crate::report::Report;
use weft_meta::Command;
use weft_meta::groups::level_count;
use weft_types::devices::{ClassRule, VolumePolicy};
use weft_types::map::{ClusterMap, Member, PgRecord};

/// A move gives up no replica before its replacement is up to date.
pub fn check_relocation(cluster: &Cluster, report: &mut Report, before: &ClusterMap, command: &Command) {
    let Command::Relocate { pg, .. } = command else { return };
    report.count("replicas that are to move");
    let of = |map: &ClusterMap| map.pgs.iter().find(|record| record.pg == *pg).cloned();
    let (Some(before), Some(after)) = (of(before), of(cluster.map())) else { return };
    if level_count(&after) < level_count(&before).min(usize::from(after.replicas)) {
        let what = format!("group {pg} gave up a replica before another one was made: {:?}", after.members);
        report.fail(Oracle::Membership, what);
    }
}

/// The primary of a group is one of its replicas.
pub fn check_primaries(cluster: &Cluster, report: &mut Report) {
    let map = cluster.map();
    let is_led_by_a_stranger = |record: &&PgRecord| record.primary.is_some() && record.primary_member().is_none();
    if let Some(record) = map.pgs.iter().find(is_led_by_a_stranger) {
        let what = format!("group {} is led by disk {:?}, which is no member", record.pg, record.primary);
        report.fail(Oracle::Membership, what);
    }
}

/// No disk is removed that holds an in-sync replica (design 5.11).
pub fn check_removed_disk(report: &mut Report, before: &ClusterMap, command: &Command) {
    let &Command::RemoveDisk { disk } = command else { return };
    if let Some(record) = before.pgs.iter().find(|record| record.member(disk).is_some_and(Member::is_in_sync)) {
        report.fail(Oracle::Membership, format!("disk {disk} is removed, and group {} counts on it", record.pg));
    }
}

/// No up-to-date replica leaves a set that spans too few nodes without it (design 5.11).
pub fn check_node_count(cluster: &Cluster, report: &mut Report, before: &ClusterMap, command: &Command) {
    // These two commands mark replicas as out of date.
    if matches!(command, Command::RegisterNode(_) | Command::ForceStale { .. }) {
        return;
    }
    let map = cluster.map();
    for (before, now) in before.pgs.iter().zip(&map.pgs).filter(|(before, _)| has_replicas_on_one_node(before)) {
        let has_left = |member: &Member| member.is_level() && !now.member(member.disk).is_some_and(Member::is_in_sync);
        if before.members.iter().any(has_left) && now.boxes_with(Member::is_level) < usize::from(now.min_in_sync) {
            report.fail(Oracle::Membership, format!("group {} goes on in too few boxes: {:?}", now.pg, now.members));
        }
    }
}

/// No disk becomes a member that the volume's policy rules out (design 12.1).
pub fn check_policy(cluster: &Cluster, report: &mut Report, before: &ClusterMap, command: &Command) {
    let (&Command::Relocate { pg, to: Some(disk), .. } | &Command::ReplaceMember { pg, spare: disk, .. }) = command
    else {
        return;
    };
    let has = |map: &ClusterMap| map.pgs.iter().any(|record| record.pg == pg && record.member(disk).is_some());
    let Ok(recorded) = weft_meta::provisioning::report(cluster.view()) else { return };
    let policy = recorded.policy_of(pg.volume);
    if has(before) || !has(cluster.map()) || policy == VolumePolicy::default() {
        return;
    }
    report.count("replicas placed by a policy");
    let is_of_another_class =
        matches!(policy.classes, ClassRule::Only(class) if recorded.class_of(disk) != Some(class));
    if is_of_another_class || policy.encrypted && !recorded.is_encrypted(disk) {
        report.fail(
            Oracle::Membership,
            format!("group {pg} with {policy:?} gets a disk with {:?}", recorded.disks.get(&disk)),
        );
    }
}
