//! Checks space accounting against what disks really have (decisions 0020 and 0018).
//!
//! A write to allocated blocks is never refused; a full primary admits no new blocks; a resync sends no more fills than
//! fit; admitted writes never consume the ballast; no node exceeds its share of a journal. The checks that read a
//! store's blocks after every turn run only in seeds with private blocks. Must not know: how credits are counted.

use super::history;
use super::history::{History, Place};
use crate::cluster::Cluster;
use crate::cluster::host::SimHost;
use crate::cluster::node::CHECKPOINT_US;
use crate::failure::Oracle;
use crate::plan::mix::Mix;
use crate::report::Report;
use crate::world::SECOND;
use std::collections::BTreeMap;
use weft_history::End;
use weft_node::data::DataNodeHandle;
use weft_proto::replication::{Append, Envelope, Message};
use weft_replication::RoleStatus;
use weft_store::disk::OpenMode;
use weft_store::fault::SimDisk;
use weft_store::{Disk as _, DiskFile as _, Store};
use weft_types::map::{MemberState, NodeState};
use weft_types::{BlockIndex, BlockRange, ChunkId, DiskId, Effect, Epoch, LogPosition, NodeId, PgId, PgRecord};

/// By then a node has measured its free space and reported it to the primary, and earlier admitted writes are in
/// the log.
const KNOWN_AFTER: u64 = 2 * SECOND;
/// Space that a replica may use beyond the data that it is sent: hashes and the index.
const BESIDES: u64 = 128 << 10;
/// Of a journal, for what is sequenced and not everywhere.
const UNCOMMITTED_PERCENT: u64 = 15;

#[derive(Default)]
pub struct Space {
    /// For primaries whose disk has been full for a while: where their log ended then.
    full: BTreeMap<(NodeId, PgId), (Epoch, LogPosition)>,
    /// When each replica set last changed.
    set_since: BTreeMap<PgId, u64>,
    /// The free space that each replica last reported to its primary. Its store may count less a moment later.
    told: BTreeMap<(PgId, DiskId), u64>,
    /// The smallest size that the cluster has had.
    fewest_nodes: Option<usize>,
    /// How often an append has waited for a checkpoint, by process.
    checkpoint_waits: BTreeMap<(NodeId, u64), u64>,
}

impl Space {
    pub fn group_changed(&mut self, before: &PgRecord, record: &PgRecord, now: u64) {
        if before.set_version != record.set_version || before.epoch != record.epoch {
            self.set_since.insert(record.pg, now);
        }
    }

    /// Part of every journal is reserved for uncommitted entries of all primaries, and no node exceeds its share of it
    /// except with a single write (decision 0018). The smallest size of the cluster so far sets the share.
    pub fn check_journal_share(&mut self, cluster: &Cluster, report: &mut Report, id: NodeId) {
        let present = cluster.map().nodes.iter().filter(|node| node.state != NodeState::Removed).count().max(1);
        let nodes = self.fewest_nodes.map_or(present, |fewest| fewest.min(present));
        self.fewest_nodes = Some(nodes);
        let Some(node) = cluster.node(id) else { return };
        let Some(process) = &node.process else { return };
        let Some(journal_bytes) = process.turn.look_at_store(node.disk_id, Store::journal_bytes) else { return };
        let most = journal_bytes * UNCOMMITTED_PERCENT / 100 / nodes as u64;
        let most = most / process.turn.all().count() as u64;
        let mut under_way = process.turn.all().map(DataNodeHandle::writes_under_way);
        if let Some((writes, bytes)) = under_way.find(|(writes, bytes)| *writes > 1 && *bytes as u64 > most) {
            let what = format!("node {id} works on {writes} writes of {bytes} bytes at a time, its share is {most}");
            report.fail(Oracle::Room, what);
        }
    }

    /// Records since when a disk is full. Runs after each turn and each job, because only those use space.
    pub fn sample_fullness(&mut self, mix: &Mix, cluster: &mut Cluster, id: NodeId) {
        if mix.threads_with_private_blocks == 0 {
            return;
        }
        let now = cluster.now();
        let Some(node) = cluster.node_mut(id) else { return };
        let full = node.disk.usage().is_ok_and(|usage| usage.free_bytes <= node.store_config.reserve_bytes);
        node.full_since = full.then(|| node.full_since.unwrap_or(now));
        if !full {
            return self.full.retain(|(node, _), _| *node != id);
        }
        let Some(node) = cluster.node(id) else { return };
        let long = node.full_since.is_some_and(|since| now - since >= KNOWN_AFTER);
        let (Some(process), disk) = (node.process.as_ref().filter(|_| long), node.disk_id) else { return };
        for record in cluster.map().pgs.iter().filter(|record| record.primary == Some(disk)) {
            let Some(status) = process.turn.replica_status(record.pg, disk) else { continue };
            let leads = matches!(status.role, RoleStatus::Primary { .. }) && status.promised == record.epoch;
            let at = self.full.get(&(id, record.pg)).filter(|(epoch, _)| *epoch == record.epoch);
            if leads && at.is_none() {
                self.full.insert((id, record.pg), (record.epoch, status.log_end));
            }
        }
    }

    /// Checks a message that is about to reach a replica against the free space of sender and receiver.
    pub fn check_admission(
        &mut self,
        mix: &Mix,
        cluster: &Cluster,
        report: &mut Report,
        from: NodeId,
        turn: &DataNodeHandle<SimHost>,
        envelope: &Envelope,
    ) {
        let (pg, disk) = (envelope.pg, envelope.to);
        if let Message::Appended(report) = &envelope.message {
            self.told.insert((pg, envelope.from), report.credits_bytes);
        }
        let Message::Append(append) = &envelope.message else { return };
        if mix.threads_with_private_blocks == 0 {
            return;
        }
        let map = cluster.map();
        let Some(record) = map.pgs.iter().find(|record| record.pg == pg && record.epoch == append.epoch) else {
            return;
        };
        let what = match record.member(disk).map(|member| member.state) {
            Some(MemberState::InSync { lossy: false, behind: false }) => {
                let Some((epoch, end)) = self.full.get(&(from, pg)).copied() else { return };
                let look = |store: &Store<SimDisk>| takes_room(store, pg, append, end);
                turn.look_at_store(disk, look).flatten().filter(|_| epoch == append.epoch).map(|(at, chunk, block)| {
                    format!(
                        "node {from} has no room, and lets {at} make block {block} of {chunk} present, which is absent"
                    )
                })
            }
            Some(MemberState::Syncing) if self.is_fitted_for_long(cluster, pg, disk) => turn
                .look_at_store(disk, |store| {
                    let told = self.told.get(&(pg, disk)).copied().unwrap_or(0);
                    let (end, credits) = (store.log_end(pg).ok()?, store.credits().max(told));
                    let new = append.entries.iter().filter(|entry| entry.header.position > end);
                    let filled = new.map(|entry| entry.header.effect.most_filled_bytes() as u64).sum::<u64>();
                    (filled > credits + BESIDES).then(|| {
                        format!("disk {disk}, which is syncing and has room for {credits}, is sent fills of {filled}")
                    })
                })
                .flatten(),
            _ => None,
        };
        if let Some(what) = what {
            report.fail(Oracle::Room, format!("group {pg}: {what}"));
        }
    }

    fn is_fitted_for_long(&self, cluster: &Cluster, pg: PgId, disk: DiskId) -> bool {
        let long = |at: u64| cluster.now() - at >= KNOWN_AFTER;
        let fitted = cluster.nodes().find(|node| node.disk_id == disk).and_then(|node| node.fitted);
        fitted.is_some_and(long) && self.set_since.get(&pg).is_none_or(|since| long(*since))
    }

    /// Sequenced entries fit into every journal (decision 0018), so no append stalls its node for a checkpoint. Such a
    /// checkpoint takes no simulated time, so it is charged the time of the others on this disk.
    pub fn check_stalls(&mut self, mix: &Mix, cluster: &Cluster, report: &mut Report, id: NodeId) {
        if mix.longest_stall_ms == 0 {
            return;
        }
        let Some(node) = cluster.node(id) else { return };
        let Some(process) = &node.process else { return };
        let waits = process.turn.all().map(DataNodeHandle::checkpoint_waits).sum::<u64>();
        let before = self.checkpoint_waits.insert((id, node.life), waits).unwrap_or(0);
        let stalled_ms = (waits - before) * CHECKPOINT_US / 1000 * node.slowness;
        if stalled_ms > mix.longest_stall_ms {
            let what = format!("node {id} does nothing for {stalled_ms} ms, because an append finds its journal full");
            report.fail(Oracle::Room, what);
        }
    }
}

/// Rule 5: a write to allocated blocks needs no free space. Blocks are allocated if a write to each was answered
/// before this one began and the group has lost nothing since, because registers are never discarded. Damaged files
/// are exempt.
pub fn check_refusal(cluster: &Cluster, history: &History, report: &mut Report, places: &[Place], start: u64) {
    let there = |place: &Place| {
        let lost = history::pg_of_place(cluster, place).and_then(|pg| history.losses().get(&pg)?.last().copied());
        let (object, chunk, block, _) = *place;
        let halves = (0..2).filter_map(|half| history.registers().get(&(object, chunk, block, half)));
        let mut writes = halves.flat_map(|register| register.writes.values());
        writes.any(|write| {
            matches!(write.end, End::Answered(end) if end < start) && lost.is_none_or(|lost| lost < write.start)
        })
    };
    if cluster.damaged_nodes().is_empty() && places.iter().all(there) {
        report.fail(Oracle::Room, format!("a write at {places:?}, which is there, found no room"));
    }
}

/// On a disk that only its node uses, and whose replicas were asked before every admission, no checkpoint consumes
/// the ballast. A replica that is out of sync is not asked, so its disk is exempt from then on.
pub(super) fn check_ballast(cluster: &mut Cluster, report: &mut Report) {
    let map = std::sync::Arc::clone(cluster.map());
    let members = || map.pgs.iter().flat_map(|record| &record.members);
    let mut short = None;
    for node in cluster.nodes_mut().filter(|node| node.small) {
        let own = members().filter(|member| member.disk == node.disk_id);
        let counts = own.clone().all(|m| matches!(m.state, MemberState::InSync { lossy: false, behind: false }));
        if !counts || node.process.is_none() || node.disk.is_off() {
            node.small = false;
            continue;
        }
        let ballast = node.disk.open("ballast", OpenMode::Existing).and_then(|file| file.len()).unwrap_or(0);
        if ballast < node.store_config.ballast_bytes {
            short = Some((node.id, ballast));
        }
    }
    if let Some((id, length)) = short {
        let what = format!("the ballast of node {id} has {length} bytes, and only what was admitted took of its disk");
        report.fail(Oracle::Room, what);
    }
}

/// The first entry behind a position that makes a block present which is absent at its place in the log. The store shows the
/// log as it is without these entries.
fn takes_room(
    store: &Store<SimDisk>,
    pg: PgId,
    append: &Append,
    behind: LogPosition,
) -> Option<(LogPosition, ChunkId, u32)> {
    let own_end = store.log_end(pg).ok()?;
    let mut end = own_end;
    let mut changed: BTreeMap<(ChunkId, u32), bool> = BTreeMap::new();
    for entry in append.entries.iter().filter(|entry| entry.header.position > own_end) {
        let header = &entry.header;
        if header.previous != end {
            return None;
        }
        end = header.position;
        match &header.effect {
            Effect::Write { chunk, range, .. } | Effect::Fill { chunk, range, .. } => {
                for block in u32::from(range.first.0)..range.end() {
                    let one = BlockRange::new(BlockIndex(block as u16), 1);
                    let absent = || store.absent_blocks(pg, *chunk, one).is_ok_and(|absent| absent > 0);
                    let absent = changed.get(&(*chunk, block)).map_or_else(absent, |present| !present);
                    let asked = header.only_for.is_none() && header.origin.is_some() && header.position > behind;
                    if absent && asked {
                        return Some((header.position, *chunk, block));
                    }
                    changed.insert((*chunk, block), true);
                }
            }
            Effect::Discard { chunk, range, .. } | Effect::Cover { chunk, range, .. } => {
                changed.extend((u32::from(range.first.0)..range.end()).map(|block| ((*chunk, block), false)));
            }
            Effect::Nothing => {}
            Effect::Truncate { .. } | Effect::DeleteObject { .. } | Effect::DeleteChunk { .. } => return None,
        }
    }
    None
}
