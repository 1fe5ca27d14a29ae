//! Silent corruption of stored chunks: flipped bits, unreadable ranges, lost and misdirected writes, lost hashes and
//! files.
//!
//! Guarantees: each block keeps an intact replica.

use crate::cluster::Cluster;
use crate::cluster::node::chunks::{self, HASHES_FILE, INDEX_COPY};
use crate::cluster::node::process;
use crate::workloads::{BLOCKS, CHUNK_BYTES, FIRST_OBJECT, REGISTER_OBJECTS};
use crate::world::World;
use weft_store::fault::Random;
use weft_store::{ChunkLocation, Disk as _};
use weft_types::{BLOCK_SIZE, NodeId};

/// Now and then a fault hits the hashes or the index.
fn other_file(random: &mut Random) -> Option<&'static str> {
    [HASHES_FILE, INDEX_COPY].get(random.below(6) as usize).copied()
}

pub(super) fn corrupt_chunk(world: &mut World, id: NodeId, choice: u64, flip: bool) {
    let Some(node) = world.cluster.node(id) else { return };
    let files = chunks::stored(&node.disk);
    if files.is_empty() {
        return;
    }
    let mut random = Random::new(choice);
    let blocks = &files[random.below(files.len() as u64) as usize].1.blocks;
    let offset = random.below(u64::from(CHUNK_BYTES));
    let (path, offset) = match other_file(&mut random) {
        Some(path) => (path, offset),
        None => (blocks.path.as_str(), blocks.offset_bytes + offset),
    };
    let done = if flip {
        node.medium.flip(path, offset, 1 << random.below(8))
    } else {
        node.medium.make_unreadable(path, offset)
    };
    if done {
        world.cluster.mark_damaged(id);
        world.report.count(if flip { "bits flipped" } else { "parts made unreadable" });
    }
}

/// One of the next writes of blocks, hashes or the index does not arrive where it should.
pub(super) fn misdirect_write(world: &mut World, id: NodeId, choice: u64, lost: bool) {
    let Some(node) = world.cluster.node(id) else { return };
    let files = chunks::stored(&node.disk);
    let mut random = Random::new(choice);
    let any = |random: &mut Random| files.get(random.below(files.len().max(1) as u64) as usize);
    let (Some((_, from)), Some((_, to))) = (any(&mut random), any(&mut random)) else { return };
    let (good, block) = (random.below(3), random.below(u64::from(BLOCKS)));
    let data_bytes = u64::from(CHUNK_BYTES);
    let below = if random.chance(50) { data_bytes } else { u64::MAX };
    let in_hashes = below > data_bytes && random.chance(30);
    let offset = block * weft_types::BLOCK_SIZE as u64;
    let hashes = to.hashes.get(block as usize % 2).filter(|_| in_hashes);
    let (to, offset) =
        hashes.map_or((&to.blocks.path, to.blocks.offset_bytes + offset), |hashes| (&hashes.path, hashes.offset_bytes));
    let from = other_file(&mut random).unwrap_or(&from.blocks.path);
    let done = if lost {
        node.disk.lose_write(from, below, good)
    } else {
        node.disk.misdirect_write(from, below, good, to, offset)
    };
    if done {
        world.cluster.mark_damaged(id);
        world.report.count(if lost { "writes to be lost" } else { "writes to be misdirected" });
    }
}

/// Flips a bit in every chunk of a node, if each group has another up-to-date replica and no node is damaged
/// yet. A third replica may be in resync.
pub(super) fn corrupt_all_chunks(world: &mut World, id: NodeId, choice: u64) {
    let map = std::sync::Arc::clone(world.cluster.map());
    let has_another = |record: &weft_types::PgRecord| {
        let mut others = record.members.iter().filter(|member| member.is_level() && member.node != id);
        others.any(|member| world.cluster.replica_status(record.pg, member).is_some())
    };
    let doomed = world.cluster.nodes().any(|node| node.disk_doomed || node.disk_lost);
    if !world.cluster.damaged_nodes().is_empty() || doomed || !map.pgs.iter().all(has_another) {
        world.report.count("damage withheld");
        return;
    }
    let Some(node) = world.cluster.node(id) else { return };
    let mut random = Random::new(choice);
    for (_, chunk) in chunks::stored(&node.disk) {
        // In its second block, or in the fourth: where much is written.
        let offset = (1 + 2 * random.below(2)) * weft_types::BLOCK_SIZE as u64 + random.below(4096);
        if node.medium.flip_in(&chunk.blocks, offset, 1 << random.below(8)) {
            world.report.count("bits flipped");
        }
    }
    world.cluster.mark_damaged(id);
}

/// Whether this node may be damaged: it must be the only damaged one. Marks it as damaged if so.
pub(super) fn may_damage(world: &mut World, id: NodeId) -> bool {
    let only = world.cluster.damaged_nodes().len() == 1 && world.cluster.is_damaged(id);
    if !only && !world.cluster.can_lose_a_replica() {
        world.report.count("damage withheld");
        return false;
    }
    world.cluster.mark_damaged(id);
    true
}

/// The chunks of registers on the disk of a node.
pub(super) fn registers(cluster: &Cluster, id: NodeId) -> Vec<ChunkLocation> {
    let stored = cluster.node(id).into_iter().flat_map(|node| chunks::stored(&node.disk));
    stored
        .filter(|(object, _)| (FIRST_OBJECT..FIRST_OBJECT + REGISTER_OBJECTS).contains(&object.0))
        .map(|(_, chunk)| chunk)
        .collect()
}

/// The files with their blocks.
pub(super) fn register_files(cluster: &Cluster, id: NodeId) -> Vec<String> {
    registers(cluster, id).into_iter().map(|chunk| chunk.blocks.path).collect()
}

pub(super) fn corrupt_registers(world: &mut World, id: NodeId, choice: u64) {
    if !register_files(&world.cluster, id).is_empty() && may_damage(world, id) {
        flip_registers(world, id, choice);
    }
}

/// Flips a bit in every block of the node's registers.
pub(super) fn flip_registers(world: &mut World, id: NodeId, choice: u64) {
    let mut random = Random::new(choice);
    for chunk in registers(&world.cluster, id) {
        for block in 0..u64::from(BLOCKS) {
            let offset = block * BLOCK_SIZE as u64 + random.below(BLOCK_SIZE as u64);
            if world.cluster.node(id).is_some_and(|node| node.medium.flip_in(&chunk.blocks, offset, 1)) {
                world.report.count("bits of registers flipped");
            }
        }
    }
}

pub(super) fn lose_hashes(world: &mut World, id: NodeId, choice: u64, back_ms: u64) {
    let files = registers(&world.cluster, id);
    if files.is_empty() || !may_damage(world, id) {
        return;
    }
    let (mut random, mut which) = (Random::new(choice), Random::new(!choice));
    // Or the process goes on, and finds it when it reads the page again.
    let killed = which.chance(60);
    if killed {
        process::crash(world, id, false);
    }
    for _ in 0..1 + random.below(3) {
        let chunk = &files[random.below(files.len() as u64) as usize];
        let Some(node) = world.cluster.node(id) else { return };
        // The first two pages of its hashes, or one of them. What is flipped twice is whole again.
        let pages = [0..2, 0..1, 1..2][which.below(3) as usize].clone();
        let count =
            if pages == (0..2) { "chunks that lose two pages of hashes" } else { "chunks that lose a page of hashes" };
        let lost = pages
            .into_iter()
            .all(|number| chunk.hashes.get(number).is_some_and(|hashes| node.medium.flip_in(hashes, 16, 1)));
        world.report.add(count, u64::from(lost));
    }
    if killed {
        process::restart_later(world, id, back_ms);
    }
}

/// Removes data files, as a file system repair or a careless operator would.
pub(super) fn lose_files(world: &mut World, id: NodeId, choice: u64, back_ms: u64) {
    let files = register_files(&world.cluster, id);
    if files.is_empty() || !may_damage(world, id) {
        return;
    }
    let mut random = Random::new(choice);
    // Without a time to be back its process goes on.
    let killed = random.chance(60) && back_ms > 0;
    if killed {
        process::crash(world, id, false);
    }
    let one = files[random.below(files.len() as u64) as usize].clone();
    let dir = one.rsplit_once('/').map_or("", |(dir, _)| dir).to_owned();
    let whole_dir = random.chance(30);
    let lost = files.iter().filter(|path| **path == one || (whole_dir && path.starts_with(&dir)) || random.chance(20));
    let Some(node) = world.cluster.node(id) else { return };
    let gone = lost.filter(|path| node.medium.remove(path)).count();
    // Without faults a simulated disk syncs.
    let _ = node.disk.sync_dir(&dir);
    world.report.add("data files that vanish", gone as u64);
    if killed {
        process::restart_later(world, id, back_ms);
    }
}
