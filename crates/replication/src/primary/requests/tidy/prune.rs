//! Prunes a layer, and remembers how far, so that the next prune reads only the hashes of chunks that were written since.
//!
//! Guarantees: what is remembered only spares work. A new primary, or one that has dropped it, looks at every chunk.

use super::{Needs, Step, after, answer_when};
use crate::core::Context;
use crate::mutants::{Mutant, planted};
use bytes::Bytes;
use std::collections::BTreeMap;
use weft_proto::data::TidyRequest;
use weft_types::{AckMode, BlockRange, BlockState, ChunkId, ChunkIndex, Effect, LogPosition, ObjectId, Reach, Tidying};

/// Lower layers of one group whose last prune is remembered.
const MAX_REMEMBERED: usize = 1024;
/// Chunks that one step passes over. Guests wait meanwhile.
const SKIPPED_AT_ONCE: usize = 1024;

#[derive(Default)]
pub(super) struct Prunes(BTreeMap<ObjectId, Pruned>);

struct Pruned {
    tidying: Tidying,
    /// The last whole pass began here: it has seen all that the upper layer got until then.
    through: Option<LogPosition>,
    pass: Option<Pass>,
}

/// A pass of which this primary has made every step.
struct Pass {
    began: LogPosition,
    next: ChunkIndex,
    has_discarded: bool,
}

impl Prunes {
    /// The next chunk that may have something to prune.
    pub(super) fn next_chunk(&mut self, cx: &Context<'_>, request: &TidyRequest, reach: Reach) -> Option<ChunkIndex> {
        let through = self.follow(cx, request);
        let lower = |index| ChunkId { index, ..request.from };
        let upper = |index| ChunkId { object: request.from.object.in_layer(request.tidying.upper), index };
        let first_cut = u32::try_from(reach.of(u64::MAX) / u64::from(cx.core.chunk_size().bytes())).ok();
        let first_cut = first_cut.filter(|_| through.is_none()).map(|first| request.from.index.max(ChunkIndex(first)));
        let cut = first_cut.and_then(|first| cx.view.next_chunk(lower(first)));
        let mut written = cx.view.next_chunk(upper(request.from.index));
        for _ in 0..SKIPPED_AT_ONCE {
            let is_idle = |index: &ChunkIndex| {
                cx.view.chunk_version(upper(*index)) <= through || !cx.view.has_chunk(lower(*index))
            };
            let Some(idle) = written.filter(is_idle) else { break };
            written = after(upper(idle)).and_then(|next| cx.view.next_chunk(upper(next)));
        }
        written.into_iter().chain(cut).min()
    }

    /// Begins a pass or goes on with it. Returns where the last whole one began.
    fn follow(&mut self, cx: &Context<'_>, request: &TidyRequest) -> Option<LogPosition> {
        if self.0.len() >= MAX_REMEMBERED && !self.0.contains_key(&request.from.object) {
            self.0.clear();
        }
        let unknown = || Pruned { tidying: request.tidying, through: None, pass: None };
        let pruned = self.0.entry(request.from.object).or_insert_with(unknown);
        if pruned.tidying != request.tidying {
            *pruned = unknown();
        }
        let next = request.from.index;
        pruned.pass = match pruned.pass.take() {
            _ if next == ChunkIndex(0) => Some(Pass { began: cx.view.log_end(), next, has_discarded: false }),
            pass => pass.filter(|pass| pass.next == next),
        };
        pruned.through
    }

    /// After the last chunk. Returns whether the pass is known to have changed nothing.
    pub(super) fn finish(&mut self, request: &TidyRequest) -> bool {
        let Some(pruned) = self.0.get_mut(&request.from.object) else { return false };
        let Some(pass) = pruned.pass.take() else { return false };
        pruned.through = Some(pass.began);
        !pass.has_discarded
    }

    pub(super) fn step(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>, step: Step, reach: Reach) {
        let Step { token, lower: chunk, generation, .. } = step;
        let hidden = hidden_runs(cx, step, reach);
        for &range in &hidden {
            needs.log.sequence(cx, Effect::Discard { chunk, range, generation }, Bytes::new(), None, None);
        }
        let pass = self.0.get_mut(&chunk.object).and_then(|pruned| pruned.pass.as_mut());
        if let (Some(pass), Some(next)) = (pass, after(chunk)) {
            pass.next = next;
            pass.has_discarded |= !hidden.is_empty();
        }
        answer_when(cx, needs, token, after(chunk), AckMode::Memory);
    }
}

/// The blocks of the lower chunk that the upper one is known to cover, or that lie past the reach.
fn hidden_runs(cx: &Context<'_>, step: Step, reach: Reach) -> Vec<BlockRange> {
    let Some(lower) = cx.view.chunk_digest(step.lower) else { return Vec::new() };
    let upper = cx.view.chunk_digest(step.upper);
    let reached = BlockRange::covering(&(0..reach.in_chunk(step.lower, cx.core.chunk_size())));
    let is_covered = |block| match upper.as_ref().map(|upper| upper.block(block)) {
        Some(BlockState::Data(_) | BlockState::Hole) => true,
        // The upper block may be absent, and the lower one is then the only copy of the guest's data.
        Some(BlockState::Unknown) => planted(Mutant::PruneUnderLostHashes),
        Some(BlockState::Absent) => planted(Mutant::PruneVisible),
        None => false,
    };
    let held = lower.listed().filter(|(_, state)| *state != BlockState::Absent).map(|(block, _)| block);
    let runs = BlockRange::runs(held.map(|block| (block, is_covered(block) || !reached.contains(block))));
    runs.into_iter().filter(|(_, is_hidden)| *is_hidden).map(|(range, _)| range).collect()
}
