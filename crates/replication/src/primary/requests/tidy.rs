//! Pruning, folding and lifting a layer, one chunk a step (design 8.4).
//!
//! Owns: the moves whose blocks are being read. Guarantees: after each single entry, whoever reads through the upper layer sees the same; the
//! last step of a fold or lift is answered when all before it are durable. Must not know: why nobody needs the lower layer as it is.

mod lift;
mod prune;

use super::Needs;
use super::room::{Room, room_for_blocks};
use crate::actions::Reply;
use crate::core::Context;
use crate::events::{BadBlock, GroupMap, ReadOutcome, RequestToken};
use crate::layers::runs_to_copy;
use crate::mutants::{Mutant, planted};
use crate::primary::gate::{Passage, has_minimum};
use crate::primary::log::{LockId, Waiter};
use crate::primary::store_reads::ReadPurpose;
use crate::request::refuse;
use crate::scope::Scope;
use bytes::Bytes;
use std::collections::BTreeMap;
use weft_proto::data::TidyRequest;
use weft_proto::replication::{ChunkDigest, ChunkHealth};
use weft_types::error::NotServing;
use weft_types::limits::MAX_IO_BYTES;
use weft_types::{
    AckMode, BLOCK_SIZE, BlockIndex, BlockRange, BlockState, ChunkId, ChunkIndex, DataError, Effect, Reach, RunKind,
    TidyWay, TruncateGeneration, checksum,
};

/// The asker tries the step again.
const NOT_NOW: DataError = DataError::NotServing { reason: NotServing::Overloaded };

/// The two chunks of one step.
#[derive(Clone, Copy)]
struct Step {
    token: RequestToken,
    upper: ChunkId,
    lower: ChunkId,
    /// Of the lower layer.
    generation: TruncateGeneration,
}

struct Fold {
    step: Step,
    way: TidyWay,
    /// Of the chunk whose blocks move. Both chunks are locked.
    digest: ChunkDigest,
    /// Of the chunk that a lift moves them into.
    above: Option<ChunkDigest>,
    window: BlockRange,
    locks: [(Scope, LockId); 2],
}

#[derive(Default)]
pub(crate) struct Tidy {
    folds: BTreeMap<u64, Fold>,
    prunes: prune::Prunes,
}

impl Tidy {
    /// Begins a step; false when it has to wait.
    pub fn attempt(
        &mut self,
        cx: &mut Context<'_>,
        needs: &mut Needs<'_>,
        token: RequestToken,
        request: &TidyRequest,
    ) -> bool {
        match passage(cx, needs) {
            Passage::Wait => return false,
            Passage::Refuse(error) => {
                refuse(cx, token, error);
                return true;
            }
            Passage::Go => {}
        }
        let (way, generation) = (request.tidying.way, request.tidying.generation);
        let at = |index| {
            let lower = ChunkId { index, ..request.from };
            Step {
                token,
                lower,
                upper: ChunkId { object: lower.object.in_layer(request.tidying.upper), index },
                generation,
            }
        };
        let next = match way {
            // The asker weighs the layers itself.
            TidyWay::FoldOrLift => {
                refuse(cx, token, DataError::Malformed);
                return true;
            }
            // From the start each time: a loss of power may have undone earlier steps.
            TidyWay::Fold => cx.view.next_chunk(at(ChunkIndex(0)).upper),
            // Each step was durable before it was answered.
            TidyWay::Lift { .. } => cx.view.next_chunk(request.from),
            TidyWay::Prune(reach) => self.prunes.next_chunk(cx, request, reach),
        };
        let Some(step) = next.map(at) else {
            // What a loss of power brings back of a prune goes with the next one.
            let is_needless = matches!(way, TidyWay::Prune(_)) && self.prunes.finish(request);
            answer_when(cx, needs, token, None, if is_needless { AckMode::Memory } else { AckMode::Disk });
            return true;
        };
        // The store does not show the open batch.
        let is_busy =
            |scope| needs.log.is_locked(scope) || needs.log.window.last_conflict(scope, cx.view.log_end()).is_some();
        match way {
            _ if is_busy(whole(step.lower)) => return false,
            _ if !cx.view.has_hashes(&[step.upper, source_of(step, way)]) => return false,
            // What the upper layer hides it hides for good, so a guest that writes there is not waited for.
            TidyWay::Prune(reach) => self.prunes.step(cx, needs, step, reach),
            _ if is_busy(whole(step.upper)) => return false,
            _ => self.begin_move(cx, needs, step, way),
        }
        true
    }

    fn begin_move(&mut self, cx: &mut Context<'_>, needs: &mut Needs<'_>, step: Step, way: TidyWay) {
        let source = source_of(step, way);
        let Some(digest) = cx.view.chunk_digest(source).filter(|digest| digest.health() == ChunkHealth::Good) else {
            refuse(cx, step.token, NOT_NOW);
            return;
        };
        let first = digest.listed().position(|(_, state)| state != BlockState::Absent);
        if first.is_none() && way != TidyWay::Fold {
            return answer_when(cx, needs, step.token, after(source), AckMode::Disk);
        }
        let first = first.unwrap_or(0);
        let count = (digest.listed().len() - first).clamp(1, MAX_IO_BYTES / BLOCK_SIZE);
        let window = BlockRange::new(BlockIndex(first as u16), count as u16);
        let locks = [step.upper, step.lower].map(whole).map(|scope| (scope, needs.log.lock(scope)));
        let id = needs.store_reads.new_id();
        let above = if way == TidyWay::Fold { None } else { cx.view.chunk_digest(step.upper) };
        self.folds.insert(id, Fold { step, way, digest, above, window, locks });
        needs.store_reads.read_blocks(cx, needs.log, ReadPurpose::Fold(id), source, window);
    }

    /// Returns a block that has to be repaired before the step can be made.
    pub fn on_read(
        &mut self,
        cx: &mut Context<'_>,
        needs: &mut Needs<'_>,
        id: u64,
        outcome: ReadOutcome,
    ) -> Option<(ChunkId, BadBlock)> {
        let fold = self.folds.remove(&id)?;
        fold.locks.into_iter().for_each(|(scope, lock)| needs.log.unlock(scope, lock));
        let room = room_for_blocks(cx, needs, fold.window.count.into());
        let (error, bad) = match (outcome, passage(cx, needs), room) {
            (ReadOutcome::Done { bad, .. }, ..) if !bad.is_empty() => {
                (NOT_NOW, Some((source_of(fold.step, fold.way), bad[0])))
            }
            (ReadOutcome::Done { bytes, .. }, Passage::Go, Room::Enough { .. }) => {
                match fold.way {
                    TidyWay::Lift { reach_bytes, generation } => {
                        lift::move_up(cx, needs, &fold, &bytes, Reach::Bytes(reach_bytes), generation);
                    }
                    _ => move_down(cx, needs, &fold, &bytes),
                }
                return None;
            }
            (_, Passage::Go, Room::None) => (DataError::NoSpace, None),
            _ => (NOT_NOW, None),
        };
        refuse(cx, fold.step.token, error);
        bad
    }

    /// Everybody whose step is not sequenced. Nobody waits afterwards.
    pub fn drain(&mut self) -> impl Iterator<Item = RequestToken> + use<> {
        std::mem::take(&mut self.folds).into_values().map(|fold| fold.step.token)
    }
}

fn passage(cx: &Context<'_>, needs: &Needs<'_>) -> Passage {
    let is_unheard = cx.core.map.as_ref().is_some_and(GroupMap::is_unheard);
    match needs.gate.check(cx, None) {
        Passage::Go if is_unheard || !has_minimum(cx) || needs.log.is_full() => Passage::Wait,
        passage => passage,
    }
}

const fn whole(chunk: ChunkId) -> Scope {
    Scope::Blocks(chunk, BlockRange::new(BlockIndex(0), u16::MAX))
}

fn source_of(step: Step, way: TidyWay) -> ChunkId {
    if way == TidyWay::Fold { step.upper } else { step.lower }
}

fn after(chunk: ChunkId) -> Option<ChunkIndex> {
    chunk.index.0.checked_add(1).map(ChunkIndex)
}

/// Answers a step when all that is in the log is as safe as `ack` says.
fn answer_when(
    cx: &mut Context<'_>,
    needs: &mut Needs<'_>,
    token: RequestToken,
    next: Option<ChunkIndex>,
    ack: AckMode,
) {
    let (waiter, durable) = (Waiter { token, ack, reply: Reply::Tidied(next) }, needs.members.durable_on_all(cx));
    if ack == AckMode::Disk && durable < cx.core.log_end {
        // An entry of its own makes every member sync what is before it.
        needs.log.sequence(cx, Effect::Nothing, Bytes::new(), None, Some(waiter));
    } else {
        needs.log.answer_when_acked(cx, cx.core.log_end, waiter, durable);
    }
}

/// The blocks leave the upper chunk only behind the entries that bring them to the lower one.
fn move_down(cx: &mut Context<'_>, needs: &mut Needs<'_>, fold: &Fold, bytes: &Bytes) {
    let Fold { step: Step { token, upper, lower: chunk, generation }, window, ref digest, .. } = *fold;
    let Some(runs) = runs_to_copy(digest, window.blocks()) else {
        refuse(cx, token, NOT_NOW);
        return;
    };
    for (range, kind) in runs {
        let Some(kind) = kind else { continue };
        let (effect, data) = match kind {
            RunKind::Data => {
                let start = usize::from(range.first.0 - window.first.0) * BLOCK_SIZE;
                let data = bytes.slice(start..start + range.byte_len());
                let hashes = checksum::block_hashes(cx.core.config.pg.volume, chunk, range, &data);
                (Effect::Write { chunk, range, hashes, end_bytes: digest.end_bytes, generation }, data)
            }
            RunKind::Zeros if planted(Mutant::FoldForgetsHoles) => continue,
            RunKind::Zeros if chunk.object.is_upper() => (Effect::Cover { chunk, range, generation }, Bytes::new()),
            RunKind::Zeros => (Effect::Discard { chunk, range, generation }, Bytes::new()),
        };
        needs.log.sequence(cx, effect, data, None, None);
    }
    if planted(Mutant::FoldLeavesUpper) {
        return answer_when(cx, needs, token, None, AckMode::Disk);
    }
    let effect = if (window.end() as usize) < digest.listed().len() {
        Effect::Discard { chunk: upper, range: window, generation: digest.generation }
    } else {
        Effect::DeleteChunk { chunk: upper }
    };
    let waiter = Waiter { token, ack: AckMode::Memory, reply: Reply::Tidied(Some(upper.index)) };
    needs.log.sequence(cx, effect, Bytes::new(), None, Some(waiter));
}
