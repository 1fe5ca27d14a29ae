//! Draws the next operation of a thread: a write, read or flush of half blocks that the oracles treat as registers.
//!
//! Guarantees: every written value is unique. Must not know: how operations are sent.

use super::operations::Op;
use super::{BLOCKS, CHUNKS, HALF, REGISTER_OBJECTS, chunk_id};
use crate::oracles::history::Place;
use crate::world::World;
use std::collections::BTreeMap;
use weft_client::core::Operation;
use weft_history::Write;
use weft_types::{AckMode, BLOCK_SIZE, BlockIndex, ChunkId, PgId, SessionId, TruncateGeneration, VolumeId, block_hash};

pub(super) fn choose(
    world: &mut World,
    id: SessionId,
    volume: VolumeId,
    index: usize,
    thread: usize,
) -> (Op, Operation) {
    let mut object = world.random.below(REGISTER_OBJECTS);
    let mut chunk = world.random.below(u64::from(CHUNKS)) as u32;
    let mut block = world.random.below(u64::from(BLOCKS)) as u16;
    if world.mix.hot_percent > 0 && world.random.chance(world.mix.hot_percent) {
        (object, chunk, block) = (0, 0, 0);
    }
    if thread < world.mix.readers || index < world.mix.reading_clients {
        return (Op::Read { object, chunk, block }, read(object, chunk, block));
    }
    if thread + world.mix.writers >= world.mix.threads {
        return choose_write(world, id, volume, object, chunk, block, 0..2);
    }
    let churns = world.mix.churn_percent > 0 && world.random.chance(world.mix.churn_percent);
    match if churns { 99 } else { world.random.below(100) } {
        0..40 => {
            let first = world.random.below(2) as u16;
            let halves = if world.random.chance(60) { 0..2 } else { first..first + 1 };
            choose_write(world, id, volume, object, chunk, block, halves)
        }
        40..80 => (Op::Read { object, chunk, block }, read(object, chunk, block)),
        80..90 => choose_flush(world, index),
        _ => world.workloads.churn.begin(
            &world.mix,
            &mut world.random,
            &mut world.report,
            &world.workloads.clients,
            volume,
        ),
    }
}

fn choose_write(
    world: &mut World,
    id: SessionId,
    volume: VolumeId,
    object: u64,
    chunk: u32,
    block: u16,
    halves: std::ops::Range<u16>,
) -> (Op, Operation) {
    world.report.count("writes");
    let value = world.report.counted("writes");
    let places: Vec<Place> = halves.clone().map(|half| (object, chunk, block, half)).collect();
    let write = Write { start: world.now(), end: weft_history::End::Open, session: id.0 };
    for place in &places {
        world.oracles.history.begin_write(*place, value, write);
    }
    let data = filled(value, halves.len() * HALF);
    let offset = u32::from(block) * BLOCK_SIZE as u32 + u32::from(halves.start) * HALF as u32;
    let at = chunk_id(object, chunk);
    let hashes = if halves.len() == 2 { vec![block_hash(volume, at, BlockIndex(block), &data)] } else { Vec::new() };
    let ack = if world.random.chance(12) { AckMode::Disk } else { AckMode::Memory };
    let operation = Operation::Write {
        chunk: at,
        offset_bytes: offset,
        generation: TruncateGeneration(0),
        ack,
        hashes,
        data: data.into(),
    };
    (Op::Write { value, places }, operation)
}

fn choose_flush(world: &mut World, index: usize) -> (Op, Operation) {
    let mut covers = Vec::new();
    for (place, register) in world.oracles.history.registers() {
        for (value, write) in &register.writes {
            if let weft_history::End::Answered(end) = write.end {
                covers.push((*place, *value, end));
            }
        }
    }
    // Only the newest of each place is worth remembering: older ones follow from it.
    let mut newest: BTreeMap<Place, (u64, u64, u64)> = BTreeMap::new();
    for (place, value, end) in covers {
        let start = world.oracles.history.registers()[&place].writes[&value].start;
        let entry = newest.entry(place).or_insert((start, value, end));
        *entry = (*entry).max((start, value, end));
    }
    let covers = newest.into_iter().map(|(place, (_, value, end))| (place, value, end)).collect();
    let routes = world.workloads.clients.get(index).and_then(|c| c.session.as_ref()).map(|s| s.core.routes());
    let pgs: Vec<PgId> = routes.map(|routes| routes.pgs().collect()).unwrap_or_default();
    let acknowledged = world.oracles.replication.acknowledged().clone();
    (Op::Flush { covers, acknowledged }, Operation::Flush { pgs })
}

pub(super) fn read(object: u64, chunk: u32, block: u16) -> Operation {
    let offset_bytes = u32::from(block) * BLOCK_SIZE as u32;
    let chunk = chunk_id(object, chunk);
    // Registers are never truncated.
    Operation::Read {
        chunk,
        offset_bytes,
        length_bytes: BLOCK_SIZE as u32,
        generation: TruncateGeneration(0),
        unshared: None,
    }
}

/// A whole block of one value, at the beginning of a chunk.
pub(super) fn write_of(volume: VolumeId, chunk: ChunkId, value: u64) -> Operation {
    let data = filled(value, BLOCK_SIZE);
    let hashes = vec![block_hash(volume, chunk, BlockIndex(0), &data)];
    let generation = TruncateGeneration(0);
    Operation::Write { chunk, offset_bytes: 0, generation, ack: AckMode::Memory, hashes, data: data.into() }
}

/// Every eight bytes of a half block hold its value.
pub(super) fn filled(value: u64, bytes: usize) -> Vec<u8> {
    value.to_le_bytes().repeat(bytes / 8)
}
