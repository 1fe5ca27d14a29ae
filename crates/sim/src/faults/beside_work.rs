//! Injects the faults of the table of pairs so that they meet work: damage on many chunks of one disk, and the other faults when
//! a node is seen to do a given work.
//!
//! Guarantees: only one disk is damaged at a time, and a run without these faults draws nothing here. Must not know: whether a pair
//! has met, which `pairs` observes.

use super::fault::Fault;
use super::{corruption, injection, replica_damage};
use crate::cluster::node::chunks::{self, INDEX_COPY};
use crate::cluster::node::medium::{Medium, PAGE_BYTES};
use crate::cluster::node::process;
use crate::cluster::{Cluster, metadata};
use crate::pairs;
use crate::plan::one_of;
use crate::world::{MS, SECOND, US, World};
use std::collections::BTreeSet;
use std::sync::Arc;
use weft_history::pairs::{self as table, Pair, Work};
use weft_meta::Command;
use weft_store::fault::Random;
use weft_store::{Disk as _, FileRange, inspect};
use weft_types::map::DiskState;
use weft_types::{BLOCK_SIZE, ChunkId, DiskId, Effect, Member, NodeId, ObjectId, Tidying};

/// Each fault damages this share of the eligible pages or files.
const HIT_PERCENT: u64 = 40;
/// The cluster gets this long to recover between two faults that wait for work.
const PAUSE: u64 = SECOND;
/// A node goes on for so long with a damaged journal, and its next process for as long. Then the operator replaces the disk.
const BAD_JOURNAL_LASTS: u64 = 300 * MS;
/// A byte of each record's header, which has a checksum.
const HEADER_BYTE: u64 = 20;

#[derive(Default)]
pub struct WaitingFaults {
    armed: Vec<Pair>,
    not_before: u64,
    /// The damage that each prune, fold or lift finds fresh on its layers.
    before_tidying: Option<table::Fault>,
}

/// The disk of the node that is damaged already, or else of the first group's primary.
fn victim(world: &mut World) -> Option<Medium> {
    let primary = world.cluster.map().pgs.first().and_then(|record| record.primary_member()).map(|member| member.node);
    let id = world.cluster.damaged_nodes().first().copied().or(primary)?;
    corruption::may_damage(world, id).then(|| world.cluster.node(id).map(|node| node.medium.clone()))?
}

/// Damages some of the stored chunks of one running node.
pub(super) fn damage_chunks(world: &mut World, fault: table::Fault, choice: u64) {
    world.faults.waiting.before_tidying = Some(fault);
    let Some(medium) = victim(world) else { return };
    let done = damage(&medium, fault, |_| true, HIT_PERCENT, &mut Random::new(choice));
    world.report.add("pages and files damaged beside work", done as u64);
}

/// The leader begins to prune, fold or lift. Older damage has mostly been found by a read, so this work would seldom be the first reader.
pub fn tidying_begins(world: &mut World, lower: ObjectId, tidying: Tidying) {
    let Some(fault) = world.faults.waiting.before_tidying.filter(|_| !world.faults.are_over()) else { return };
    let Some(medium) = victim(world) else { return };
    let layer = if world.random.chance(70) { lower.in_layer(tidying.upper) } else { lower };
    let done = damage(&medium, fault, |object| object == layer, 100, &mut world.random);
    world.report.add("pages and files damaged before work on layers", done as u64);
}

fn damage(
    medium: &Medium,
    fault: table::Fault,
    is_wanted: impl Fn(ObjectId) -> bool,
    percent: u64,
    random: &mut Random,
) -> usize {
    let wanted = chunks::stored(medium.disk()).into_iter().filter(|(object, _)| is_wanted(*object));
    let stored: Vec<_> = wanted.map(|(_, location)| location).collect();
    let blocks = || stored.iter().map(|location| location.blocks.clone());
    let hashes = || stored.iter().flat_map(|location| location.hashes.clone());
    let ranges: Vec<FileRange> = match fault {
        table::Fault::LostFile => {
            let files: BTreeSet<String> = blocks().map(|range| range.path).collect();
            return files.iter().filter(|path| random.chance(percent) && medium.remove(path)).count();
        }
        table::Fault::BadIndex => {
            let file = medium.disk().open(INDEX_COPY, weft_store::disk::OpenMode::ReadOnly);
            let length_bytes = file.and_then(|file| weft_store::DiskFile::len(&file)).unwrap_or(0);
            vec![FileRange { path: INDEX_COPY.to_owned(), offset_bytes: 0, length_bytes }]
        }
        table::Fault::BadHashes => hashes().collect(),
        table::Fault::StrayWrite => blocks().chain(hashes()).collect(),
        _ => blocks().collect(),
    };
    let pages = ranges.iter().flat_map(|range| {
        let offsets = (range.offset_bytes..range.offset_bytes + range.length_bytes).step_by(BLOCK_SIZE);
        offsets.map(|offset| (range.path.as_str(), offset))
    });
    let pages: Vec<(&str, u64)> = pages.filter(|(path, offset)| medium.has_contents(path, *offset)).collect();
    let mut hit = |&(path, offset): &(&str, u64)| match fault {
        _ if !random.chance(percent) => false,
        table::Fault::StrayWrite => {
            let (other_path, other_offset) = one_of(random, &pages);
            medium.page(other_path, other_offset).is_some_and(|page| medium.overwrite(path, offset, &page))
        }
        table::Fault::UnreadableBlock => medium.make_unreadable(path, offset),
        table::Fault::BadHashes | table::Fault::BadIndex if random.chance(25) => medium.make_unreadable(path, offset),
        _ => medium.flip(path, offset + random.below(PAGE_BYTES), 1 << random.below(8)),
    };
    pages.iter().filter(|page| hit(page)).count()
}

/// The fault waits for the work.
pub(super) fn arm(world: &mut World, pair: Pair) {
    world.faults.waiting.armed.push(pair);
}

/// These nodes take part in some work. A fault that waits for it hits one of them, before or after the others hear of the work.
pub fn work_seen(world: &mut World, work: Work, nodes: &[NodeId]) {
    let Some(pair) = world.faults.waiting.armed.iter().copied().find(|pair| pair.1 == work) else { return };
    if nodes.is_empty() || world.now() < world.faults.waiting.not_before {
        return;
    }
    let (id, delay) = (one_of(&mut world.random, nodes), world.between(0, 3 * world.mix.latency_us * US));
    world.after(delay, "fault beside work", move |world| {
        let waiting = &world.faults.waiting;
        let is_due = !world.faults.are_over() && world.now() >= waiting.not_before && waiting.armed.contains(&pair);
        if is_due && strike(world, id, pair) {
            world.report.count("faults that waited for work");
            world.faults.waiting.armed.retain(|armed| *armed != pair);
            world.faults.waiting.not_before = world.now() + PAUSE;
        }
    });
}

/// False when the work is over on this node, or the fault would cost too many replicas.
fn strike(world: &mut World, id: NodeId, Pair(fault, work): Pair) -> bool {
    let under_way = pairs::under_way(world, id).into_iter().filter(|activity| activity.work == work);
    let chunks: Vec<ChunkId> = under_way.flat_map(|activity| activity.chunks).collect();
    let (node, ms) = (id.0, world.between(20, 400));
    let fault = match fault {
        _ if chunks.is_empty() => return false,
        table::Fault::BadJournal => return damage_journal(world, id, &chunks),
        table::Fault::LostFile => return lose_files(world, id, &chunks),
        table::Fault::PowerCut => Fault::PowerCut { node, back_ms: ms },
        table::Fault::FullDisk => Fault::Full { node, ms },
        _ => Fault::Crash { node, parent: true, back_ms: ms },
    };
    injection::inject(world, fault);
    true
}

/// Removes the data files of these chunks.
fn lose_files(world: &mut World, id: NodeId, chunks: &[ChunkId]) -> bool {
    let node = world.cluster.node(id).filter(|_| world.cluster.is_damaged(id));
    let Some(medium) = node.map(|node| node.medium.clone()) else { return false };
    let Ok(files) = inspect::StoredChunks::of(medium.disk()) else { return false };
    let is_lost = |(pg, chunk): &(_, ChunkId)| {
        chunks.contains(chunk) && files.locate(*pg, *chunk).is_some_and(|location| medium.remove(&location.blocks.path))
    };
    let lost: Vec<ChunkId> = files.chunks().into_iter().filter(is_lost).map(|(_, chunk)| chunk).collect();
    pairs::chunks_hit(world, id, table::Fault::LostFile, |hit| lost.contains(hit));
    !lost.is_empty()
}

/// No disk is damaged, and every group has two up-to-date replicas on other nodes.
fn can_do_without(cluster: &Cluster, id: NodeId) -> bool {
    let is_elsewhere = |member: &&Member| {
        member.is_level()
            && member.node != id
            && cluster.node(member.node).is_some_and(|node| node.has_good_disk(member.disk))
    };
    cluster.damaged_nodes().is_empty()
        && cluster.map().pgs.iter().all(|record| record.members.iter().filter(is_elsewhere).count() >= 2)
}

/// Flips a bit in the newest record of one of these chunks: in its header, or in the last of its data.
fn damage_journal(world: &mut World, id: NodeId, chunks: &[ChunkId]) -> bool {
    let Some(node) = world.cluster.node(id).filter(|_| can_do_without(&world.cluster, id)) else { return false };
    let records = inspect::describe_journal(&node.disk, usize::MAX).map(|journal| journal.records).unwrap_or_default();
    let changed = |effect: &Effect| match effect {
        Effect::DeleteObject { object } => chunks.iter().copied().find(|chunk| chunk.object == *object),
        effect => effect.chunk().filter(|chunk| chunks.contains(chunk)),
    };
    let newest = records.iter().rev().find_map(|record| Some((record, changed(&record.entry.as_ref()?.effect)?)));
    let Some((record, chunk)) = newest else { return false };
    let segment = format!("journal/{:04}", record.at.lap % u64::from(node.store_config.segments));
    let in_data = record.bytes > PAGE_BYTES && world.random.chance(50);
    let byte = if in_data { record.bytes - PAGE_BYTES / 2 } else { HEADER_BYTE };
    if !node.disk.flip(&segment, u64::from(record.at.offset) + byte, 1) {
        return false;
    }
    let disk = node.disk_id;
    world.oracles.recovery.record_lost_write(disk);
    world.cluster.mark_damaged(id);
    world.cluster.node_mut(id).into_iter().for_each(|node| node.disk_doomed = true);
    pairs::chunks_hit(world, id, table::Fault::BadJournal, |hit| *hit == chunk);
    world.after(BAD_JOURNAL_LASTS, "restart", move |world| {
        process::crash(world, id, true);
        process::start_node(world, id);
    });
    world.after(2 * BAD_JOURNAL_LASTS, "disk failed", move |world| give_up_disk(world, id, disk));
    true
}

/// The leader would wait ten minutes for a disk that is only missing, and no further journal could be damaged meanwhile.
fn give_up_disk(world: &mut World, id: NodeId, disk: DiskId) {
    process::crash(world, id, true);
    let map = Arc::clone(world.cluster.map());
    if map.disks.iter().all(|record| record.id != disk || record.state == DiskState::Failed) {
        return replica_damage::replace_disk(world, id);
    }
    if let Some((leader, node)) = world.cluster.leader().zip(map.nodes.iter().find(|node| node.id == id)) {
        let command = Command::DiskFailed { disk, incarnation: node.incarnation };
        metadata::propose(world, leader, world.cluster.term(), command, Box::new(|_, _| {}));
    }
    world.after(50 * MS, "disk failed", move |world| give_up_disk(world, id, disk));
}
