//! Checks each reply and message as it leaves a node against what the node may say at that moment (design 4.2, 4.3,
//! 4.5, 5.2, 5.6, 5.8, 6 and 7).

use crate::cluster::Cluster;
use crate::cluster::host::SimHost;
use crate::failure::Oracle;
use crate::plan::mix::Mix;
use crate::report::Report;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use weft_node::data::{DataNodeHandle, REPAIR_SESSION};
use weft_proto::data::{DataReply, DataRequest};
use weft_proto::replication::{Envelope, Message};
use weft_replication::RoleStatus;
use weft_store::ObjectEnd;
use weft_types::map::ClusterMap;
use weft_types::{
    BLOCK_SIZE, BootTime, DataError, DiskId, Effect, Entry, Epoch, LogPosition, MapVersion, NodeId, ObjectId,
    OperationId, PgId, SessionId, TruncateGeneration, block_hash,
};

#[derive(Default)]
pub struct Answers {
    /// Changes refused for lack of space, and where the primary's log ended then.
    refusals: BTreeMap<OperationOf, (PgId, LogPosition)>,
    /// Refusals that the client took as the outcome of its operation.
    refused_for_good: BTreeMap<OperationOf, (PgId, LogPosition)>,
    /// The last epoch that each replica has promised.
    promised: BTreeMap<(PgId, DiskId), Epoch>,
    /// Leases granted to each process: until when, and the map that they name.
    leases: BTreeMap<(NodeId, u64), Vec<(BootTime, MapVersion)>>,
}

impl Answers {
    pub fn record_lease(&mut self, node: NodeId, life: u64, until: BootTime, map_version: MapVersion) {
        self.leases.entry((node, life)).or_default().push((until, map_version));
    }

    /// An answer leaves a node.
    pub fn check_answer(
        &mut self,
        mix: &Mix,
        cluster: &Cluster,
        report: &mut Report,
        shard: &DataNodeHandle<SimHost>,
        body: &DataRequest,
        result: &Result<DataReply, DataError>,
    ) {
        let Some(pg) = group_of(body).filter(|pg| !was_forwarded(shard, *pg) && !was_relayed(shard, *pg, body)) else {
            return;
        };
        let id = shard.node();
        match result {
            Ok(reply) => {
                if let Err(what) = check_successful_answer(mix, cluster, shard, pg, body, reply) {
                    report.fail(Oracle::Rights, format!("group {pg}: node {id} {what}"));
                }
            }
            Err(DataError::NoSpace) => self.record_refusal(cluster, id, pg, body),
            Err(_) => {}
        }
    }

    fn record_refusal(&mut self, cluster: &Cluster, id: NodeId, pg: PgId, body: &DataRequest) {
        let Some(process) = cluster.process(id) else { return };
        let disk = process.turn.map().and_then(|map| primary_disk(&map, pg));
        let Some(status) = disk.and_then(|disk| process.turn.replica_status(pg, disk)) else { return };
        self.refusals.insert(body.asked_by(), (pg, status.log_end));
    }

    /// A client takes a refusal as the outcome of its operation and continues.
    pub fn refusal_is_final(&mut self, report: &mut Report, operation: OperationOf) {
        if let Some(refusal) = self.refusals.remove(&operation) {
            report.count("changes refused for good");
            self.refused_for_good.insert(operation, refusal);
        }
    }

    /// An operation that was finally refused never enters a log, even if a late copy of it arrives (design 4.5, 5.8).
    pub fn check_refused_not_logged(&self, report: &mut Report, pg: PgId, entries: &[Arc<Entry>]) {
        for entry in entries {
            let Some(origin) = entry.header.origin else { continue };
            let operation = (origin.session, origin.operation);
            let Some((of, end)) = self.refused_for_good.get(&operation) else { continue };
            let position = entry.header.position;
            if *of == pg && position > *end {
                let (session, operation) = operation;
                let what = format!("operation {operation} of session {session} was refused for good, at {end}");
                return report.fail(Oracle::Rights, format!("group {pg}: {what}, and is carried out at {position}"));
            }
        }
    }

    /// Records the epoch that a replica has promised.
    pub fn record_promise(&mut self, envelope: &Envelope) {
        if let Message::Promised(promised) = &envelope.message {
            let known = self.promised.entry((envelope.pg, envelope.from)).or_default();
            *known = (*known).max(promised.epoch);
        }
    }

    /// A disk that has left its group may forget its promise.
    pub fn forget_promises(&mut self, map: &ClusterMap) {
        let is_member =
            |pg: PgId, disk: DiskId| map.pgs.iter().any(|record| record.pg == pg && record.member(disk).is_some());
        self.promised.retain(|(pg, disk), _| is_member(*pg, *disk));
    }

    /// A promise survives every crash as long as the disk does (design 5.2). Checked before a message is delivered,
    /// which may cause a new promise.
    pub fn check_promise_kept(&self, report: &mut Report, turn: &DataNodeHandle<SimHost>, pg: PgId, disk: DiskId) {
        let (Some(given), Some(status)) = (self.promised.get(&(pg, disk)), turn.replica_status(pg, disk)) else {
            return;
        };
        if status.role != RoleStatus::Ended && status.promised < *given {
            let what = format!("disk {disk} told that it promised epoch {given}, and knows of {}", status.promised);
            report.fail(Oracle::Membership, format!("group {pg}: {what}"));
        }
    }

    /// A lease counts once the map that it names is applied (design 4.2).
    pub(super) fn check_leases(&mut self, cluster: &Cluster, report: &mut Report) {
        let early = cluster.nodes().find_map(|node| {
            let process = node.process.as_ref()?;
            let leases = self.leases.entry((node.id, node.life)).or_default();
            let now = process.host.0.clock.read();
            leases.retain(|(until, _)| *until > now);
            let applied = process.turn.map().map_or(MapVersion(0), |map| map.version);
            let counts = leases.iter().any(|(_, named)| *named <= applied);
            (process.turn.holds_lease() && !counts).then_some((node.id, applied))
        });
        if let Some((id, applied)) = early {
            report.fail(
                Oracle::Rights,
                format!("node {id} holds a lease that names a later map than {applied}, its own"),
            );
        }
    }
}

/// An operation of a session.
pub type OperationOf = (SessionId, OperationId);

/// Another shard has answered, and that answer was checked.
fn was_forwarded(shard: &DataNodeHandle<SimHost>, pg: PgId) -> bool {
    let facts = shard.shard_facts();
    let leads = |disk: &DiskId| {
        shard
            .replica_status(pg, *disk)
            .is_some_and(|it| matches!(it.role, weft_replication::RoleStatus::Primary { .. }))
    };
    facts.count > 1 && !facts.disks.iter().any(leads)
}

/// The primary on another node has answered, and that answer was checked. A relay needs no lease of its own (design 13.4).
fn was_relayed(shard: &DataNodeHandle<SimHost>, pg: PgId, body: &DataRequest) -> bool {
    let primary = || Some(shard.map()?.pgs.iter().find(|record| record.pg == pg)?.primary_member()?.node);
    matches!(body, DataRequest::Relay(_)) && primary().is_some_and(|node| node != shard.node())
}

fn check_successful_answer(
    mix: &Mix,
    cluster: &Cluster,
    shard: &DataNodeHandle<SimHost>,
    pg: PgId,
    body: &DataRequest,
    reply: &DataReply,
) -> Result<(), String> {
    let Some(process) = cluster.process(shard.node()) else { return Ok(()) };
    // A scrub takes a block from any member, for it knows the hash that the block must have.
    let repairs = matches!(body, DataRequest::Read(read) if read.session == REPAIR_SESSION);
    // A primary that knows of a move answers nothing any more (design 4.3). What it put out before it knew is out.
    if process.moved_away.contains(&pg) && !repairs {
        return Err(format!("answered a {} although it knew that another takes over", body.name()));
    }
    // It has waited for the map that the request names (design 4.2).
    if shard.map().is_none_or(|map| map.version < body.map_version()) {
        return Err(format!("answered a {} that names a newer map than it has", body.name()));
    }
    // Lease and bytes are there at the same moment (design 4.2, 5.6). Where answers wait for the end of a batch, the
    // lease may have run out since.
    let reads = matches!(
        body.bare(),
        DataRequest::Read(_) | DataRequest::Table(_) | DataRequest::ObjectExtent { .. } | DataRequest::Presence { .. }
    );
    if reads && !repairs && mix.batch_us == 0 && !shard.holds_lease() {
        return Err(format!("answered a {} without a lease", body.name()));
    }
    match (body, reply) {
        (DataRequest::ObjectExtent { object, generation, .. }, DataReply::ObjectExtent { end_bytes, .. }) => {
            check_object_end(shard, pg, *object, *generation, *end_bytes)
        }
        _ => Ok(()),
    }
}

/// The first entry that the receiver does not have and whose bytes were damaged on their way to it.
pub fn first_corrupt_entry(
    cluster: &Cluster,
    turn: &DataNodeHandle<SimHost>,
    envelope: &Envelope,
) -> Option<LogPosition> {
    let Message::Append(append) = &envelope.message else { return None };
    if !cluster.network.has_corrupted_messages() {
        return None;
    }
    let first = append.entries.iter().find(|entry| is_damaged(envelope.pg, entry))?.header.position;
    let end = turn.replica_status(envelope.pg, envelope.to)?.log_end;
    (end < first).then_some(first)
}

/// The replica must not have appended the corrupt entry (design 5.7, 6).
pub fn check_corrupt_entry_rejected(
    report: &mut Report,
    turn: &DataNodeHandle<SimHost>,
    pg: PgId,
    disk: DiskId,
    damaged: LogPosition,
) {
    let end = turn.replica_status(pg, disk).map(|status| status.log_end);
    if end.is_some_and(|end| end >= damaged) {
        report.fail(Oracle::Replicas, format!("group {pg}: disk {disk} took {damaged}, damaged on its way"));
    }
}

/// Every up-to-date replica knows what is readable. A primary repeats this to an idle replica until it does.
pub(super) fn check_commit_point_known(cluster: &Cluster) -> Result<(), String> {
    for record in &cluster.map().pgs {
        let standing = |disk: DiskId| {
            let node = cluster.nodes().find(|node| node.has_disk(disk))?;
            let turn = &node.process.as_ref()?.turn;
            let committed = turn.look_at_store(disk, |store| store.committed(record.pg).ok()).flatten()?;
            Some((turn.replica_status(record.pg, disk)?.role, committed))
        };
        let Some((RoleStatus::Primary { readable, .. }, _)) = record.primary.and_then(standing) else { continue };
        for member in record.members.iter().filter(|member| member.is_level()) {
            if let Some((_, committed)) = standing(member.disk).filter(|(_, committed)| *committed < readable) {
                let what = format!("{readable} is readable, and disk {} knows {committed}", member.disk);
                return Err(format!("group {}: {what}", record.pg));
            }
        }
    }
    Ok(())
}

/// Groups whose primary is on this node and knows of a pending move.
pub fn moved_away(turn: &DataNodeHandle<SimHost>) -> BTreeSet<PgId> {
    let Some(map) = turn.map() else { return BTreeSet::new() };
    let leads = |record: &&weft_types::PgRecord| {
        record.primary_member().is_some_and(|m| m.node == turn.node() && turn.shard_facts().has(m.disk))
    };
    map.pgs.iter().filter(|record| record.pending_move.is_some()).filter(leads).map(|record| record.pg).collect()
}

/// The group that a request is for, if it is for one.
fn group_of(body: &DataRequest) -> Option<PgId> {
    match body.bare() {
        // The node gathers the answers of several groups, some of which are older.
        DataRequest::Flush(_) | DataRequest::Copy(_) | DataRequest::Again(_) | DataRequest::SentAll(_) => None,
        // Any replica answers it.
        DataRequest::Scrub(_) | DataRequest::CompressedWrite { .. } => None,
        other => other.pg(),
    }
}

fn primary_disk(map: &ClusterMap, pg: PgId) -> Option<DiskId> {
    map.pgs.iter().find(|record| record.pg == pg)?.primary
}

/// A group that has not seen a truncation reports no end under its generation, and one that has reports no end from
/// before it (design 7, size). Only a truncation shortens an object.
fn check_object_end(
    turn: &DataNodeHandle<SimHost>,
    pg: PgId,
    object: ObjectId,
    asked: TruncateGeneration,
    end_bytes: u64,
) -> Result<(), String> {
    let Some(disk) = turn.map().and_then(|map| primary_disk(&map, pg)) else { return Ok(()) };
    let known = turn.look_at_store(disk, |store| (store.object_generation(pg, object), store.object_end(pg, object)));
    let Some((Some(generation), end)) = known else { return Ok(()) };
    if generation < asked && end_bytes > 0 {
        return Err(format!("knows {generation:?} of {object}, and told {end_bytes} bytes as of {asked:?}"));
    }
    let chunk_bytes = turn.map().and_then(|map| Some(map.volumes.first()?.chunk_size.bytes())).unwrap_or_default();
    let now = end.map_or(0, |ObjectEnd { chunk, end_bytes, .. }| {
        u64::from(chunk.0) * u64::from(chunk_bytes) + u64::from(end_bytes)
    });
    if generation == asked && asked > TruncateGeneration(0) && end_bytes > now {
        return Err(format!("told {end_bytes} bytes of {object} as of {asked:?}, and has {now}"));
    }
    Ok(())
}

fn is_damaged(pg: PgId, entry: &Entry) -> bool {
    let Effect::Write { chunk, range, hashes, .. } = &entry.header.effect else { return false };
    let blocks = range.blocks().zip(entry.data.as_chunks::<BLOCK_SIZE>().0).zip(hashes);
    blocks.into_iter().any(|((block, bytes), hash)| block_hash(pg.volume, *chunk, block, bytes) != *hash)
}
