//! Checks that up-to-date replicas of a group hold the same blocks and the same record of answered operations.

use crate::cluster::Cluster;
use crate::failure::Oracle;
use crate::report::Report;
use std::collections::BTreeMap;
use weft_store::{DedupeTable, SessionRecord};
use weft_types::map::{Member, MemberState};
use weft_types::{DiskId, LogPosition, NodeId, PgId};

pub type Content = Vec<(weft_types::ChunkId, Vec<Option<weft_types::BlockHash>>)>;

/// The in-sync replicas of each group hold the same blocks.
pub fn check_replicas_equal(cluster: &Cluster) -> Result<(), String> {
    for record in &cluster.map().pgs {
        let mut seen: BTreeMap<DiskId, Content> = BTreeMap::new();
        for member in &record.members {
            if !matches!(member.state, MemberState::InSync { .. }) {
                continue;
            }
            if let Some(content) = content_of(cluster, member.node, member.disk, record.pg) {
                seen.insert(member.disk, content?);
            }
        }
        let mut replicas = seen.iter();
        let Some((first, expected)) = replicas.next() else { continue };
        for (disk, content) in replicas {
            if content != expected {
                let differs = content.iter().find(|chunk| !expected.contains(chunk));
                let lacks = expected.iter().find(|chunk| !content.contains(chunk));
                return Err(format!(
                    "group {}: disks {first} and {disk} differ: {differs:?} against {lacks:?}",
                    record.pg
                ));
            }
        }
    }
    Ok(())
}

pub(super) fn content_of(cluster: &Cluster, node: NodeId, disk: DiskId, pg: PgId) -> Option<Result<Content, String>> {
    let process = cluster.node(node)?.process.as_ref()?;
    process.turn.look_at_store(disk, |store| {
        let mut content = Vec::new();
        for chunk in store.chunks(pg).map_err(|error| error.to_string())? {
            let hashes = store.block_hashes(pg, chunk).map_err(|error| error.to_string())?;
            let mut blocks: Vec<_> = hashes.blocks.into_iter().map(weft_types::BlockState::encode).collect();
            while blocks.last().is_some_and(Option::is_none) {
                blocks.pop();
            }
            // A chunk without a present block is as good as none.
            if !blocks.is_empty() {
                content.push((chunk, blocks));
            }
        }
        Ok(content)
    })
}

/// Up-to-date replicas whose logs end at the same position hold the same data. Returns whether all could be
/// compared.
pub(super) fn compare_replicas(cluster: &Cluster, report: &mut Report, pg: PgId) -> bool {
    let map = cluster.map();
    let Some(record) = map.pgs.iter().find(|record| record.pg == pg) else { return true };
    if record.levelled_epoch != record.epoch {
        return false;
    }
    let mut at: BTreeMap<LogPosition, Vec<&Member>> = BTreeMap::new();
    for member in record.members.iter().filter(|member| member.is_level()) {
        // The store's end, because a replica that waits for a stalled disk has entries that its store has yet to get.
        let stored =
            || cluster.process(member.node)?.turn.look_at_store(member.disk, |store| store.log_end(pg).ok())?;
        if let Some(log_end) = cluster.replica_status(pg, member).and_then(|_| stored()) {
            at.entry(log_end).or_default().push(member);
        }
    }
    for members in at.values() {
        let mut first: Option<(DiskId, Content, DedupeTable)> = None;
        for member in members {
            let Some((content, dedupe)) = held_by(cluster, pg, member) else { continue };
            let Some((disk, expected, records)) = &first else {
                first = Some((member.disk, content, dedupe));
                continue;
            };
            if let Some(what) = differs(expected, &content).or_else(|| dedupe_difference(cluster, records, &dedupe)) {
                let what = format!("group {pg}: logs of disks {disk} and {} end alike: {what}", member.disk);
                report.fail(Oracle::Replicas, what);
                return true;
            }
        }
    }
    at.len() == 1
}

fn held_by(cluster: &Cluster, pg: PgId, member: &Member) -> Option<(Content, DedupeTable)> {
    if cluster.is_damaged(member.node) {
        return None;
    }
    let content = content_of(cluster, member.node, member.disk, pg)?.ok()?;
    let process = cluster.node(member.node)?.process.as_ref()?;
    let dedupe = process.turn.look_at_store(member.disk, |store| store.dedupe(pg).ok().cloned())??;
    Some((content, dedupe))
}

/// How two dedupe tables differ for live sessions. Low-water marks may differ after a truncation, so entries below
/// either are ignored.
fn dedupe_difference(cluster: &Cluster, one: &DedupeTable, two: &DedupeTable) -> Option<String> {
    for live in &cluster.map().live_sessions {
        let empty = SessionRecord::default();
        let a = one.sessions.get(&live.id).unwrap_or(&empty);
        let b = two.sessions.get(&live.id).unwrap_or(&empty);
        let low = a.low_water.max(b.low_water);
        if !a.answered.range(low..).eq(b.answered.range(low..)) {
            return Some(format!("of session {} they remember {a:?} and {b:?}", live.id));
        }
    }
    None
}

fn differs(expected: &Content, content: &Content) -> Option<String> {
    if expected == content {
        return None;
    }
    let more = content.iter().find(|chunk| !expected.contains(chunk));
    let less = expected.iter().find(|chunk| !content.contains(chunk));
    Some(format!("{less:?} against {more:?}"))
}
