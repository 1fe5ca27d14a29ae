//! Checks that no group gives up its last redundancy for speed (design 13.2).
//!
//! Must not know: how the leader and the primaries judge a replica.

use crate::cluster::Cluster;
use crate::failure::Oracle;
use crate::report::Report;
use weft_meta::groups::Liveness;
use weft_meta::{Command, read};
use weft_proto::control::SetChange;
use weft_proto::sickness::{Suspect, Symptom};
use weft_types::map::{ClusterMap, Member};

/// In every run: the leader takes the second-last replica out only for maintenance, or because its disk hangs.
pub fn check_exclusion(cluster: &Cluster, report: &mut Report, command: &Command) {
    let Command::ChangeSet(request) = command else { return };
    let (SetChange::Remove { disk }, Ok(facts)) = (&request.change, read::facts(cluster.view())) else { return };
    let mut groups = facts.map.pgs.iter();
    let Some(record) = groups.find(|pg| pg.pg == request.pg && pg.set_version == request.set_version) else { return };
    let Some(member) = record.member(*disk) else { return };
    let is_suspect = facts.wishes.quarantined.contains(disk) && !facts.wishes.in_maintenance.contains(&member.node);
    let has_hung = cluster.node(member.node).is_some_and(|node| node.disk_hangs_until > 0)
        || facts.quarantines.iter().any(|of| of.suspect == Suspect::Disk(*disk) && of.symptom == Symptom::HungDisk);
    if is_suspect && !has_hung && record.boxes_with(|other| other.disk != *disk && other.is_level()) < 2 {
        report.fail(
            Oracle::Membership,
            format!("group {}: the leader excludes {disk} of {:?}", record.pg, record.members),
        );
    }
}

/// In scenarios in which every replica works, however slowly: a live one leaves only a set that keeps two others alive.
pub fn check_departures(report: &mut Report, before: &ClusterMap, after: &ClusterMap) {
    let live = Liveness::of_map(after);
    for (before, after) in before.pgs.iter().zip(&after.pgs) {
        let has_left = |member: &Member| {
            live.is_live(member) && !member.is_in_sync() && before.member(member.disk).is_some_and(Member::is_in_sync)
        };
        if after.members.iter().any(has_left)
            && after.boxes_with(|member| member.is_in_sync() && live.is_live(member)) < 2
        {
            report.fail(Oracle::Membership, format!("group {} gives up its redundancy: {:?}", after.pg, after.members));
        }
    }
}
