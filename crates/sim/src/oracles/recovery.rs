//! Checks what a store recovers when it opens after a crash or a power loss.

use crate::cluster::Cluster;
use crate::failure::Oracle;
use crate::report::Report;
use std::collections::{BTreeMap, BTreeSet};
use weft_store::fault::{SimDisk, first_change};
use weft_store::{Changes, Coverage, Store};
use weft_types::{ChunkId, DiskId, LogPosition, NodeId, PgId};

#[derive(Default)]
pub struct Recovery {
    /// The changed chunks that a killed process would have reported for a resync.
    changes: BTreeMap<NodeId, Vec<Told>>,
    /// Where a group's log ended on nodes that were killed after their journal lost a write.
    log_ends: BTreeMap<NodeId, (PgId, LogPosition)>,
    /// Disks whose journal has lost a write, or will.
    lost_writes: BTreeSet<DiskId>,
}

struct Told {
    pg: PgId,
    chunk: ChunkId,
    /// `None`: some change of the chunk has reached the disk.
    unwritten_since: Option<LogPosition>,
}

impl Recovery {
    pub fn record_lost_write(&mut self, disk: DiskId) {
        self.lost_writes.insert(disk);
    }

    /// Records the changed chunks that a process knows of, just before it is killed.
    pub fn record_changes(&mut self, cluster: &Cluster, id: NodeId) {
        let changes = changes_on(cluster, id).into_iter();
        let told = changes.flat_map(|(pg, changes)| changes.chunks.into_iter().map(move |chunk| (pg, chunk)));
        let told = told.map(|(pg, chunk)| Told { pg, chunk, unwritten_since: unwritten_since(cluster, id, pg, chunk) });
        self.changes.insert(id, told.collect());
    }

    /// A new process knows every change that its predecessor had written. Otherwise a resync would leave stale blocks on its
    /// target.
    ///
    /// It may forget a chunk only if all changes of it were still in memory and its log ends before the first. Such entries were
    /// neither acknowledged nor applied to a file, so the replica is as one that never got them: whoever has them lists the chunk,
    /// for a resync begins no later than where the two logs part. That the last change is lost excuses nothing: a replica that is
    /// behind may have missed an earlier one.
    pub fn check_changes_remembered(&mut self, cluster: &Cluster, report: &mut Report, id: NodeId) {
        let Some(before) = self.changes.remove(&id) else { return };
        let now = changes_on(cluster, id);
        for Told { pg, chunk, unwritten_since } in before {
            let Some(now) = now.get(&pg).filter(|now| now.coverage == Coverage::Complete) else { continue };
            if now.chunks.contains(&chunk) || now.removed.iter().any(|run| run.contains(chunk)) {
                continue;
            }
            if log_end(cluster, id, pg).zip(unwritten_since).is_some_and(|(end, first)| end < first) {
                report.count("changes that died with their process");
                continue;
            }
            let what = format!("node {id} has forgotten that {chunk} of group {pg} has changed");
            return report.fail(Oracle::Disks, what);
        }
    }

    /// Records where a replica's log ends, just before its process is killed.
    pub fn record_log_end(&mut self, cluster: &Cluster, id: NodeId, pg: PgId) {
        if let Some(end) = log_end(cluster, id, pg) {
            self.log_ends.insert(id, (pg, end));
        }
    }

    /// A process that reports no loss has a log as long as its predecessor's (decision 0030).
    pub fn check_clean_start(&mut self, cluster: &Cluster, report: &mut Report, id: NodeId, says_nothing_lost: bool) {
        let Some((pg, before)) = self.log_ends.remove(&id) else { return };
        if let Some(now) = log_end(cluster, id, pg).filter(|now| *now < before && says_nothing_lost) {
            let what = format!(
                "node {id} says that it lost nothing, and its log of {pg} ends at {now}, which ended at {before}"
            );
            report.fail(Oracle::Membership, what);
        }
    }

    /// Such a disk may be refused when it is opened: what a sync mark covers is missing (design 6).
    pub(super) fn may_be_refused(&self, disk: DiskId) -> bool {
        self.lost_writes.contains(&disk)
    }
}

fn log_end(cluster: &Cluster, id: NodeId, pg: PgId) -> Option<LogPosition> {
    let node = cluster.node(id)?;
    node.process.as_ref()?.turn.look_at_store(node.disk_id, |store| store.log_end(pg).ok())?
}

/// The first change of a chunk, if even that is still in the process's memory.
fn unwritten_since(cluster: &Cluster, id: NodeId, pg: PgId, chunk: ChunkId) -> Option<LogPosition> {
    let node = cluster.node(id)?;
    node.process.as_ref()?.turn.look_at_store(node.disk_id, |store| {
        // A store whose write has failed no longer knows how far it got.
        first_change(store, pg, chunk).filter(|first| store.is_unwritten(pg, *first) || store.failure().is_some())
    })?
}

fn changes_on(cluster: &Cluster, id: NodeId) -> BTreeMap<PgId, Changes> {
    let Some(node) = cluster.node(id) else { return BTreeMap::new() };
    let all = |store: &Store<SimDisk>| {
        let pgs = store.pgs();
        pgs.filter_map(|pg| Some((pg, store.chunks_changed_since(pg, LogPosition::ZERO).ok()?))).collect()
    };
    node.process.as_ref().and_then(|process| process.turn.look_at_store(node.disk_id, all)).unwrap_or_default()
}

/// No hashes count as lost on a disk that only lost power.
pub fn check_no_false_damage(cluster: &Cluster, report: &mut Report, id: NodeId) {
    let Some(node) = cluster.node(id).filter(|_| !cluster.is_damaged(id)) else { return };
    let Some(process) = &node.process else { return };
    let damaged = |store: &Store<SimDisk>| store.pgs().find(|pg| store.is_damaged(*pg).is_ok_and(|damaged| damaged));
    if let Some(Some(pg)) = process.turn.look_at_store(node.disk_id, damaged) {
        report.fail(Oracle::Disks, format!("node {id} takes hashes of group {pg} for lost that are not"));
    }
}
