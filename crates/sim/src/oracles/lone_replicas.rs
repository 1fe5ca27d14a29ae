//! A group of two replicas can continue with one. Decides which failed reads and stalled groups the loss of that one
//! excuses.

use super::ledger::Ledger;
use crate::cluster::Cluster;
use crate::failure::Oracle;
use crate::plan::mix::Mix;
use crate::report::Report;
use weft_types::map::ClusterMap;
use weft_types::{Member, PgRecord};

/// Records until when the only up-to-date replica of some group was on a damaged disk. After scattered damage
/// each replica has the only good copy of some blocks, so the absence of any one counts too (LIMITS.md).
pub fn record_damaged(mix: &Mix, cluster: &Cluster, ledger: &Ledger, before: &ClusterMap) {
    let is_alone = |record: &PgRecord| {
        let mut level = record.members.iter().filter(|member| member.is_level());
        level.next().is_some_and(|member| cluster.is_damaged(member.node)) && level.next().is_none()
    };
    let mut pages = ledger.open();
    let had_two =
        pages.good_copy_away_until == Some(u64::MAX) || before.pgs.iter().any(|record| record.min_in_sync == 1);
    let lacks_keeper = |record: &PgRecord| {
        mix.scatters_damage
            && record.members.iter().any(|member| !member.is_in_sync() && cluster.is_damaged(member.node))
    };
    if cluster.map().pgs.iter().any(|record| had_two && is_alone(record) || lacks_keeper(record)) {
        pages.good_copy_away_until = Some(u64::MAX);
    } else {
        pages.good_copy_away_until = pages.good_copy_away_until.map(|until| until.min(cluster.now()));
    }
}

/// A group continued with one replica and then lost its disk. It is right to wait for the operator (`weft cluster
/// recover`).
pub fn is_one_lost(cluster: &Cluster) -> bool {
    let is_there = |member: &Member| cluster.node(member.node).is_some_and(|node| node.has_disk(member.disk));
    let is_lost = |record: &PgRecord| !record.members.iter().filter(|member| member.is_in_sync()).any(is_there);
    cluster.map().pgs.iter().any(|record| record.min_in_sync == 1 && record.primary.is_none() && is_lost(record))
}

pub fn check_failed_read(ledger: &Ledger, report: &mut Report, start: u64, why: &str) {
    if ledger.open().good_copy_away_until < Some(start) {
        report.fail(Oracle::Readable, format!("a read failed for good: {why}"));
    }
    report.count("reads failed while the good copy was away");
}
