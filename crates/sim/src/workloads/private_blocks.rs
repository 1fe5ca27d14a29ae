//! Blocks that only one thread uses: it reserves, writes, zeroes, copies and discards them, and so knows their
//! contents.
//!
//! Checked (decisions 0020 and 0015): a write to an allocated block never fails for lack of space; zeroed blocks read
//! as zeros; a copy equals its source. Nothing is expected of a block with an unanswered operation, of a group that may
//! have lost writes since, or of damaged disks. Must not know: how space is reserved.

use super::registers::filled;
use super::{CHUNK_BYTES, chunk_id, value_of};
use crate::cluster::Cluster;
use crate::failure::Oracle;
use crate::oracles::history::History;
use crate::oracles::{history, lone_replicas};
use crate::plan::mix::Mix;
use crate::report::Report;
use crate::world::World;
use std::collections::BTreeMap;
use weft_client::core::{Operation, Outcome};
use weft_proto::data::CopySource;
use weft_store::fault::Random;
use weft_types::{
    AckMode, BLOCK_SIZE, BlockIndex, ChunkId, ErrorKind, PresentBlocks, TruncateGeneration, VolumeId, block_hash,
};

const FIRST_PRIVATE_OBJECT: u64 = 1 << 20;
const BLOCKS_OF_CHUNK: u16 = (CHUNK_BYTES as usize / BLOCK_SIZE) as u16;
/// Chunks that a thread uses before it frees one.
const CHUNKS_IN_USE: usize = 12;
/// Chunks that it reserves and never touches again.
const CHUNKS_LEFT_ALONE: u32 = 16;
const NOW: TruncateGeneration = TruncateGeneration(0);
const ACK: AckMode = AckMode::Memory;

#[derive(Default)]
pub struct PrivateWorkload {
    threads: BTreeMap<Owner, PrivateBlocks>,
    /// Counts the objects that threads have taken.
    objects: u64,
}

/// A block of a thread's object.
type Block = (u32, u16);

/// A client, a life of its process, and a thread.
pub type Owner = (usize, u64, usize);

/// A block that is there, and what it holds.
#[derive(Clone, Copy, Debug)]
pub struct Known {
    value: u64,
    /// When the first operation began on which that rests.
    since: u64,
    /// It was the source of a copy, and is that of no other: an attempt is told by the source that it reads.
    copied: bool,
}

#[derive(Default)]
pub struct PrivateBlocks {
    object: u64,
    next_chunk: u32,
    left_alone: u32,
    blocks: BTreeMap<Block, Known>,
}

/// One operation of such a thread.
#[derive(Clone, Debug)]
pub enum Step {
    Reserve {
        chunk: u32,
        first: u16,
        count: u16,
        leave_alone: bool,
    },
    /// `was`: it was there before.
    Write {
        block: Block,
        value: u64,
        was: Option<Known>,
    },
    Zero {
        blocks: Vec<(Block, Known)>,
    },
    Read {
        block: Block,
        known: Known,
    },
    Copy {
        source: (Block, Known),
        target: Block,
        was: Option<Known>,
    },
    Free,
    /// A write that goes out at the same time as a discard of its block.
    Race,
}

impl PrivateWorkload {
    /// The thread's next operation, and possibly one that is sent just before it.
    pub(super) fn choose(
        &mut self,
        mix: &Mix,
        random: &mut Random,
        report: &mut Report,
        owner: Owner,
        volume: VolumeId,
    ) -> (Option<Operation>, Step, Operation) {
        report.count("operations on private blocks");
        let mut own = self.threads.remove(&owner).unwrap_or_default();
        if own.object == 0 {
            self.objects += 1;
            own.object = FIRST_PRIVATE_OBJECT + self.objects;
        }
        let fresh = mix.fresh_percent > 0 && random.chance(mix.fresh_percent);
        let kind = if fresh { 20 } else { random.below(100) };
        let copies = mix.copies_percent > 0 && random.chance(mix.copies_percent);
        let copy = if copies { copy_in(mix, random, report, &mut own, volume) } else { None };
        let chunks = own.blocks.keys().map(|(chunk, _)| *chunk).collect::<std::collections::BTreeSet<_>>();
        let chosen = match (copy, kind) {
            (Some(copy), _) => copy,
            _ if chunks.len() > CHUNKS_IN_USE => free(&mut own, chunks.first().copied().unwrap_or(0)),
            (None, 0..20) => reserve_in(random, report, &mut own),
            (None, 20..28) => write_in(random, report, &mut own, volume, true),
            (None, 28..50) => write_in(random, report, &mut own, volume, false),
            (None, 50..60) => zero_in(random, report, &mut own),
            (None, 60..75) => race_in(random, report, &mut own, volume),
            (None, _) => read_in(mix, random, &own, volume),
        };
        self.threads.insert(owner, own);
        chosen
    }
}

/// Takes in the outcome of an operation. Only blocks whose operation succeeded stay known.
pub(super) fn answered(world: &mut World, owner: Owner, step: Step, start: u64, result: Result<Outcome, ErrorKind>) {
    let Some(mut own) = world.workloads.private.threads.remove(&owner) else { return };
    let full = matches!(result, Err(ErrorKind::NoSpace));
    world.report.add("ENOSPC", u64::from(full));
    match step {
        Step::Reserve { chunk, first, count, leave_alone: false } if result.is_ok() => {
            for block in first..first + count {
                own.blocks.insert((chunk, block), Known { value: 0, since: start, copied: false });
            }
        }
        Step::Write { block, was, .. } | Step::Copy { target: block, was, .. } if full => {
            check_no_space_allowed(
                &world.cluster,
                &world.oracles.history,
                &mut world.report,
                own.object,
                &[(block, was)],
            );
        }
        Step::Zero { blocks } if full => {
            let blocks: Vec<_> = blocks.into_iter().map(|(block, known)| (block, Some(known))).collect();
            check_no_space_allowed(&world.cluster, &world.oracles.history, &mut world.report, own.object, &blocks);
        }
        Step::Write { block, value, was } if result.is_ok() => {
            let copied = was.is_some_and(|was| was.copied);
            own.blocks.insert(block, Known { value, since: start, copied });
        }
        Step::Zero { blocks } if result.is_ok() => {
            for (block, known) in blocks {
                own.blocks.insert(block, Known { value: 0, since: start, copied: known.copied });
            }
        }
        // As long as the source is known its contents are, and what was lost there was lost before the copy or after it.
        Step::Copy { source: (source, known), target, was }
            if result.is_ok()
                && !may_have_lost(&world.cluster, &world.oracles.history, own.object, source, known.since) =>
        {
            let copied = was.is_some_and(|was| was.copied);
            own.blocks.insert(target, Known { value: known.value, since: start, copied });
        }
        Step::Read { block, known } => match result {
            Ok(Outcome::Read(bytes)) => {
                check_read(&world.cluster, &world.oracles.history, &mut world.report, &mut own, block, known, &bytes)
            }
            Err(ErrorKind::Io(why)) => {
                lone_replicas::check_failed_read(&world.oracles.ledger, &mut world.report, start, &why)
            }
            _ => {}
        },
        _ => {}
    }
    world.workloads.private.threads.insert(owner, own);
}

fn check_read(
    cluster: &Cluster,
    history: &History,
    report: &mut Report,
    own: &mut PrivateBlocks,
    block: Block,
    known: Known,
    bytes: &[u8],
) {
    if may_have_lost(cluster, history, own.object, block, known.since) {
        own.blocks.remove(&block);
        return;
    }
    report.count("reads of private blocks");
    match value_of(bytes) {
        Ok(value) if value == known.value => {}
        Ok(value) => {
            let what = format!("block {block:?} of object {} holds {}", own.object, known.value);
            report.fail(Oracle::Linearizable, format!("{what}, which nobody changed, and {value} was read"));
        }
        Err(why) => report.fail(Oracle::Torn, format!("block {block:?} of object {}: {why}", own.object)),
    }
}

/// Rule 5 of decision 0020: a write to an allocated block needs no free space.
fn check_no_space_allowed(
    cluster: &Cluster,
    history: &History,
    report: &mut Report,
    object: u64,
    blocks: &[(Block, Option<Known>)],
) {
    let known: Vec<&(Block, Option<Known>)> = blocks.iter().filter(|(_, known)| known.is_some()).collect();
    let lost = |(block, known): &(Block, Option<Known>)| {
        known.is_none_or(|known| may_have_lost(cluster, history, object, *block, known.since))
    };
    if known.len() < blocks.len() || blocks.iter().any(lost) || !cluster.damaged_nodes().is_empty() {
        return;
    }
    report.fail(Oracle::Room, format!("a write into {blocks:?} of object {object}, which are there, found no room"));
}

fn at(object: u64, chunk: u32) -> ChunkId {
    chunk_id(object, chunk)
}

fn bytes_at(block: u16) -> u32 {
    u32::from(block) * BLOCK_SIZE as u32
}

fn any_block(random: &mut Random, own: &PrivateBlocks) -> Option<(Block, Known)> {
    let count = own.blocks.len() as u64;
    let nth = if count == 0 { return None } else { random.below(count) as usize };
    own.blocks.iter().nth(nth).map(|(block, known)| (*block, *known))
}

fn reserve_in(
    random: &mut Random,
    report: &mut Report,
    own: &mut PrivateBlocks,
) -> (Option<Operation>, Step, Operation) {
    report.count("reservations");
    let chunk = own.next_chunk;
    own.next_chunk += 1;
    let leave_alone = own.left_alone < CHUNKS_LEFT_ALONE && random.chance(20);
    own.left_alone += u32::from(leave_alone);
    let whole = random.chance(70);
    let first = if whole { 0 } else { random.below(8) as u16 };
    let count = if whole { BLOCKS_OF_CHUNK } else { 1 + random.below(8) as u16 };
    let step = Step::Reserve { chunk, first, count, leave_alone };
    (None, step, fill(own.object, chunk, (first, count), PresentBlocks::Keep))
}

/// Into a block that is there, or into one of a chunk of its own.
fn write_in(
    random: &mut Random,
    report: &mut Report,
    own: &mut PrivateBlocks,
    volume: VolumeId,
    fresh: bool,
) -> (Option<Operation>, Step, Operation) {
    report.count("writes to private blocks");
    let value = (1 << 40) + report.counted("writes to private blocks");
    let there = if fresh { None } else { any_block(random, own) };
    let block = there.map_or_else(
        || {
            own.next_chunk += 1;
            (own.next_chunk - 1, 0)
        },
        |(block, _)| block,
    );
    let was = own.blocks.remove(&block);
    (None, Step::Write { block, value, was }, write(volume, own.object, block, value))
}

/// Zeros over blocks that are there, one after the other.
fn zero_in(random: &mut Random, report: &mut Report, own: &mut PrivateBlocks) -> (Option<Operation>, Step, Operation) {
    let Some(((chunk, first), _)) = any_block(random, own) else { return reserve_in(random, report, own) };
    report.count("zeros over what is there");
    let most = 1 + random.below(4) as u16;
    let mut blocks = Vec::new();
    for block in first..first + most {
        let Some(known) = own.blocks.remove(&(chunk, block)) else { break };
        blocks.push(((chunk, block), known));
    }
    let operation = fill(own.object, chunk, (first, blocks.len() as u16), PresentBlocks::Zero);
    (None, Step::Zero { blocks }, operation)
}

/// A block is freed and written at once. In which order is the primary's choice, so nothing is known of it any more.
fn race_in(
    random: &mut Random,
    report: &mut Report,
    own: &mut PrivateBlocks,
    volume: VolumeId,
) -> (Option<Operation>, Step, Operation) {
    let Some((block, _)) = any_block(random, own) else { return reserve_in(random, report, own) };
    own.blocks.remove(&block);
    let (_, step, write) = write_over(report, own, volume, block);
    (Some(discard(own.object, block.0, (block.1, 1))), step, write)
}

fn write_over(
    report: &mut Report,
    own: &PrivateBlocks,
    volume: VolumeId,
    block: Block,
) -> (Option<Operation>, Step, Operation) {
    report.count("writes beside a discard");
    let value = (1 << 41) + report.counted("writes beside a discard");
    (None, Step::Race, write(volume, own.object, block, value))
}

/// Where copies are made only of what may be their target: sources may be slow.
fn read_in(
    mix: &Mix,
    random: &mut Random,
    own: &PrivateBlocks,
    volume: VolumeId,
) -> (Option<Operation>, Step, Operation) {
    let (groups, copies) = (mix.groups, mix.copies_percent > 0);
    let pg_of = |chunk: u32| weft_types::map::pg_of_chunk(volume, groups, at(own.object, chunk));
    let found = any_block(random, own).filter(|((chunk, _), _)| !copies || pg_of(*chunk).index == 0);
    let Some((block, known)) = found else {
        return (None, Step::Free, Operation::Presence { chunk: at(own.object, 0) });
    };
    let (chunk, length_bytes) = (at(own.object, block.0), BLOCK_SIZE as u32);
    let operation =
        Operation::Read { chunk, offset_bytes: bytes_at(block.1), length_bytes, generation: NOW, unshared: None };
    (None, Step::Read { block, known }, operation)
}

/// From a block of one group to one of another, where there are several: which is slow, and which is moved, is up to a scenario.
fn copy_in(
    mix: &Mix,
    random: &mut Random,
    report: &mut Report,
    own: &mut PrivateBlocks,
    volume: VolumeId,
) -> Option<(Option<Operation>, Step, Operation)> {
    let object = own.object;
    let groups = mix.groups;
    let pg_of = |chunk: u32| weft_types::map::pg_of_chunk(volume, groups, at(object, chunk));
    let last = groups - 1;
    let sources: Vec<(Block, Known)> = own
        .blocks
        .iter()
        .filter(|((chunk, _), known)| known.value != 0 && !known.copied && pg_of(*chunk).index == last)
        .map(|(block, known)| (*block, *known))
        .collect();
    let fresh = (own.next_chunk..own.next_chunk + 32).find(|chunk| pg_of(*chunk).index == 0)?;
    let targets: Vec<Block> = own.blocks.keys().filter(|(chunk, _)| pg_of(*chunk).index == 0).copied().collect();
    if sources.is_empty() {
        return None;
    }
    let source = sources[random.below(sources.len() as u64) as usize];
    let target = if targets.is_empty() || random.chance(30) {
        own.next_chunk = fresh + 1;
        (fresh, 0)
    } else {
        targets[random.below(targets.len() as u64) as usize]
    };
    if target == source.0 {
        return None;
    }
    report.count("copies");
    if let Some(known) = own.blocks.get_mut(&source.0) {
        known.copied = true;
    }
    let was = own.blocks.remove(&target);
    let from = at(object, source.0.0);
    let operation = Operation::Copy {
        chunk: at(object, target.0),
        offset_bytes: bytes_at(target.1),
        length_bytes: BLOCK_SIZE as u32,
        generation: NOW,
        ack: ACK,
        source: CopySource { pg: pg_of(source.0.0), chunk: from, offset_bytes: bytes_at(source.0.1), generation: NOW },
    };
    Some((None, Step::Copy { source, target, was }, operation))
}

fn may_have_lost(cluster: &Cluster, history: &History, object: u64, block: Block, since: u64) -> bool {
    let pg = history::pg_of_place(cluster, &(object, block.0, block.1, 0));
    pg.and_then(|pg| history.losses().get(&pg)).is_some_and(|losses| losses.last().is_some_and(|at| *at >= since))
}

fn free(own: &mut PrivateBlocks, chunk: u32) -> (Option<Operation>, Step, Operation) {
    own.blocks.retain(|(known, _), _| *known != chunk);
    (None, Step::Free, discard(own.object, chunk, (0, BLOCKS_OF_CHUNK)))
}

fn discard(object: u64, chunk: u32, (first, count): (u16, u16)) -> Operation {
    let (chunk, length_bytes) = (at(object, chunk), bytes_at(count));
    Operation::Discard { chunk, offset_bytes: bytes_at(first), length_bytes, generation: NOW, ack: ACK }
}

fn fill(object: u64, chunk: u32, (first, count): (u16, u16), present: PresentBlocks) -> Operation {
    let (chunk, length_bytes) = (at(object, chunk), bytes_at(count));
    Operation::Fill { chunk, offset_bytes: bytes_at(first), length_bytes, generation: NOW, ack: ACK, present }
}

fn write(volume: VolumeId, object: u64, block: Block, value: u64) -> Operation {
    let (chunk, data) = (at(object, block.0), filled(value, BLOCK_SIZE));
    let hashes = vec![block_hash(volume, chunk, BlockIndex(block.1), &data)];
    Operation::Write { chunk, offset_bytes: bytes_at(block.1), generation: NOW, ack: ACK, hashes, data: data.into() }
}
