//! Changes that begin or end within a block.
//!
//! Owns: those for which old blocks are being read. Guarantees: the old blocks are read under a lock, made whole, and only then
//! sequenced, so journals and members see whole blocks only. Must not know: how a block that does not verify is repaired.

use super::{Needs, Waiting};
use crate::actions::Action;
use crate::core::Context;
use crate::events::{BadBlock, ClientRequest, ReadOutcome, RequestToken};
use crate::layers;
use crate::mutants::{Mutant, planted};
use crate::primary::gate::Passage;
use crate::primary::log::{LockId, Waiter};
use crate::primary::store_reads::ReadPurpose;
use crate::request::{refuse, refuse_change, whole_blocks};
use crate::scope::Scope;
use crate::tuning::MAX_READ_ATTEMPTS;
use crate::withdrawal::beyond_repair;
use bytes::{Bytes, BytesMut};
use std::collections::BTreeMap;
use weft_proto::data::{DiscardRequest, TruncateRequest, WriteRequest};
use weft_types::error::NotServing;
use weft_types::io_route::Reuse;
use weft_types::{
    BLOCK_SIZE, BlockIndex, BlockRange, BootTime, ChunkId, ChunkIndex, ChunkSize, DataError, Effect, Lineage,
    TruncateGeneration, checksum,
};

/// A block that is changed in part.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Edge {
    Head,
    Tail,
}

struct Merge {
    token: RequestToken,
    request: ClientRequest,
    chunk_size: ChunkSize,
    scope: Scope,
    lock: LockId,
    head: Option<EdgeBlock>,
    tail: Option<EdgeBlock>,
    since: BootTime,
}

struct EdgeBlock {
    chunk: ChunkId,
    block: BlockIndex,
    bytes: Option<Bytes>,
    attempts: u8,
}

impl EdgeBlock {
    const fn new(chunk: ChunkId, block: BlockIndex) -> Self {
        Self { chunk, block, bytes: None, attempts: 0 }
    }
}

#[derive(Default)]
pub(crate) struct Merges {
    merges: BTreeMap<u64, Merge>,
}

/// Why a change cannot go on yet.
pub(crate) enum Obstacle {
    /// It has to be repaired first.
    BadBlock(ChunkId, BadBlock),
    /// The group does not serve its session now.
    Waits(Waiting),
}

impl Merges {
    /// Locks what is changed, and reads the old blocks. Returns the change when it has to wait after all.
    pub fn begin(
        &mut self,
        cx: &mut Context<'_>,
        needs: &mut Needs<'_>,
        token: RequestToken,
        request: ClientRequest,
        (scope, chunk_size): (Scope, ChunkSize),
    ) -> Option<Waiting> {
        let (head, tail) = edges(request.bare(), chunk_size);
        let lock = needs.log.lock(scope);
        let id = needs.store_reads.new_id();
        let since = cx.clock.now;
        let wanted = [(Edge::Head, head.is_some()), (Edge::Tail, tail.is_some())];
        self.merges.insert(id, Merge { token, request, chunk_size, scope, lock, head, tail, since });
        for (edge, _) in wanted.into_iter().filter(|(_, wanted)| *wanted) {
            self.read_edge(cx, needs, id, edge);
        }
        self.finish(cx, needs, id)
    }

    pub fn read_edge(&self, cx: &mut Context<'_>, needs: &mut Needs<'_>, merge: u64, edge: Edge) {
        let found = self.merges.get(&merge).and_then(|m| Some((m.edge(edge)?, m.request.lineage().clone())));
        let Some((block, lineage)) = found else { return };
        let (chunk, range) = (block.chunk, BlockRange::new(block.block, 1));
        let action = |ticket| Action::ReadBlocks { ticket, chunk, range, lineage, reuse: Reuse::Possible };
        needs.store_reads.read(cx, needs.log, ReadPurpose::Merge { merge, edge }, action);
    }

    /// Returns why the change cannot go on, if it cannot.
    pub fn on_edge_read(
        &mut self,
        cx: &mut Context<'_>,
        needs: &mut Needs<'_>,
        (id, edge): (u64, Edge),
        outcome: ReadOutcome,
    ) -> Option<Obstacle> {
        let block = self.merges.get_mut(&id).and_then(|m| m.edge_mut(edge))?;
        match outcome {
            ReadOutcome::Done { bytes, bad } if bad.is_empty() && bytes.len() == BLOCK_SIZE => {
                block.bytes = Some(bytes);
                return self.finish(cx, needs, id).map(Obstacle::Waits);
            }
            ReadOutcome::Done { bad, .. } => {
                block.attempts += 1;
                if block.attempts < MAX_READ_ATTEMPTS && !bad.is_empty() {
                    return Some(Obstacle::BadBlock(block.chunk, bad[0]));
                }
                let error = beyond_repair(cx);
                self.fail(cx, needs, id, error);
            }
            ReadOutcome::Failed => self.fail(cx, needs, id, DataError::DiskFailed),
        }
        None
    }

    pub fn fail(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>, id: u64, error: DataError) {
        let Some(merge) = self.merges.remove(&id) else { return };
        needs.log.unlock(merge.scope, merge.lock);
        refuse_change(cx, merge.token, merge.request.origin(), error);
    }

    /// When all edges are in hand: checked anew, then sequenced, in one step (design 4.2).
    fn finish(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>, id: u64) -> Option<Waiting> {
        let ready = |edge: &Option<EdgeBlock>| edge.as_ref().is_none_or(|e| e.bytes.is_some());
        if !self.merges.get(&id).is_some_and(|m| ready(&m.head) && ready(&m.tail)) {
            return None;
        }
        let merge = self.merges.remove(&id)?;
        needs.log.unlock(merge.scope, merge.lock);
        match needs.gate.check_request(cx, &merge.request) {
            // Its session sends it again, and what came later meanwhile stays.
            Passage::Wait if merge.request.is_again() => {
                refuse(cx, merge.token, DataError::NotServing { reason: NotServing::NoLease });
                return None;
            }
            Passage::Wait => {
                let Merge { token, request, since, .. } = merge;
                return Some(Waiting { token, request, since });
            }
            Passage::Refuse(error) if !planted(Mutant::FenceOnlyAtArrival) => {
                refuse(cx, merge.token, error);
                return None;
            }
            Passage::Refuse(_) | Passage::Go => {}
        }
        if !needs.answer_duplicate(cx, merge.token, &merge.request) {
            sequence(cx, needs, merge);
        }
        None
    }

    /// Everybody whose change is not sequenced. Nobody waits afterwards.
    pub fn drain(&mut self) -> impl Iterator<Item = RequestToken> + use<> {
        std::mem::take(&mut self.merges).into_values().map(|merge| merge.token)
    }
}

fn sequence(cx: &mut Context<'_>, needs: &mut Needs<'_>, merge: Merge) {
    let waiter = Waiter { token: merge.token, ack: merge.request.ack_mode(), reply: merge.request.good_reply() };
    let origin = merge.request.origin();
    let bytes = |edge: Option<EdgeBlock>| edge.and_then(|e| e.bytes);
    let (head, tail) = (bytes(merge.head), bytes(merge.tail));
    let (request, lineage) = merge.request.into_parts();
    match request {
        ClientRequest::Write { request, data } => write_merged(cx, needs, &request, &data, (head, tail), waiter),
        ClientRequest::Discard(request) => discard_merged(cx, needs, &request, &lineage, (head, tail), waiter),
        ClientRequest::Truncate(request) => truncate_merged(cx, needs, &request, merge.chunk_size, head, waiter),
        // Neither is ever merged.
        _ => needs.sequence(cx, Effect::Nothing, Bytes::new(), origin, waiter),
    }
}

fn write_merged(
    cx: &mut Context<'_>,
    needs: &mut Needs<'_>,
    request: &WriteRequest,
    data: &Bytes,
    (head, tail): (Option<Bytes>, Option<Bytes>),
    waiter: Waiter,
) {
    let volume = cx.core.config.pg.volume;
    let end_bytes = request.offset_bytes + data.len() as u32;
    let range = BlockRange::covering(&(request.offset_bytes..end_bytes));
    let mut merged = BytesMut::zeroed(range.byte_len());
    if let Some(head) = head {
        merged[..BLOCK_SIZE].copy_from_slice(&head);
    }
    if let Some(tail) = tail {
        let last = merged.len() - BLOCK_SIZE;
        merged[last..].copy_from_slice(&tail);
    }
    let start = request.offset_bytes as usize % BLOCK_SIZE;
    merged[start..start + data.len()].copy_from_slice(data);
    let merged = merged.freeze();
    let hashes = checksum::block_hashes(volume, request.chunk, range, &merged);
    let whole = whole_blocks(request.offset_bytes, data.len());
    let skip = usize::from(whole.first.0 - range.first.0.min(whole.first.0));
    let damaged = !request.hashes.is_empty() && hashes[skip..skip + usize::from(whole.count)] != request.hashes[..];
    if damaged {
        refuse_change(cx, waiter.token, Some(request.origin), DataError::Malformed);
        return;
    }
    let effect = Effect::Write { chunk: request.chunk, range, hashes, end_bytes, generation: request.generation };
    needs.sequence(cx, effect, merged, Some(request.origin), waiter);
}

fn discard_merged(
    cx: &mut Context<'_>,
    needs: &mut Needs<'_>,
    request: &DiscardRequest,
    lineage: &Lineage,
    (head, tail): (Option<Bytes>, Option<Bytes>),
    waiter: Waiter,
) {
    let (offset, length) = (request.offset_bytes as usize, request.length_bytes as usize);
    let end = offset + length;
    if let Some(old) = head {
        let block = BlockIndex((offset / BLOCK_SIZE) as u16);
        let until = if end / BLOCK_SIZE == offset / BLOCK_SIZE { end % BLOCK_SIZE } else { BLOCK_SIZE };
        zero_part(cx, needs, request.chunk, block, &old, offset % BLOCK_SIZE..until, request.generation);
    }
    if let Some(old) = tail {
        let block = BlockIndex((end / BLOCK_SIZE) as u16);
        zero_part(cx, needs, request.chunk, block, &old, 0..end % BLOCK_SIZE, request.generation);
    }
    let whole = whole_blocks(request.offset_bytes, length);
    // The last entry carries the operation: a retry after a part of it was lost runs again, which is harmless.
    let effect = if whole.is_empty() {
        Effect::Nothing
    } else if layers::lies_on_something(cx.view, request.chunk, lineage, cx.core.chunk_size())
        && !planted(Mutant::DiscardIsClear)
    {
        Effect::Cover { chunk: request.chunk, range: whole, generation: request.generation }
    } else {
        Effect::Discard { chunk: request.chunk, range: whole, generation: request.generation }
    };
    needs.sequence(cx, effect, Bytes::new(), Some(request.origin), waiter);
}

fn truncate_merged(
    cx: &mut Context<'_>,
    needs: &mut Needs<'_>,
    request: &TruncateRequest,
    chunk_size: ChunkSize,
    head: Option<Bytes>,
    waiter: Waiter,
) {
    if let Some(old) = head.filter(|_| !planted(Mutant::CutKeepsEdge)) {
        let (chunk, within) = place(request, chunk_size);
        let block = BlockIndex((within as usize / BLOCK_SIZE) as u16);
        // Under the generation before: the cut itself must still be news to every member.
        let generation = needs.log.object_generation(cx, request.object).unwrap_or_default();
        zero_part(cx, needs, chunk, block, &old, within as usize % BLOCK_SIZE..BLOCK_SIZE, generation);
    }
    let effect = Effect::Truncate {
        object: request.object,
        keep_blocks: request.size_bytes.div_ceil(BLOCK_SIZE as u64),
        size_bytes: request.size_bytes,
        generation: request.generation,
    };
    needs.sequence(cx, effect, Bytes::new(), request.origin, waiter);
}

/// Writes a block back with a part of it zeroed, unless it is zero there already (or absent).
fn zero_part(
    cx: &mut Context<'_>,
    needs: &mut Needs<'_>,
    chunk: ChunkId,
    block: BlockIndex,
    old: &Bytes,
    part: std::ops::Range<usize>,
    generation: TruncateGeneration,
) {
    if old[part.clone()].iter().all(|byte| *byte == 0) {
        return;
    }
    let mut new = BytesMut::from(&old[..]);
    new[part].fill(0);
    let (range, new) = (BlockRange::new(block, 1), new.freeze());
    let hashes = checksum::block_hashes(cx.core.config.pg.volume, chunk, range, &new);
    // It makes no file longer, so it claims no end.
    let effect = Effect::Write { chunk, range, hashes, end_bytes: 0, generation };
    needs.log.sequence(cx, effect, new, None, None);
}

impl Merge {
    fn edge(&self, edge: Edge) -> Option<&EdgeBlock> {
        match edge {
            Edge::Head => self.head.as_ref(),
            Edge::Tail => self.tail.as_ref(),
        }
    }

    fn edge_mut(&mut self, edge: Edge) -> Option<&mut EdgeBlock> {
        match edge {
            Edge::Head => self.head.as_mut(),
            Edge::Tail => self.tail.as_mut(),
        }
    }
}

/// Chunk and byte within it at which a truncation ends.
fn place(request: &TruncateRequest, chunk_size: ChunkSize) -> (ChunkId, u32) {
    let size = u64::from(chunk_size.bytes());
    let index = u32::try_from(request.size_bytes / size).unwrap_or(u32::MAX);
    (ChunkId { object: request.object, index: ChunkIndex(index) }, (request.size_bytes % size) as u32)
}

/// The blocks that have to be read: changed in part.
fn edges(request: &ClientRequest, chunk_size: ChunkSize) -> (Option<EdgeBlock>, Option<EdgeBlock>) {
    let of_range = |chunk: ChunkId, offset: usize, length: usize| {
        let end = offset + length;
        let block = |byte: usize| EdgeBlock::new(chunk, BlockIndex((byte / BLOCK_SIZE) as u16));
        let one_block = offset / BLOCK_SIZE == (end - 1) / BLOCK_SIZE;
        let head = !offset.is_multiple_of(BLOCK_SIZE) || (one_block && !end.is_multiple_of(BLOCK_SIZE));
        let tail = !end.is_multiple_of(BLOCK_SIZE) && !one_block;
        (head.then(|| block(offset)), tail.then(|| block(end - 1)))
    };
    match request {
        ClientRequest::Write { request, data } => of_range(request.chunk, request.offset_bytes as usize, data.len()),
        ClientRequest::Discard(request) => {
            of_range(request.chunk, request.offset_bytes as usize, request.length_bytes as usize)
        }
        ClientRequest::Truncate(request) => {
            let (chunk, within) = place(request, chunk_size);
            // Read even if the store has no such chunk yet: the open batch may.
            let partial = !(within as usize).is_multiple_of(BLOCK_SIZE);
            (partial.then(|| EdgeBlock::new(chunk, BlockIndex((within as usize / BLOCK_SIZE) as u16))), None)
        }
        _ => (None, None),
    }
}
