//! What the layers of a file have at one place, by their hashes (design 8.1).
//!
//! Guarantees: no data are read; a block of which nothing is known counts as data, so that whoever reads it is told. Must not know: who asks.

use crate::mutants::{Mutant, planted};
use crate::tuning::CHUNKS_PER_STEP;
use crate::view::StoreView;
use weft_proto::data::{ChunkList, ListRequest, Survey, SurveyRequest};
use weft_proto::replication::ChunkDigest;
use weft_types::limits::SURVEY_CHUNKS;
use weft_types::{BlockIndex, BlockRange, BlockState, ChunkId, ChunkIndex, ChunkSize, Lineage, RunKind};

/// Neighbouring blocks that are copied in the same way. `None`: they are absent.
pub(crate) type CopyRun = (BlockRange, Option<RunKind>);

/// The runs that copy these blocks. Returns `None` if a block's state is unknown, because zeros may be data, a hole or an absent block.
pub(crate) fn runs_to_copy(digest: &ChunkDigest, blocks: impl Iterator<Item = BlockIndex>) -> Option<Vec<CopyRun>> {
    let kind_of = |block| match digest.block(block) {
        BlockState::Absent => Some((block, None)),
        BlockState::Hole => Some((block, Some(RunKind::Zeros))),
        BlockState::Data(_) => Some((block, Some(RunKind::Data))),
        BlockState::Unknown => planted(Mutant::CopyUnknownAsData).then_some((block, Some(RunKind::Data))),
    };
    Some(BlockRange::runs(blocks.map(kind_of).collect::<Option<Vec<_>>>()?.into_iter()))
}

/// For each block at the place of `chunk`, what the nearest of the layers has.
pub(crate) fn shown(view: &dyn StoreView, chunk: ChunkId, layers: &Lineage, size: ChunkSize) -> Vec<Option<RunKind>> {
    let mut shown = vec![None; usize::from(size.blocks())];
    for (layer, reach_bytes) in layers.chunks(chunk, size) {
        let Some(digest) = view.chunk_digest(layer) else { continue };
        for (block, shown) in BlockRange::covering(&(0..reach_bytes)).blocks().zip(&mut shown) {
            *shown = shown.or(match digest.block(block) {
                BlockState::Absent => None,
                BlockState::Hole => Some(RunKind::Zeros),
                BlockState::Data(_) | BlockState::Unknown => Some(RunKind::Data),
            });
        }
    }
    shown
}

fn shown_runs(view: &dyn StoreView, chunk: ChunkId, layers: &Lineage, size: ChunkSize) -> Vec<(BlockRange, RunKind)> {
    let blocks = shown(view, chunk, layers, size).into_iter().zip(0..);
    BlockRange::runs(blocks.filter_map(|(kind, block)| Some((BlockIndex(block), kind?))))
}

/// The runs of a chunk in which data show.
pub(crate) fn presence(
    view: &dyn StoreView,
    chunk: ChunkId,
    lineage: &Lineage,
    size: ChunkSize,
) -> Vec<(BlockIndex, u16)> {
    let runs = shown_runs(view, chunk, &lineage.with_top(chunk.object), size).into_iter();
    runs.filter(|(_, kind)| *kind == RunKind::Data).map(|(run, _)| (run.first, run.count)).collect()
}

/// Whether something of a layer below may show where a chunk has nothing.
pub(crate) fn lies_on_something(view: &dyn StoreView, chunk: ChunkId, lineage: &Lineage, size: ChunkSize) -> bool {
    lineage.chunks(chunk, size).any(|(lower, _)| view.has_chunk(lower))
}

/// Whether [`shown`] may be asked of these places now.
pub(crate) fn has_hashes(view: &dyn StoreView, places: &[ChunkId], layers: &Lineage, size: ChunkSize) -> bool {
    let chunks = places.iter().flat_map(|place| layers.chunks(*place, size)).map(|(chunk, _)| chunk);
    view.has_hashes(&chunks.filter(|chunk| view.has_chunk(*chunk)).collect::<Vec<_>>())
}

/// The places from `from` on at which one of the layers has a chunk.
fn places<'v>(
    view: &'v dyn StoreView,
    from: ChunkId,
    layers: &'v Lineage,
    size: ChunkSize,
) -> impl Iterator<Item = ChunkId> + 'v {
    let at = move |index| ChunkId { index, ..from };
    let first_from = move |index| layers.chunks(at(index), size).filter_map(|(from, _)| view.next_chunk(from)).min();
    std::iter::successors(first_from(from.index), move |last| first_from(ChunkIndex(last.0.checked_add(1)?))).map(at)
}

/// One page of what some layers have. `None` until their hashes are loaded.
pub(crate) fn survey(
    view: &dyn StoreView,
    SurveyRequest { from, layers, .. }: &SurveyRequest,
    size: ChunkSize,
) -> Option<Survey> {
    let (mut later, mut chosen, mut surveyed) = (places(view, *from, layers, size), Vec::new(), 0);
    while surveyed < SURVEY_CHUNKS
        && let Some(place) = later.next()
    {
        surveyed += layers.chunks(place, size).filter(|(chunk, _)| view.has_chunk(*chunk)).count();
        chosen.push(place);
    }
    if !has_hashes(view, &chosen, layers, size) {
        return None;
    }
    let (mut chosen, mut runs) = (chosen.into_iter(), Vec::new());
    // The runs of a page fit a frame also where chunks are large.
    while runs.len() < usize::from(size.blocks())
        && let Some(place) = chosen.next()
    {
        runs.extend(shown_runs(view, place, layers, size).into_iter().map(|(run, kind)| (place.index, run, kind)));
    }
    Some(Survey { runs, next: chosen.chain(later).next().map(|place| place.index) })
}

/// One page of the chunks in which a file may have something. It needs no hashes.
pub(crate) fn list(view: &dyn StoreView, request: &ListRequest, size: ChunkSize) -> ChunkList {
    let lineage = if planted(Mutant::ListTopOnly) { &Lineage::NONE } else { &request.lineage };
    let layers = lineage.with_top(request.from.object);
    let listed = |place: ChunkId| {
        let nearest = layers.chunks(place, size).find(|(chunk, _)| view.has_chunk(*chunk));
        match nearest.filter(|(_, reach_bytes)| *reach_bytes == size.bytes()) {
            Some((chunk, _)) => (!view.has_only_holes(chunk)).then(|| (place.index, view.is_full(chunk))),
            None => Some((place.index, false)),
        }
    };
    let most = usize::from(request.most_chunks).min(CHUNKS_PER_STEP / layers.0.len()).max(1);
    let mut found = places(view, request.from, &layers, size);
    let chunks = found.by_ref().take(most).filter_map(listed).collect();
    ChunkList { chunks, next: found.next().map(|place| place.index) }
}
