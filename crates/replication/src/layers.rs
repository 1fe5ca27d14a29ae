//! What the layers of a file have at one place, by their trailers (design 8.1).
//!
//! Guarantees: no data are read; a block of which nothing is known counts as data, so that whoever reads it is told. Must not know: who asks.

use crate::view::StoreView;
use weft_proto::data::{Survey, SurveyRequest};
use weft_proto::replication::{ChunkDigest, ChunkHealth};
use weft_types::limits::SURVEY_TRAILERS;
use weft_types::{BlockHash, BlockIndex, BlockRange, ChunkId, ChunkIndex, ChunkSize, Lineage, RunKind};

/// What one layer is known to have in a block.
pub(crate) fn kind_of(digest: &ChunkDigest, block: BlockIndex) -> Option<RunKind> {
    digest.block(block).map(|hash| if hash == BlockHash::HOLE { RunKind::Zeros } else { RunKind::Data })
}

/// For each block at the place of `chunk`, what the nearest of the layers has.
pub(crate) fn shown(view: &dyn StoreView, chunk: ChunkId, layers: &Lineage, size: ChunkSize) -> Vec<Option<RunKind>> {
    let mut shown = vec![None; usize::from(size.blocks())];
    for (layer, reach_bytes) in layers.chunks(chunk, size) {
        let Some(digest) = view.chunk_digest(layer) else { continue };
        let unknown = (digest.health == ChunkHealth::Damaged).then_some(RunKind::Data);
        for (block, shown) in BlockRange::covering(&(0..reach_bytes)).blocks().zip(&mut shown) {
            *shown = shown.or(kind_of(&digest, block)).or(unknown);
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

/// One page of what some layers have.
pub(crate) fn survey(view: &dyn StoreView, request: &SurveyRequest, size: ChunkSize) -> Survey {
    let at = |index| ChunkId { index, ..request.from };
    let first_from = |index| request.layers.chunks(at(index), size).filter_map(|(from, _)| view.next_chunk(from)).min();
    let mut page = Survey { runs: Vec::new(), next: first_from(request.from.index) };
    let mut trailers = 0;
    // The runs of a page fit a frame also where chunks are large.
    while let Some(index) =
        page.next.filter(|_| trailers < SURVEY_TRAILERS && page.runs.len() < usize::from(size.blocks()))
    {
        trailers += request.layers.chunks(at(index), size).filter(|(chunk, _)| view.has_chunk(*chunk)).count();
        page.runs.extend(
            shown_runs(view, at(index), &request.layers, size).into_iter().map(|(run, kind)| (index, run, kind)),
        );
        page.next = index.0.checked_add(1).and_then(|next| first_from(ChunkIndex(next)));
    }
    page
}
