//! Checks resyncs, repairs and groups with too few replicas: what must make progress, and what must wait (design 5.3,
//! 5.7, 6).

use super::history;
use super::history::History;
use crate::cluster::Cluster;
use crate::failure::Oracle;
use crate::plan::mix::Mix;
use crate::report::Report;
use crate::workloads::{BLOCKS, HALF_BLOCKS, Workloads};
use crate::world::{MS, SECOND};
use std::collections::BTreeMap;
use weft_history::End as Ended;
use weft_proto::replication::{Envelope, Message};
use weft_types::map::MemberState;
use weft_types::{DiskId, Epoch, LogPosition, Member, NodeId, PgId};

/// An undisturbed resync ends within this time, in scenarios that check it: a stalled resync restarts after five
/// seconds, and there are only a few megabytes to copy.
const COPIED_WITHIN: u64 = 20 * SECOND;
/// A read of a block that no client writes is answered within this time, in scenarios that check it: a waiting
/// request is refused after two seconds, and the client retries within one.
const READ_WITHIN: u64 = 5 * SECOND;
/// An undisturbed write is answered within this time, in scenarios that check it: a silent replica is missed after
/// a second, and one that withdraws at once.
const WRITTEN_WITHIN: u64 = 700 * MS;
/// A node acts on a map at most this long after it has it.
const ACTS_WITHIN: u64 = 20 * MS;

#[derive(Default)]
pub struct Progress {
    /// The last resync entry that the primary sent to each replica.
    copied: BTreeMap<(PgId, DiskId), LogPosition>,
    /// Requests for blocks that reached an incomplete replica, and the position up to which it was complete.
    asked: BTreeMap<(PgId, DiskId, Epoch, u64), LogPosition>,
    /// The primary's node and process, and since when it knows that too few replicas are up to date.
    short: BTreeMap<PgId, (NodeId, u64, u64)>,
    /// Since when each resync has run undisturbed.
    copying: BTreeMap<(PgId, DiskId), u64>,
    /// When a fault last began or ended.
    disturbed: u64,
}

impl Progress {
    /// A fault began or ended.
    pub fn record_disturbance(&mut self, now: u64) {
        self.disturbed = now;
    }

    /// An incomplete replica gives no block for a repair, because its stale blocks still verify (design 6).
    pub fn check_sent(&mut self, cluster: &Cluster, report: &mut Report, envelope: &Envelope) {
        let (pg, from, to) = (envelope.pg, envelope.from, envelope.to);
        match &envelope.message {
            Message::Append(append) => {
                let copies = append.entries.iter().filter(|entry| entry.header.only_for == Some(to));
                if let Some(last) = copies.map(|entry| entry.header.position).max() {
                    let known = self.copied.entry((pg, to)).or_default();
                    *known = last.max(*known);
                }
            }
            Message::FetchedBlocks { epoch, repair, bytes, .. } => {
                let Some(lacked) = self.asked.remove(&(pg, from, *epoch, *repair)) else { return };
                // Complete in the meantime, it may give what it has.
                let lacks = complete_to(cluster, envelope.from, pg);
                if !bytes.is_empty() && lacks == Some(lacked) {
                    let what = format!("disk {from} is complete to {lacked}, and gives a block to {to}");
                    report.fail(Oracle::Rights, format!("group {pg}: {what}"));
                }
            }
            _ => {}
        }
    }

    /// Records a request for blocks that reaches an incomplete replica, unless it may answer (design 5.15): the primary asks for a
    /// block of any age, which it can verify, or the replica has yet to hear that it is in sync.
    pub fn record_received(&mut self, cluster: &Cluster, envelope: &Envelope) {
        if let Message::FetchBlocks { epoch, repair, at_least, .. } = &envelope.message
            && let Some(lacked) = complete_to(cluster, envelope.to, envelope.pg)
        {
            let record = cluster.map().pgs.iter().find(|record| record.pg == envelope.pg);
            let is_in_sync = record.and_then(|record| record.member(envelope.to)).is_some_and(Member::is_in_sync);
            if *at_least == LogPosition::ZERO || is_in_sync {
                return;
            }
            self.asked.insert((envelope.pg, envelope.to, *epoch, *repair), lacked);
        }
    }

    /// A replica is promoted only when everything that the resync sent it is durable (design 5.7).
    pub fn check_promotion(&self, cluster: &Cluster, report: &mut Report, pg: PgId, disk: DiskId) {
        let map = cluster.map();
        let member = map.pgs.iter().find(|record| record.pg == pg).and_then(|record| record.member(disk));
        let Some(member) = member.filter(|member| cluster.replica_status(pg, member).is_some()) else { return };
        let process = cluster.process(member.node);
        let durable = process.and_then(|p| p.turn.look_at_store(disk, |store| store.durable(pg).ok())).flatten();
        let copied = self.copied.get(&(pg, disk)).copied();
        if let (Some(durable), Some(copied)) = (durable, copied)
            && durable < copied
        {
            let what = format!("disk {disk} is promoted with copies up to {copied}, and has synced {durable}");
            report.fail(Oracle::Membership, format!("group {pg}: {what}"));
        }
    }

    /// Records which groups of this primary have too few up-to-date replicas, by its own map.
    pub fn record_minimum(&mut self, cluster: &Cluster, node: NodeId) {
        let now = cluster.now();
        let Some(life) = cluster.life_of(node) else { return };
        let Some(process) = cluster.process(node) else { return };
        let maps: Vec<_> = process.turn.all().filter_map(|shard| Some((shard.shard_facts(), shard.map()?))).collect();
        let mut short: BTreeMap<PgId, bool> = BTreeMap::new();
        for (facts, record) in maps.iter().flat_map(|(facts, map)| map.pgs.iter().map(move |record| (facts, record))) {
            let leads = record.primary_member().is_some_and(|member| member.node == node && facts.has(member.disk));
            let is_short = record.boxes_with(Member::is_level) < usize::from(record.min_in_sync);
            *short.entry(record.pg).or_default() |= leads && is_short;
        }
        for (pg, is_short) in short {
            let known = self.short.get(&pg).is_some_and(|(by, of, _)| (*by, *of) == (node, life));
            if !is_short {
                if known {
                    self.short.remove(&pg);
                }
            } else if !known {
                self.short.insert(pg, (node, life, now));
            }
        }
    }

    /// No write is carried out while too few replicas are up to date (design 5.3).
    pub fn check_answered_write(&self, cluster: &Cluster, report: &mut Report, pg: PgId, start: u64) {
        let Some((node, life, since)) = self.short.get(&pg).copied() else { return };
        let leads = cluster.map().pgs.iter().find(|record| record.pg == pg).and_then(|record| record.primary_member());
        let leads = leads.is_some_and(|member| member.node == node) && cluster.life_of(node) == Some(life);
        if leads && start > since + ACTS_WITHIN {
            let what =
                format!("a write that began at {start} was answered, and since {since} too few members are level");
            report.fail(Oracle::Rights, format!("group {pg}: {what}"));
        }
    }

    /// In scenarios that check it, resyncs and reads progress while a replica is down that cannot leave the set (design
    /// 5.7).
    pub(super) fn check_resyncs(
        &mut self,
        mix: &Mix,
        cluster: &Cluster,
        workloads: &Workloads,
        history: &History,
        report: &mut Report,
    ) {
        if !mix.watch_copies {
            return;
        }
        let now = cluster.now();
        let leader = cluster.leader().is_some();
        let calm_since = self.disturbed.max(cluster.led_since());
        let map = cluster.map();
        let before = std::mem::take(&mut self.copying);
        for record in map.pgs.iter().filter(|record| leader && record.levelled_epoch == record.epoch) {
            let Some(primary) = record.primary_member() else { continue };
            if !cluster.is_awake(primary.node) || cluster.replica_status(record.pg, primary).is_none() {
                continue;
            }
            for member in record.members.iter().filter(|member| member.state == MemberState::Syncing) {
                if !cluster.is_awake(member.node) || cluster.replica_status(record.pg, member).is_none() {
                    continue;
                }
                let key = (record.pg, member.disk);
                let since = before.get(&key).copied().unwrap_or(now).max(calm_since);
                self.copying.insert(key, since);
                // Layers are several times as much to copy, at the same pace.
                let within = if mix.snapshots { 4 * COPIED_WITHIN } else { COPIED_WITHIN };
                if now - since >= within {
                    let what = format!("disk {} is copied to for longer than {} s", member.disk, within / SECOND);
                    return report.fail(Oracle::Settles, format!("group {}: {what}", record.pg));
                }
            }
            // What a primary with a copy under way is asked for.
            if self.copying.range((record.pg, DiskId(0))..=(record.pg, DiskId(u128::MAX))).next().is_some() {
                check_reads(cluster, workloads, history, report, record.pg, calm_since);
            }
        }
    }

    /// In scenarios that check it, no write waits for a replica that has withdrawn (decision 0059).
    pub(super) fn check_writes(&self, mix: &Mix, cluster: &Cluster, workloads: &Workloads, report: &mut Report) {
        if !mix.watch_writes {
            return;
        }
        let calm_since = self.disturbed.max(cluster.led_since());
        let Some(began) = workloads.oldest_write(cluster.now()) else { return };
        let waits = cluster.now() - began.max(calm_since);
        if waits >= WRITTEN_WITHIN {
            let what = format!("a write that began at {began} waits for {} ms, and nothing is in its way", waits / MS);
            report.fail(Oracle::Settles, what);
        }
    }
}

/// A read waits only for writes of the same block (design 5.6), not for a resync.
fn check_reads(
    cluster: &Cluster,
    workloads: &Workloads,
    history: &History,
    report: &mut Report,
    pg: PgId,
    calm_since: u64,
) {
    let now = cluster.now();
    for ((object, chunk, block), start) in workloads.reads_under_way(cluster.now()) {
        let places = (0..HALF_BLOCKS).map(|half| (object, chunk, block, half));
        let written = places.clone().filter_map(|place| history.registers().get(&place)).any(|register| {
            let over = |end: Ended| matches!(end, Ended::Answered(at) if at < start);
            register.writes.values().any(|write| !over(write.end))
        });
        let here = places.clone().any(|place| history::pg_of_place(cluster, &place) == Some(pg));
        if here && !written && block < BLOCKS && now - start.max(calm_since) >= READ_WITHIN {
            let what = format!("a read of {object}, {chunk}, {block}, which nobody writes, waits since {start}");
            return report.fail(Oracle::Settles, format!("group {pg}: {what}"));
        }
    }
}

/// The position up to which an incomplete replica is complete.
fn complete_to(cluster: &Cluster, disk: DiskId, pg: PgId) -> Option<LogPosition> {
    let node = cluster.nodes().find(|node| node.has_disk(disk))?;
    node.process.as_ref()?.turn.replica_status(pg, disk)?.complete_to
}
