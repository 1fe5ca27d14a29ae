//! Checks that deleted data goes away, and that no replica is deleted too early.
//!
//! Once the cluster is idle, every stored object belongs to an inode or awaits deletion, and after a while no disk
//! keeps a replica of a group that has moved away. Objects that workloads use without a file are exempt. No replica is
//! deleted that the cluster may need (decision 0032). No object keeps more than one empty chunk.
//! Must not know: how deletions are carried out.

use super::contents;
use crate::cluster::Cluster;
use crate::failure::Oracle;
use crate::report::Report;
use crate::workloads::FIRST_OBJECT;
use crate::world::{MS, SECOND};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use weft_meta::groups::Liveness;
use weft_meta::read;
use weft_store::Store;
use weft_store::fault::SimDisk;
use weft_types::map::{ClusterMap, MemberState};
use weft_types::{BLOCK_SIZE, DiskId, NodeId, PgId};

/// What is left of a replica is kept for a minute, looked at every five seconds, and goes one by one.
pub const LEFTOVERS_GO_WITHIN: u64 = 150 * SECOND;
/// The map of a node with a lease was the newest one so long ago at most, by its own clock.
const MAP_MAY_LAG: u64 = 2500 * MS;

#[derive(Default)]
pub struct Leaks {
    /// The groups on each disk, and the process that had it open.
    held: BTreeMap<DiskId, (u64, BTreeSet<PgId>)>,
    /// Recently replaced maps, and when each was replaced.
    maps: VecDeque<(u64, Arc<ClusterMap>)>,
}

impl Leaks {
    /// Remembers a map that a newer one has replaced.
    pub fn record_replaced_map(&mut self, now: u64, map: &Arc<ClusterMap>) {
        self.maps.retain(|(until, _)| now - until <= MAP_MAY_LAG);
        self.maps.push_back((now, Arc::clone(map)));
    }

    /// A node deletes a replica only while its group can spare it, or could a moment ago.
    pub fn check_deleted_replicas(&mut self, cluster: &Cluster, report: &mut Report, id: NodeId) {
        let Some(node) = cluster.node(id) else { return };
        let added: Vec<DiskId> = node.added_disks.keys().copied().collect();
        std::iter::once(node.disk_id)
            .chain(added)
            .for_each(|disk| self.check_deleted_replicas_of(cluster, report, id, disk));
    }

    fn check_deleted_replicas_of(&mut self, cluster: &Cluster, report: &mut Report, id: NodeId, disk: DiskId) {
        let now = cluster.now();
        let Some(node) = cluster.node(id) else { return };
        let life = node.life;
        let before = self.held.get(&disk).filter(|(of, _)| *of == life).map(|(_, before)| before);
        let changed = |store: &Store<_>| {
            before
                .is_none_or(|before| store.pgs().ne(before.iter().copied()))
                .then(|| store.pgs().collect::<BTreeSet<PgId>>())
        };
        let Some(held) = node.process.as_ref().and_then(|process| process.turn.look_at_store(disk, changed)?) else {
            return;
        };
        let gone: Vec<PgId> = before.into_iter().flat_map(|before| before.difference(&held)).copied().collect();
        self.held.insert(disk, (life, held));
        for pg in gone {
            report.count("replicas that had moved deleted");
            let lately = self.maps.iter().filter(|(until, _)| now - until <= MAP_MAY_LAG);
            let spared = lately.map(|(_, map)| map).chain([cluster.map()]).any(|map| can_spare(map, pg, disk));
            if !spared {
                let what =
                    format!("node {id} deletes what disk {disk} has of group {pg}, whose replicas are not all level");
                report.fail(Oracle::Rights, what);
            }
        }
    }
}

/// What a level replica has, and nobody knows of.
///
/// # Errors
/// The first object that was left behind.
pub(super) fn check_no_orphans(cluster: &Cluster) -> Result<(), String> {
    let map = cluster.map();
    let Some(volume) = map.volumes.first() else { return Ok(()) };
    if let Some(inode) = read::miscounted_inode(cluster.view(), volume.id).map_err(|error| error.to_string())? {
        return Err(format!("inode {inode} is not counted as open as often as it is"));
    }
    let known = read::known_objects(cluster.view(), volume.id).map_err(|error| error.to_string())?;
    for record in &map.pgs {
        let level = record.members.iter().filter(|member| matches!(member.state, MemberState::InSync { .. }));
        for member in level {
            let Some(content) = contents::content_of(cluster, member.node, member.disk, record.pg) else {
                continue;
            };
            let left = content?.into_iter().map(|(chunk, _)| chunk);
            let mut left = left.filter(|chunk| chunk.object.root().0 < FIRST_OBJECT && !known.contains(&chunk.object));
            if let Some(chunk) = left.next() {
                return Err(format!("group {}: disk {} keeps {chunk}, whose object is gone", record.pg, member.disk));
            }
        }
    }
    Ok(())
}

/// What is on disks and is of no use there.
///
/// # Errors
/// The first replica that its group can spare.
pub(super) fn check_no_stray_replicas(cluster: &Cluster) -> Result<(), String> {
    for (node, (disk, _)) in cluster.present_nodes().flat_map(|node| std::iter::repeat(node).zip(node.disks())) {
        let pgs = |store: &Store<_>| store.pgs().collect::<Vec<PgId>>();
        let held = node.process.as_ref().and_then(|process| process.turn.look_at_store(disk, pgs));
        for pg in held.into_iter().flatten() {
            if can_spare(cluster.map(), pg, disk) {
                return Err(format!("node {}: disk {disk} keeps data of group {pg}, which is elsewhere", node.id));
            }
        }
    }
    Ok(())
}

/// Whether the group has all its replicas up to date on other disks.
fn can_spare(map: &ClusterMap, pg: PgId, disk: DiskId) -> bool {
    let live = Liveness::of_map(map);
    let Some(record) = map.pgs.iter().find(|record| record.pg == pg) else { return true };
    let level = record.boxes_with(|member| member.is_level() && live.is_live(member));
    record.member(disk).is_none() && level >= usize::from(record.replicas)
}

/// After its checkpoints a disk has at most one empty chunk for each truncate generation of an object, and room for each block that is present.
/// Everything on its logs is committed: the cluster is quiet, and the disk is not used any more.
///
/// # Errors
/// The first thing that takes room for nothing.
pub fn check_no_empty_chunks(disk: &SimDisk, store: &mut Store<SimDisk>) -> Result<(), String> {
    let pgs: Vec<PgId> = store.pgs().collect();
    let mut look = || {
        for pg in &pgs {
            let end = store.log_end(*pg)?;
            store.set_committed(*pg, end)?;
        }
        // With an external journal each checkpoint takes only the oldest entries.
        let mut backlog = u64::MAX;
        while store.has_external_journal() && (1..backlog).contains(&store.journal_backlog_bytes()) {
            backlog = store.journal_backlog_bytes();
            store.checkpoint_now()?;
        }
        // One applies what there is, the next one takes away what that emptied.
        store.checkpoint_now()?;
        store.checkpoint_now()?;
        let (mut empty, mut without_room) = (Vec::new(), None);
        for pg in &pgs {
            let chunks = store.chunks(*pg)?;
            for chunk in chunks {
                let present = store.present_blocks(*pg, chunk)?;
                if !present.contains(&true) {
                    let hashes = store.block_hashes(*pg, chunk)?;
                    empty.extend(
                        hashes.blocks.iter().all(|state| *state == weft_types::BlockState::Absent).then_some((
                            *pg,
                            chunk,
                            hashes.generation,
                        )),
                    );
                }
                let blocks = store.locate(*pg, chunk).map(|location| location.blocks);
                let takes_room = |block: usize| {
                    blocks
                        .as_ref()
                        .is_some_and(|at| disk.takes_room(&at.path, at.offset_bytes + (block * BLOCK_SIZE) as u64))
                };
                let lacks_it = (0..).zip(&present).find(|(block, present)| **present && !takes_room(*block));
                without_room = without_room.or(lacks_it.map(|(block, _)| (*pg, chunk, block)));
            }
        }
        Ok::<_, weft_store::StoreError>((empty, without_room))
    };
    let (empty, without_room) = look().map_err(|error| error.to_string())?;
    // A write to it could find the disk full (decision 0020).
    if let Some((pg, chunk, block)) = without_room {
        return Err(format!("group {pg} calls block {block} of {chunk} present, and it has no room"));
    }
    let mut objects = BTreeSet::new();
    match empty.iter().find(|(pg, chunk, generation)| !objects.insert((*pg, chunk.object, *generation))) {
        Some((pg, chunk, _)) => Err(format!("group {pg} keeps {chunk}, in which nothing is")),
        None => Ok(()),
    }
}
