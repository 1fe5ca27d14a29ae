//! One step of a lift: the blocks that show of a lower layer move into the sealed layer above it (design 8.4).

use super::{Fold, NOT_NOW, Needs, Step, answer_when};
use crate::core::Context;
use crate::layers::runs_to_copy;
use crate::mutants::{Mutant, planted};
use crate::request::refuse;
use bytes::{Bytes, BytesMut};
use weft_proto::replication::ChunkHealth;
use weft_types::{AckMode, BLOCK_SIZE, BlockRange, BlockState, Effect, Reach, RunKind, TruncateGeneration, checksum};

/// The blocks leave the lower chunk only behind the entries that bring them to the upper one. `generation` is the upper layer's.
pub(super) fn move_up(
    cx: &mut Context<'_>,
    needs: &mut Needs<'_>,
    fold: &Fold,
    bytes: &Bytes,
    reach: Reach,
    generation: TruncateGeneration,
) {
    let Fold { step: Step { token, upper: chunk, lower, .. }, window, ref digest, .. } = *fold;
    let above = &fold.above;
    if above.as_ref().is_some_and(|above| above.health() != ChunkHealth::Good) {
        refuse(cx, token, NOT_NOW);
        return;
    }
    let reach_bytes = reach.in_chunk(lower, cx.core.chunk_size());
    let reached = BlockRange::covering(&(0..reach_bytes));
    let is_covered = |block| above.as_ref().is_some_and(|above| above.block(block) != BlockState::Absent);
    let shown = window.blocks().filter(|block| reached.contains(*block));
    let shown = shown.filter(|block| !is_covered(*block) || planted(Mutant::LiftOverUpper));
    let Some(runs) = runs_to_copy(digest, shown) else {
        refuse(cx, token, NOT_NOW);
        return;
    };
    for (range, kind) in runs {
        let Some(kind) = kind else { continue };
        let (effect, data) = match kind {
            RunKind::Data => {
                let start = usize::from(range.first.0 - window.first.0) * BLOCK_SIZE;
                let mut data = BytesMut::from(&bytes[start..start + range.byte_len()]);
                let kept = ((u64::from(reach_bytes) - range.byte_range().start) as usize).min(data.len());
                if !planted(Mutant::LiftWholeLastBlock) {
                    data[kept..].fill(0);
                }
                let hashes = checksum::block_hashes(cx.core.config.pg.volume, chunk, range, &data);
                let end_bytes = digest.end_bytes.min(reach_bytes);
                (Effect::Write { chunk, range, hashes, end_bytes, generation }, data.freeze())
            }
            RunKind::Zeros => (Effect::Cover { chunk, range, generation }, Bytes::new()),
        };
        needs.log.sequence(cx, effect, data, None, None);
    }
    // No deletion of the chunk: a recovery of old metadata has to find the mark that this generation leaves on it.
    let emptied = Effect::Discard { chunk: lower, range: window, generation: fold.step.generation };
    needs.log.sequence(cx, emptied, Bytes::new(), None, None);
    answer_when(cx, needs, token, Some(lower.index), AckMode::Disk);
}
